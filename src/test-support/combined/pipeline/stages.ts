/** The stages of a pipeline, and their workers. Each worker has a machine of its own, and starts again after a refusal. */
import { sleep } from '../../../base/concurrency/waiting.ts'
import { isMillraceError } from '../../../client/errors.ts'
import type { Store } from '../../../client/store.ts'
import type { Stream } from '../../../client/stream.ts'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import type { SimNode } from '../../../testing/sim/world.ts'
import { interruptStep } from '../../harness/steps.ts'
import { valuesOf } from '../../harness/values.ts'
import type { Run } from '../run.ts'
import type { Entry, Item, Terms } from './ledger.ts'

/** Has all streams that the stages write. */
export const STAGES_SCOPE = 'pipeline'
const RESTART_MS = 1000
const REFUSALS: ReadonlySet<string> = new Set(['quota-exceeded', 'disk-full', 'unavailable'])

export interface Worker {
  readonly node: SimNode
  readonly store: Store
  readonly stopping: AbortController
  readonly ended: Promise<void>
}

export abstract class Stage {
  readonly name: string
  /** The scoped names of the stream that it reads, and of the one that the next stage reads. */
  readonly input: string
  readonly output: string
  readonly workers: Set<Worker> = new Set()
  protected readonly run: Run
  #joined = 0

  constructor(run: Run, name: string, input: string) {
    this.run = run
    this.name = name
    this.input = input
    this.output = `${STAGES_SCOPE}/${name}`
  }

  async create(random: SimRandom): Promise<void> {
    const scaling = { segments: random.between(1, 3) }
    await this.run.retry(() => itemsIn(this.run.primary.store, this.output).create({ scaling }))
  }

  join(): Worker {
    const node = this.run.world.node(`${this.name}-${++this.#joined}`)
    const store = this.run.primary.clientOn(node.host)
    const stopping = new AbortController()
    const worker = { node, store, stopping, ended: this.#keepWorking(node, store, stopping.signal) }
    this.run.note(`  ${node.name} joins`)
    this.workers.add(worker)
    return worker
  }

  kill(worker: Worker): void {
    this.run.note(`  ${worker.node.name} is killed`)
    this.workers.delete(worker)
    worker.node.crash()
  }

  killAll(): void {
    for (const worker of this.workers) this.kill(worker)
  }

  killAtCommit(worker: Worker, when: 'before' | 'after'): void {
    interruptStep(worker.store, when, () => {
      this.kill(worker)
      return new Promise(() => undefined)
    })
  }

  /** The workers leave the group in the ordinary way, as soon as they can. */
  stopAll(): void {
    for (const { node, stopping, ended } of this.workers) {
      this.run.note(`  ${node.name} stops`)
      stopping.abort()
      void ended.then(() => node.crash())
    }
    this.workers.clear()
  }

  protected abstract work(store: Store, node: SimNode, signal: AbortSignal): Promise<void>

  async #keepWorking(node: SimNode, store: Store, signal: AbortSignal): Promise<void> {
    for (let attempt = 0; !signal.aborted; attempt++)
      try {
        return await this.work(store, node, signal)
      } catch (error) {
        if (!isMillraceError(error) || !REFUSALS.has(error.code)) throw error
        if (attempt === 0) this.run.note(`  ${node.name} ends with ${error.code}`)
        await sleep(node.host.clock, RESTART_MS)
      }
  }
}

/** Gives each reading another key, so that its output is not in the order of its input. */
export class Rekeying extends Stage {
  /** How long the handler takes for some of the readings. */
  delayMs = 0

  protected work(store: Store, node: SimNode, signal: AbortSignal): Promise<void> {
    const output = itemsIn(store, this.output)
    const group = itemsIn(store, this.input).group(this.name)
    return group.process(
      async ({ value: { atMs, ids } }, step) => {
        if (this.delayMs > 0 && ids[0]! % 4 === 0) await sleep(node.host.clock, this.delayMs)
        step.write(output, { key: `customer ${ids[0]! % 5}`, atMs, ids })
      },
      { signal },
    )
  }
}

export interface TotallingOptions extends Terms {
  readonly period?: { readonly start: Date; readonly end: Date }
}

/** Lists the readings of each window. Its log has one segment, and so shows the order of its results. */
export class Totalling extends Stage {
  readonly terms: TotallingOptions

  constructor(run: Run, input: string, terms: TotallingOptions) {
    super(run, terms.name, input)
    this.terms = terms
  }

  override async create(random: SimRandom): Promise<void> {
    await super.create(random)
    await this.run.retry(() => this.#logIn(this.run.primary.store).create({ scaling: { segments: 1 } }))
  }

  readLog(): Promise<Entry[]> {
    return this.run.retry(() => valuesOf(this.#logIn(this.run.primary.store).read({ until: 'tail' })))
  }

  protected work(store: Store, _node: SimNode, signal: AbortSignal): Promise<void> {
    const { sizeMs, graceMs = 0, keyOf, period } = this.terms
    const output = itemsIn(store, this.output)
    const log = this.#logIn(store)
    const group = itemsIn(store, this.input).group(this.name)
    return group.windows<readonly number[]>({
      sizeMs,
      graceMs,
      period,
      key: ({ value }) => keyOf(value.ids[0]!),
      initial: [],
      add: (ids, { value }) => [...ids, ...value.ids],
      onClose({ key, start, value: ids }, step) {
        step.write(output, { key, atMs: +start, ids })
        step.write(log, { kind: 'total', key, startMs: +start, ids })
      },
      onUncounted: ({ value: { ids } }, step, reason) => step.write(log, { kind: 'uncounted', reason, ids }),
      signal,
    })
  }

  #logIn(store: Store): Stream<Entry> {
    return store.stream<Entry>(`${this.output}-log`, { key: () => 'all', create: false })
  }
}

export function itemsIn(store: Store, name: string): Stream<Item> {
  return store.stream<Item>(name, {
    key: ({ key }) => key,
    time: ({ atMs }) => new Date(atMs),
    create: false,
  })
}
