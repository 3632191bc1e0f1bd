/** Rejects unknown options at run time, for JavaScript callers and for objects that TypeScript does not check. */
import { invalidArgument } from './errors.ts'
import type { Wait } from './wire/segment-calls.ts'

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

export function checkWriteAll(values: Iterable<unknown>, options: Wait): void {
  checkOptions('writeAll()', options, { signal: true })
  const given: unknown = values
  if (typeof given !== 'object' || given === null || !(Symbol.iterator in given))
    throw invalidArgument(
      'writeAll() expects an array or another synchronous iterable. For a single value or an async iterable, use write() or writer().push()',
    )
}
