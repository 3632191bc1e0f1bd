/**
 * A group reader. It delivers events from its assigned segments. A background loop keeps its part of the group's state
 * current, whether or not the application is waiting for an event.
 *
 * Invariants:
 * 1. `#assignments` are the segments that the state assigned to this reader at its last write.
 * 2. When the application asks for the next batch, it has acknowledged or put back all earlier events.
 * 3. A segment is not read between proposing its release and learning the outcome.
 * 4. Nothing is delivered while other readers may have removed this one.
 */
import { ByteBudget } from '../../../base/concurrency/byte-budget.ts'
import type { Host, Run } from '../../../base/host.ts'
import { orAborted, sleep } from '../../../base/concurrency/waiting.ts'
import { segmentIdOfName, splitSegmentId, streamOfSegment } from '../../../protocol/names.ts'
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'
import { randomUuid, showUuid } from '../../../protocol/uuid.ts'
import type { Long } from '../../../protocol/wire/commands.ts'
import { groupMismatch, isMillraceError, MillraceError, readerReplaced } from '../../errors.ts'
import type { StreamMetadata } from '../../metadata/metadata.ts'
import { unlessNotFound } from '../../metadata/resolve.ts'
import type { EventBatch } from '../../read/events.ts'
import type { EventSource } from '../../read/reader.ts'
import { isOfEarlierEpoch, SEGMENTS_AT_ONCE } from '../../metadata/segment-order.ts'
import { SegmentReaders } from '../../read/segment-readers.ts'
import { DeletedSegments, type Gap, isAtHeadOfTopic, isCertain, type MissedEvents } from '../../read/gaps.ts'
import { openPool } from '../../context.ts'
import { isSegmentError, type Wait } from '../../wire/segment-calls.ts'
import type { OnHeld } from '../../wire/segment-connection.ts'
import type { StorePool } from '../../wire/store-pool.ts'
import { type GroupIdentity, streamCheck } from '../state/access.ts'
import { missedError } from '../missed.ts'
import { outsideOfSet } from '../stranded.ts'
import { withProcessed } from '../processed-offsets.ts'
import { KnownDrops } from '../../read/dropped.ts'
import { marksOfGroup } from '../state/dropped.ts'
import { GroupHeads } from '../state/heads.ts'
import { Alarm } from './alarm.ts'
import { decide, isMember, leave, type Progress, type ReaderDecision, recordNow } from './decisions.ts'
import { followingOf, isOutdated } from './following.ts'
import { LEASE_MS, needsHeartbeats, WATCH_MS } from './heartbeats.ts'
import { Assignment } from './assignment.ts'
import { firstTimers, type IgnoredOffers, nextDueMs, NO_OFFERS, type Timers } from './member.ts'
import { shownReader } from './reader-id.ts'
import type { ReadingBounds } from './reading-bounds.ts'
import type { GroupSynchronizer, Proposal } from '../state/synchronizer.ts'
import { type ClaimedBatch, Stalls } from './stalls.ts'
import type { WholeSegments } from './whole-segments.ts'
import { Workload } from './workload.ts'
import { Meter } from '../../stats.ts'

const REFRESH_MS_MIN = 100
/** Java may configure more, but a reader must notice soon when others begin to expect its heartbeats. */
const REFRESH_MS_MAX = 3000
/** How long closing waits until the group has recorded the reader's positions. */
const LEAVE_MS_MAX = 5000
/** On a slow log it waits for this many write times instead. */
const LEAVE_WRITES_MAX = 30
/** After this time, a loop over single events turns to its next segment. */
const TURN_MS = 100
const RELEASE_BACKOFF_MAX = 1000
/** How soon `commit` retries when it cannot record positions yet. */
const COMMIT_RETRY_MS = 10
/** How soon to retry a write to the group's state after a full disk. */
const FULL_RETRY_MS = 1000

export interface GroupSourceParts {
  readonly identity: GroupIdentity
  readonly group: GroupSynchronizer
  /** The reader's id in the group's state. */
  readonly reader: string
  /** Ends with the reader, which lets others remove it. */
  readonly run: Run
  readonly bounds: ReadingBounds | undefined
  readonly isSet: boolean
  /**
   * How the application takes events. Batches are not measured: one may take as long at any size, so the reader would always look busy.
   * For `steps` and `polls`, the caller times the turns and counts their events.
   */
  readonly takes: 'events' | 'batches' | 'steps' | 'polls'
  readonly skipCorrupt: boolean
  readonly missed: MissedEvents
  readonly bytesMax?: number | undefined
  readonly meter?: Meter | undefined
  readonly onHeld?: OnHeld | undefined
  /** Called when an operator has skipped the event that the application has. */
  readonly onSkipped?: (() => void) | undefined
  /** Called with each gap that `events-missed` reports. */
  readonly onGap?: ((gap: Gap) => void) | undefined
  /** Set for `group.segments()`, whose segments are read elsewhere. */
  readonly whole?: WholeSegments | undefined
  /** Called after each round of the background loop. `reported` says whether the reader has reported for a checkpoint. */
  afterRound(round: { readonly reported: boolean }): Promise<void>
  /** Called when the reader has ended or failed. It may reject with a better error. */
  onEnd(end: { readonly error?: unknown }): Promise<void>
  /** Called when the reader has left the group. Does not reject. */
  onLeft(): Promise<void>
}

