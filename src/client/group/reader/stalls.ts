/**
 * Tells the group which event holds up a reader, so that an operator can skip exactly that one.
 *
 * A reader whose application hangs writes a note in the background. A process that crashes cannot, and its saved position is
 * before the event. So after repeated crashes, the next reader saves its position and a note before each event.
 */
import { orAborted, within } from '../../../base/concurrency/waiting.ts'
import type { Clock } from '../../../base/host.ts'
import { parseEventPointer } from '../../../protocol/event-pointer.ts'
import { streamOfSegment } from '../../../protocol/names.ts'
import type { Offsets } from '../../../protocol/reader-group/group-checkpoints.ts'
import type { GroupUpdate } from '../../../protocol/reader-group/group-updates.ts'
import { EventWalker } from '../../events/event-walker.ts'
import type { EventBatch } from '../../read/events.ts'
import type { GroupIdentity } from '../state/access.ts'
import { noteOf, stepNoteOf, type Suspects } from '../state/notes.ts'
import { STUCK_MS, stuckNoteOf } from '../../../protocol/reader-group/stuck-events.ts'
import type { GroupSynchronizer } from '../state/synchronizer.ts'
import { isSegmentError } from '../../wire/segment-calls.ts'
import type { Assignment } from './assignment.ts'
import { recordNow } from './decisions.ts'

const STALLED_MS = 5000
const CRASHES_MIN = 3
/** Each event costs a write for this long. It covers the work between two saved positions several times. */
const ISOLATION_MS = 20_000
/** How long a handler's error waits for its note. */
const FAILURE_NOTE_MS = 5000

export type ClaimedBatch = EventBatch & { readonly claim: Assignment }

interface StallParts {
  readonly clock: Clock
  readonly identity: GroupIdentity
  readonly group: GroupSynchronizer
  readonly reader: string
  readonly assignments: ReadonlyMap<string, Assignment>
  putBack(rest: ClaimedBatch): void
}

export class Stalls {
  /** False for `process()`, which has its own way to find the cause of a crash. */
  mayIsolate = true
  readonly #parts: StallParts
  #isolatesUntilMs = Number.NEGATIVE_INFINITY
  /** The segment whose events the application has, and since when its position is unchanged. */
  #current: { readonly assignment: Assignment; position: number; sinceMs: number } | undefined
  /** Since when the application is known to have this event. */
  #unfinished:
    | {
        readonly assignment: Assignment
        readonly pointer: string
        readonly sinceMs: number
        isReported?: true
      }
    | undefined
  #isSkipped = false

  constructor(parts: StallParts) {
    this.#parts = parts
  }

