/**
 * Detects readers that have died. A killed process cannot leave its group, so others remove its readers, and continue from their
 * recorded positions. Three of them see different things:
 *
 * - A process on the same machine sees whether the other one is gone, because the ids of readers say where they run (reader-id.ts). It
 *   removes them at once, also when it joins.
 * - Millrace's server sees whether the connection of a reader is open, and its machine answers (controller/group/reader-watch.ts).
 * - Pravega's server does neither, so all readers of this client watch each other. Each writes to the group's state at least every 2 s. One
 *   that has written nothing for 7 s is removed.
 *
 * A program that computes lets its reader write nothing. So a reader keeps its place for 5 minutes if its process is on the same machine and
 * lives, or if the server writes for it.
 *
 * Any update counts as a heartbeat. A reader with nothing else to write updates its distance to the tail, as Java's readers do
 * every few seconds. Readers never remove Java's, because these write only while their program reads.
 *
 * A pause of this process or of the server must not look like the death of all other readers. So this process takes the time from
 * its own monotonic clock when it reads an update, and the 7 s start again whenever it has not read the state for a while, or has lost its connection.
 *
 * A reader that is alone in its group sends no heartbeats. Once another reader of this client joins, or a program waits for a
 * checkpoint, it has 7 s to send the first, and notices within 3 s that it must.
 *
 * A reader must write its heartbeats after it has read those of all others. If they are many and far away, it comes too late again and again.
 * So in a large group Millrace's server writes for all readers at once, every second. As long as it does, they write few themselves.
 *
 * A reader must also know when others may have removed it. So it delivers events only during its lease, which lasts `LEASE_MS` from
 * its last heartbeat, also one that the server has written, or from when it last read the state while it was alone. The lease ends early if
 * the connection closes on which the reader last wrote, since the server may then take it for dead; it writes again at once. No two readers
 * deliver events of one segment at the same time, except for events that a program had already received. All times include those that the
 * machine slept.
 */
import { unreachable } from '../../../base/assert.ts'
import type { Processes } from '../../../base/host.ts'
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { GroupUpdate } from '../../../protocol/reader-group/group-updates.ts'
import type { Long } from '../../../protocol/wire/commands.ts'
import { isMarked, runOf } from './reader-id.ts'

/** How often a reader sends a heartbeat. */
export const HEARTBEAT_MS = 2000
/** The server writes heartbeats for all readers of a group that has more than so many. */
export const SMALL_GROUP = 4
/** How often a reader writes one itself then, for each reader of the group. So the group has no more of them, however large it is. */
const OWN_MS_PER_READER = HEARTBEAT_MS / SMALL_GROUP
const OWN_MS_MAX = 60_000
/** How often a reader looks for those of others. */
export const WATCH_MS = 1000
/** A reader without a heartbeat for this long is removed, so within 10 s of its death, as others may have seen its last one late. */
export const SILENT_MS = 7000
/**
 * So long a program may compute without letting its reader write, as long as its process is seen to live. A process that hangs, or has closed
 * the reader while the server did not answer, looks the same.
 */
export const MUTE_MS_MAX = 300_000
/**
 * After a missed heartbeat a reader waits for the next one before it delivers more. So a program may work for `SILENT_MS - LEASE_MS` on
 * one event without letting anything else run.
 */
export const LEASE_MS: number = 2 * HEARTBEAT_MS
/** After a longer gap between two reads of the state, the time starts again. */
const GAP_MS_MAX = 3000

/** What is known of a reader of this client. */
interface Signs {
  /** Since when heartbeats are expected of it. */
  expectedMs: number
  /** When the last update of its own was seen. */
  spokeMs: number
  /** When any was seen, also one that the server has written for it. */
  seenMs: number
  /** That one was written after this time. */
  afterMs: number
  /** Its last heartbeat. The server repeats that; the reader itself never does. */
  beat: Long | undefined
}

const NEVER = {
  spokeMs: Number.NEGATIVE_INFINITY,
  seenMs: Number.NEGATIVE_INFINITY,
  afterMs: Number.NEGATIVE_INFINITY,
}

export class Heartbeats {
  readonly #processes: Pick<Processes, 'stateOf'>
  readonly #readers = new Map<string, Signs>()
  #knownMs = Number.NEGATIVE_INFINITY
  /** Since when this process has read the state without a long gap. */
  #watchedSinceMs = Number.NEGATIVE_INFINITY
  #cutOffMs = Number.NEGATIVE_INFINITY

  constructor(processes: Pick<Processes, 'stateOf'>) {
    this.#processes = processes
  }

  /** All updates written before this time have been seen. */
  get knownMs(): number {
    return this.#knownMs
  }

