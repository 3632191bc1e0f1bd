/**
 * Gives offsets to the events in a partition's segments. It reads only durable bytes, and finishes a
 * segment before it begins its successors, so each routing key keeps its order.
 *
 * While nobody waits for offsets, it rests, so that one entry numbers many appends. It still numbers them while they are in the
 * cache, because a later consumer would have to read them from the disk twice.
 */
import { CoalescedRuns } from '../../base/concurrency/queues.ts'
import {
  Backoff,
  nextLoopIteration,
  orAborted,
  pause,
  sleep,
  within,
} from '../../base/concurrency/waiting.ts'
import { GAP_OFFSETS } from '../../protocol/era.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import {
  type Continuation,
  type PartitionSegment,
  partitionSegmentName,
} from '../../protocol/kafka/topics.ts'
import { overlap } from '../../protocol/key-range.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import { Changes, isMoving, outOfDate } from '../env.ts'
import { countEventsBefore } from '../loss/event-counts.ts'
import { Kind } from './entries.ts'
import { isBeforeRollback, type OrderLog } from './order-log.ts'
import { bodyOfPicks, pickerOf } from './picks.ts'
import { RUN_BYTES_MAX, type Scan, scanAt } from './scans.ts'

/** The offsets of one entry must fit into a batch. */
const LOST_PER_ENTRY = 2 ** 29
/** So many runs of a backlog get their offsets in one loop iteration, and so in one write to the log. */
const RUNS_AT_ONCE = 16
/** The longest rest. A run has only the events of about a second, so a longer one would save no entry. */
const REST_MS = 1000
/** A rest looks at its segment at most this often, and not after each write to the log. */
const REST_STEP_MS = 20
/** A consumer's next request is expected within this time. */
const RETURN_MS = 10_000
/** How long the caller that ends a rest waits for the offsets. */
export const WAKING_MS = 1000
const RETRY = { delayMsMin: 50, delayMsMax: 10_000, growth: 2 }

/** `length` bytes of a segment. They have `events`, of which the partition takes `count`, with so many `bytes`. */
type Run = Record<'events' | 'count' | 'length' | 'bytes' | 'atMs' | 'timestamp', number> & {
  body?: Buffer
  /** One of the events has no envelope, and a scale could move its key. */
  hasBare?: true
}