  get #isIsolating(): boolean {
    return this.#parts.clock.monotonicMs() < this.#isolatesUntilMs
  }

  /** The application still hangs on a skipped event. If the reader rejoined now, it would block its segments again. */
  get isSkipped(): boolean {
    return this.#isSkipped
  }

  acquired({ segment, position }: Assignment): void {
    const { clock, group } = this.#parts
    if (this.mayIsolate && group.notes.crashesAt(segment, position) >= CRASHES_MIN)
      this.#isolatesUntilMs = clock.monotonicMs() + ISOLATION_MS
  }

  hasCrashed(segment: string): boolean {
    return this.#parts.group.notes.hasCrashed(segment)
  }

  /** Undefined once this reader is past them. */
  suspectsIn(segment: string): Suspects | undefined {
    const { group, assignments } = this.#parts
    return group.notes.suspectsFrom(segment, assignments.get(segment)?.position ?? Infinity)
  }

  /** The application asks for more events. */
  resumed(): void {
    this.#current = undefined
    this.#isSkipped = false
  }

  /** Returns the part of the batch to deliver now. `confirm` waits for the reader's lease, which a slow write can outlast. */
  deliver(
    batch: ClaimedBatch,
    signal: AbortSignal,
    confirm: () => Promise<void>,
  ): ClaimedBatch | Promise<ClaimedBatch> {
    const { claim: assignment, data } = batch
    this.#current = { assignment, position: assignment.position, sinceMs: this.#parts.clock.monotonicMs() }
    if (!this.#isIsolating) return batch
    const first = new EventWalker(batch)
    first.next()
    if (!first.done)
      this.#parts.putBack({ ...batch, offset: first.endOffset, data: data.subarray(first.end) })
    return orAborted(this.noteStarted(assignment.segment), signal)
      .then(confirm)
      .then(() => ({ ...batch, data: data.subarray(0, first.end) }))
  }

  /** For an application that holds batches of several segments: names the one that it works on now. */
  workOn(segment: string, delivered: Assignment['delivered']): void {
    const assignment = this.#parts.assignments.get(segment)
    if (assignment === undefined) return
    assignment.delivered = delivered
    if (assignment === this.#current?.assignment) return
    this.#current = { assignment, position: assignment.position, sinceMs: this.#parts.clock.monotonicMs() }
  }

  /** Call every few seconds. */
  async noteIfStalled(): Promise<void> {
    const { clock, group } = this.#parts
    const current = this.#current
    if (current === undefined || current.assignment.lost) return
    const { segment, position } = current.assignment
    if (position !== current.position) Object.assign(current, { position, sinceMs: clock.monotonicMs() })
    const isNoted = group.notes.started.get(segment)?.offset === position
    if (!isNoted && clock.monotonicMs() - current.sinceMs >= STALLED_MS) await this.noteStarted(segment)
    await this.#noteIfStuck(current.assignment)
  }

  /** An unchanged position is not enough: the reader may be waiting for the server, or hold an acknowledged event. */
  async #noteIfStuck(assignment: Assignment): Promise<void> {
    const { clock, identity, group, reader } = this.#parts
    const { segment, position: offset } = assignment
    const pointer = assignment.delivered?.()?.pointer
    if (pointer === undefined) return
    const event = parseEventPointer(pointer)
    if (event.segment !== segment || event.offset < offset) return
    if (pointer !== this.#unfinished?.pointer || assignment !== this.#unfinished.assignment)
      this.#unfinished = { assignment, pointer, sinceMs: clock.monotonicMs() }
    if (clock.monotonicMs() - this.#unfinished.sinceMs < STUCK_MS) return
    if (this.#unfinished.isReported !== true)
      identity.context.report({
        kind: 'handler-stuck',
        stream: streamOfSegment(segment),
        group: identity.name,
        pointer,
      })
    this.#unfinished.isReported = true
    if (!group.stuck.current(group.state).some((one) => one.reader === reader && one.offset === offset))
      await this.#write([segment], () => [
        noteOf('started', { reader, segment, offset }),
        stuckNoteOf({ reader, segment, offset, pointer }),
      ])
  }

  /** Call when the reader finds itself removed. Returns whether an operator has skipped the application's event. */
  removed(): boolean {
    const { group, reader } = this.#parts
    const assignment = this.#current?.assignment
    if (assignment === undefined || assignment.lost) return false
    const note = group.notes.skipped.get(assignment.segment)
    if (note?.reader !== reader || note.offset <= assignment.position) return false
    // A late acknowledgement of the event then loses nothing.
    assignment.ack(note.offset)
    assignment.recorded = note.offset
    this.#isSkipped = true
    return true
  }

  /** Call before the reader stops because of this event. The note outlasts the reader. It does not reject. */
  async failed(pointer: string, error: unknown): Promise<void> {
    const { clock, identity, assignments, reader } = this.#parts
    const { segment, offset } = parseEventPointer(pointer)
    const stream = streamOfSegment(segment)
    identity.context.report({ kind: 'event-failed', stream, group: identity.name, pointer, error })
    // A handler may have acknowledged its event before it threw.
    const position = assignments.get(segment)?.position ?? Infinity
    if (position > offset) return
    const note = { reader, segment, offset: position }
    const notes = [noteOf('started', note), stuckNoteOf({ ...note, pointer, hasFailed: true })]
    await within(clock, FAILURE_NOTE_MS, () => this.#write([segment], () => notes))
  }

  noteStarted(segment: string): Promise<void> {
    return this.#noteAtPositions('started', [segment])
  }

  noteSurvived(segments: readonly string[]): Promise<void> {
    return this.#noteAtPositions('survived', segments)
  }

  noteStep(ends: Offsets, size: number): Promise<void> {
    return this.#write([...ends.keys()], () => [stepNoteOf(this.#parts.reader, ends, size)])
  }

  #noteAtPositions(kind: 'started' | 'survived', segments: readonly string[]): Promise<void> {
    const { reader } = this.#parts
    return this.#write(segments, (owned) =>
      owned.map(({ segment, position: offset }) => noteOf(kind, { reader, segment, offset })),
    )
  }

  /** Writes notes if the reader still has one of the segments. It saves all positions too, unless a pending checkpoint is about to. */
  async #write(
    segments: readonly string[],
    notesOf: (owned: readonly Assignment[]) => GroupUpdate[],
  ): Promise<void> {
    const { group, reader, assignments } = this.#parts
    const known = segments.flatMap((segment) => assignments.get(segment) ?? [])
    if (known.length === 0) return
    const writing = group.update((state) => {
      const owned = known.filter(({ segment, lost }) => !lost && state.segmentsOf(reader)?.has(segment))
      const now = owned.length > 0 ? recordNow(state, this.#parts) : undefined
      const updates = owned.length > 0 ? [...(now?.updates ?? []), ...notesOf(owned)] : []
      return { updates, result: now?.recorded ?? [] }
    })
    try {
      for (const one of await writing) one.assignment.recorded = one.offset
    } catch (error) {
      // Readers go on while the disk is full.
      if (!isSegmentError(error, 'disk-full')) throw error
    }
  }
}
