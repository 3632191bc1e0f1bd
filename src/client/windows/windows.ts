/** `group.windows()`: the steps of `process()` add events to windows. Beside them, the group's first reader closes the windows. */
import { anyOf, Backoff, orAborted, type Pauses, pause } from '../../base/concurrency/waiting.ts'
import type { ClockWait } from '../../base/host.ts'
import { parseScopedName } from '../../protocol/names.ts'
import { CLOSER } from '../../protocol/windows.ts'
import { isFedGroup } from '../group/processed-offsets.ts'
import { runGroup, type Worker } from '../process/process.ts'
import { type Outcome, StepRunner } from '../process/step-runner.ts'
import { TableHandle } from '../table-handle.ts'
import { beginAdding } from './adding.ts'
import type { WindowsParts } from './parts.ts'
import { segmentsAhead } from './alignment.ts'
import { type Closed, Closer } from './closer.ts'
import { Entries } from './entries.ts'
import { type Settings, settingsOf } from './options.ts'
import { type WindowsCall, withPeriod } from './period.ts'
import { passGaps, prepareRun } from './start.ts'
import type { AnyWindowsOptions } from './types.ts'
import { requireValueShape } from './value-shape.ts'

const ROUND_MS = 1000
const HASTE_MS = 100
/** While a segment waits for alignment. */
const WHILE_AHEAD: Pauses = { delayMsMin: 10, delayMsMax: ROUND_MS, growth: 1.5 }
/** A smaller fetch means that the worker is near the tail, where no segment gets ahead. */
const ALIGN_BYTES = 32 * 1024

export function windowsOfGroup<T, A>(parts: WindowsCall<T>, given: AnyWindowsOptions<T, A>): Promise<void> {
  const options = settingsOf(given)
  const { context, name } = parts.identity
  const table = options.table ?? new TableHandle(context, { ...parseScopedName(name), name: 'windows' }, {})
  const work = (worker: Worker<T>): Promise<Outcome> => new WindowsWorker(worker, options).run()
  const { sizeMs: windowMs, calendar, periodMs: period } = options
  const windowing = { windowMs, ...(calendar && { calendar }), ...(period && { period }) }
  return withPeriod(parts, options, () => runGroup(parts, { options, table, windowing, work }))
}

class WindowsWorker<T, A> {
  readonly #parts: WindowsParts<T, A>
  readonly #ended = new AbortController()
  readonly #whileAhead: Backoff
  readonly #closer: Closer<T, A>
  /** Ends the pause between two rounds. */
  #wake = new AbortController()
  /** Undefined while a window may be open. Otherwise, the group's progress when none was. */
  #idleAt: string | undefined
  #fetches = 0
  /** When the next window is due, by the monotonic clock. It is in the past while that is unknown. */
  #dueMs = 0
  #feeders: { readonly atMs: number; readonly exist: boolean | 'possibly' } | undefined

