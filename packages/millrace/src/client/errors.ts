/**
 * `MillraceError`, the only kind of error that programs get from this package. Its `code` says what happened. Every code has a
 * section in docs/errors.md, which a test checks.
 */
import { NetworkError, TlsError } from '../base/host.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import { EVENT_BYTES_MAX } from './write/event-queue.ts'
import { parseCodedMessage } from '../protocol/wire/coded-message.ts'
import { SegmentError } from './wire/segment-calls.ts'
import { IncompatibleStoreError } from './wire/store-connection.ts'

/** Each code, and whether the same call may succeed later without any other change. */
const RETRYABLE = {
  'invalid-argument': false,
  'invalid-value': false,
  encode: false,
  decode: false,
  'event-too-large': false,
  'stream-not-found': false,
  'stream-sealed': false,
  'segment-not-open': false,
  'not-retained': false,
  'txn-aborted': false,
  'txn-committed': false,
  'txn-not-found': false,
  'txn-limit': true,
  'group-not-found': false,
  'group-mismatch': false,
  'reader-replaced': false,
  locked: true,
  'disk-full': true,
  'memory-full': true,
  'data-loss': false,
  unavailable: true,
  unauthorized: false,
  untrusted: false,
  unsupported: false,
  'unknown-outcome': false,
  closed: false,
  internal: false,
} as const

export type ErrorCode = keyof typeof RETRYABLE

export const ERROR_CODES: readonly ErrorCode[] = Object.keys(RETRYABLE) as ErrorCode[]

/** A problem that a schema found in a value. */
export interface ValueIssue {
  readonly message: string
  /** Leads to the part of the value that has the problem; empty for the value as a whole. */
  readonly path: readonly (string | number)[]
}

export interface ErrorDetails {
  /** Not `retryable`, whatever its code. */
  readonly isFinal?: boolean
  /** `scope/stream` */
  readonly stream?: string | undefined
  /** `scope/group` */
  readonly group?: string | undefined
  /** The id of a segment, as `stream.segments()` and `info()` show it. */
  readonly segment?: string | undefined
  /** The same as `transaction.id`. */
  readonly transaction?: string | undefined
  /** The same as `event.pointer`. */
  readonly pointer?: string | undefined
  readonly issues?: readonly ValueIssue[] | undefined
  /** The limit that was exceeded. */
  readonly bytesMax?: number | undefined
  /** How many values of a `writeAll` were stored, although it failed. */
  readonly written?: number | undefined
  readonly cause?: unknown
}

export class MillraceError extends Error {
  override readonly name = 'MillraceError'
  readonly code: ErrorCode
  readonly retryable: boolean
  // `declare` creates no fields, so a printed error shows only the details that it has.
  declare readonly stream?: string
  declare readonly group?: string
  declare readonly segment?: string
  declare readonly transaction?: string
  declare readonly pointer?: string
  declare readonly issues?: readonly ValueIssue[]
  declare readonly bytesMax?: number
  declare readonly written?: number

  constructor(code: ErrorCode, message: string, details: ErrorDetails = {}) {
    super(message, details.cause === undefined ? undefined : { cause: details.cause })
    this.code = code
    this.retryable = RETRYABLE[code] && details.written === undefined && details.isFinal !== true
    if (details.stream !== undefined) this.stream = details.stream
    if (details.group !== undefined) this.group = details.group
    if (details.segment !== undefined) this.segment = details.segment
    if (details.transaction !== undefined) this.transaction = details.transaction
    if (details.pointer !== undefined) this.pointer = details.pointer
    if (details.issues !== undefined) this.issues = details.issues
    if (details.bytesMax !== undefined) this.bytesMax = details.bytesMax
    if (details.written !== undefined) this.written = details.written
  }
}

/** Also true for an error from another copy of this package, where `instanceof` fails. */
export function isMillraceError(error: unknown): error is MillraceError {
  return error instanceof MillraceError || (error instanceof Error && error.name === 'MillraceError')
}

export function invalidArgument(problem: string, cause?: unknown): MillraceError {
  return new MillraceError('invalid-argument', problem, { cause })
}

export function partlyWritten(failure: MillraceError, stream: string, written: number): MillraceError {
  const problem = `${written} of the values were written to ${stream}, and the same call would write them again; a transaction writes all or none. The others failed: ${failure.message}`
  const { code, issues, bytesMax } = failure
  return new MillraceError(code, problem, { stream, written, issues, bytesMax, cause: failure })
}

export function invalidValue(stream: string, issues: readonly ValueIssue[], cause?: unknown): MillraceError {
  const problem = `The schema of ${stream} rejects this value: ${showIssues(issues)}`
  return new MillraceError('invalid-value', problem, { stream, issues, cause })
}

/** A message shows this many issues; the field `issues` has them all. */
const ISSUES_SHOWN = 3

