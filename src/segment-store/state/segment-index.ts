/** Answers queries against a segment's sparse index. */
import { unreachable } from '../../base/assert.ts'
import { eraAt } from '../../protocol/era.ts'
import { CONFIRMED } from '../../protocol/segment/segment-attributes.ts'
import type { HoldQuery } from '../../protocol/segment/holds.ts'
import type { CompactionQuery, IndexQuery, TimeQuery } from '../../protocol/segment/segment-index.ts'
import { eventsIn } from './attributes.ts'
import type { StoreTime } from '../store-time.ts'
import { isComputed, type Segment } from './segment.ts'

export function answerOfTime({ about, value }: TimeQuery, time: StoreTime): number {
  return about === 'clock' ? time.toWall(time.now()) : time.before(Math.max(0, value))
}

/** Undefined if nothing in the segment matches. */
export function answerOfIndex(
  segment: Segment,
  { about, value }: Exclude<IndexQuery, CompactionQuery | HoldQuery | TimeQuery>,
  time: StoreTime,
): number | undefined {
  const { sparseIndex, startOffset, length, table } = segment
  const since = (ms: number): number => Math.max(startOffset, sparseIndex.since(ms)?.offset ?? length)
  if (table !== undefined) return undefined
  const arrivedMs = value >= length ? undefined : sparseIndex.at(Math.max(value, startOffset))?.fromMs
  switch (about) {
    case 'time':
      return since(time.ofWall(value))
    case 'border':
      // The index is too coarse. See `answerSlowQuery`.
      return undefined
    case 'since':
      return since(value)
    case 'younger':
      return since(time.before(value))
    case 'event':
      return Math.max(startOffset, sparseIndex.ofEvent(value)?.offset ?? length)
    case 'offset':
      return Math.round(eventsBefore(segment, Math.max(value, startOffset)))
    case 'arrival':
      return arrivedMs === undefined ? undefined : time.toWall(arrivedMs)
    case 'arrived':
      return arrivedMs === undefined ? undefined : time.toWall(sparseIndex.at(value)!.untilMs)
    case 'age':
      return arrivedMs === undefined ? undefined : time.ageOf(arrivedMs)
    case 'stored':
      return isComputed(segment) ? 0 : Math.max(0, length - Math.max(value, startOffset))
    case 'archived':
      return Math.max(0, (segment.chunks?.last?.to ?? 0) - Math.max(value, startOffset))
    case 'evicted':
      return Math.max(0, segment.localFrom - Math.max(value, startOffset))
    case 'tag':
      return eraAt(segment.marks, Math.min(value, length))
    case 'written':
    case 'idle': {
      const ms = Math.max(
        sparseIndex.at(length)?.untilMs ?? -1,
        about === 'idle' ? Number(segment.attributes.get(CONFIRMED) ?? -1) : -1,
      )
      if (ms < 0) return undefined
      return about === 'idle' ? time.ageOf(ms) : time.toWall(ms)
    }
    default:
      return unreachable(about)
  }
}

/** Approximate for an offset inside an indexed range. */
export function eventsBefore({ sparseIndex, length, attributes }: Segment, offset: number): number {
  return sparseIndex.eventsBefore(offset, length, eventsIn(attributes))
}
