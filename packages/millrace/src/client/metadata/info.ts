/** Describes a stream: its policy, segments, head, tail and size. */
import { dateOf } from '../../base/date.ts'
import { leastOf } from '../../base/extremes.ts'
import { showSegmentId } from '../../protocol/names.ts'
import { showCut, type StreamCut, tailOf } from '../read/cuts.ts'
import { type Counted, countEvents } from './counts.ts'
import { policyOf, type StreamPolicy } from './policy.ts'
import { knownState, type SegmentCalls, unlessMissing, type Wait } from '../wire/segment-calls.ts'
import type { StreamMetadata } from './metadata.ts'
import { type Topology, topologyOf } from './topology.ts'

export interface StreamInfo {
  readonly name: string
  readonly sealed: boolean
  readonly head: StreamCut
  readonly tail: StreamCut
  /** Between head and tail, headers of events included. */
  readonly bytes: number
  /** Estimated from their bytes after a truncation amid events that were written together. */
  readonly events: number
  /** When the first event arrived that is still there; undefined without events, or if the server does not know, as Pravega's own. */
  readonly oldest: Date | undefined
  /**
   * Segments in damaged parts of the store, named as in `topology`. What is known of them counts, but they may have had more events,
   * and take none.
   */
  readonly damaged: readonly string[]
  readonly policy: StreamPolicy
  readonly topology: Topology
}

export function describeStream(
  segments: SegmentCalls,
  metadata: StreamMetadata,
  wait: Wait,
): Promise<StreamInfo> {
  return metadata.ofOneHistory(() => describeOnce(segments, metadata, wait), wait)
}

async function describeOnce(
  segments: SegmentCalls,
  metadata: StreamMetadata,
  wait: Wait,
): Promise<StreamInfo> {
  const [config, head, current] = await Promise.all([
    metadata.config(wait),
    metadata.head(wait),
    metadata.current(wait),
  ])
  const [tail, between, topology] = await Promise.all([
    tailOf(metadata, segments, wait),
    metadata.between(head, new Map(), wait),
    topologyOf(metadata, current, wait),
  ])
  const found = await Promise.all(
    [...between].map(async (id) => ({
      id,
      ...(await contentOf(segments, { segment: metadata.nameOf(id), head: head.get(id) ?? 0 }, wait)),
    })),
  )
  const oldestMs = leastOf(found.map(({ sinceMs }) => sinceMs ?? Infinity))
  return {
    name: metadata.stream,
    sealed: current.length === 0,
    head: showCut(metadata.info, head),
    tail: showCut(metadata.info, tail),
    bytes: found.reduce((sum, { bytes }) => sum + bytes, 0),
    events: found.reduce((sum, { events }) => sum + events, 0),
    oldest: oldestMs === Infinity ? undefined : dateOf(oldestMs),
    damaged: found.filter(({ isCorrupt }) => isCorrupt).map(({ id }) => showSegmentId(id)),
    policy: policyOf(config),
    topology,
  }
}

interface Content extends Counted {
  readonly bytes: number
  readonly isCorrupt: boolean
}

async function contentOf(
  segments: SegmentCalls,
  { segment, head }: { segment: string; head: number },
  wait: Wait,
): Promise<Content> {
  // The segment may have been truncated away after the segments were listed.
  const state = await unlessMissing(knownState(segments, segment, wait))
  const { startOffset = 0, writeOffset: to = 0, isCorrupt = false } = state ?? {}
  // A damaged container is truncated only when it is whole again.
  const from = Math.min(Math.max(startOffset, head), to)
  return { bytes: to - from, isCorrupt, ...(await countEvents(segments, { segment, from, to }, wait)) }
}
