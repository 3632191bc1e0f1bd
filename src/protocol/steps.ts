/** What workers of `group.process()` and the controller keep in a table. See docs/formats/tables.md. */
import { INT32_MAX } from './limits.ts'
import { groupStreamOf, parseScopedName, segmentName, segmentNameOfId, tableStreamOf } from './names.ts'
import type { AnyMessage } from './wire/commands.ts'

/** Ties a transaction to a step: it commits if, and only if, the progress of `input` lists it. */
export interface DecidedBy {
  /** The table's segment. */
  readonly table: string
  readonly run: string
  /** The full name of an input segment. */
  readonly input: string
  readonly step: number
}

/** Tells the stream of a step's transaction from other streams of its name. Times are the controller's wall-clock time. */
export interface OutputIdentity {
  /** Changes when the stream is recreated, restored alone or promoted. A restore of the whole store keeps it. */
  readonly id: string
  /** Whether it has come from another site or from `stream restore`. */
  readonly isPromoted: boolean
  /** When it got this id. */
  readonly sinceMs: number
  readonly nowMs: number
  /** The sum of its term and those of the streams that it continues. A promotion raises it, and a switch keeps it. */
  readonly terms: number
}

/** How far one input segment is processed. */
export interface Progress {
  /** Rises with each step, and when the controller fences one. */
  readonly step: number
  readonly offset: number
  /** The offset of the last event that an operator has skipped. It lets a repeated skip recognize its own success. */
  readonly skipped?: number | undefined
  /** For `process()`: the time of the last event that had one, and at most that of its step. */
  readonly timeMs?: number | undefined
  /** The outputs of the last step. They must be committed before the entry is replaced. */
  readonly transactions: readonly { readonly stream: string; readonly id: string }[]
}

/** With the longest names, these fit in one request. */
export const INPUTS_PER_CALL = 200

/** A group remembers this many outputs. */
export const OUTPUTS_MAX = 100

/** How often a worker repeats `ProcessingRequest.possibleOutputs`. */
export const POSSIBLE_RENEWAL_MS = 10_000

export type Starts = readonly (readonly [segment: string, offset: number])[]

/** Windows by local time. */
export interface Calendar {
  readonly per: 'day' | 'week' | 'month'
  readonly timeZone: string
}

/** The one period of event time that a run totals, in milliseconds since the Unix epoch. */
export interface Period {
  readonly startMs: number
  readonly endMs: number
}

export interface ProcessingRequest {
  readonly scope: string
  readonly readerGroup: string
  readonly groupId: string
  readonly generation: number
  /** `scope/table`, or empty for the group's hidden table. */
  readonly table: string
  /** From a worker of `group.windows()`: the length of its windows. */
  readonly windowMs?: number
  /** With it, `windowMs` is only the usual length. */
  readonly calendar?: Calendar
  readonly period?: Period
  /** From a starting worker: the group's positions, except those at 0. A new run keeps them. Absent above `INPUTS_PER_CALL`. */
  readonly starts?: Starts
  /** From a running worker: the streams, as `scope/stream`, whose events it has just fetched. */
  readonly fetched?: readonly string[]
  /** The streams, as `scope/stream`, to which the worker is about to commit for the first time. */
  readonly outputs: readonly string[]
  /** From a worker of a starting run: up to `OUTPUTS_MAX` streams, as `scope/stream`, to which it may write. */
  readonly possibleOutputs?: readonly string[]
  /** From a worker of `process()`, before it commits behind them: up to `INPUTS_PER_CALL` places where events may be deleted. */
  readonly missed?: Starts
  /** From a worker of `process()`, before it commits an event that is older than `ProcessingResponse.oldestMs`: its time. */
  readonly oldestMs?: number
}

export type RunName = Pick<ProcessingRequest, 'scope' | 'readerGroup' | 'generation'>

export interface SkipInRunRequest extends RunName, Pick<DecidedBy, 'input'> {
  /** Where the event begins and ends. */
  readonly offset: number
  readonly endOffset: number
}

export type SkipOutcome = 'skipped' | 'passed' | 'no-run'

