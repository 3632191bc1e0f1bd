/**
 * The segments in which a group begins with whatever is retained, however far the head moves before its first read. Java's state has no
 * field for that, so each has an attribute of the group's log: the group has read nothing of the segment while it is at or before that offset.
 * A group that starts on an untruncated stream has none.
 */
import { inParallel, mapInParallel } from '../../../base/concurrency/queues.ts'
import { segmentIdOfName, streamOfSegment } from '../../../protocol/names.ts'
import type { Offsets } from '../../../protocol/reader-group/group-checkpoints.ts'
import type { GroupConfig } from '../../../protocol/reader-group/group-config.ts'
import { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { GroupInit } from '../../../protocol/reader-group/group-updates.ts'
import { stateUnlessLost } from '../../metadata/cuts.ts'
import type { StreamMetadata } from '../../metadata/metadata.ts'
import { unlessNotFound } from '../../metadata/resolve.ts'
import { SEGMENTS_AT_ONCE } from '../../metadata/segment-order.ts'
import { type Gap, isTruncated, laterTruncated, type Retained, retainedIn } from '../../read/gaps.ts'
import { type SegmentCalls, unlessMissing, type Wait } from '../../wire/segment-calls.ts'
import { attributeOf } from './dropped.ts'

/** The first half of the attribute's id. */
const HEAD = 0x2b7e_41c9_6a05_4d83n
const WHOLE_SEGMENT = Number.MAX_SAFE_INTEGER
/** In place of a segment's name. This attribute rises after each change, so that a mirror needs one lookup for all. */
const VERSION = ''

type Head = readonly [segment: string, offset: number]

export class GroupHeads {
  readonly #segments: SegmentCalls
  readonly #metadata: StreamMetadata
  readonly #log: string
  readonly #config: GroupConfig

  /** `log` is the segment with the group's state. */
  constructor(
    segments: SegmentCalls,
    metadata: StreamMetadata,
    { log, config }: { log: string; config: GroupConfig },
  ) {
    this.#segments = segments
    this.#metadata = metadata
    this.#log = log
    this.#config = config
  }

  /** Call it before `start` is written to the log, so that no reader is earlier. `isExact` unless it stands for the head or a time. */
  async storeStart(start: GroupInit, { isExact }: { readonly isExact: boolean }): Promise<void> {
    const streams = [...new GroupState(start).positions()]
    const found = await mapInParallel(streams, SEGMENTS_AT_ONCE, async ([stream, positions]) => {
      const metadata = this.#metadata.of(stream)
      const own = (await unlessNotFound(this.#ifAtHead(metadata, positions, isExact))) ?? []
      const later = isExact ? [] : await laterTruncated(metadata, {})
      return [...own, ...later.flatMap(headsOf)]
    })
    await this.#store(found.flat(), {})
  }

  /** Lets the group pass what is deleted after these positions. */
  async storeGaps(positions: Offsets, wait: Wait): Promise<void> {
    const found = await mapInParallel(byStream(positions), SEGMENTS_AT_ONCE, async ([stream, some]) => {
      const metadata = this.#metadata.of(stream)
      const retained = await unlessNotFound(retainedIn(metadata, some, wait))
      const own = retained?.gaps.map(endOf) ?? Array.from(some.keys(), (one): Head => [one, WHOLE_SEGMENT])
      return [...own, ...(await laterTruncated(metadata, wait)).flatMap(headsOf)]
    })
    // DeleteRecords can take events of a segment that are after the head.
    const starts = await mapInParallel([...positions], SEGMENTS_AT_ONCE, async ([segment, offset]) => {
      const { startOffset = 0 } = (await stateUnlessLost(this.#segments.segmentState(segment, wait))) ?? {}
      return offset >= 0 && offset < startOffset ? [[segment, startOffset] as const] : []
    })
    await this.#store([...found, ...starts].flat(), wait)
  }

  /** If the group has read nothing before `from`, moves its start to the head, which may be in successors. Returns the old start then. */
  async pass(segment: string, from: number, wait: Wait): Promise<number | undefined> {
    const start = await this.#get(segment, wait)
    if (start === undefined || from > start) return undefined
    const finding = retainedIn(this.#metadata.ofSegment(segment), new Map([[segment, from]]), wait)
    const retained = await unlessNotFound(finding)
    if (retained === undefined) return start
    // If this segment has no gap to report, those of its successors must still be reported when a reader gets there.
    const unreported = retained.gaps.some((gap) => gap.segment === segment) ? [] : retained.gaps
    const starts = unreported.map((gap): Head => [gap.segment, gap.from])
    await this.#store([...new Map([...headsOf(retained), ...starts])], wait)
    return start
  }

  /** Those of the gaps after `positions` that `pass` would not pass. */
  async missedAmong(gaps: readonly Gap[], positions: Offsets, wait: Wait): Promise<readonly Gap[]> {
    if (gaps.length === 0 || (await this.#get(VERSION, wait)) === undefined) return gaps
    const places = new Map([...positions, ...gaps.map(({ segment, from }): Head => [segment, from])])
    const unread = await mapInParallel([...places], SEGMENTS_AT_ONCE, async (place) =>
      place[1] <= ((await this.#get(place[0], wait)) ?? -Infinity) ? [place] : [],
    )
    const passed = await mapInParallel(byStream(unread.flat()), SEGMENTS_AT_ONCE, ([stream, some]) =>
      unlessNotFound(retainedIn(this.#metadata.of(stream), some, wait)),
    )
    const segments = new Set(passed.flatMap((one) => one?.gaps ?? []).map(({ segment }) => segment))
    return gaps.filter(({ segment }) => !segments.has(segment))
  }

  /** For the group at a mirror. `positions` are those at the source. */
  async copyFrom(source: GroupHeads, positions: Offsets, wait: Wait): Promise<void> {
    const version = await source.#get(VERSION, wait)
    if (version === undefined || version === (await this.#get(VERSION, wait))) return
    const ahead = await mapInParallel(byStream(positions), SEGMENTS_AT_ONCE, async ([stream, some]) => {
      const metadata = source.#metadata.of(stream)
      const own = await unlessNotFound(retainedIn(metadata, some, wait))
      return [...(own ? [own] : []), ...(await laterTruncated(metadata, wait))].flatMap(headsOf)
    })
    const segments = new Set([...positions, ...ahead.flat()].map(([segment]) => segment))
    await inParallel([...segments], SEGMENTS_AT_ONCE, async (segment) => {
      const start = await source.#get(segment, wait)
      if (start !== undefined) await this.#raise([segment, start], wait)
    })
    await this.#raise([VERSION, version], wait)
  }

  /** Empty unless the stream is truncated, and all positions are at its head. */
  async #ifAtHead(metadata: StreamMetadata, positions: Offsets, isExact: boolean): Promise<Head[]> {
    if (!isTruncated(await metadata.head())) return []
    const retained = await retainedIn(metadata, positions, {})
    const offsets = [...retained.offsets]
    if (offsets.some(([segment, offset]) => retained.head.get(segmentIdOfName(segment)) !== offset)) return []
    if (!isExact) return headsOf(retained)
    if (retained.gaps.length > 0) return []
    // A position that is the tail too is that of a group that has read everything.
    const hasEvents = await mapInParallel(offsets, SEGMENTS_AT_ONCE, async ([segment, offset]) => {
      const state = offset < 0 ? undefined : await unlessMissing(this.#segments.segmentState(segment))
      return state !== undefined && state.writeOffset > offset
    })
    return hasEvents.includes(true) ? headsOf(retained) : []
  }

  async #store(heads: readonly Head[], wait: Wait): Promise<void> {
    if (heads.length === 0) return
    await inParallel(heads, SEGMENTS_AT_ONCE, (head) => this.#raise(head, wait))
    await this.#raise([VERSION, ((await this.#get(VERSION, wait)) ?? 0) + 1], wait)
  }

  async #raise([segment, value]: Head, wait: Wait): Promise<void> {
    const attributeId = this.#idOf(segment)
    for (;;) {
      const expected = await this.#get(segment, wait)
      if (expected !== undefined && expected >= value) return
      if (await this.#segments.updateAttribute(this.#log, { attributeId, value, expected }, wait)) return
    }
  }

  async #get(segment: string, wait: Wait): Promise<number | undefined> {
    const value = await this.#segments.attribute(this.#log, this.#idOf(segment), wait)
    return value === undefined ? undefined : Number(value)
  }

  #idOf(segment: string): string {
    return attributeOf(HEAD, `${this.#config.generation} ${segment}`)
  }
}

function endOf({ segment, to = WHOLE_SEGMENT }: Gap): Head {
  return [segment, to]
}

function headsOf({ gaps, offsets }: Retained): Head[] {
  return [...new Map([...offsets, ...gaps.map(endOf)])].filter(([, offset]) => offset >= 0)
}

function byStream(positions: Iterable<Head>): [string, Offsets][] {
  const streams = Map.groupBy(positions, ([segment]) => streamOfSegment(segment))
  return Array.from(streams, ([stream, some]) => [stream, new Map(some)])
}