function showIssues(issues: readonly ValueIssue[]): string {
  const shown = issues
    .slice(0, ISSUES_SHOWN)
    .map(({ message, path }) => (path.length === 0 ? message : `${path.join('.')}: ${message}`))
  if (issues.length > ISSUES_SHOWN) shown.push(`${issues.length - ISSUES_SHOWN} more`)
  return shown.join('; ')
}

export function encodeFailed(stream: string, problem: string, cause?: unknown): MillraceError {
  return new MillraceError('encode', `A value for ${stream} cannot be encoded: ${problem}`, { stream, cause })
}

export function decodeFailed(stream: string, pointer: string, cause: unknown): MillraceError {
  const problem = cause instanceof Error ? cause.message : String(cause)
  return new MillraceError('decode', `The event at ${pointer} cannot be decoded: ${problem}`, {
    stream,
    pointer,
    issues: cause instanceof MillraceError ? cause.issues : undefined,
    cause,
  })
}

export function eventTooLarge(stream: string, bytes: number): MillraceError {
  return new MillraceError(
    'event-too-large',
    `An event for ${stream} has ${bytes} bytes; the limit is ${EVENT_BYTES_MAX}`,
    { stream, bytesMax: EVENT_BYTES_MAX },
  )
}

export function streamNotFound(stream: string): MillraceError {
  return new MillraceError('stream-not-found', `There is no stream ${stream}`, { stream })
}

export function streamReplaced(stream: string): MillraceError {
  const problem = `The stream ${stream} that this reader or its cut belongs to was deleted. Another one has its name now: read that from the head`
  return new MillraceError('stream-not-found', problem, { stream })
}

export function streamSealed(stream: string): MillraceError {
  return new MillraceError('stream-sealed', `${stream} is sealed and takes no more events`, { stream })
}

export function segmentNotOpen(stream: string, segment: string): MillraceError {
  const problem = `${stream} has no open segment ${segment} now`
  return new MillraceError('segment-not-open', problem, { stream, segment })
}

/** `startOffset` is where the segment begins now; undefined if it is gone. */
export function segmentNotRetained(stream: string, segment: string, startOffset?: number): MillraceError {
  const what = startOffset === undefined ? 'was truncated away' : `was truncated up to offset ${startOffset}`
  const problem = `Segment ${segment} of ${stream} ${what}. stream.segments() lists what is left`
  return new MillraceError('not-retained', problem, { stream, segment })
}

export interface TransactionName {
  readonly stream: string
  readonly transaction: string
}

export function txnAborted({ stream, transaction }: TransactionName): MillraceError {
  const problem = `The transaction ${transaction} of ${stream} was aborted`
  return new MillraceError('txn-aborted', problem, { stream, transaction })
}

/** What a transaction says from then on if one of its writes has failed. Trying again does not help. */
export function txnLacksEvents(cause: unknown): Error {
  if (!isMillraceError(cause) || !cause.retryable) return cause as Error
  const { code, message, stream } = cause
  return new MillraceError(
    code,
    `An earlier write of the transaction has failed, so abort it and begin another: ${message}`,
    { stream, cause, isFinal: true },
  )
}

export function txnCommitted({ stream, transaction }: TransactionName): MillraceError {
  const problem = `The transaction ${transaction} of ${stream} was committed, or its commit has been asked for`
  return new MillraceError('txn-committed', problem, { stream, transaction })
}

export function txnNotFound({ stream, transaction }: TransactionName): MillraceError {
  const problem = `${stream} knows no transaction ${transaction}`
  return new MillraceError('txn-not-found', problem, { stream, transaction })
}

export function txnLimit(stream: string, cause: ControllerError): MillraceError {
  return new MillraceError('txn-limit', cause.message, { stream, cause })
}

export function txnOutcomeUnknown({ stream, transaction }: TransactionName, cause?: unknown): MillraceError {
  const problem = `It is not known whether the transaction ${transaction} of ${stream} was committed`
  const isForgotten = isMillraceError(cause) && ['txn-not-found', 'stream-not-found'].includes(cause.code)
  const why = isForgotten ? ': the store no longer knows it, as after its stream was deleted' : ''
  return new MillraceError('unknown-outcome', problem + why, { stream, transaction, cause })
}

export function eventsOutcomeUnknown(stream: string, segment: string): MillraceError {
  const problem = `It is not known whether the events were stored: the connection broke, and ${segment} has been deleted since`
  return new MillraceError('unknown-outcome', problem, { stream })
}

/** For events that may be stored although the writer has failed. An error that invites a retry, or has no code, would lead to doubles. */
export function afterLostResponse(error: unknown, stream: string): unknown {
  const cause = asMillraceError(error, stream)
  // A store that has failed says so, and that leaves open what it has stored.
  if (isMillraceError(cause) && (!cause.retryable || cause.code === 'unavailable')) return cause
  const why = cause instanceof Error ? cause.message : String(cause)
  const problem = `It is not known whether the events were stored: the connection broke, and the writer could not ask again (${why})`
  return new MillraceError('unknown-outcome', problem, { stream, cause })
}

