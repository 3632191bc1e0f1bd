/** Writers, and the stages `process()`, `windows()` and `windows()` behind them. Beside those, one `windows()` reads the input itself. */
import { fail } from 'node:assert/strict'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import type { Run } from '../run.ts'
import { scoped } from '../site.ts'
import { countedIn, PipelineLedger, type Terms } from './ledger.ts'
import { itemsIn, Rekeying, type Stage, Totalling } from './stages.ts'
import { INPUT, Writer, type WriterKind } from './writers.ts'

const SIZE_MS = 4000
const ROLL_UP_MS = 3 * SIZE_MS

export class Pipeline {
  readonly run: Run
  readonly ledger: PipelineLedger
  readonly writers: Writer[] = []
  readonly rekeying: Rekeying
  /** Those that run now, each after the one that feeds it. */
  stages: readonly Stage[]
  readonly isTopic: boolean
  readonly #graceMs: number

  constructor(run: Run, random: SimRandom) {
    this.run = run
    this.ledger = new PipelineLedger(run.dateMs - run.world.nowMs)
    this.isTopic = run.has('topics') && random.chance(0.6)
    this.#graceMs = random.pick([1000, 1000, 6000])
    this.rekeying = new Rekeying(run, 'rekey', scoped(INPUT))
    const direct = random.chance(0.4) ? [this.#totals('direct', scoped(INPUT))] : []
    this.stages = [this.rekeying, ...this.#totalsBehind(this.rekeying, ''), ...direct]
  }

  async start(random: SimRandom): Promise<void> {
    const { run } = this
    const count = random.between(1, 3)
    const policy = this.isTopic ? { partitions: count } : { metadata: true, scaling: { segments: count } }
    const kinds: WriterKind[] = ['client', run.has('kafka') ? 'producer' : 'client']
    if (run.has('kafka') && run.has('transactions')) kinds.push('transactional-producer')
    run.note(`a pipeline reads ${JSON.stringify(policy)}, with ${this.#graceMs} ms of grace`)
    await run.retry(() => itemsIn(run.primary.store, scoped(INPUT)).create(policy))
    await this.#begin(this.stages, random)
    for (const [nth, kind] of kinds.entries())
      this.writers.push(new Writer(this, kind, random.fork(`writer ${nth}`)))
  }

  /** Checks the results so far. */
  async check(): Promise<void> {
    for (const stage of this.stages)
      if (stage instanceof Totalling) this.ledger.check(stage.terms, await stage.readLog())
  }

  /** The writers fall silent. Nothing is sealed, so only time closes the last windows. */
  async finish(): Promise<void> {
    this.run.note('the writers of the pipeline stop')
    this.rekeying.delayMs = 0
    await Promise.all(this.writers.map((writer) => writer.stop()))
    await this.#awaitResults()
  }

  /** New groups read a stream from its head. The ledger holds them to the same terms as the first ones. */
  async replay(random: SimRandom): Promise<void> {
    const rekeying = new Rekeying(this.run, 'rekey-again', scoped(INPUT))
    const replays = {
      'all stages': [rekeying, ...this.#totalsBehind(rekeying, '-again')],
      'both totals': this.#totalsBehind(this.rekeying, '-again'),
      'the input': [this.#totals('direct-again', scoped(INPUT))],
    }
    const [name, stages] = random.pick(Object.entries(replays))
    this.run.note(`a replay of ${name}`)
    await this.#begin(stages, random)
    await this.#awaitResults()
    this.run.count('a pipeline is replayed')
  }

  /** A period counts all its readings, including those that were late at first. */
  async totalPeriod(random: SimRandom): Promise<void> {
    const { run, ledger } = this
    const readings = [...ledger.readings.values()]
    const starts = [random.pick(readings), random.pick(readings)].map(({ atMs }) => atMs - (atMs % SIZE_MS))
    const [startMs, endMs] = [Math.min(...starts), Math.max(...starts) + SIZE_MS]
    const isInside = (id: number): boolean => readings[id]!.atMs >= startMs && readings[id]!.atMs < endMs
    const period = { start: new Date(startMs), end: new Date(endMs) }
    const input = random.pick([scoped(INPUT), this.rekeying.output])
    const stage = new Totalling(run, input, { ...termsOf('period', undefined), period })
    run.note(`a period of ${input}, from ${period.start.toISOString()} to ${period.end.toISOString()}`)
    await run.world.sleep(Math.max(0, endMs + 1000 - run.dateMs))
    await this.#begin([stage], random)
    await Promise.all(Array.from(stage.workers, ({ ended }) => ended))
    stage.killAll()
    const log = await stage.readLog()
    const problem = ledger.problemWith(
      stage.terms,
      log,
      ledger.acknowledged.map(({ id }) => id).filter(isInside),
    )
    if (problem !== undefined) fail(problem)
    for (const id of countedIn(log)) if (!isInside(id)) fail(`misplaced: the period has ${ledger.show(id)}`)
    run.count('a period is totalled')
  }

  async #begin(stages: readonly Stage[], random: SimRandom): Promise<void> {
    this.stages = stages
    for (const stage of stages) await stage.create(random.fork(stage.name))
    for (const stage of stages) for (let left = random.between(1, 2); left > 0; left--) stage.join()
  }

  async #awaitResults(): Promise<void> {
    const { run, ledger } = this
    // What each stream stands for. A stream that is missing here has all readings.
    const contents = new Map<string, readonly number[]>()
    for (const stage of this.stages) {
      if (!(stage instanceof Totalling)) continue
      const due = contents.get(stage.input) ?? ledger.acknowledged.map(({ id }) => id)
      await run.eventually(async () => {
        for (const one of this.stages) if (one.workers.size === 0) one.join()
        const log = await stage.readLog()
        contents.set(stage.output, countedIn(log))
        if (log.some(({ kind }) => kind === 'uncounted')) run.count('an absent writer is late')
        return ledger.problemWith(stage.terms, log, due)
      })
    }
    for (const stage of this.stages) stage.killAll()
  }

  /** Only the first needs a grace, for the way from the writers to the store. */
  #totalsBehind(feeder: Stage, suffix: string): Totalling[] {
    const totals = this.#totals(`totals${suffix}`, feeder.output)
    const rollUp: Terms = {
      name: `roll-up${suffix}`,
      sizeMs: ROLL_UP_MS,
      graceMs: undefined,
      keyOf: (id) => String(id % 2),
    }
    return [totals, new Totalling(this.run, totals.output, rollUp)]
  }

  #totals(name: string, input: string): Totalling {
    return new Totalling(this.run, input, termsOf(name, this.#graceMs))
  }
}

function termsOf(name: string, graceMs: number | undefined): Terms {
  return { name, sizeMs: SIZE_MS, graceMs, keyOf: (id) => String(id % 4) }
}