export function ackedTooLate(group: string): MillraceError {
  const problem = `Events of group ${group} were acknowledged after their segments were reassigned or the reader was closed. They may be redelivered`
  return new MillraceError('unavailable', problem, { group })
}

export class GroupSource implements EventSource {
  readonly #parts: GroupSourceParts
  readonly #host: Host
  readonly #pool: StorePool
  readonly #readers: Pick<
    SegmentReaders<Assignment>,
    'add' | 'remove' | 'take' | 'isReady' | 'putBack' | 'close'
  >
  /** The segments that this reader owns, by name. */
  readonly #assignments = new Map<string, Assignment>()
  /** Segments that this reader has released and no other reader has acquired yet. */
  readonly #offered = new Set<string>()
  /** A semaphore for successor lookups. After thousands of segments are merged, each response lists all of them. */
  readonly #successorLookups = new ByteBudget({ bytesMax: SEGMENTS_AT_ONCE })
  /** Other streams than the group's own name: whether they are known to belong to the group, or are being checked. */
  readonly #verified = new Map<string, boolean>()
  readonly #mayRead: (stream: string) => Promise<boolean>
  readonly #closing = new AbortController()
  readonly #deleted = new DeletedSegments((gap) => this.#reportMissed(gap))
  readonly #stopListening: () => void
  readonly #alarm: Alarm
  readonly stalls: Stalls
  /** The last gap of deleted events that the reader has passed in each segment. Only steps ask for them, and remove them. */
  gaps: Map<string, Gap> | undefined
  /** Called after `gaps` has got one. */
  afterGap: (() => void) | undefined
  /** Undefined for batches. `process()` starts and stops it for each step. */
  readonly workload: Workload | undefined
  #running: Promise<void> | undefined
  /** The last heartbeat that this reader has written; undefined while it has not joined. */
  #heartbeat: Long | undefined
  #joinedMs = Number.POSITIVE_INFINITY
  #wasRemoved = false
  /** From this time on the reader may deliver events for `LEASE_MS`. */
  #leaseStartMs = Number.NEGATIVE_INFINITY
  /** The connection of the last heartbeat (`GroupSynchronizer.connectionNumber`). */
  #connectionNumber: number | undefined
  #timers: Timers
  #ignored: IgnoredOffers = NO_OFFERS
  readonly #delivering = new Set<Assignment>()
  #paused: ReadonlySet<string> = new Set()
  #finished = false
  /** Fails the next request for events, when all earlier ones are acknowledged. */
  #stop: { readonly gap: Gap; readonly assignment: Assignment } | undefined
  #failure: { readonly error: unknown } | undefined
  /**
   * Set when acknowledgements were lost, because the reader was removed or closed. `commit` reports the loss. So does
   * `close`, unless the application has asked for more events since, which makes the loss `old`.
   */
  #lostAcks: 'new' | 'old' | undefined
  /** How often a commit has reported a loss. All commits in flight at that moment fail too. */
  #lossesReported = 0
  /** Whether the application has seen the failure. */
  #failureReported = false
  #wakeConsumer: (() => void) | undefined