export function resetPending(group: string, cause: unknown): MillraceError {
  const problem = `The reset of the reader group ${group} is recorded, but the store has no room to carry it out. It takes effect once there is some`
  return new MillraceError('unknown-outcome', problem, { group, cause })
}

export function groupNotFound(group: string, cause?: unknown): MillraceError {
  return new MillraceError('group-not-found', `There is no reader group ${group}`, { group, cause })
}

export function groupMismatch(group: string, stream: string, streams: readonly string[]): MillraceError {
  const problem = `The reader group ${group} reads ${streams.join(', ')}, not ${stream}${streams.includes(stream) ? ' alone' : ''}`
  return new MillraceError('group-mismatch', problem, { group, stream })
}

export function groupTooLarge(group: string, bytes: number, bytesMax: number): MillraceError {
  const problem = `The state of the reader group ${group} takes ${bytes} bytes, at most ${bytesMax} are possible. It names each segment several times: use fewer, or shorter names of scope and stream`
  return new MillraceError('event-too-large', problem, { group, bytesMax })
}

export function groupRetentionMismatch(group: string, keeps: string): MillraceError {
  const problem = `The reader group ${group} was not created with { keeps: '${keeps}' }, and that cannot be changed. Leave it out, or make a new group from a checkpoint of this one`
  return new MillraceError('group-mismatch', problem, { group })
}

export function groupWasReset(group: string): MillraceError {
  const problem = `The reader group ${group} was reset meanwhile, so nothing was released: it may read those events again`
  return new MillraceError('group-mismatch', problem, { group })
}

/** The group can be read, but nothing waits for it. */
export function groupOfDeletedStream(group: string, stream: string): MillraceError {
  const problem = `${stream} was deleted and created again, and keeps nothing for the reader group ${group} until that is reset`
  return new MillraceError('group-mismatch', problem, { group, stream })
}

export function readerReplaced(group: string, reader: string): MillraceError {
  const problem = `Another reader has joined the group ${group} with the id ${reader} and replaces this one`
  return new MillraceError('reader-replaced', problem, { group })
}

export function untrusted(error: TlsError, stream?: string): MillraceError {
  return new MillraceError('untrusted', error.message, { stream, cause: error })
}

export function storeClosed(cause?: unknown): MillraceError {
  return new MillraceError('closed', 'The store was closed', { cause })
}

/** Turns errors of the layers below into a `MillraceError`. Returns anything else, such as a signal's reason, unchanged. */
export function asMillraceError(error: unknown, stream: string): unknown {
  if (error instanceof SegmentError) return fromSegmentError(error, stream)
  if (error instanceof ControllerError) return fromControllerError(error, stream)
  if (error instanceof IncompatibleStoreError)
    return new MillraceError('unsupported', error.message, { stream, cause: error })
  if (error instanceof TlsError) return untrusted(error, stream)
  if (error instanceof NetworkError)
    return error.code === 'closed'
      ? storeClosed(error)
      : new MillraceError('unavailable', error.message, { stream, cause: error })
  return error
}

const SEGMENT_CODES: Readonly<Record<SegmentError['code'], ErrorCode>> = {
  'no-such-segment': 'stream-not-found',
  sealed: 'stream-sealed',
  truncated: 'not-retained',
  'bad-key-version': 'internal',
  'no-such-key': 'internal',
  'not-empty': 'internal',
  invalid: 'internal',
  internal: 'internal',
  unsupported: 'unsupported',
  unauthorized: 'unauthorized',
  'disk-full': 'disk-full',
  'memory-full': 'memory-full',
  'data-loss': 'data-loss',
  'unknown-outcome': 'unknown-outcome',
  closed: 'closed',
}

function fromSegmentError(error: SegmentError, stream: string): MillraceError {
  const code = SEGMENT_CODES[error.code]
  if (code === 'stream-not-found') return streamNotFound(stream)
  return new MillraceError(code, error.message, { stream, cause: error })
}

const CONTROLLER_CODES: Readonly<Partial<Record<ControllerError['code'], ErrorCode>>> = {
  'invalid-argument': 'invalid-argument',
  'not-found': 'stream-not-found',
  'permission-denied': 'unauthorized',
  unauthenticated: 'unauthorized',
  unimplemented: 'unsupported',
  unavailable: 'unavailable',
  'resource-exhausted': 'disk-full',
  'data-loss': 'data-loss',
}

function fromControllerError(error: ControllerError, stream: string): MillraceError {
  const coded = parseCodedMessage(error.message)
  if (coded !== undefined) return new MillraceError(coded.code, coded.text, { stream, cause: error })
  const code = CONTROLLER_CODES[error.code] ?? 'internal'
  if (code === 'stream-not-found') return streamNotFound(stream)
  return new MillraceError(code, error.message, { stream, cause: error })
}
