/** The entries that `group.windows()` keeps in its table. They belong to the run, and sort before its inputs. See docs/formats/tables.md. */
import type { UncountedEvents } from './admin/resource-views.ts'
import type { HoldCause } from './segment/holds.ts'
import { progressKey, runKey } from './steps.ts'

/** Before all dates. Unlike an infinity, it survives JSON. */
export const NEVER = -9e15

/** The input of the steps that close windows. No segment has this name. */
export const CLOSER = '!close'

/** The offset of `CLOSER` once `onClose` has written to a stream. Until then it is 0. */
export const HAS_RESULTS = 1

/** How a group continues without its open windows. Events up to five minutes ahead of their arrival count, so the reset goes back that far. */
export const RESET_WINDOWS =
  'A reset discards the open windows, and only events that the input still has can rebuild them. To continue an earlier run, find the `start` of the last window in its output that no seal or deletion has closed early. Call group.reset() with a Date five minutes before it, and pass that `start` to windows() as resumeAt. In onClose, skip a result only if the output has it with the same value. A reset to a checkpoint would lose the open windows. With `period`, or if the output has no window yet, reset the group to the head, and pass no resumeAt'

const KINDS = {
  watermark: '\x01',
  segment: '\x02',
  window: '\x03',
  none: '\x04',
  uncounted: '\x05',
  shape: '\x06',
} as const
const END_BYTES = 8
const RUN_BYTE = runKey('')[0]

/** The value of the group's entry. */
export interface GroupTime {
  /** No window that ends by this time changes any more. */
  readonly watermark: number
  /** That of the worker that closes the windows. */
  readonly graceMs: number
  readonly barrier?: Barrier | undefined
  /** The latest gaps, oldest first. The watermark has passed them. The one before the run's start begins at `NEVER`. */
  readonly partial?: readonly Gap[] | undefined
  /** The `resumeAt` with which the run has begun. */
  readonly resumeMs?: number | undefined
}

/** The windows that end after `afterMs` and by `untilMs` have no result: they lack skipped or deleted events, or a feeder's results. */
export interface Gap {
  readonly afterMs: number
  readonly untilMs: number
}

/**
 * A proposed watermark on its way through the stages. It applies once each stage in turn has passed on all that it had when the
 * barrier reached it. Times are by the server's clock.
 */
export interface Barrier {
  readonly watermark: number
  /** When it was proposed. */
  readonly startMs: number
  /** The least `nextStart` of the stages that it has passed. */
  readonly limit?: number | undefined
  /** Set if it relies on `Stage.closedTo`, and does not wait for what lies before that. Such a barrier is not stored. */
  readonly isShort?: true | undefined
  /** The id of the stage at which it waits. */
  readonly stage: string
  /** When it reached that stage. */
  readonly atMs: number
}

/** A place where events wait on their way to a window: the input of a group. Times are by the server's clock. */
export interface Stage {
  /** It reveals no name, because the workers may lack the right to know the group. */
  readonly id: string
  /** No earlier than the arrival of any event that the earlier stages had passed on when they were checked. */
  readonly nowMs: number
  /** Since when its oldest event has waited, found out after `nowMs`. Absent if none waits. */
  readonly sinceMs?: number | undefined
  /** For a group of `windows()`: the start of the first window whose result it may still write. */
  readonly nextStart?: number | undefined
  /** For a group of `windows()`: it has written the results of all windows that begin before this, whatever waits in or before it. */
  readonly closedTo?: number | undefined
  /** Set if its events reach the asking group only through groups that have `closedTo`. */
  readonly isShielded?: true | undefined
  /** For a group of `windows()`: its watermark. */
  readonly watermark?: number | undefined
  /** For a group of `windows()`: where results are missing. A gap without a length is where they begin. */
  readonly partial?: readonly Gap[] | undefined
  /** For a group of `process()`: the times of the events that it has skipped. */
  readonly skipped?: readonly Gap[] | undefined
}

/** How far `group.windows()` has come. Times are milliseconds since the Unix epoch. */
export interface WindowsProgress extends Partial<Omit<GroupTime, 'barrier'>> {
  /** The end of the first open window. Absent if none is open. */
  readonly firstEnd?: number
  /** When that window should close, by the server's clock. */
  readonly dueMs?: number | undefined
}

/** Why an event is in no total. Events that `onDecodeError` skips are `undecodable`. `partial` counts windows. */
export const UNCOUNTED_REASONS = ['late', 'future', 'no-time', 'undecodable', 'partial'] as const

/** How many events of a run are in no window. Each `uncounted` entry has a part of them. */
export interface UncountedCounts extends Readonly<Record<(typeof UNCOUNTED_REASONS)[number], number>> {
  /** The late events that `onLate` has taken. They are not among the `late` ones. */
  readonly onLate: number
  /** When the last one with a reason was committed, by its worker's clock. 0 if there is none. */
  readonly lastMs: number
}

/** What the description of a group of `windows()` needs. */
export interface WindowsStatus extends WindowsProgress {
  /** Absent if the table is corrupt. */
  readonly uncounted?: UncountedEvents | undefined
  readonly period?: 'running' | 'finished' | undefined
  readonly delay?: Delay | undefined
}

/** The root of what holds up a window that has ended: a feeder, a hold on the group's input, or a hold on a feeder's input. */
export interface Delay {
  /** Since when it has, by the server's clock. For a feeder that is on time, when its next window is due. */
  readonly sinceMs: number
  /** `group` is `scope/group`, and absent unless the caller may see it. */
  readonly feeder?:
    | { readonly group?: string; readonly problem?: 'feeder-stopped' | 'feeder-failing' | undefined }
    | undefined
  /** Absent unless the caller may see the segment. */
  readonly hold?:
    | { readonly segment: string; readonly cause: HoldCause; readonly untilMs?: number | undefined }
    | undefined
}

/** The lowest key of a kind, which is the only one of the watermark. `none` follows all windows. */
export function firstKey(run: string, kind: keyof typeof KINDS): Buffer {
  return progressKey(run, KINDS[kind])
}

export function isKeyOf(kind: keyof typeof KINDS, key: Buffer): boolean {
  return key[0] === RUN_BYTE && key[key.indexOf('/') + 1] === KINDS[kind].charCodeAt(0)
}

/** Like `isKeyOf('window', key)`, for a key as latin1. */
export function isWindowName(name: string): boolean {
  return name.charCodeAt(0) === RUN_BYTE && name[name.indexOf('/') + 1] === KINDS.window
}

export function segmentKey(run: string, segment: string): Buffer {
  return progressKey(run, KINDS.segment + segment)
}

export function segmentOfKey(key: Buffer): string {
  return key.toString('latin1', key.indexOf('/') + 2)
}

/** What the keys of all windows with this end begin with. So the sorted table is also the queue of their timers. */
export function windowPrefix(run: string, end: number): Buffer {
  const bytes = Buffer.alloc(END_BYTES)
  bytes.writeBigUInt64BE(BigInt(end) - BigInt(NEVER))
  return Buffer.concat([firstKey(run, 'window'), bytes])
}

export function windowOfKey(key: Buffer): { readonly end: number; readonly key: string } {
  const at = key.indexOf('/') + 2
  return { end: Number(key.readBigUInt64BE(at) + BigInt(NEVER)), key: key.toString('utf8', at + END_BYTES) }
}