export class Follower {
  /** Set if a segment does not consist of events. Nothing after those bytes gets an offset. */
  problem: KafkaError | undefined
  /** Set if a switch leads into this partition. */
  continues: Continuation | undefined
  /** The stream to which a switch has led from this one. */
  continuedIn: string | undefined
  /** These two are as of the last `refresh`. */
  streamEpoch = 0
  isStreamSealed = false
  /** Asks the controller for the partition's segments. */
  readonly refresh: CoalescedRuns<void> = new CoalescedRuns(() => this.#refresh())
  readonly #log: OrderLog
  readonly #progress = new Changes()
  /** The segments that are not finished, oldest first. */
  #segments: readonly PartitionSegment[] = []
  /** In a mirror, the segments as of the last `refresh`. */
  #copied: readonly PartitionSegment[] = []
  /** Those of `#segments` that wait for no other. */
  readonly #next = new Map<bigint, PartitionSegment>()
  readonly #followed = new Set<bigint>()
  /** The followed segments for which it has called `keepBare`. */
  readonly #reported = new Set<bigint>()
  /** By segment: its events, and how many of them are before the cursor. See `countBacklog`. */
  readonly #backlog = new Map<bigint, { total: number; passed: number }>()
  /** Like `Source.localEnd`, as of the last step in each followed segment. */
  readonly #ends = new Map<bigint, number>()
  /** The end of the last run, which may not be durable yet. */
  #numberedTo = 0
  #runs = 0
  /** Ends the rests. */
  readonly #wanted = new Changes()
  #wantedUntilMs = -Infinity
  /** The calls of `catchUp` that are running, and the segments in which it rests. */
  #catchingUp = 0
  #resting = 0
  #home: { readonly id: bigint; readonly segment: Segment } | undefined

  constructor(log: OrderLog) {
    this.#log = log
  }

  /** The segment that a topic's batches grow. Undefined while it is being replaced, and once the topic is sealed. */
  get home(): { readonly id: bigint; readonly segment: Segment } | undefined {
    return this.#home?.segment.sealed === false && !this.#home.segment.deleted ? this.#home : undefined
  }

  /** Whether every event of the home that was acknowledged has an offset. */
  get isLevel(): boolean {
    const { home } = this
    return home !== undefined && this.#log.state.cursorOf(home.id).at >= home.segment.durableLength
  }

  /** Whether stored events may be waiting for their offsets. It knows of writes to other nodes as soon as the follower does. */
  get isBehind(): boolean {
    const { source, state, visible, isTopic, isCopy } = this.#log
    if (isTopic || isCopy || this.problem !== undefined) return false
    const isBehindIn = ({ id }: PartitionSegment): boolean =>
      (state.cursors.get(id)?.at ?? 0) < (source.localEnd(id) ?? this.#ends.get(id) ?? Infinity)
    return visible.end < this.#numberedTo || this.#segments.some(isBehindIn)
  }

  /** The segments whose events may still get offsets. */
  get unfinished(): bigint[] {
    const { isCopy, state } = this.#log
    return (isCopy ? this.#copied : this.#segments).flatMap(({ id }) => (state.finished.has(id) ? [] : id))
  }

  /** All events of earlier epochs have offsets. */
  get epoch(): number {
    return this.isSealed ? Infinity : splitSegmentId(this.#segments[0]!.id).epoch
  }

  /** The name of the newest known segment that has the partition's lowest key. */
  get firstSegment(): string | undefined {
    const { range, source } = this.#log
    const first = this.#segments.findLast(({ low }) => low <= range.low)
    return first && source.nameOf(first.id)
  }

  /** Whether all events that the partition will ever have, have offsets. */
  get isSealed(): boolean {
    return this.#segments.length === 0
  }

  /** Call for a consumer that waits up to `ms` for records. See `endRest` for the result. */
  expectConsumer(ms: number): Promise<void> | undefined {
    const nowMs = this.#log.env.host.clock.monotonicMs()
    this.#wantedUntilMs = Math.max(this.#wantedUntilMs, nowMs + ms + RETURN_MS)
    return this.endRest()
  }

  /** Undefined unless it rests. Resolves when the events that have gathered are visible, or when that takes too long. */
  endRest(): Promise<void> | undefined {
    if (this.#resting === 0) return undefined
    const log = this.#log
    return within(log.env.host.clock, WAKING_MS, (over) => this.catchUp(over).then(() => log.durable()))
  }

  /** Resolves when the events that were durable at the call have offsets. */
  async catchUp(signal?: AbortSignal): Promise<void> {
    if (this.#log.isCopy) return orAborted(this.#log.replay.run(), signal)
    this.#catchingUp++
    this.#wanted.notify()
    try {
      await this.#untilLevel(signal)
    } finally {
      this.#catchingUp--
    }
  }

  async #untilLevel(signal: AbortSignal | undefined): Promise<void> {
    const log = this.#log
    for (let hasEnded = true; hasEnded;) {
      const segments = this.#segments
      const states = await orAborted(Promise.all(segments.map(({ id }) => log.source.state(id))), signal)
      hasEnded = states.some((state) => state?.sealed !== false)
      for (const [nth, { id }] of segments.entries()) {
        const { sealed = true, writeOffset = 0 } = states[nth] ?? {}
        const isBehind = (): boolean =>
          sealed || !this.#followed.has(id) || log.state.cursorOf(id).at < writeOffset
        while (this.#segments.some((segment) => segment.id === id) && isBehind()) {
          if (this.problem !== undefined) throw this.problem
          await this.#progress.next(log.signal, signal)
        }
      }
      hasEnded ||= this.#segments.some(
        ({ id, isOnlyForBare }) => isOnlyForBare && !segments.some((one) => one.id === id),
      )
    }
  }

  /** For a mirror, whose offsets come from its source. The result tells whether events that were stored at the call still lack theirs. */
  async backlogOfCopy(): Promise<() => boolean> {
    const { source, state } = this.#log
    const hasEnded = async ({ id, sealedIn }: PartitionSegment): Promise<boolean> =>
      sealedIn === undefined && (await source.state(id))?.sealed !== false
    if (!this.isStreamSealed && (await Promise.all(this.#copied.map(hasEnded))).includes(true))
      await this.refresh.run()
    const left = this.#copied.filter(({ id }) => !state.finished.has(id))
    const ends = await Promise.all(left.map(async ({ id }) => (await source.state(id))?.writeOffset ?? 0))
    // No entry names a segment that the source had deleted before it began to follow.
    const isPassed = (segment: PartitionSegment): boolean =>
      state.finished.has(segment.id) ||
      this.#copied.some(
        (later) =>
          later.id > segment.id &&
          overlap(later, segment) &&
          (state.cursors.has(later.id) || state.finished.has(later.id)),
      )
    return () => left.some((one, nth) => (state.cursors.get(one.id)?.at ?? 0) < ends[nth]! && !isPassed(one))
  }

  /** Call before a truncation that cannot wait for `catchUp`. A segment's counts are deleted with its events. */
  async countBacklog(): Promise<void> {
    const { source, state } = this.#log
    await this.refresh.run()
    for (const { id } of this.#segments) {
      const total = (await source.ask(id, { about: 'offset', value: Number.MAX_SAFE_INTEGER })) ?? 0
      const known = this.#backlog.get(id)
      if (known !== undefined) known.total = total
      if (known !== undefined || state.finished.has(id)) continue
      // Runs that get offsets during the count add themselves.
      const counts = { total, passed: 0 }
      this.#backlog.set(id, counts)
      const { min } = await countEventsBefore(source, id, state.cursorOf(id).at)
      counts.passed += min
    }
  }

  async #refresh(): Promise<void> {
    const log = this.#log
    const { state, topic, index: partition } = log
    const { scope, stream, id } = topic
    const listing = await log.env
      .topics('segments', { scope, stream, id, partition, afterEpoch: state.epoch })
      .catch(log.closeIfGone)
    const epochs = [...state.cursors.keys(), ...state.finished.keys()].map(
      (known) => splitSegmentId(known).epoch,
    )
    if (!log.isCopy && [state.epoch, ...epochs].some((epoch) => epoch > listing.epoch)) throw outOfDate()
    log.setTopic(listing.topic)
    this.streamEpoch = listing.epoch
    this.isStreamSealed = listing.isSealed
    const { continues } = listing.topic
    this.continues = continues !== undefined && log.range.sinceEpoch < continues.epoch ? continues : undefined
    this.continuedIn = listing.continuedIn
    if (this.continuedIn !== undefined) log.changes.notify()
    if (log.isCopy) {
      this.#copied = listing.segments
      return
    }
    // The partitions that had these events have noted what was truncated before this one got them.
    const setIn = listing.topic.partitions[partition]!.keepsBare?.setIn ?? -1
    for (const { id: segment, startOffset: from, isOnlyForBare } of listing.segments) {
      const isNew = isOnlyForBare && !state.cursors.has(segment) && !state.finished.has(segment)
      if (isNew && from > 0 && splitSegmentId(segment).epoch <= setIn)
        log.append({ kind: Kind.truncated, segment, from })
    }
    const missed = new Map<bigint, number>()
    // A corrupt container must not stop the other segments.
    for (const { id: segment, startOffset } of this.#hasJobs ? listing.segments : [])
      if (!state.finished.has(segment))
        missed.set(segment, await this.#countUpTo(segment, startOffset).catch(() => 1))
    const listed = new Map(listing.segments.map((segment) => [segment.id, segment]))
    for (const known of state.finished.keys()) if (!listed.has(known)) state.finished.delete(known)
    this.#segments = listing.segments.filter((segment) => !state.finished.has(segment.id))
    const deleted = [...new Set([...state.cursors.keys(), ...this.#backlog.keys()])].filter(
      (known) => !listed.has(known),
    )
    const passed = this.#segments.filter((segment) => segment.startOffset > state.cursorOf(segment.id).at)
    let lost = 0
    for (const segment of deleted) {
      const counts = this.#backlog.get(segment)
      lost += counts === undefined ? 1 : Math.max(0, counts.total - counts.passed)
      this.#backlog.delete(segment)
    }
    for (const segment of passed) {
      const count = missed.get(segment.id) ?? 1
      this.#notePassed(segment.id, count)
      lost += count
    }
    this.#noteLoss(lost)
    for (const segment of deleted) log.append({ kind: Kind.finished, segment })
    for (const { id: segment, startOffset: from } of passed)
      log.append({ kind: Kind.truncated, segment, from })
    const finishedEpoch = this.#segments.reduce(
      (epoch, { sealedIn = Infinity }) => Math.min(epoch, sealedIn - 1),
      listing.epoch,
    )
    // `keepsBare` can add segments of earlier epochs, but the partition's own ones stay finished.
    state.epoch = Math.max(state.epoch, finishedEpoch)
    this.#followNext()
  }

  /** Whether a queue has started here. What was deleted before that was never a job. */
  get #hasJobs(): boolean {
    const { topic, range, container } = this.#log
    return (
      (topic.queues?.all.length ?? 0) > 0 &&
      container.find(partitionSegmentName(topic, range.home, 'queues')) !== undefined
    )
  }

  /** The events between the cursor and `to`, or an upper bound. */
  async #countUpTo(id: bigint, to: number): Promise<number> {
    const { source, state } = this.#log
    const from = state.cursorOf(id).at
    if (to <= from) return 0
    const passed = Math.max(
      this.#backlog.get(id)?.passed ?? 0,
      (await countEventsBefore(source, id, from)).min,
    )
    const { max } = await countEventsBefore(source, id, to)
    return Math.max(1, Math.min(max - passed, Math.floor((to - from) / EVENT_HEADER_BYTES)))
  }

  /** Moves the cursor over bytes that are truncated or lost. */
  async #pass(id: bigint, from: number, to: number): Promise<void> {
    const count = this.#hasJobs ? await this.#countUpTo(id, to) : 1
    if (this.#log.state.cursors.get(id)?.at !== from) return
    this.#notePassed(id, count)
    this.#noteLoss(count)
    this.#log.append({ kind: Kind.truncated, segment: id, from: to })
  }

  #notePassed(id: bigint, count: number): void {
    const counts = this.#backlog.get(id)
    if (counts !== undefined) counts.passed += count
  }

  /**
   * Events were deleted before they had offsets. One offset lets consumers notice that, but a queue needs one for each lost job.
   * Call it before moving the cursor, so that a crash cannot hide the loss.
   */
  #noteLoss(events: number): void {
    const { state, snapshotAt } = this.#log
    // No consumer can have missed what was deleted before the first use.
    const count = this.#hasJobs ? events : Math.min(events, state.end > 0 || snapshotAt !== undefined ? 1 : 0)
    for (let left = count; left > 0; left -= LOST_PER_ENTRY)
      this.#log.append({ kind: Kind.truncated, count: Math.min(left, LOST_PER_ENTRY) })
  }

  #followNext(): void {
    const { container, source, isTopic } = this.#log
    const earlier: PartitionSegment[] = []
    const epochsBefore = this.#passSwitch()
    this.#next.clear()
    for (const segment of this.#segments) {
      const { id, sealedIn } = segment
      const isNext = splitSegmentId(id).epoch < epochsBefore && !earlier.some((one) => overlap(one, segment))
      if (sealedIn !== undefined) earlier.push(segment)
      if (isNext) this.#next.set(id, segment)
      if (!isNext || this.#followed.has(id)) continue
      this.#followed.add(id)
      const local = isTopic && sealedIn === undefined && container.find(source.nameOf(id))
      if (local) this.#home = { id, segment: local }
      void this.#follow(id)
    }
    this.#progress.notify()
  }

  /** One offset divides the events before a switch from those after it. Returns the first epoch that must wait for that. */
  #passSwitch(): number {
    const log = this.#log
    const epoch = this.continues?.epoch
    if (epoch === undefined || log.state.switched?.epoch === epoch) return Infinity
    if (this.#segments.some(({ id }) => splitSegmentId(id).epoch < epoch)) return epoch
    log.append({ kind: Kind.switched, epoch })
    return Infinity
  }

  async #follow(id: bigint): Promise<void> {
    const log = this.#log
    const backoff = new Backoff(log.env.host, RETRY)
    const { tasks } = log.env
    const task = log.task(`following ${id}`)
    for (let failures = 0; !log.isOver && this.problem === undefined;)
      try {
        const followed = this.#next.get(id)
        if (followed === undefined) break
        // Waiting for the next event would keep an old failure reported.
        await this.#step(followed, { waits: failures < 5 })
        tasks.clear(task)
        failures = 0
        backoff.reset()
      } catch (error) {
        // A container that moves causes a few.
        if (++failures >= 5 && !isMoving(error)) tasks.fail(task, error)
        await backoff.wait(log.signal).catch(() => undefined)
      }
    tasks.clear(task)
    this.#followed.delete(id)
    this.#reported.delete(id)
    this.#ends.delete(id)
  }

  async #step(segment: PartitionSegment, { waits }: { waits: boolean }): Promise<void> {
    const { id } = segment
    const log = this.#log
    const { source, env } = log
    const cursor = log.state.cursorOf(id)
    const state = await source.state(id)
    this.#ends.set(id, state?.sealed === false ? state.writeOffset : Infinity)
    const from = cursor.at
    if (state === undefined || state.startOffset > from) {
      await this.refresh.run()
      if (log.state.cursors.get(id)?.at !== from) return
      if (state === undefined) throw outOfDate()
      // The controller knows nothing of it if a client has truncated the segment directly.
      return this.#pass(id, from, state.startOffset)
    }
    const end = state.writeOffset
    const run = from < end ? await this.#runAt(segment, from, end) : undefined
    while (run !== undefined && !env.store.takesSmallChanges) await sleep(env.host.clock, 1000, log.signal)
    if (run?.hasBare && !this.#reported.has(id) && env.store.format.allows('bareEvents'))
      return this.#reportBare(id)
    if (log.state.cursors.get(id)?.at !== from) return
    if (run === undefined && state.sealed) return this.#finish(id)
    if (run === undefined) {
      if (waits) await source.untilByteAt(id, () => Math.max(cursor.at, end))
      return waits && this.#mayRest(segment) ? this.#rest(id, from) : undefined
    }
    if (run.events === 0 && run.length > 0) await this.#pass(id, from, from + run.length)
    this.#notePassed(id, run.events)
    const isBeforeGap =
      splitSegmentId(id).epoch <= (log.topic.forkEpoch ?? -1) ||
      (log.state.gaps.length > 0 && isBeforeRollback(env, from + 1, state.marks))
    const gap = log.state.gaps.at(-1) ?? [0, GAP_OFFSETS]
    const skipped = isBeforeGap ? gap[1] - gap[0] : 0
    if (run.events > 0) log.append({ ...run, kind: Kind.run, segment: id, from, skipped })
    if (run.count > 0) this.#numberedTo = log.state.end
    this.#progress.notify()
    // Bytes from the cache never make the loop wait.
    if (from + run.length < end && ++this.#runs % RUNS_AT_ONCE === 0) await nextLoopIteration(env.host.clock)
  }

  #mayRest(segment: PartitionSegment): boolean {
    const log = this.#log
    const { topic, env } = log
    if (log.isTopic || (topic.queues?.all.length ?? 0) > 0) return false
    if (this.#catchingUp > 0 || env.host.clock.monotonicMs() < this.#wantedUntilMs) return false
    // Without `reportsBare`, the controller must learn of an event without an envelope before a scale seals its segment.
    return topic.reportsBare === true || segment.bareIn !== undefined || pickerOf(log, segment) === undefined
  }

  /** Ends early if the bytes after `from` fill a run, or the segment ends: producers must learn of that. */
  async #rest(id: bigint, from: number): Promise<void> {
    const { source, env } = this.#log
    const gather = async (over: AbortSignal): Promise<void> => {
      while (!over.aborted && !this.#log.isOver) {
        const state = await source.state(id)
        // A wait for truncated bytes would end at once, again and again.
        if (state?.sealed !== false || state.startOffset > from) return
        if (state.writeOffset >= from + RUN_BYTES_MAX || over.aborted) return
        this.#ends.set(id, state.writeOffset)
        await source.untilByteAt(id, () => state.writeOffset, over)
        await pause(env.host.clock, REST_STEP_MS, over)
      }
    }
    this.#resting++
    await within(env.host.clock, REST_MS, (over) =>
      Promise.race([gather(over), this.#wanted.next(over, this.#log.signal)]),
    )
    this.#resting--
  }

  /** No follower passes an event without an envelope before this, so all agree on who takes it. */
  async #reportBare(segment: bigint): Promise<void> {
    const { env, topic, closeIfGone } = this.#log
    const { scope, stream, id } = topic
    await env.topics('keepBare', { scope, stream, id, segment }).catch(closeIfGone)
    await this.refresh.run()
    this.#reported.add(segment)
  }

  /** Undefined if no event is complete. It has no events if the bytes were truncated meanwhile, or if `length` bytes are lost. */
  async #runAt(segment: PartitionSegment, from: number, end: number): Promise<Run | undefined> {
    const { id } = segment
    const log = this.#log
    const { source } = log
    const pick = pickerOf(log, segment)
    const scan = await scanAt(log, { segment: id, from, end, isShared: pick !== undefined })
    if (scan !== undefined) {
      const run = runOf(scan, pick)
      const mayMove = segment.bareIn === undefined && (pick !== undefined || log.topic.reportsBare)
      return mayMove && scan.hasBare ? { ...run, hasBare: true } : run
    }
    // Writers of events append them whole. Consumers first get the events before these bytes.
    await this.#log.durable()
    this.problem = new KafkaError(
      Code.CORRUPT_MESSAGE,
      `${source.nameOf(id)} has no event at offset ${from}. Kafka's clients cannot use a byte stream`,
    )
    this.#log.report('following', this.problem)
    this.#progress.notify()
    this.#log.changes.notify()
    return undefined
  }

  /** The controller has the successors before it seals a segment. */
  async #finish(id: bigint): Promise<void> {
    if (this.problem !== undefined) return
    const isCurrent = (): boolean => this.#segments.some((one) => one.id === id && one.sealedIn === undefined)
    if (isCurrent()) await this.refresh.run()
    if (isCurrent() && !this.isStreamSealed) throw outOfDate()
    if (!this.#log.state.finished.has(id)) this.#log.append({ kind: Kind.finished, segment: id })
    this.#backlog.delete(id)
    this.#segments = this.#segments.filter((segment) => segment.id !== id)
    this.#followNext()
  }
}

function runOf({ starts, timestamps, hashes, length, atMs }: Scan, pick: ReturnType<typeof pickerOf>): Run {
  const own = pick?.(hashes)
  const count = (own ?? starts).length
  let bytes = 0
  let timestamp = -1
  for (let at = 0; at < count; at++) {
    const nth = own === undefined ? at : own[at]!
    bytes += (nth + 1 < starts.length ? starts[nth + 1]! : length) - starts[nth]!
    timestamp = Math.max(timestamp, timestamps[nth]!)
  }
  const run = { events: starts.length, count, length, bytes, atMs, timestamp }
  return count < run.events ? { ...run, body: bodyOfPicks(own!.map((nth) => starts[nth]!)) } : run
}
