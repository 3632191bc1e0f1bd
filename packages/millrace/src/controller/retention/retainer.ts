/**
 * Truncates streams as their retention policies say.
 *
 * Each stream has a time at which it may have crossed a limit, or a number of bytes that have to arrive before (decide.ts). Nothing else
 * makes anybody look at it: the segment store notes which segments grow, and the controller tells of new policies and of what subscribers
 * have read. So what all this costs depends on the streams that are at their limits, and an idle process has hardly a timer.
 *
 * One look at a stream is under way at a time. If it fails, it is repeated after growing pauses, and harms no other stream. Nothing is
 * thrown: what happens is reported as events.
 */
import type { Clock, Timer } from '../../base/host.ts'
import { pause } from '../../base/waiting.ts'
import { isSegmentError } from '../../client/wire/segment-calls.ts'
import {
  isInternalName,
  isTransactionSegment,
  parseSegmentName,
  scopedName,
  type StreamName,
} from '../../protocol/names.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import type { SegmentGrowth } from '../../protocol/segment-load.ts'
import { isFast } from './decide.ts'
import { retryDelayMs } from '../autoscale/settings.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import { Deadlines, type Scheduled } from '../transaction/deadlines.ts'
import type { EnforcementResult, RetainableStreams } from './retainable-streams.ts'
import type { RetainedStreams } from './retained-streams.ts'

/** What the segment store notes. */
export interface GrowthSource {
  /** The segments that have grown since the last time. Before the first call none is noted. */
  take(): readonly SegmentGrowth[]
  /** Calls back once, when there is something to take. Replaces an earlier callback. */
  onceGrown(callback: () => void): void
}

/** A stream with a policy, or a scope with a size. */
export type Retained = StreamName | { readonly scope: string; readonly stream?: undefined }

export type RetentionEvent =
  | (Retained & { readonly kind: 'truncated' })
  /** It will be tried again. Without a name, it was the list of streams with a policy. */
  | { readonly kind: 'failed'; readonly name: Retained | undefined; readonly error: unknown }
  /** An earlier version has stored the policies of these streams, and did not obey them. That begins at `fromMs`. */
  | { readonly kind: 'found'; readonly streams: readonly StreamName[]; readonly fromMs: number }

export interface RetainerParts {
  readonly clock: Clock
  readonly growth: GrowthSource
  readonly streams: RetainableStreams
  readonly retained: RetainedStreams
  /** What each of these scopes may have. */
  readonly scopeSizes: ReadonlyMap<string, number>
  readonly onEvent?: ((event: RetentionEvent) => void) | undefined
}

/** How long after the first append the streams that have grown are looked at. */
const GROWTH_MS = 8000

/** Policies that an earlier version has stored are obeyed after this time, so that somebody can change them. */
const NOTICE_MS = 24 * 3_600_000

/** After something has changed, and it may go on changing. */
const SOON_MS = 1000

/** After a subscriber has reported how far it has read. */
const REPORTS_MS = 10_000
/** With hundreds of subscribers and a thousand segments a look takes more than a second. Reports may cost a hundredth of the time. */
const REPORTS_SHARE = 0.01
/** A look can also take long because the disk is slow. */
const REPORTS_MS_MAX = 300_000
/** After a start, all streams with a policy are looked at, one after such a pause. */
const START_PAUSE_MS = 5

/** A look that takes longer makes room for others. On a full volume, a stream may wait for room that another one has to free. */
const PATIENCE_MS = 10_000

const FULL_MS_MAX = 30_000

interface Watched extends Scheduled {
  readonly name: Retained
  /** After how many more bytes it is to be looked at, `inMs` later. Undefined: whatever arrives. */
  growth: { readonly bytes: number; readonly inMs: number } | undefined
  /** What has arrived since the last look began. */
  grownBytes: number
  /** How fast it has grown lately. */
  bytesPerMs: number
  isHeld: boolean
  isBusy: boolean
  /** Whether to look again at once after the look that is under way. */
  isOutdated: boolean
  /** Whether subscribers have reported during the look that is under way. */
  hasReports: boolean
  /** How long the last look took. */
  lookMs: number
  failures: number
}

