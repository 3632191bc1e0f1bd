/** Where the bytes of a segment are stored: in its own extent, and those that merges have linked in others. */
import { firstIndexWhere } from '../../base/binary-search.ts'
import type { ExtentRange } from '../container/extent.ts'

/** Bytes of a merged segment that stay in another extent. What lies between runs is in the segment's own extent. */
export interface MergedRun {
  readonly start: number
  readonly length: number
  readonly extent: number
  readonly extentOffset: number
}

/** What is known of a segment. */
interface Stored {
  /** Also that of its own extent. */
  readonly id: number
  readonly length: number
  readonly runs: readonly MergedRun[]
}

/** Bytes that a segment has given up, between two of its offsets, with the runs that it had there. */
export interface Release extends Omit<Stored, 'length'> {
  readonly from: number
  readonly to: number
}

/** A segment may have a million runs. Where their bytes are is only worked out when their turn has come, for so many at a time. */
const RUNS_PER_RELEASE = 1000
/** See `dropRunsBefore`. */
const MOVED_PER_DROPPED_MAX = 1000

export function releasesOf(segment: Stored, from: number, to: number): Release[] {
  const releases: Release[] = []
  for (let start = from; start < to; ) {
    const first = runsBefore(segment, start)
    const end = Math.min(to, segment.runs[first + RUNS_PER_RELEASE]?.start ?? to)
    const runs = segment.runs.slice(first, runsBegunBefore(segment, end))
    releases.push({ id: segment.id, runs, from: start, to: end })
    start = end
  }
  return releases
}

/** No other segment has bytes of these extents, so one stretch for each will do: giving up its parts one by one would move all later ones each time. */
export function rangesOfRelease(release: Release): ExtentRange[] {
  const joined = new Map<number, ExtentRange>()
  for (const { extent, from, to } of rangesOf({ ...release, length: release.to }, release.from, release.to))
    joined.set(extent, { extent, from: joined.get(extent)?.from ?? from, to })
  return [...joined.values()]
}

export function* rangesOfReleases(releases: readonly Release[]): Generator<ExtentRange> {
  for (const release of releases) yield* rangesOfRelease(release)
}

/** The bytes of a source as runs of its target, where they begin at `at`. */
export function runsOfMerge(source: Stored, at: number): MergedRun[] {
  let start = at
  return rangesOf(source, 0, source.length).map(({ extent, from, to }) => {
    const run = { start, length: to - from, extent, extentOffset: from }
    start += run.length
    return run
  })
}

/** Where the bytes between two offsets of a segment are stored, in order. */
export function rangesOf(segment: Stored, from: number, to: number): ExtentRange[] {
  const stretches: ExtentRange[] = []
  for (let offset = from; offset < to; ) {
    const at = locate(segment, offset)
    const length = Math.min(at.length, to - offset)
    stretches.push({ extent: at.extent, from: at.offset, to: at.offset + length })
    offset += length
  }
  return stretches
}

/** The extent that stores the byte at `offset`, where it is in there, and how many bytes follow it without a break. */
export function locate(segment: Stored, offset: number): { extent: number; offset: number; length: number } {
  const { runs } = segment
  const next = firstIndexWhere(runs.length, (index) => runs[index]!.start > offset)
  const run = runs[next - 1]
  if (run !== undefined && offset < run.start + run.length) {
    const within = offset - run.start
    return { extent: run.extent, offset: run.extentOffset + within, length: run.length - within }
  }
  const end = runs[next]?.start ?? segment.length
  return { extent: segment.id, offset, length: end - offset }
}

/** Dropping runs moves all others, also at each start that reads the truncation. So they stay until there are enough of them. */
export function dropRunsBefore(segment: Stored & { readonly runs: MergedRun[] }, offset: number): void {
  const count = runsBefore(segment, offset)
  if (count * MOVED_PER_DROPPED_MAX >= segment.runs.length) segment.runs.splice(0, count)
}

/** The number of runs that end at or before the offset. */
function runsBefore({ runs }: Stored, offset: number): number {
  return firstIndexWhere(runs.length, (index) => runs[index]!.start + runs[index]!.length > offset)
}

function runsBegunBefore({ runs }: Stored, offset: number): number {
  return firstIndexWhere(runs.length, (index) => runs[index]!.start >= offset)
}
