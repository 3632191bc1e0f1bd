/** `table.ingest()`: the steps of `process()`, with a cursor in place of input segments. See docs/formats/tables.md. */
import { Backoff, orAborted, type Pauses, sleep } from '../../base/concurrency/waiting.ts'
import { murmur3OfText } from '../../protocol/murmur3.ts'
import { FIRST_INPUT, runKey } from '../../protocol/steps.ts'
import { invalidArgument, tableNotFound } from '../errors.ts'
import { checkOptions, untilStopped } from '../options.ts'
import { Committer, type Snapshot } from '../process/commit.ts'
import { Effects } from '../process/effects.ts'
import type { TableParts } from '../process/handles.ts'
import { type Lifetime, runSteps } from '../process/lifetime.ts'
import type { Step } from '../process/step.ts'
import { keyOf } from '../table/keys.ts'
import { newWriteId, WRITE_ID_BYTES } from '../table/table-segment.ts'
import type { Wait } from '../wire/segment-calls.ts'

/**
 * Options of `table.ingest()`. If the `signal` aborts, the call resolves without waiting for `next`. A commit in flight gets up
 * to 5 s to finish. A call that has not reached its `until` rejects with the signal's reason instead.
 */
export interface IngestOptions extends Wait {
  /** How long to wait when the source has nothing new, in milliseconds. The default is 1,000. */
  readonly pollMs?: number | undefined
  /** With `'tail'`, the call resolves when the source has nothing new. All committed batches are readable by then. */
  readonly until?: 'tail' | undefined
}

export type Next<V> = (
  cursor: V | undefined,
  step: Pick<Step, 'write' | 'remove'>,
) => Promise<V | undefined> | V | undefined

const POLL_MS = 1000
const POLL_MS_MAX = 2 ** 31 - 1
const AFTER_CONFLICT: Pauses = { delayMsMin: 10, delayMsMax: 1000, growth: 2 }
/** The only input of a relay's run. */
const INPUT = 'cursor'
const ENDS = new Map([[INPUT, { offset: 0 }]])

export function ingest<V>(
  table: TableParts<V>,
  key: string,
  next: Next<V>,
  options: IngestOptions,
): Promise<void> {
  if (typeof next !== 'function')
    throw invalidArgument(
      'ingest() expects a function as its second argument: async (cursor, step) => nextCursor',
    )
  checkOptions('ingest()', options, { pollMs: true, until: true, signal: true })
  const { pollMs = POLL_MS, until, signal } = options
  if (!Number.isFinite(pollMs) || pollMs < 0 || pollMs > POLL_MS_MAX)
    throw invalidArgument(`pollMs must be a number from 0 to ${POLL_MS_MAX}, not ${pollMs}`)
  if (until !== undefined && until !== 'tail')
    throw invalidArgument(`The until of ingest() must be 'tail' or omitted, not '${String(until)}'`)
  const running = runSteps(table.context, { name: table.segment.table, signal }, async (lifetime) => {
    const relay = new Relay(table, key, lifetime)
    for (;;) {
      await relay.drain(next)
      if (until !== undefined) return
      await sleep(table.context.host.clock, pollMs, lifetime.signal)
    }
  })
  return untilStopped(options, running)
}

/** Commits the batches of one cursor, within one era. */
class Relay<V> {
  readonly #table: TableParts<V>
  readonly #key: Buffer
  readonly #run: string
  readonly #lifetime: Lifetime
  readonly #committer: Committer
  #hasBegun = false

  constructor(table: TableParts<V>, key: string, lifetime: Lifetime) {
    this.#table = table
    this.#key = keyOf(key)
    const { firstHigh, firstLow } = murmur3OfText(key, 0)
    this.#run = [firstHigh, firstLow].map((part) => (part >>> 0).toString(16).padStart(8, '0')).join('')
    this.#lifetime = lifetime
    const owner = { name: `the cursor '${key}'`, remedy: 'Continue under another key' }
    this.#committer = new Committer(
      { context: lifetime.context, owner, table: table.segment.name, run: this.#run },
      { signal: lifetime.overdue },
    )
  }

  /** Commits batches until `next` has none. */
  async drain(next: Next<V>): Promise<void> {
    const { context, signal } = this.#lifetime
    for (let conflicts: Backoff | undefined; ; ) {
      signal.throwIfAborted()
      const outcome = await this.#step(await orAborted(this.#load(), signal), next)
      if (outcome === 'idle') return
      conflicts =
        outcome === 'committed' ? undefined : (conflicts ?? new Backoff(context.host, AFTER_CONFLICT))
      await conflicts?.wait(signal)
    }
  }

  async #load(): Promise<Snapshot> {
    const { segment } = this.#table
    for (;;) {
      if (!this.#hasBegun) await segment.ensure({ signal: this.#lifetime.signal })
      const snapshot = await this.#committer.load([INPUT], [this.#key])
      this.#hasBegun ||= snapshot !== undefined
      if (snapshot !== undefined) return snapshot
      // Beginning again without the cursor would repeat every batch.
      if (this.#hasBegun) throw tableNotFound(segment.table)
      const entry = { key: runKey(this.#run), value: Buffer.from(FIRST_INPUT), condition: 'absent' } as const
      await this.#committer.change({ puts: [entry], removals: [], checks: [] })
    }
  }

  async #step(snapshot: Snapshot, next: Next<V>): Promise<'idle' | 'committed' | 'again'> {
    const { context, signal } = this.#lifetime
    const [cursor] = snapshot.others
    const before = cursor?.value.subarray(WRITE_ID_BYTES)
    // Transactions begin only after `next`, so no lease limits its time.
    const effects = new Effects<V>(context, undefined, { signal })
    const after = await orAborted(this.#collect(next, before, effects), signal).finally(
      () => (effects.isClosed = true),
    )
    if (after === undefined || (effects.outputs.size === 0 && before?.equals(after) === true)) return 'idle'
    const value = Buffer.concat([newWriteId(context.host.random), after])
    const puts = [{ key: this.#key, value, condition: cursor?.version ?? 'absent' } as const]
    const prepared = {
      ends: ENDS,
      outputs: effects.outputs.values(),
      change: { puts, removals: [], checks: [] },
    }
    return (await this.#committer.commit(snapshot, prepared, async () => [])) ? 'committed' : 'again'
  }

  /** Resolves with the encoded cursor after the batch. */
  async #collect(
    next: Next<V>,
    before: Buffer | undefined,
    effects: Effects<V>,
  ): Promise<Buffer | undefined> {
    const table = this.#table
    const cursor = await next(before && table.decode(this.#key.toString(), Buffer.from(before)), {
      write: (stream, value, options) => effects.step.write(stream, value, options),
      remove: (stream, key, options) => effects.step.remove(stream, key, options),
    })
    if (cursor === undefined) return undefined
    const after = table.encode(table.check(cursor))
    await effects.settle()
    return after
  }
}
