/** The exit statuses of commands, and which errors lead to which. */
import { DiskError, NetworkError } from '../base/host.ts'
import type { ErrorCode } from '../client/errors.ts'
import type { ControllerErrorCode } from '../protocol/controller/service.ts'
import { showInLine } from './show.ts'

export const Exit = {
  ok: 0,
  failed: 1,
  usage: 2,
  unreachable: 3,
  notFound: 4,
  /** A bug in Millrace: no action of a user should lead to it. */
  bug: 70,
} as const

/** Ends a command with an exit status and a message for the user. */
export class CommandError extends Error {
  override readonly name = 'CommandError'
  readonly exit: number

  constructor(exit: number, message: string, options?: { cause?: unknown }) {
    super(message, options)
    this.exit = exit
  }
}

const CLIENT_EXITS: Readonly<Record<ErrorCode, number>> = {
  'invalid-argument': Exit.usage,
  'invalid-value': Exit.failed,
  'schema-incompatible': Exit.failed,
  encode: Exit.failed,
  decode: Exit.failed,
  'event-too-large': Exit.failed,
  'not-found': Exit.notFound,
  'stream-not-found': Exit.notFound,
  'stream-sealed': Exit.failed,
  'read-only': Exit.failed,
  conflict: Exit.failed,
  'segment-not-open': Exit.failed,
  'txn-aborted': Exit.failed,
  'txn-committed': Exit.failed,
  'txn-not-found': Exit.notFound,
  'txn-limit': Exit.failed,
  'table-not-found': Exit.notFound,
  'group-not-found': Exit.notFound,
  'group-mismatch': Exit.failed,
  'reader-replaced': Exit.failed,
  'handler-stuck': Exit.failed,
  'lease-expired': Exit.failed,
  'not-retained': Exit.failed,
  'position-lost': Exit.failed,
  'disk-full': Exit.failed,
  'memory-full': Exit.failed,
  'quota-exceeded': Exit.failed,
  'no-capacity': Exit.failed,
  'data-loss': Exit.failed,
  locked: Exit.failed,
  unavailable: Exit.unreachable,
  unauthorized: Exit.failed,
  untrusted: Exit.failed,
  'wrong-store': Exit.unreachable,
  unsupported: Exit.failed,
  'unknown-outcome': Exit.failed,
  closed: Exit.failed,
  internal: Exit.bug,
}

const OF_SERVERS = ['MillraceError', 'ControllerError']

const CONTROLLER_EXITS: Readonly<Record<ControllerErrorCode, number>> = {
  cancelled: Exit.failed,
  unknown: Exit.failed,
  'invalid-argument': Exit.usage,
  'deadline-exceeded': Exit.failed,
  'not-found': Exit.notFound,
  'already-exists': Exit.failed,
  'permission-denied': Exit.failed,
  'resource-exhausted': Exit.failed,
  'failed-precondition': Exit.failed,
  aborted: Exit.failed,
  'out-of-range': Exit.failed,
  unimplemented: Exit.failed,
  internal: Exit.bug,
  unavailable: Exit.unreachable,
  'data-loss': Exit.failed,
  unauthenticated: Exit.failed,
}

/**
 * The exit status and the message for an error. Most errors are recognised by their names instead of their classes, because
 * importing the classes would load code that many commands do not need.
 */
export function explain(error: unknown): { exit: number; message: string } {
  const exit = exitOf(error)
  // A server's message can have a client's name or id.
  if (exit !== Exit.bug && error instanceof Error)
    return { exit, message: OF_SERVERS.includes(error.name) ? showInLine(error.message) : error.message }
  const detail = error instanceof Error ? (error.stack ?? error.message) : String(error)
  return { exit: Exit.bug, message: `This is a bug in Millrace; please report it.\n${detail}` }
}

function exitOf(error: unknown): number {
  if (error instanceof CommandError) return error.exit
  if (error instanceof NetworkError || error instanceof DiskError) return Exit.failed
  if (!(error instanceof Error)) return Exit.bug
  // The operating system refused something, such as a file on a read-only mount. Node's message names it.
  if ('syscall' in error) return Exit.failed
  switch (error.name) {
    case 'ConfigError':
      return Exit.usage
    case 'EncodingError':
    case 'LogError':
    case 'UsersError':
    case 'TlsError':
    case 'MissingPackageError':
    case 'ObjectStoreError':
    case 'ClusterError':
      return Exit.failed
    case 'MillraceError':
      // With `--data`, `unavailable` can be about the directory, and there is no server that is unreachable.
      if (codeOf(error) === 'unavailable' && isOfStorage(error.cause)) return Exit.failed
      return CLIENT_EXITS[codeOf(error) as ErrorCode] ?? Exit.bug
    case 'ControllerError':
      return CONTROLLER_EXITS[codeOf(error) as ControllerErrorCode] ?? Exit.bug
    default:
      return Exit.bug
  }
}

function isOfStorage(cause: unknown): boolean {
  return (
    cause instanceof DiskError ||
    (cause instanceof Error && ['LogError', 'ObjectStoreError'].includes(cause.name))
  )
}

export function codeOf(error: unknown): unknown {
  return error instanceof Error && 'code' in error ? error.code : undefined
}

/** For a call that Pravega's server does not have. */
export function unlessUnimplemented(error: unknown): undefined {
  if (codeOf(error) !== 'unimplemented') throw error
}
