/** Reads the live bytes that compaction moves out of a log file. */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { MOVE_READS_CONCURRENCY, MOVE_SWEPT_BYTES_MAX } from '../limits.ts'
import type { Block, DurableLog, FileNumber } from '../log/durable-log.ts'
import type { Move } from '../state/operation.ts'
import type { ExtentRange } from './extent.ts'
import type { Extents } from './extents.ts'
import type { ContainerReader } from './reader.ts'

export interface ReadMove {
  readonly move: Move
  readonly blocks: readonly Block[]
}

interface Parts {
  readonly container: number
  readonly extents: Extents
  readonly reader: ContainerReader
  readonly log: Pick<DurableLog, 'sweep'>
}

/** Small ranges share one pass over the file. The others, and those that it could not deliver, are read one by one. */
export async function readMoves(
  parts: Parts,
  ranges: readonly ExtentRange[],
  file: FileNumber,
): Promise<(ReadMove | undefined)[]> {
  const swept = new Map<ExtentRange, Buffer>()
  const small = ranges.filter(({ from, to }) => to - from <= MOVE_SWEPT_BYTES_MAX)
  const sweep = (range: ExtentRange): Promise<void> => {
    const bytes = Buffer.allocUnsafe(range.to - range.from)
    let filled = 0
    return parts.log.sweep(parts.container, { file, ...range }, (part) => {
      filled += part.copy(bytes, filled)
      if (filled === bytes.length) swept.set(range, bytes)
    })
  }
  await Promise.all(small.map(sweep))
  // Each read costs a loop iteration. With sequential reads, a busy server would fill files faster than it compacts
  // them.
  return mapInParallel(ranges, MOVE_READS_CONCURRENCY, (range) =>
    readLeft(parts, range, file, swept.get(range)),
  )
}

/**
 * Reads the part of a range that is still live, coalesced into blocks that are as large as possible. `swept` has all
 * bytes of the range.
 */
async function readLeft(
  { extents, reader }: Parts,
  range: ExtentRange,
  file: FileNumber,
  swept?: Buffer,
): Promise<ReadMove | undefined> {
  const extent = extents.get(range.extent)
  if (extent === undefined) return undefined
  // The bytes came from a single range. If that is gone, searching by file would scan all later ranges.
  const inFile = extent.ranges.at(extent.ranges.indexAt(range.from))
  if (inFile?.file !== file || inFile.from >= range.to) return undefined
  const from = Math.max(inFile.from, range.from)
  const to = Math.min(inFile.to, range.to)
  const blocks: Block[] = []
  for (let offset = from; offset < to;) {
    const stored =
      swept === undefined
        ? await reader.readStored(extent, offset, (next) => next < to)
        : { offset: range.from, bytes: swept }
    const bytes = stored.bytes.subarray(offset - stored.offset, to - stored.offset)
    blocks.push({ extent: range.extent, offset, bytes })
    offset += bytes.length
  }
  return {
    move: { kind: 'move', extent: range.extent, offset: from, length: to - from },
    blocks,
  }
}
