/** Answers questions to the index of a segment. */
import { unreachable } from '../../base/assert.ts'
import type { IndexQuestion, TimeQuestion } from '../../protocol/segment-index.ts'
import { eventsIn } from './attributes.ts'
import type { StoreTime } from '../store-time.ts'
import type { Segment } from './segment.ts'

export function answerOfTime({ about, value }: TimeQuestion, time: StoreTime): number {
  return about === 'clock' ? time.toWall(time.now()) : time.before(Math.max(0, value))
}

/** Undefined if nothing in the segment fits. */
export function answerOfIndex(
  segment: Segment,
  { about, value }: Exclude<IndexQuestion, TimeQuestion>,
  time: StoreTime,
): number | undefined {
  const { marks, startOffset, length, table } = segment
  const since = (ms: number): number => Math.max(startOffset, marks.since(ms)?.offset ?? length)
  if (table !== undefined) return undefined
  const arrivedMs = value >= length ? undefined : marks.at(value)?.fromMs
  switch (about) {
    case 'time':
      return since(time.ofWall(value))
    case 'since':
      return since(value)
    case 'younger':
      return since(time.before(value))
    case 'event':
      return Math.max(startOffset, marks.ofEvent(value)?.offset ?? length)
    case 'offset':
      return Math.round(eventsBefore(segment, Math.max(value, startOffset)))
    case 'arrival':
      return arrivedMs === undefined ? undefined : time.toWall(arrivedMs)
    case 'age':
      return arrivedMs === undefined ? undefined : time.ageOf(arrivedMs)
    default:
      return unreachable(about)
  }
}

/** Close to it amid events that arrived together. */
export function eventsBefore({ marks, length, attributes }: Segment, offset: number): number {
  return marks.eventsBefore(offset, length, eventsIn(attributes))
}
