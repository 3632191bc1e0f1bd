/**
 * The positions of the HTTP API: a stream cut as URL-safe text, such as `p1x3kq_0.0.5s_0.1.ai`. A hash of the stream's
 * name is followed by the epoch, number and offset of each segment, all in base 36. Pravega's own text for a cut is
 * compressed, which is too slow for every event. For an alias or a set, `_~` and a stream's name precede its segments.
 */
import type { Cuts } from '../../client/metadata/metadata.ts'
import { showCuts } from '../../client/read/cuts.ts'
import type { Position } from '../../client/read/positions.ts'
import { javaHashCode } from '../../protocol/hash.ts'
import {
  parseScopedName,
  scopedName,
  segmentIdOf,
  segmentIdOfName,
  splitSegmentId,
  streamOfSegment,
} from '../../protocol/names.ts'
import type { Schema } from './openapi.ts'
import { HttpError } from './problems.ts'

export const POSITION: Schema = {
  type: 'string',
  description:
    "'head', 'tail', the position of an event, a stream cut, or a time such as 2026-12-17T12:00:00Z",
}

const STREAM_PART = /^~[A-Za-z\d.-]{1,255}$/
const PART = /^([\da-z]{1,6})\.([\da-z]{1,6})\.(-1|[\da-z]{1,10})$/

/** `stream` is `scope/stream`. Throws an `HttpError` for a position that is corrupt or belongs to another stream. */
export function positionOf(stream: string, text: string): Position {
  const [prefix, ...parts] = text.split('_')
  // A URL turns the unescaped plus signs of a cut or a time zone into spaces.
  if (parts.length === 0) return text.replaceAll(' ', '+')
  if (prefix !== prefixOf(stream)) throw new HttpError(400, `The position does not belong to ${stream}`)
  const cuts = new Map<string, Map<bigint, number>>()
  let current = stream
  for (const part of parts) {
    if (STREAM_PART.test(part)) {
      current = scopedName(parseScopedName(stream).scope, part.slice(1))
      continue
    }
    const [epoch, number, offset] =
      PART.exec(part)
        ?.slice(1)
        .map((digits) => Number.parseInt(digits, 36)) ?? []
    if (offset === undefined || Math.max(epoch!, number!) >= 2 ** 31)
      throw new HttpError(400, 'The position is corrupt. Pass it exactly as you received it')
    const cut = cuts.get(current) ?? new Map<bigint, number>()
    cuts.set(current, cut)
    cut.set(segmentIdOf({ epoch: epoch!, number: number! }), offset)
  }
  return showCuts(cuts)
}

export function isFuture(position: Position, nowMs: number): boolean {
  return typeof position === 'string' && /^\d{4}-/.test(position) && Date.parse(position) > nowMs
}

/** Equal cuts give equal text. */
export function showPosition(name: string, cuts: Cuts): string {
  // A set without members reads every later one from its head.
  return cuts.size === 0 ? 'head' : textAround(name, cuts).join('')
}

/** Returns a function that shows the cuts with one segment at another offset. It is fast enough for every event. */
export function positionsIn(name: string, cuts: Cuts, segment: string): (offset: number) => string {
  const [before, after] = textAround(name, cuts, {
    stream: streamOfSegment(segment),
    id: segmentIdOfName(segment),
  })
  return (offset) => before + offset.toString(36) + after
}

/** The text before and after the offset of one segment. */
function textAround(
  name: string,
  cuts: Cuts,
  omitted?: { stream: string; id: bigint },
): readonly [string, string] {
  let [before, text] = ['', prefixOf(name)]
  for (const stream of [...cuts.keys()].toSorted()) {
    if (stream !== name) text += `_~${parseScopedName(stream).name}`
    for (const [id, offset] of [...cuts.get(stream)!].toSorted(([one], [other]) => (one < other ? -1 : 1))) {
      const { epoch, number } = splitSegmentId(id)
      text += `_${epoch.toString(36)}.${number.toString(36)}.`
      if (id === omitted?.id && stream === omitted.stream) [before, text] = [text, '']
      else text += offset.toString(36)
    }
  }
  return [before, text]
}

function prefixOf(stream: string): string {
  return `p${(javaHashCode(stream) >>> 0).toString(36)}`
}