  /** All updates written before `startMs` have been applied by `nowMs`. */
  caughtUp(startMs: number, nowMs: number): void {
    if (startMs - this.#knownMs > GAP_MS_MAX) this.#watchedSinceMs = nowMs
    this.#knownMs = Math.max(this.#knownMs, startMs)
  }

  /** Some updates were truncated away before this process read them. */
  missed(nowMs: number): void {
    this.#watchedSinceMs = nowMs
  }

  /** This process has lost its connection. Others may have lost theirs, too, and take some seconds more to notice. */
  cutOff(nowMs: number): void {
    this.#cutOffMs = nowMs
  }

  /** A full state has replaced the previous one. */
  loaded(state: GroupState, nowMs: number): void {
    for (const reader of this.#readers.keys()) if (!state.isReaderOnline(reader)) this.#readers.delete(reader)
    for (const reader of state.readers.filter(isMarked)) {
      const known = this.#readers.get(reader) ?? { ...NEVER, expectedMs: nowMs }
      this.#readers.set(reader, { ...known, beat: state.distanceToTail.get(reader) })
    }
  }

  /** `state` is the state after the update. */
  applied(update: GroupUpdate, state: GroupState, nowMs: number): void {
    switch (update.kind) {
      case 'start':
      case 'compact':
        return this.loaded(state, nowMs)
      case 'remove-reader':
        return void this.#readers.delete(update.reader)
      case 'add-reader':
        if (!isMarked(update.reader)) return
        this.#readers.set(update.reader, {
          expectedMs: nowMs,
          spokeMs: nowMs,
          seenMs: nowMs,
          afterMs: this.#knownMs,
          beat: state.distanceToTail.get(update.reader),
        })
        return this.#expectOfLoneReader(state, update.reader, nowMs)
      case 'create-checkpoint':
        // While an earlier checkpoint waits for the reader, it has to send heartbeats already.
        if (state.readers.every((reader) => state.checkpoints.pendingFor(reader) === update.checkpoint))
          this.#expectOfLoneReader(state, undefined, nowMs)
        return
      case 'update-distance-to-tail':
        return this.#note(update.reader, nowMs, state.distanceToTail.get(update.reader))
      case 'release-segment':
      case 'acquire-segment':
      case 'complete-segment':
      case 'report-checkpoint':
        return this.#note(update.reader, nowMs)
      case 'clear-checkpoints-before':
      case 'remove-outstanding-checkpoints':
      case 'set-checkpoint-published':
      case 'set-updating-config':
        return
      default:
        return unreachable(update)
    }
  }

  /** Readers that are gone, or may be, since nothing has come from them for too long. One that nobody waits for is silent for good reason. */
  dead({ checkpoints }: Pick<GroupState, 'checkpoints'>): readonly string[] {
    return [...this.#readers].flatMap(([reader, { expectedMs, spokeMs, seenMs }]) => {
      const run = runOf(reader)
      const state = run === undefined ? undefined : this.#processes.stateOf(run)
      const [lastMs, silentMs] = state === 'living' ? [spokeMs, MUTE_MS_MAX] : [seenMs, SILENT_MS]
      const isExpected = this.#readers.size > 1 || checkpoints.pendingFor(reader) !== undefined
      const sinceMs = Math.max(expectedMs, lastMs, this.#watchedSinceMs)
      const isSilent = isExpected && this.#knownMs >= Math.max(sinceMs + silentMs, this.#cutOffMs + SILENT_MS)
      return state === 'gone' || isSilent ? [reader] : []
    })
  }

  /** Whether the reader itself has written since then. Java's readers always count as alive. */
  aliveSince(reader: string, sinceMs: number): boolean {
    return !isMarked(reader) || (this.#readers.get(reader)?.spokeMs ?? Number.NEGATIVE_INFINITY) >= sinceMs
  }

  /** Nobody has reason to remove this reader for `SILENT_MS` from this time on. */
  heardMs(reader: string): number {
    return this.#readers.get(reader)?.afterMs ?? Number.NEGATIVE_INFINITY
  }

  /** Until then this reader need not write a heartbeat, because the server has written one for it. */
  sparedUntilMs(reader: string): number {
    const { spokeMs, seenMs } = this.#readers.get(reader) ?? NEVER
    const ownMs = Math.min(this.#readers.size * OWN_MS_PER_READER, OWN_MS_MAX)
    return seenMs > spokeMs ? Math.min(seenMs + HEARTBEAT_MS, spokeMs + ownMs) : Number.NEGATIVE_INFINITY
  }

  #note(reader: string, nowMs: number, beat?: Long): void {
    const signs = this.#readers.get(reader)
    if (signs === undefined) return
    signs.seenMs = nowMs
    signs.afterMs = this.#knownMs
    if (beat === undefined || beat !== signs.beat) signs.spokeMs = nowMs
    signs.beat = beat ?? signs.beat
  }

  /** A reader that was alone until now, apart from `newcomer`, has sent none. */
  #expectOfLoneReader(state: GroupState, newcomer: string | undefined, nowMs: number): void {
    const [first, second] = state.readers.filter((reader) => reader !== newcomer && isMarked(reader))
    const signs = second === undefined && first !== undefined ? this.#readers.get(first) : undefined
    if (signs !== undefined) signs.expectedMs = nowMs
  }
}

/** Whether other readers expect heartbeats of this one. */
export function needsHeartbeats(state: GroupState, reader: string): boolean {
  return state.readers.some((other) => other !== reader && isMarked(other))
}

/** Removes a dead reader. Others continue from its recorded positions, which also count as its report for checkpoints. */
export function removalOf(reader: string): GroupUpdate {
  return { kind: 'remove-reader', reader, owned: new Map() }
}