  constructor(worker: Worker<T>, windows: Settings<T, A>) {
    const own = { ...worker, signal: anyOf(worker.signal, this.#ended.signal) }
    this.#parts = { ...own, windows, entries: new Entries(own), isFed: () => this.#isFed() }
    this.#closer = new Closer(this.#parts)
    this.#whileAhead = new Backoff(worker.context.host, WHILE_AHEAD)
  }

  async run(): Promise<Outcome> {
    const parts = this.#parts
    await prepareRun(parts)
    await requireValueShape(parts)
    if (await this.#isPeriodClosed()) return this.#finish()
    const runner = new StepRunner({
      ...parts,
      table: undefined,
      begin: (inputs) => passGaps(parts).then(() => beginAdding(parts, inputs)),
      afterFetch: (bytes) => this.#afterFetch(bytes),
      makeRoom: async () => {
        const closed = await this.#closer.close('full')
        return closed.kind === 'waiting' && closed.mayRise
      },
    })
    const loops = [runner.run(), this.#runRounds()]
    const unwatch = parts.context.host.clock.watch?.(() => this.#clockWait())
    try {
      if ((await Promise.race(loops)) === 'fenced') return 'fenced'
      await passGaps(parts)
      await this.#closer.close('last')
      return await this.#finish()
    } finally {
      unwatch?.()
      this.#ended.abort()
      this.#wake.abort()
      await Promise.allSettled(loops)
    }
  }

  async #finish(): Promise<Outcome> {
    const { committer, signal } = this.#parts
    // Another worker may have died after its last commit point.
    await orAborted(committer.loadOwn(CLOSER), signal)
    return 'finished'
  }

  async #isPeriodClosed(): Promise<boolean> {
    const { entries, windows } = this.#parts
    if (windows.periodMs === undefined) return false
    const { watermark, firstEnd } = await entries.times()
    return watermark.ms >= windows.periodMs.endMs && firstEnd === Infinity
  }

  /** A group announces an output before it commits there, and no time counts until some seconds after that. */
  async #isFed(): Promise<boolean> {
    const { context, identity, synchronizer, signal } = this.#parts
    const atMs = context.host.clock.monotonicMs()
    if (
      this.#feeders === undefined ||
      (this.#feeders.exist !== true && atMs - this.#feeders.atMs >= 2 * ROUND_MS)
    ) {
      const isFed = await isFedGroup(identity, synchronizer.state.config, { signal })
      this.#feeders = { atMs, exist: isFed ?? false }
    }
    return this.#feeders.exist !== false
  }

  /** Only this may pause a segment, because the steps have none of its events now. */
  async #afterFetch(bytes: number): Promise<void> {
    const { source } = this.#parts
    this.#fetches++
    this.#dueMs = 0
    if (bytes < ALIGN_BYTES) return
    source.pause(await segmentsAhead(this.#parts))
    if (source.paused.size === 0) return
    this.#whileAhead.reset()
    this.#wake.abort()
  }

  async #runRounds(): Promise<Outcome> {
    const { context, source, isCurrent, signal } = this.#parts
    // After a reset this worker may get no event, and so its steps would never join the next run.
    while (isCurrent()) {
      signal.throwIfAborted()
      this.#wake = new AbortController()
      await passGaps(this.#parts)
      if (source.isFirst) await this.#closeUnlessIdle()
      if (await this.#isPeriodClosed()) return 'finished'
      if (source.paused.size > 0) {
        const ahead = await segmentsAhead(this.#parts)
        source.pause(new Set([...source.paused].filter((segment) => ahead.has(segment))))
      }
      const delayMs =
        source.paused.size > 0
          ? this.#whileAhead.nextDelayMs()
          : Math.min(this.#untilDueMs() || ROUND_MS, ROUND_MS)
      await pause(context.host.clock, delayMs, this.#wake.signal, { weak: true })
    }
    return 'fenced'
  }

  async #closeUnlessIdle(): Promise<void> {
    const { state } = this.#parts.synchronizer
    // Another worker that has opened a window saves its position within seconds, or is removed from the group.
    const positions = [...state.positions().values()].map((offsets) => [...offsets])
    const progress = JSON.stringify([this.#fetches, state.readers, positions])
    if (progress === this.#idleAt) return
    const closed = await this.#closer.close('round')
    this.#idleAt = closed.kind === 'none-open' ? progress : undefined
    this.#dueMs = this.#parts.context.host.clock.monotonicMs() + untilNextRoundMs(closed)
  }

  #clockWait(): ClockWait | undefined {
    const { group: queue, source, windows } = this.#parts
    // The caller of a period waits for its end, which takes some rounds.
    if (windows.periodMs !== undefined) return { kind: 'required', ms: ROUND_MS, queue }
    return source.isFirst ? { kind: 'window', ms: this.#untilDueMs(), queue } : undefined
  }

  #untilDueMs(): number {
    return Math.max(0, this.#dueMs - this.#parts.context.host.clock.monotonicMs())
  }
}

function untilNextRoundMs(closed: Closed): number {
  if (closed.kind === 'none-open') return Infinity
  if (closed.kind === 'due') return closed.inMs
  // A barrier takes a round for each busy stage, so a young one is checked often.
  return closed.barrierAgeMs === undefined ? 0 : Math.min(HASTE_MS + closed.barrierAgeMs / 2, ROUND_MS)
}