  constructor(parts: GroupSourceParts) {
    const { context } = parts.identity
    const { host, locations } = context
    this.#parts = parts
    this.#mayRead = streamCheck(parts.identity, { signal: this.#closing.signal })
    this.#host = host
    this.#pool = openPool(context)
    const onReady = (): void => this.#wakeConsumer?.()
    const { skipCorrupt, bytesMax, whole, meter, onHeld } = parts
    this.#readers =
      whole?.start(onReady) ??
      new SegmentReaders<Assignment>(
        { host, locations, pool: this.#pool, meter, onHeld, era: parts.group.era },
        { skipCorrupt, bytesMax, onReady },
      )
    this.#timers = firstTimers(host.clock.monotonicMs())
    this.#alarm = new Alarm(host.clock)
    const putBack = (rest: ClaimedBatch): void => this.#readers.putBack([rest], [])
    this.stalls = new Stalls({ ...parts, clock: host.clock, assignments: this.#assignments, putBack })
    const counted = (parts.takes === 'events' ? meter : undefined) ?? new Meter()
    this.workload = parts.takes === 'batches' ? undefined : new Workload(parts.identity, counted)
    this.#stopListening = parts.group.onChange(() => {
      const { group, reader } = parts
      this.#prolongLease(group.heartbeats.heardMs(reader))
      this.#alarm.ring()
    })
    if (this.isOutdated) this.#onEraEnd()
    parts.group.era?.addEventListener('abort', this.#onEraEnd)
  }

  /** The store has begun another era. The reader then delivers and records nothing more. */
  get isOutdated(): boolean {
    return this.#parts.group.era?.aborted === true
  }

  readonly #onEraEnd = (): void => {
    this.#dropAll()
    this.#fail(this.#parts.group.era!.reason)
    this.#alarm.ring()
  }

  async next(signal: AbortSignal): Promise<EventBatch | undefined> {
    const { whole, takes } = this.#parts
    if (takes === 'events') this.workload!.stop()
    if (whole === undefined) this.#delivering.clear()
    if (this.stalls.isSkipped || this.#timers.isReleaseOverdue === true) this.#alarm.ring()
    this.stalls.resumed()
    if (this.#heartbeat !== undefined) this.#markResumed()
    this.#running ??= this.#run()
    const batch = await this.#awaitChange(
      () => (this.#stop?.assignment.lost === false ? this.#stop : this.#take()),
      signal,
    ).catch(async (error: unknown) => {
      if (!signal.aborted) await this.#parts.onEnd({ error })
      throw error
    })
    if (batch === undefined) await this.#parts.onEnd({})
    if (batch !== undefined && 'gap' in batch) throw missedError(this.#parts.identity.name, batch.gap)
    if (batch === undefined || whole !== undefined) return batch
    const part = await this.stalls.deliver(batch, signal, () => this.confirm(signal))
    if (takes === 'events') this.workload!.start(batch.segment)
    return part
  }

  /** For a worker that must drop the fetched events of a deleted segment. Rejects unless it may skip them. */
  async failIfMissed(segment: string, signal: AbortSignal): Promise<void> {
    const assignment = this.#assignments.get(segment)
    const gap = assignment && (await this.#lostRestOf(assignment, signal))
    if (gap !== undefined && !assignment!.lost) throw missedError(this.#parts.identity.name, gap)
    if (assignment !== undefined) this.#noteGap({ segment, from: assignment.position, to: undefined })
  }

  /** The unread events of a deleted segment, if the reader must stop at them. */
  async #lostRestOf({ segment, position }: Assignment, signal: AbortSignal): Promise<Gap | undefined> {
    const { missed, identity, isSet } = this.#parts
    const gap = { segment, from: position, to: undefined }
    if (!missed.stopsAt(gap)) return undefined
    if ((await this.#startBefore(gap, signal)) !== undefined) return undefined
    return (await isCertain(identity.metadata, gap, { isSet, signal })) ? gap : undefined
  }

  /** A worker that died may have processed more than it saved. */
  async #processedAt({ segment, from }: Gap, signal: AbortSignal): Promise<number> {
    const { identity, group } = this.#parts
    const offsets = await withProcessed(identity, group.state.config, new Map([[segment, from]]), { signal })
    return offsets.get(segment)!
  }

  /** Undefined unless the gap only moves the group's start. See `GroupHeads.pass`. */
  async #startBefore(gap: Gap, signal: AbortSignal): Promise<number | undefined> {
    const { identity, group } = this.#parts
    if (gap.cause !== undefined) return undefined
    const { context, metadata } = identity
    const heads = new GroupHeads(context.segments, metadata, { log: group.log, config: group.state.config })
    const from = await this.#processedAt(gap, signal)
    const start = await heads.pass(gap.segment, from, { signal })
    return start ?? ((await isAtHeadOfTopic(metadata, { ...gap, from }, { signal })) ? from : undefined)
  }

  /** The group stays at the gap, unless it starts later, or has processed more. */
  async #stopAt(assignment: Assignment, gap: Gap): Promise<void> {
    const { signal } = this.#closing
    const { from, to } = gap
    const start = to === undefined ? undefined : await this.#startBefore(gap, signal)
    const next = start === undefined ? await this.#processedAt(gap, signal) : to!
    if (signal.aborted || assignment.lost) return
    assignment.end = undefined
    if (next === from) {
      this.#stop = { gap, assignment }
      return this.#wakeConsumer?.()
    }
    if (start !== undefined) this.#noteGap(gap)
    if (start !== undefined && start < next) this.#reportMissed({ ...gap, from: start })
    assignment.ack(next)
    this.#readers.remove(assignment)
    if (!assignment.paused) this.#read(assignment)
  }

  endTurn(cursor: { readonly rest: EventBatch }): boolean {
    if (this.workload!.turnMs < TURN_MS) return false
    const { rest } = cursor
    this.putBack([rest], [rest.segment])
    return true
  }

  /** Takes back unacknowledged events. The segments in `served` get their next turn after all others. */
  putBack(batches: readonly EventBatch[], served: readonly string[]): void {
    const last = served.flatMap((segment) => this.#assignments.get(segment) ?? [])
    this.#readers.putBack(batches as readonly ClaimedBatch[], last)
  }

  /** Another batch that has arrived. Unlike `next`, it does not require the earlier ones to be acknowledged. */
  takeReady(): EventBatch | undefined {
    return this.#take(true)
  }

  /**
   * An application that holds batches of all its segments would never release one. So if another reader waits, this takes
   * back the unacknowledged events of all segments but `kept`.
   */
  takeBackUnless(kept: string, held: { takeAllBut(kept: string): readonly EventBatch[] }): void {
    if (this.#timers.isReleaseOverdue !== true) return
    this.putBack(held.takeAllBut(kept), [])
    for (const assignment of this.#delivering)
      if (assignment.segment !== kept) this.#delivering.delete(assignment)
    this.#alarm.ring()
  }

  /** Whether this is the group's longest-standing reader. Two readers can briefly both think so. */
  get isFirst(): boolean {
    return this.#parts.group.state.readers[0] === this.#parts.reader
  }

  /** Whether this offset is before the reader's `until`. */
  wouldRead(segment: string, offset: number): boolean {
    return this.#parts.bounds?.isBefore(segment, offset) ?? true
  }

  get paused(): ReadonlySet<string> {
    return this.#paused
  }

  /**
   * Stops reading those of the segments that this reader has, and resumes all others. A paused segment keeps no buffers, so the
   * application must not have any of its unacknowledged events.
   */
  pause(segments: ReadonlySet<string>): void {
    const before = this.#paused
    const reading = [...this.#assignments.values()].filter(({ end }) => end === undefined)
    this.#paused = new Set(reading.map(({ segment }) => segment).filter((segment) => segments.has(segment)))
    for (const assignment of reading) {
      if (this.#paused.has(assignment.segment)) {
        assignment.paused = true
        this.#readers.remove(assignment)
      } else if (before.has(assignment.segment)) this.#alarm.ring()
    }
  }

  async confirm(signal: AbortSignal): Promise<void> {
    if (!this.#hasLease)
      await this.#awaitChange(() => this.#hasLease || this.stalls.isSkipped || undefined, signal)
  }

  async commit(signal: AbortSignal | undefined): Promise<void> {
    const { group, identity, reader } = this.#parts
    const lossesBefore = this.#lossesReported
    const checkAcks = (): void => {
      // Report each loss once, so that later commits concern later events. An aborted commit does not count.
      if (this.#lostAcks !== undefined && signal?.aborted !== true) {
        this.#lostAcks = undefined
        this.#lossesReported++
      }
      if (this.#lostAcks !== undefined || this.#lossesReported !== lossesBefore)
        throw ackedTooLate(identity.name)
    }
    for (;;) {
      if (this.#failure !== undefined) throw this.#failure.error
      checkAcks()
      if (this.#heartbeat === undefined || this.#finished || this.#closing.signal.aborted) return
      const written = await group.update((state) => {
        const isStill = isMember(state, { reader, heartbeat: this.#heartbeat })
        const now = isStill ? recordNow(state, { reader, assignments: this.#assignments }) : undefined
        return { updates: now?.updates ?? [], result: now }
      })
      for (const { assignment, offset } of written?.recorded ?? []) assignment.recorded = offset
      if (written !== undefined) return checkAcks()
      this.#alarm.ring()
      await sleep(this.#host.clock, COMMIT_RETRY_MS, signal)
    }
  }

  /** Resolves when `attempt` returns something, or with undefined when there is nothing left to read. */
  async #awaitChange<R>(attempt: () => R | undefined, signal: AbortSignal): Promise<R | undefined> {
    // Keep the process alive only while the application waits for an event.
    this.#alarm.setWeak(false)
    try {
      for (;;) {
        if (this.#failure !== undefined) {
          this.#failureReported = true
          throw this.#failure.error
        }
        if (!this.#hasLease) this.#alarm.ring()
        const result = attempt()
        if (result !== undefined) return result
        if (this.#finished) return undefined
        // Waiting for events or for the lease is not the application's time.
        this.workload?.stop()
        const woken = new Promise<void>((resolve) => {
          this.#wakeConsumer = resolve
        })
        await orAborted(woken, signal)
      }
    } finally {
      this.#wakeConsumer = undefined
      this.#alarm.setWeak(true)
    }
  }

  async close(): Promise<void> {
    const { name } = this.#parts.identity
    this.#closing.abort()
    this.#readers.close()
    this.#stopListening()
    this.#parts.group.era?.removeEventListener('abort', this.#onEraEnd)
    this.#alarm.ring()
    const left = new AbortController()
    const timeoutMs = Math.max(LEAVE_MS_MAX, LEAVE_WRITES_MAX * this.#parts.group.writeMs)
    const timeout = sleep(this.#host.clock, timeoutMs, left.signal).then(() => {
      const problem = `Timed out saving the reader's position in group ${name}. Acknowledged events may be redelivered`
      throw new MillraceError('unavailable', problem, { group: name })
    })
    try {
      await Promise.race([this.#leave(), timeout])
      // The position is already saved, so a timeout here is not an error.
      await Promise.race([this.#parts.onLeft(), timeout.catch(() => undefined)])
    } catch (error) {
      if (!this.#failureReported && !this.isOutdated) throw error
    } finally {
      left.abort()
      this.#parts.run.end()
      this.#dropAll()
      this.#pool.close()
    }
  }

  async #leave(): Promise<void> {
    const { group, reader } = this.#parts
    await this.#running
    const heartbeat = this.#heartbeat
    if (heartbeat !== undefined && !this.#finished) {
      if (isMember(group.state, { reader, heartbeat })) {
        const stopListening = this.#recordWhenLeft()
        // Unconditional, because the update is a no-op if the reader is already gone.
        await group
          .writeAnyway(() => [leave({ reader, assignments: this.#assignments })])
          .finally(stopListening)
      }
      // The reader may have been removed earlier, or the application may have acknowledged more events meanwhile.
      this.#recordRemoval()
    }
    if (this.#lostAcks === 'new') throw ackedTooLate(this.#parts.identity.name)
  }

  /**
   * Once the reader is out of the group, adopts the positions from which others continue. They are earlier if it was
   * removed before it could leave. Returns a function that stops waiting for that.
   */
  #recordWhenLeft(): () => void {
    const { group, reader } = this.#parts
    const stopListening = group.onChange(() => {
      if (group.state.isReaderOnline(reader)) return
      stopListening()
      const positions = group.state.positions()
      for (const assignment of this.#assignments.values()) {
        const { segment, recorded } = assignment
        assignment.recorded = positions.get(streamOfSegment(segment))?.get(segment) ?? recorded
      }
    })
    return stopListening
  }

  /** Flags acknowledgements past the recorded positions as lost, because other readers continue from those. */
  #recordRemoval(): void {
    const isAhead = [...this.#assignments.values()].some(({ position, recorded }) => position > recorded)
    if (isAhead) this.#lostAcks = 'new'
  }

  /** Called when the application asks for more events while this reader is a member. */
  #markResumed(): void {
    if (this.#lostAcks !== undefined) this.#lostAcks = 'old'
  }

  #take(onlyEvents = false): ClaimedBatch | undefined {
    if (!this.#hasLease) return undefined
    for (let taken = this.#readers.take(onlyEvents); taken; taken = this.#readers.take(onlyEvents)) {
      const { id: assignment, segment, chunk } = taken
      switch (chunk.kind) {
        case 'events':
          this.#delivering.add(assignment)
          this.#parts.missed.delivered(segment)
          return {
            segment,
            offset: chunk.offset,
            data: chunk.data,
            form: chunk.form,
            marks: chunk.marks,
            claim: assignment,
          }
        case 'compacted':
          assignment.ack(chunk.to)
          break
        case 'gap': {
          const { kind: _kind, ...gap } = chunk
          // Unlike the store, the call that has created the group knows that it begins at the head or at a time.
          if (gap.isUnsure && this.#parts.missed.isBeforeStart({ segment, from: gap.from, to: gap.to })) break
          if (this.#parts.missed.stopsAt({ ...gap, segment })) {
            this.#readers.remove(assignment)
            this.#stopAt(assignment, { ...gap, segment }).catch(
              (error: unknown) => this.#closing.signal.aborted || this.#fail(error),
            )
            break
          }
          if (gap.to !== undefined) assignment.ack(gap.to)
          this.#reportMissed({ ...gap, segment })
          break
        }
        case 'quarantined':
          this.#passQuarantined(assignment, chunk)
          break
        case 'limit':
          if (chunk.repairedAt !== undefined) this.#parts.bounds?.endAt(segment, chunk.repairedAt)
          this.#readers.remove(assignment)
          this.#setEnd(assignment)
          this.#alarm.ring()
          break
        case 'ended':
        case 'missing':
          this.#readers.remove(assignment)
          this.#findFollowing(assignment, { isDeleted: chunk.kind === 'missing' })
          break
        case 'failed':
          if (!isSegmentError(chunk.error, 'data-loss')) throw chunk.error
          void this.#failUnlessGone(assignment, chunk.error)
          break
      }
    }
    return undefined
  }

  #noteGap(gap: Gap): void {
    this.gaps?.set(gap.segment, gap)
    this.afterGap?.()
  }

  #reportMissed(gap: Gap): void {
    if (gap.error === undefined && gap.cause === undefined) this.#noteGap(gap)
    this.#parts.onGap?.(gap)
    this.#parts.identity.context.report({
      kind: 'events-missed',
      stream: streamOfSegment(gap.segment),
      ...gap,
    })
  }

  async #run(): Promise<void> {
    const { group } = this.#parts
    try {
      while (!this.#closing.signal.aborted && !this.#finished) {
        const retryMs = await this.#roundUnlessDiskFull()
        if (this.#closing.signal.aborted || this.#finished) break
        const dueMs = this.stalls.isSkipped
          ? Infinity
          : nextDueMs(this.#timers, this.#host.clock.monotonicMs())
        await this.#alarm.wait(retryMs ?? Math.min(dueMs, group.fetchedMs + this.#refreshMs))
      }
    } catch (error) {
      this.#failure ??= { error }
      this.#readers.close()
    } finally {
      // A reader that closes tells the group first where it stopped.
      if (!this.#closing.signal.aborted) this.#parts.run.end()
      this.#wakeConsumer?.()
    }
  }

  /**
   * Returns the time to retry if the disk is full. Until then the reader delivers events under its lease, but records
   * nothing.
   */
  async #roundUnlessDiskFull(): Promise<number | undefined> {
    const startMs = this.#host.clock.monotonicMs()
    try {
      await this.#round()
      return undefined
    } catch (error) {
      if (!isSegmentError(error, 'disk-full')) throw error
      // Others cannot write either, and restart their timeouts (`Heartbeats.missed`), so the lease is safe to renew.
      const { group, reader } = this.#parts
      await group.fetch()
      const isStill = isMember(group.state, { reader, heartbeat: this.#heartbeat })
      this.#renewLease(isStill ? startMs : undefined)
      return this.#host.clock.monotonicMs() + FULL_RETRY_MS
    }
  }

  async #round(): Promise<void> {
    const { group } = this.#parts
    const { clock } = this.#host
    const leaseEnded = this.#heartbeat !== undefined && !this.#hasLease
    if (leaseEnded || clock.monotonicMs() >= group.fetchedMs + this.#refreshMs) await group.fetch()
    await group.compactIfNeeded()
    this.workload?.update({ readers: group.state.readers.length, signal: this.#closing.signal })
    let reported = false
    let again = true
    while (again && !this.stalls.isSkipped && !this.#closing.signal.aborted) {
      let writtenMs: number | undefined
      let stopListening: (() => void) | undefined
      const propose = (state: GroupState): Proposal<ReaderDecision | undefined> => {
        // The reader may have been closed during a long series of conflicts.
        if (this.#closing.signal.aborted) return { updates: [], result: undefined }
        const proposal = this.#decide(state)
        writtenMs = proposal.updates.length > 0 ? clock.monotonicMs() : undefined
        if (proposal.result.kind === 'finished') stopListening ??= this.#recordWhenLeft()
        // A store that is restored from a backup may have this reader again, and adding it twice is an illegal update.
        return this.#wasRemoved ? { ...proposal, commutes: false } : proposal
      }
      const decision = await group.update(propose).finally(() => stopListening?.())
      if (decision === undefined) break
      again = this.#apply(decision)
      this.#renewLease(writtenMs)
      // The reader joins again, and decides on the latest state.
      if (decision.kind === 'removed') await group.fetch()
      if (decision.kind === 'progress' && decision.reported) reported = true
    }
    await this.stalls.noteIfStalled()
    await this.#parts.afterRound({ reported })
  }

  #decide(state: GroupState): Proposal<ReaderDecision> {
    const { group, reader, bounds } = this.#parts
    const { clock, random } = this.#host
    this.#refreshFollowing(state)
    const { writeMs } = group
    const heartbeatMs = Math.max(this.#timers.heartbeatMs, group.heartbeats.sparedUntilMs(reader, writeMs))
    const proposal = decide(state, {
      reader,
      heartbeat: this.#heartbeat,
      assignments: this.#assignments,
      delivering: this.#delivering,
      bounds,
      isSet: this.#parts.isSet,
      timers: { ...this.#timers, heartbeatMs },
      isHeard: this.#isHeard,
      isBatched: group.heartbeats.isBatched,
      dead: group.heartbeats.dead(group.state),
      isAlive: (other) => group.heartbeats.aliveSince(other, this.#joinedMs),
      ignored: this.#ignored,
      workload: this.workload,
      loads: group.loads,
      isWaiting: (assignment) => this.#delivering.has(assignment) || this.#readers.isReady(assignment),
      writeMs,
      nowMs: clock.monotonicMs(),
      wallMs: clock.now(),
      checkpointId: showUuid(randomUuid(random)),
    })
    // Other readers may own these segments as soon as the proposal is written, which is before this reader hears of it.
    if (proposal.result.kind === 'progress')
      for (const assignment of proposal.result.released) {
        assignment.paused = true
        this.#readers.remove(assignment)
      }
    return proposal
  }

  /** Applies a decision that has been written. Returns whether to decide again immediately. */
  #apply(decision: ReaderDecision): boolean {
    switch (decision.kind) {
      case 'removed':
        if (this.stalls.removed()) this.#parts.onSkipped?.()
        this.#wakeConsumer?.()
        this.#recordRemoval()
        this.#dropAll()
        this.#heartbeat = undefined
        this.#joinedMs = Number.POSITIVE_INFINITY
        this.#wasRemoved = true
        return true
      case 'replaced':
        this.#dropAll()
        this.#heartbeat = undefined
        throw readerReplaced(this.#parts.identity.name, shownReader(this.#parts.reader))
      case 'finished':
        this.#recordRemoval()
        this.#dropAll()
        this.#finished = true
        return false
      case 'progress':
        this.#makeProgress(decision)
        return decision.again
    }
  }

  #makeProgress(progress: Progress): void {
    if (this.#heartbeat === undefined) {
      this.#joinedMs = this.#host.clock.monotonicMs()
      if (this.#wakeConsumer !== undefined) this.#markResumed()
    }
    this.#heartbeat = progress.heartbeat ?? this.#heartbeat
    const { context, name } = this.#parts.identity
    for (const reader of progress.removed)
      context.report({ kind: 'reader-silent', group: name, reader: shownReader(reader) })
    this.#timers = progress.timers
    for (const { assignment, offset } of progress.recorded) assignment.recorded = offset
    for (const assignment of [...progress.completed, ...progress.released]) {
      assignment.recorded = assignment.position
      this.#drop(assignment)
    }
    for (const { segment } of progress.released) this.#offered.add(segment)
    // An earlier proposal released these, but was not written.
    for (const assignment of this.#assignments.values()) if (assignment.paused) this.#read(assignment)
    for (const { segment, offset, share } of progress.acquired) {
      if (share !== undefined) this.workload?.shares.set(segment, share)
      const assignment = new Assignment(segment, offset, () => {
        this.#lostAcks = 'new'
      })
      this.#assignments.set(segment, assignment)
      this.stalls.acquired(assignment)
      this.#read(assignment)
    }
    this.#recordOffers(progress)
  }

  #recordOffers({ acquired }: Progress): void {
    const { readers, unassigned } = this.#parts.group.state
    for (const { segment } of acquired)
      if (this.#offered.delete(segment)) {
        const backoff = Math.min(this.#ignored.backoff * 2, RELEASE_BACKOFF_MAX)
        this.#ignored = { backoff, readers }
      }
    for (const segment of this.#offered) {
      if (unassigned.has(segment)) continue
      this.#offered.delete(segment)
      this.#ignored = NO_OFFERS
    }
  }

  /** Whether the connection that carried the last heartbeat is still open. */
  get #isHeard(): boolean {
    return (
      this.#connectionNumber !== undefined && this.#connectionNumber === this.#parts.group.connectionNumber
    )
  }

  get #hasLease(): boolean {
    const { clock } = this.#host
    return this.#isHeard && clock.monotonicMs() - this.#leaseStartMs < LEASE_MS
  }

  /** `writtenMs` is when this reader began to write to the state; undefined if it only read it. */
  #renewLease(writtenMs: number | undefined): void {
    if (this.#heartbeat === undefined) return
    const { group, reader } = this.#parts
    if (writtenMs !== undefined) this.#connectionNumber = group.connectionNumber
    if (writtenMs !== undefined) this.#prolongLease(writtenMs)
    else if (!needsHeartbeats(group.state, reader)) this.#prolongLease(group.heartbeats.knownMs)
  }

  #prolongLease(startMs: number): void {
    this.#leaseStartMs = Math.max(this.#leaseStartMs, startMs)
    if (this.#hasLease) this.#wakeConsumer?.()
  }

  #metadataOf({ segment }: Assignment): StreamMetadata {
    return this.#parts.identity.metadata.ofSegment(segment)
  }

  /**
   * Any group member can write a segment name into the state, and it would be read with this client's permissions. The
   * first segment of another stream waits for a check against the controller's configuration, and for the next round.
   */
  #isVerified(assignment: Assignment): boolean {
    const { identity } = this.#parts
    const { segment, id } = assignment
    const metadata = this.#metadataOf(assignment)
    const { stream } = metadata
    const mismatch = (): MillraceError => groupMismatch(identity.name, identity.metadata.stream, [segment])
    if (segment !== metadata.nameOf(id)) throw mismatch()
    if (metadata === identity.metadata) return true
    if (this.#verified.has(stream)) return this.#verified.get(stream)!
    this.#verified.set(stream, false)
    const { signal } = this.#closing
    const verify = async (): Promise<void> => {
      if (await this.#mayRead(stream)) this.#verified.set(stream, true)
      else if (this.#parts.isSet && (await metadata.head({ signal }).then(() => false, saysLeft)))
        await this.#skipDeleted(stream)
      else
        throw this.#parts.isSet ? outsideOfSet(identity.name, identity.metadata.stream, stream) : mismatch()
      this.#alarm.ring()
    }
    verify().catch((error: unknown) => signal.aborted || this.#fail(error))
    return false
  }

  /** Ends the segments of a set's deleted member without reading them. A new stream of that name needs its own check. */
  async #skipDeleted(stream: string): Promise<void> {
    for (const one of this.#assignments.values())
      if (streamOfSegment(one.segment) === stream && one.end === undefined)
        await this.#deleted.reportUnlessRead(this.#metadataOf(one), one, { signal: this.#closing.signal })
    this.#verified.delete(stream)
    for (const assignment of this.#assignments.values()) {
      if (streamOfSegment(assignment.segment) !== stream) continue
      assignment.paused = false
      assignment.end = { kind: 'ended', following: { kind: 'successors', successors: [] } }
    }
  }

  #read(assignment: Assignment): void {
    assignment.paused =
      !this.#isVerified(assignment) ||
      this.#paused.has(assignment.segment) ||
      (this.#parts.whole?.isOfTopic === true && this.#hasEarlier(assignment))
    if (assignment.paused) return
    if (assignment.position < 0) return this.#findFollowing(assignment)
    if (this.#setEnd(assignment)) return this.#alarm.ring()
    const { id, segment, position } = assignment
    const { groupEnd, cut } = this.#limitsOf(segment)
    const isLeft = (wait: Wait): Promise<boolean> =>
      this.#metadataOf(assignment).isLeft(id, wait).catch(saysLeft)
    const { identity, group } = this.#parts
    const { segments } = identity.context
    const metadata = this.#metadataOf(assignment)
    const marks = marksOfGroup(segments, { log: group.log, config: group.state.config }, metadata)
    this.#readers.add(assignment, {
      segment,
      offset: position,
      endOffset: Math.min(groupEnd, cut),
      isLeft,
      hasEarlier: () => this.#hasEarlier(assignment),
      drops: new KnownDrops({ metadata, segments, marks }, id),
    })
  }

  /** Whether any reader of the group has yet to finish a segment of an earlier epoch. */
  #hasEarlier({ segment, id }: Assignment): boolean {
    const { group, bounds } = this.#parts
    if (splitSegmentId(id).epoch === 0) return false
    for (const [other, recorded] of group.state.positions().get(streamOfSegment(segment)) ?? []) {
      const offset = this.#assignments.get(other)?.position ?? recorded
      if (isOfEarlierEpoch(segmentIdOfName(other), id) && bounds?.isBefore(other, offset) !== false)
        return true
    }
    return false
  }

  /** Returns whether the assignment has reached a limit. */
  #setEnd(assignment: Assignment): boolean {
    const { groupEnd, cut } = this.#limitsOf(assignment.segment)
    if (assignment.position >= groupEnd) assignment.end = { kind: 'at-group-end' }
    else if (assignment.position >= cut) assignment.end = { kind: 'at-cut' }
    return assignment.end !== undefined
  }

  /** Where the group and this reader stop in the segment; infinite if they read all of it. */
  #limitsOf(segment: string): { groupEnd: number; cut: number } {
    const { group, bounds } = this.#parts
    return {
      groupEnd: group.state.endSegments.get(segment) ?? Number.POSITIVE_INFINITY,
      cut: bounds?.limitOf(segment) ?? Number.POSITIVE_INFINITY,
    }
  }

  /**
   * Skips a segment in a quarantined container once the stream has moved on. Until then the container may be repaired
   * and the segment may grow.
   */
  #passQuarantined(assignment: Assignment, { isLeft = false }: { readonly isLeft?: boolean }): void {
    this.#parts.bounds?.endAt(assignment.segment, assignment.position)
    if (this.#setEnd(assignment) || isLeft) this.#readers.remove(assignment)
    if (assignment.end !== undefined) this.#alarm.ring()
    else if (isLeft) this.#findFollowing(assignment)
  }

  /** Corruption in a segment that was truncated or deleted is not data loss, so report the segment as missing. */
  async #failUnlessGone(assignment: Assignment, error: unknown): Promise<void> {
    const { signal } = this.#closing
    const isGone = await this.#metadataOf(assignment).isGone(assignment.id, { signal })
    if (signal.aborted || assignment.lost) return
    if (!isGone) return this.#fail(error)
    this.#readers.remove(assignment)
    this.#findFollowing(assignment, { isDeleted: true })
  }

  #refreshFollowing(state: GroupState): void {
    for (const assignment of this.#assignments.values()) {
      const { end } = assignment
      if (end?.kind !== 'ended' || end.following === undefined || end.asked === undefined) continue
      if (isOutdated(end.following, { asked: end.asked, now: state.lastJump }))
        this.#findFollowing(assignment)
    }
  }

  #findFollowing(assignment: Assignment, { isDeleted = false } = {}): void {
    assignment.end = { kind: 'ended', following: undefined }
    const { signal } = this.#closing
    const { group, isSet } = this.#parts
    const find = async (): Promise<void> => {
      if (signal.aborted || assignment.lost) return
      const metadata = this.#metadataOf(assignment)
      const lost = isDeleted ? await this.#lostRestOf(assignment, signal) : undefined
      if (lost !== undefined) return this.#stopAt(assignment, lost)
      if (isDeleted) await this.#deleted.reportUnlessRead(metadata, assignment, { signal })
      const asked = group.state.lastJump
      const finding = followingOf({ metadata, group }, assignment.segment, { host: this.#host, signal })
      const found = await (isSet ? unlessNotFound(finding) : finding)
      // The group passes over forgotten segments, or over the rest of a deleted stream. Both may have had events.
      if (found !== undefined && 'first' in found && splitSegmentId(found.first.id).epoch > 0)
        this.#deleted.report(metadata, assignment)
      else if (found?.kind !== 'successors')
        await this.#deleted.reportUnlessRead(metadata, assignment, { signal })
      // A set goes on without a deleted member. The controller adds a new stream of that name, which must not be added twice.
      const isLast = found === undefined || (isSet && found.kind === 'replaced')
      const following = isLast ? ({ kind: 'successors', successors: [] } as const) : found
      assignment.end = { kind: 'ended', following, asked }
      this.#alarm.ring()
    }
    this.#successorLookups
      .acquire(1)
      .then(find)
      .finally(() => this.#successorLookups.release(1))
      .catch((error: unknown) => {
        if (!signal.aborted && !assignment.lost) this.#fail(error)
      })
  }

  #fail(error: unknown): void {
    this.#failure ??= { error }
    this.#wakeConsumer?.()
  }

  #drop(assignment: Assignment): void {
    assignment.lost = true
    this.#delivering.delete(assignment)
    this.#readers.remove(assignment)
    this.#assignments.delete(assignment.segment)
    if (assignment.end === undefined) this.workload?.forget(assignment.segment)
  }

  #dropAll(): void {
    for (const assignment of this.#assignments.values()) this.#drop(assignment)
  }

  get #refreshMs(): number {
    const { group, reader } = this.#parts
    const refreshMs = Number(group.state.config.groupRefreshTimeMs)
    const mostMs = needsHeartbeats(group.state, reader) ? WATCH_MS : REFRESH_MS_MAX
    return Math.min(Math.max(refreshMs, REFRESH_MS_MIN), mostMs)
  }
}

/** A deleted stream counts as left, and takes the usual successor lookup. After other errors the check is retried. */
function saysLeft(error: unknown): boolean {
  return isMillraceError(error) && error.code === 'stream-not-found'
}
