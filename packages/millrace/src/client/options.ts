/** Refuses options that do not exist. TypeScript does so, too, but not in a program in JavaScript, or for an object that came from elsewhere. */
import { invalidArgument } from './errors.ts'
import type { Wait } from './wire/segment-calls.ts'

/** `known` has every option of the type, so that a new one cannot be forgotten here. */
export function checkOptions<T extends object>(
  what: string,
  options: T,
  known: { readonly [Name in keyof Required<T>]: true },
): void {
  if (typeof options !== 'object' || options === null)
    throw invalidArgument(`${what} takes an object of options: ${Object.keys(known).join(', ')}`)
  for (const [name, value] of Object.entries(options))
    if (value !== undefined && !Object.hasOwn(known, name))
      throw invalidArgument(`${what} has no option '${name}'. It has ${Object.keys(known).join(', ')}`)
}

export function checkWriteAll(values: Iterable<unknown>, options: Wait): void {
  checkOptions('writeAll()', options, { signal: true })
  const given: unknown = values
  if (typeof given !== 'object' || given === null || !(Symbol.iterator in given))
    throw invalidArgument(
      "writeAll() takes a list of values, not a single one or an async iterable. For these there is write(); a stream's writer also has push(), which is faster",
    )
}