export interface ProcessedOffsetsRequest extends RunName {
  /** The full names of segments. Without any, the response has the progress of the run's windows. */
  readonly inputs: readonly string[]
  /** Asks for the stages of the groups whose steps write to this group's streams, directly or not. */
  readonly wantsStages?: boolean
  /** Limits the search for the `delay` of the run's windows. */
  readonly delayWithinMs?: number | undefined
  /** Asks only whether steps have ever written to this group's streams, and whether a starting group may be about to. */
  readonly wantsIsFed?: boolean
}

export interface DecideStepsRequest extends Pick<DecidedBy, 'table'> {
  /** Also fences all later steps, because the table is about to be deleted. */
  readonly endsRuns: boolean
}

/** A run is the processing of one generation of a group. `stale` means that the group was reset or deleted. */
export type ProcessingResponse =
  | {
      readonly run: string
      readonly starts?: Starts
      /** Whether this call has begun the run. */
      readonly isNew?: boolean
      /** Whether the worker should repeat its `possibleOutputs`. */
      readonly isStarting?: boolean
      /** For a `process()` that has begun behind some events: the oldest time at which its outputs are known to begin. */
      readonly oldestMs?: number
    }
  | { readonly retry: 'stale' | 'no-table' }

export const NO_PROGRESS: Progress = { step: 0, offset: 0, transactions: [] }

/** The value of a run's entry is the input segment at which pruning continues. This sorts before all names. */
export const FIRST_INPUT = '!'

/** Takes the place of a run's id in the keys that say what a table has counted. */
export const COUNTED = 'counted'

/** No UTF-8 text has this byte, so no key of an application begins with it. */
const RESERVED = '\xff'

/** Each step checks the version of this entry, so its removal fences all workers of the run. */
export function runKey(run: string): Buffer {
  return Buffer.from(RESERVED + run, 'latin1')
}

export function progressKey(run: string, input: string): Buffer {
  return Buffer.from(`${RESERVED}${run}/${input}`, 'latin1')
}

/** The space sorts before `FIRST_INPUT`, so pruning does not take an output for an input. */
export function outputKey(run: string, stream: string): Buffer {
  return progressKey(run, ` ${stream}`)
}

export function runOfKey(key: Buffer): string {
  return key.toString('latin1', RESERVED.length).split('/')[0]!
}

/** The controller must be able to fence a step even without space: until then, its outputs cannot be sealed or deleted. */
export function fencesStep(message: AnyMessage): boolean {
  return message.kind === 'update-table-entries' && message.entries[0]?.key[0] === RESERVED.charCodeAt(0)
}

export function encodeProgress(progress: Progress): Buffer {
  return Buffer.from(JSON.stringify(progress))
}

/** Undefined for other bytes, which any writer of the table can store. */
export function decodeProgress(bytes: Buffer): Progress | undefined {
  try {
    const { step, offset, skipped, timeMs, transactions } = JSON.parse(bytes.toString()) as Progress
    const isValid =
      [step, offset].every(Number.isSafeInteger) &&
      transactions.every(({ stream, id }) => typeof stream === 'string' && typeof id === 'string')
    return isValid
      ? { step, offset, skipped, ...(Number.isSafeInteger(timeMs) && { timeMs }), transactions }
      : undefined
  } catch {
    return undefined
  }
}

/** The hidden table is named as a segment of the group's stream, which never scales. So it has the group's rights. */
export function progressTableOf(of: Pick<ProcessingRequest, 'scope' | 'readerGroup' | 'table'>): string {
  if (of.table === '')
    return segmentName({
      scope: of.scope,
      stream: groupStreamOf(of.readerGroup),
      number: 0,
      epoch: INT32_MAX,
    })
  const { scope, name } = parseScopedName(of.table)
  return segmentNameOfId(scope, tableStreamOf(name), 0n)
}

export function isProgressTable(segment: string): boolean {
  return /^[A-Za-z0-9.-]{1,255}\/(?:[A-Za-z0-9.-]{1,255}_kvtable\/0\.#epoch\.0|_RG[A-Za-z0-9.-]{1,255}\/0\.#epoch\.2147483647)$/.test(
    segment,
  )
}
