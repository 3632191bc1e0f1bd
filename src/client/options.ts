/** Rejects unknown options at run time, for JavaScript callers and for objects that TypeScript does not check. */
import { isAbortOf } from '../base/concurrency/waiting.ts'
import { isDate } from '../base/date.ts'
import { invalidArgument } from './millrace-error.ts'
import type { Codec } from './value-types.ts'

/** The type of `known` requires every option of `T`, so a new option cannot be forgotten. */
export function checkOptions<T extends object>(
  what: string,
  options: T,
  known: { readonly [Name in keyof Required<T>]: true },
): void {
  if (typeof options !== 'object' || options === null)
    throw invalidArgument(`Expected an object for ${what}. Valid options: ${Object.keys(known).join(', ')}`)
  for (const [name, value] of Object.entries(options))
    if (value !== undefined && !Object.hasOwn(known, name))
      throw invalidArgument(
        `Unknown option '${name}' for ${what}. Valid options: ${Object.keys(known).join(', ')}`,
      )
}

/**
 * Whether a write may skip `checkOptions`, which is too slow to run for every event. A guarantee that the write cannot
 * give must still be refused.
 */
export function hasPlainKey(options: { key?: unknown; ifTail?: unknown; idempotencyKey?: unknown }): boolean {
  return options.key !== undefined && options.ifTail === undefined && options.idempotencyKey === undefined
}

/** For handles that never run a codec's asynchronous steps. */
export function checkSynchronous(what: string, codec: Codec<unknown> | undefined): void {
  if ((codec?.prepareEncode ?? codec?.prepareDecode ?? codec?.prefixHeader) !== undefined)
    throw invalidArgument(`${what} does not support codecs with prefixHeader, prepareEncode or prepareDecode`)
}

export function checkWriteAll<T extends object>(
  values: Iterable<unknown>,
  options: T,
  known: { readonly [Name in keyof Required<T>]: true },
): void {
  checkOptions('writeAll()', options, known)
  const given: unknown = values
  if (typeof given !== 'object' || given === null || !(Symbol.iterator in given))
    throw invalidArgument(
      'writeAll() expects an array or another synchronous iterable. For a single value or an async iterable, use write() or writer().push()',
    )
}

/** For a call that runs a handler until its `signal` stops it. A stop is a failure only if the call had to reach an `until`. */
export async function untilStopped(
  options: { readonly signal?: AbortSignal | undefined; readonly until?: unknown },
  running: Promise<void>,
): Promise<void> {
  try {
    await running
  } catch (error) {
    // The error may say that `options` is null.
    if (!isAbortOf(options?.signal, error) || options.until !== undefined) throw error
  }
}

/** The `timeoutMs` of a handler, for groups and queues. Throws `invalid-argument`. */
export function timeoutMsOf({ timeoutMs = 900_000 }: { readonly timeoutMs?: number | undefined }): number {
  if (typeof timeoutMs !== 'number' || !(timeoutMs > 0))
    throw invalidArgument(`timeoutMs must be a positive number or Infinity, not ${timeoutMs}`)
  return timeoutMs
}

export function checkedTime(date: unknown, what: string): number {
  const ms = isDate(date) ? date.getTime() : Number.NaN
  if (!Number.isNaN(ms)) return ms
  throw invalidArgument(`${what} must be a valid Date, not ${isDate(date) ? 'an invalid one' : typeof date}`)
}