export class Retainer {
  readonly #parts: RetainerParts
  readonly #watched = new Map<string, Watched>()
  readonly #deadlines: Deadlines<Watched>
  /** Due, but too many others are being looked at. */
  readonly #due = new Set<Watched>()
  readonly #running = new Set<Promise<void>>()
  readonly #closing = new AbortController()
  #looksAtOnce = 0
  #timer: Timer | undefined
  /** When growth was last taken. */
  #takenMs = Number.NEGATIVE_INFINITY

  constructor(parts: RetainerParts) {
    this.#parts = parts
    this.#deadlines = new Deadlines(parts.clock, (due) => {
      for (const watched of due) this.#due.add(watched)
      this.#lookAtDue()
    })
  }

  start(): void {
    if (!this.#closing.signal.aborted) this.#run(this.#load())
  }

  /** Waits for what is under way. To end it early, close the segment calls first. */
  async close(): Promise<void> {
    this.#closing.abort()
    this.#timer?.cancel()
    this.#parts.growth.onceGrown(() => undefined)
    this.#deadlines.clear()
    this.#due.clear()
    await Promise.all(this.#running)
  }

  /** A stream is about to get another policy. It is remembered first, in case of a crash. */
  async remember({ scope, stream }: StreamName): Promise<void> {
    await this.#parts.retained.add({ scope, stream })
    this.#lookSoon(this.#watch({ scope, stream }))
  }

  /** What subscribers have read has changed, or the stream has another policy or has ended. */
  onChange({ scope, stream }: StreamName, what: 'subscribers' | 'policy'): void {
    const watched = this.#watched.get(scopedName(scope, stream))
    if (watched === undefined) return
    if (what === 'policy') this.#lookSoon(watched)
    else if (watched.isBusy) watched.hasReports = true
    // Hundreds of groups may report every few seconds.
    else if (watched.isHeld) this.#lookIn(watched, afterReportsMs(watched))
  }

  // Finding streams.

  async #load(): Promise<void> {
    const { growth, retained } = this.#parts
    // From now on, the store notes which segments grow.
    growth.take()
    let isComplete = false
    await this.#untilDone(async () => {
      isComplete = await retained.isComplete()
    })
    for (const scope of this.#parts.scopeSizes.keys()) this.#lookSoon(this.#watch({ scope }))
    await this.#untilDone(() => this.#watchRemembered())
    this.#awaitGrowth()
    if (!isComplete) await this.#untilDone(() => this.#findOld())
  }

  /** Repeats the work with growing pauses until it succeeds or the controller is closed. */
  async #untilDone(work: () => Promise<void>): Promise<void> {
    for (let failures = 0; !this.#closing.signal.aborted; failures++)
      try {
        return await work()
      } catch (error) {
        this.#report({ kind: 'failed', name: undefined, error })
        await pause(this.#parts.clock, retryDelayMs(failures), this.#closing.signal, { weak: true })
      }
  }

  async #watchRemembered(): Promise<void> {
    const { clock, retained } = this.#parts
    let delayMs = 0
    for await (const page of retained.list()) {
      // A program that runs only for moments must not come to the same few streams each time.
      const first = Math.floor(clock.now()) % page.length
      for (const { scope, stream, fromMs = 0 } of [...page.slice(first), ...page.slice(0, first)]) {
        if (this.#closing.signal.aborted) return
        const watched = this.#watch({ scope, stream })
        this.#lookIn(watched, Math.max(fromMs - clock.now(), (delayMs += START_PAUSE_MS)))
      }
    }
  }

  /** Looks through all streams, once in the life of a store. */
  async #findOld(): Promise<void> {
    const { clock, retained, streams } = this.#parts
    let isEmpty = true
    for await (const page of streams.everyRetained()) {
      if (this.#closing.signal.aborted) return
      isEmpty = false
      await this.#giveNotice(page)
    }
    // A store without streams has none of an earlier version, and need not remember that.
    if (!isEmpty) await retained.markComplete(clock.now())
  }

  /** The policies of streams that nobody has remembered are from an earlier version, which did not obey them. */
  async #giveNotice(names: readonly StreamName[]): Promise<void> {
    const fromMs = this.#parts.clock.now() + NOTICE_MS
    const found = names.filter(({ scope, stream }) => !this.#watched.has(scopedName(scope, stream)))
    for (const { scope, stream } of found) {
      await this.#parts.retained.add({ scope, stream, fromMs })
      this.#lookIn(this.#watch({ scope, stream }), NOTICE_MS)
    }
    if (found.length > 0) this.#report({ kind: 'found', streams: found, fromMs })
  }

  #watch(name: Retained): Watched {
    const key = keyOf(name)
    const known = this.#watched.get(key)
    if (known !== undefined) return known
    const watched: Watched = {
      name,
      growth: undefined,
      grownBytes: 0,
      bytesPerMs: 0,
      isHeld: false,
      isBusy: false,
      isOutdated: false,
      hasReports: false,
      lookMs: 0,
      failures: 0,
      dueMs: 0,
      heapIndex: -1,
    }
    this.#watched.set(key, watched)
    return watched
  }

  // Growth.

  #awaitGrowth(): void {
    const { clock, growth } = this.#parts
    if (this.#closing.signal.aborted) return
    growth.onceGrown(() => {
      this.#timer = clock.setTimer(GROWTH_MS, () => this.#takeGrowth(), { weak: true })
    })
  }

  #takeGrowth(): void {
    const unknown = new Map<string, StreamName>()
    const grown = new Map<Watched, number>()
    const count = (watched: Watched | undefined, bytes: number): void => {
      if (watched !== undefined) grown.set(watched, (grown.get(watched) ?? 0) + bytes)
    }
    for (const { segment, bytes, isFirst } of this.#parts.growth.take()) {
      const name = streamOf(segment)
      if (name === undefined) continue
      const key = scopedName(name.scope, name.stream)
      const watched = this.#watched.get(key)
      count(this.#watched.get(name.scope), bytes)
      count(watched, bytes)
      if (watched === undefined && isFirst) unknown.set(key, name)
    }
    const nowMs = this.#parts.clock.monotonicMs()
    for (const [watched, bytes] of grown) {
      const before = watched.bytesPerMs
      watched.bytesPerMs = bytes / (nowMs - this.#takenMs)
      // The next look was planned for a slower stream, which may exceed its limit for longer.
      if (isFast(watched.bytesPerMs) && !isFast(before)) this.#lookSoon(watched)
      this.#grow(watched, bytes)
    }
    this.#takenMs = nowMs
    if (unknown.size > 0) this.#run(this.#examine([...unknown.values()]))
    this.#awaitGrowth()
  }

  #grow(watched: Watched, bytes: number): void {
    watched.grownBytes += bytes
    const { growth } = watched
    if (growth === undefined || watched.grownBytes <= growth.bytes) return
    watched.growth = undefined
    // The first bytes may have come that long ago.
    this.#lookIn(watched, Math.max(0, growth.inMs - GROWTH_MS))
  }

  /** An earlier version can have run in between, and stored policies that nobody has remembered. */
  async #examine(names: readonly StreamName[]): Promise<void> {
    for (const name of names)
      try {
        if (this.#closing.signal.aborted) return
        const isRetained = !(await this.#parts.streams.unlessRetained(name, async () => undefined))
        if (isRetained) await this.#giveNotice([name])
      } catch (error) {
        this.#report({ kind: 'failed', name, error })
      }
  }

  // Looking.

  #lookSoon(watched: Watched): void {
    if (watched.isBusy) watched.isOutdated = true
    else this.#lookIn(watched, SOON_MS)
  }

  /** Does not put off a look that is due earlier. */
  #lookIn(watched: Watched, delayMs: number): void {
    if (this.#closing.signal.aborted || delayMs === Infinity || watched.isBusy) return
    const dueMs = this.#parts.clock.monotonicMs() + delayMs
    if (watched.heapIndex < 0 || dueMs < watched.dueMs) this.#deadlines.set(watched, dueMs)
  }

  #lookAtDue(): void {
    for (const watched of this.#due) {
      if (this.#looksAtOnce >= CALL_CONCURRENCY) return
      this.#due.delete(watched)
      this.#looksAtOnce++
      let isCounted = true
      const makeRoom = (): void => {
        if (!isCounted) return
        isCounted = false
        patience.cancel()
        this.#looksAtOnce--
        this.#lookAtDue()
      }
      const patience = this.#parts.clock.setTimer(PATIENCE_MS, makeRoom, { weak: true })
      this.#run(this.#lookAt(watched).finally(makeRoom))
    }
  }

  async #lookAt(watched: Watched): Promise<void> {
    const { name } = watched
    watched.isBusy = true
    watched.isOutdated = false
    watched.hasReports = false
    const startMs = this.#parts.clock.monotonicMs()
    watched.growth = undefined
    watched.grownBytes = 0
    let delayMs = SOON_MS
    try {
      delayMs = await this.#obey(watched)
      watched.failures = 0
    } catch (error) {
      delayMs = retryDelayMs(watched.failures++)
      // As soon as there is any room, the truncation makes more.
      if (isSegmentError(error, 'disk-full')) delayMs = Math.min(delayMs, FULL_MS_MAX)
      this.#report({ kind: 'failed', name, error })
    }
    watched.isBusy = false
    watched.lookMs = this.#parts.clock.monotonicMs() - startMs
    this.#lookIn(watched, watched.isOutdated ? Math.min(delayMs, SOON_MS) : delayMs)
    if (watched.hasReports && watched.isHeld) this.#lookIn(watched, afterReportsMs(watched))
  }

  /** Resolves with the time until the next look. */
  async #obey(watched: Watched): Promise<number> {
    const { streams, scopeSizes } = this.#parts
    const { name } = watched
    let look: EnforcementResult | undefined
    if (name.stream === undefined) look = await streams.enforceScope(name.scope, scopeSizes.get(name.scope)!)
    else look = await streams.enforce(name, watched)
    if (look === undefined) return (await this.#forget(name)) ? Infinity : SOON_MS
    if (look.truncated) this.#report({ kind: 'truncated', ...name })
    if (look.failure !== undefined) this.#report({ kind: 'failed', name, error: look.failure })
    watched.isHeld = look.isHeld
    const { bytes, inMs } = look.next
    if (bytes === undefined) return inMs
    if (watched.grownBytes > bytes) return Math.max(inMs, SOON_MS)
    watched.growth = { bytes, inMs }
    return Infinity
  }

  /** False if the stream has got another policy meanwhile. */
  async #forget(name: Retained): Promise<boolean> {
    if (name.stream === undefined) return false
    const { streams, retained } = this.#parts
    return streams.unlessRetained(name, async () => {
      await retained.remove(name)
      this.#watched.delete(keyOf(name))
    })
  }

  #run(work: Promise<void>): void {
    const running = work.finally(() => this.#running.delete(running))
    this.#running.add(running)
  }

  #report(event: RetentionEvent): void {
    if (!this.#closing.signal.aborted) this.#parts.onEvent?.(event)
  }
}

function keyOf({ scope, stream }: Retained): string {
  return stream === undefined ? scope : scopedName(scope, stream)
}

function afterReportsMs({ lookMs }: Watched): number {
  return Math.max(REPORTS_MS, Math.min(lookMs / REPORTS_SHARE, REPORTS_MS_MAX))
}

/** The stream of a segment that others than the system itself write to. */
function streamOf(segment: string): StreamName | undefined {
  if (isTransactionSegment(segment)) return undefined
  try {
    const { scope, stream } = parseSegmentName(segment)
    return isInternalName(scope) || isInternalName(stream) ? undefined : { scope, stream }
  } catch (error) {
    if (!(error instanceof ProtocolError)) throw error
    return undefined
  }
}
