/** Positions in requests. */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { dateOf } from '../../base/date.ts'
import { readTime } from '../../base/parsing/time.ts'
import { invalidArgument, streamReplaced } from '../../client/errors.ts'
import { type Cuts, StreamMetadata } from '../../client/metadata/metadata.ts'
import { parseStreamName } from '../../client/metadata/stream-name.ts'
import { eventBytesAt } from '../../client/read/corruption.ts'
import { stateUnlessLost } from '../../client/metadata/cuts.ts'
import type { Gap } from '../../client/read/gaps.ts'
import type { Position } from '../../client/read/positions.ts'
import { SEGMENTS_AT_ONCE } from '../../client/metadata/segment-order.ts'
import type { StoreContext } from '../../client/store-context.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { EXPECTED, type Schema } from './openapi.ts'
import { HttpError } from './problems.ts'

const BEGINS_WITH_DAY = /^\d{4}-\d\d-\d\d[^/]*$/

export const POSITION: Schema = {
  type: 'string',
  description:
    "'head', 'tail', a saved position, Pravega's stream cut, or a time of arrival such as 2026-12-17T12:00:00Z",
}

export const ON_MISSED: Schema = {
  type: 'string',
  enum: ['fail', 'skip'],
  description:
    'If events were deleted before they were read, `fail` (the default) answers 410, and `skip` continues after them',
}

export function positionOf(text: string): Position {
  // A URL turns the unescaped plus signs of Pravega's stream cut into spaces.
  return BEGINS_WITH_DAY.test(text) ? dateOf(msOfQuery(text)).toISOString() : text.replaceAll(' ', '+')
}

/** Answers 400 for what is no time. */
export function msOfQuery(text: string): number {
  // A URL turns the unescaped plus sign of an offset into a space.
  const ms = readTime(text.replace(/(?<=:\d\d(?:\.\d{1,9})?) (?=\d)/, '+'))
  if (!Number.isNaN(ms)) return ms
  const advice = 'Use a day that exists, alone or with a time and a zone, such as 2026-12-17T12:00:00Z'
  throw new HttpError(400, `'${text.slice(0, 40)}' is not a valid time. ${advice}`)
}

/**
 * Finds out before the status is sent what a reader would learn only from its reads. Rejects if the stream lacks a segment
 * of the position, and with `checksEvents` if no event begins at an offset. Resolves with the ranges after it that may have had events.
 */
export async function checkStart(
  { controller, segments }: StoreContext,
  name: string,
  cuts: Cuts,
  { checksEvents, ...wait }: { readonly checksEvents: boolean; readonly signal: AbortSignal },
): Promise<Gap[]> {
  const named = new StreamMetadata(controller, parseStreamName(name))
  const places = [...cuts].flatMap(([stream, cut]) =>
    Array.from(cut, ([id, offset]) => ({ metadata: named.of(stream), id, offset })),
  )
  const gaps = await mapInParallel(places, SEGMENTS_AT_ONCE, async ({ metadata, id, offset }) => {
    if (offset < 0) return []
    const segment = metadata.nameOf(id)
    const state = await stateUnlessLost(segments.segmentState(segment, wait))
    if (state === undefined && metadata === named && (await named.after(id, wait)) === 'replaced')
      throw streamReplaced(name)
    if (state === undefined || offset < state.startOffset)
      return [{ segment, from: offset, to: state?.startOffset }]
    if (!checksEvents || offset === state.startOffset || offset >= state.writeOffset) return []
    // The read itself reports why these bytes cannot be read.
    const header = await segments
      .readSegment(segment, { offset, bytes: EVENT_HEADER_BYTES }, wait)
      .catch(() => undefined)
    const bytes = header !== undefined && header.length >= EVENT_HEADER_BYTES ? eventBytesAt(header, 0) : 0
    if (bytes !== undefined && offset + EVENT_HEADER_BYTES + bytes <= state.writeOffset) return []
    throw invalidArgument(
      `No event of ${segment} begins at offset ${offset}. Pass a position exactly as you received it`,
    )
  })
  return gaps.flat()
}

export function isFuture(position: Position, nowMs: number): boolean {
  return typeof position === 'string' && readTime(position) > nowMs
}

/** For what counts in offsets, and so takes no saved position. */
export const END_OR_TIME: Schema = {
  type: 'string',
  pattern: '^(head|tail|[0-9]{4}-.*)$',
  [EXPECTED]: "'head', 'tail', or a time such as 2026-12-17T12:00:00Z",
}

export function endOrTimeOf(text: string): 'head' | 'tail' | { readonly ms: number } {
  return text === 'head' || text === 'tail' ? text : { ms: msOfQuery(text) }
}
