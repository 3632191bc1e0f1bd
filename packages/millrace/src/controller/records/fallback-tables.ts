/** Tables that stand in for each other, so that one damaged container does not stop all streams. */
import { isSegmentError } from '../../client/wire/segment-calls.ts'
import { containerOf } from '../../protocol/hash.ts'

/** The table and seven more. They lie in several containers, and some of those may be damaged too. */
export function withFallbacks(table: string): readonly string[] {
  return ['', '-1', '-2', '-3', '-4', '-5', '-6', '-7'].map((suffix) => `${table}${suffix}`)
}

/** Does the work in the first table that is not damaged. */
export async function inHealthyTable<T>(
  tables: readonly string[],
  work: (table: string) => Promise<T>,
): Promise<T> {
  let damage: unknown
  for (const table of tables)
    try {
      return await work(table)
    } catch (error) {
      if (!isSegmentError(error, 'data-loss')) throw error
      damage ??= error
    }
  throw damage
}

/** Does the work in two containers of the store's `containers`, if so many are sound: one of them may be damaged later. */
export async function inTwoHealthyTables(
  tables: readonly string[],
  containers: number,
  work: (table: string) => Promise<unknown>,
): Promise<void> {
  const first = await inHealthyTable(tables, (table) =>
    work(table).then(() => containerOf(table, containers)),
  )
  const others = tables.filter((table) => containerOf(table, containers) !== first)
  if (others.length > 0) await unlessCorrupt(inHealthyTable(others.toReversed(), work))
}

/** Undefined if the table is damaged. */
export async function unlessCorrupt<T>(call: Promise<T>): Promise<T | undefined> {
  try {
    return await call
  } catch (error) {
    if (isSegmentError(error, 'data-loss')) return undefined
    throw error
  }
}
