/**
 * The stored counts of a run's events that are in no window. They are spread over a fixed number of entries, so they don't grow with
 * the stream's history. Segments with nearby numbers have different entries, so their workers don't conflict.
 */
import { parseSegmentName } from '../../protocol/names.ts'
import { firstKey, UNCOUNTED_REASONS, type UncountedCounts } from '../../protocol/windows.ts'
import { type SegmentCalls, type TableChange, type TableEntry, unlessMissing } from '../wire/segment-calls.ts'

/** What a step counts an event as. */
export type Counter = Exclude<keyof UncountedCounts, 'lastMs'>

const ENTRIES = 64
const COUNTERS: readonly Counter[] = [...UNCOUNTED_REASONS, 'onLate']
const NONE: UncountedCounts = {
  late: 0,
  future: 0,
  'no-time': 0,
  undecodable: 0,
  partial: 0,
  onLate: 0,
  lastMs: 0,
}

/** The counts of a whole run, in one request. All are 0 if its table is deleted. */
export async function uncountedIn(
  segments: Pick<SegmentCalls, 'listTable'>,
  { id, segment }: { readonly id: string; readonly segment: string },
): Promise<UncountedCounts> {
  const page = { count: ENTRIES, fromKey: keyOf(id, 0), toKey: keyOf(id, ENTRIES) }
  const { entries = [] } = (await unlessMissing(segments.listTable(segment, page))) ?? {}
  return entries.map(countsIn).reduce(sumOf, NONE)
}

/** The key of the entry for a step on this input segment. */
export function uncountedKey(run: string, segment: string): Buffer {
  const { stream, number } = parseSegmentName(segment)
  // The members of a set have the same numbers.
  const first = Buffer.from(stream).reduce((hash, byte) => (31 * hash + byte) % ENTRIES, 0)
  return keyOf(run, (first + number) % ENTRIES)
}

/** Adds the events of one step to an entry. */
export function withUncounted(
  { key, entry }: { readonly key: Buffer; readonly entry: TableEntry | undefined },
  events: readonly Counter[],
  nowMs: number,
): TableChange['puts'][number] {
  const counts = { ...countsIn(entry) }
  for (const counter of events) counts[counter]++
  if (events.some((counter) => counter !== 'onLate')) counts.lastMs = Math.floor(nowMs)
  return { key, value: Buffer.from(JSON.stringify(counts)), condition: entry?.version ?? 'absent' }
}

function keyOf(run: string, nth: number): Buffer {
  return Buffer.concat([firstKey(run, 'uncounted'), Buffer.of(nth)])
}

/** Any writer of the table can store other bytes. They count as nothing, because totals must not stop for a statistic. */
function countsIn(entry: TableEntry | undefined): UncountedCounts {
  try {
    const counts = sumOf(NONE, { ...NONE, ...JSON.parse(entry?.value.toString() ?? '{}') })
    return Object.values(counts).every(Number.isSafeInteger) ? counts : NONE
  } catch {
    return NONE
  }
}

function sumOf(one: UncountedCounts, other: UncountedCounts): UncountedCounts {
  const sum = { ...one, lastMs: Math.max(one.lastMs, other.lastMs) }
  for (const counter of COUNTERS) sum[counter] += other[counter]
  return sum
}
