/** Finds when an event of a topic's home has reached the broker. Behind a transaction, that is long before the home got it. */
import { segmentIdOfName } from '../../protocol/names.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import {
  ENTRY_HEADER_BYTES,
  entryAt,
  hasPlace,
  heldPositionOf,
  Kind,
  readPage,
} from '../partition/entries.ts'
import type { BatchMemory } from '../partition/memory.ts'
import { isAfter, search, type StoredLog } from './stored-log.ts'

const PAGE_BYTES = 256 * 1024

interface Searched {
  readonly home: Segment
  readonly log: StoredLog
  readonly memory: BatchMemory
}

/** In store time. Undefined unless the event was held. Throws `TruncatedError` or `LogError`. */
export async function heldSince(
  { home, log, memory }: Searched,
  offset: number,
): Promise<number | undefined> {
  const place = { segment: segmentIdOfName(home.name), from: offset }
  for (let position = await search(log, place); position < log.end;) {
    const reads = position < log.localFrom ? memory.remoteReads : memory.localReads
    const page = await reads.run((reserve) => readPage(log, position, PAGE_BYTES, reserve))
    if (!Array.isArray(page)) {
      position = page.end
      continue
    }
    const found = page.find(
      (entry) =>
        hasPlace(entry) && isAfter({ segment: entry.segment, from: entry.from + entry.length }, place),
    )
    position = page.at(-1)!.end
    if (found === undefined) continue
    if (found.kind !== Kind.copied || found.length === 0) return undefined
    const heldAt = heldPositionOf(found)
    return entryAt(await log.read(heldAt, heldAt + ENTRY_HEADER_BYTES), 0, heldAt).atMs
  }
  return undefined
}
