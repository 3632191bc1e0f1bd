/** Cuts: their text, and those at the ends of a stream. */
import {
  parseScopedName,
  scopedName,
  segmentIdOfName,
  type StreamName,
  streamOfSegment,
} from '../../protocol/names.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { looksLikePosition, parsePosition, tagOf, textAround } from '../../protocol/position.ts'
import { showStreamCut } from '../../protocol/stream-cut.ts'
import { invalidArgument, type MillraceError } from '../errors.ts'
import {
  isSegmentError,
  type KnownState,
  knownState,
  type SegmentCalls,
  type SegmentState,
  type Wait,
} from '../wire/segment-calls.ts'
import type { Cut, Cuts, StreamMetadata } from '../metadata/metadata.ts'

/**
 * An exact position in a stream, an alias or a set: opaque text that is safe in URLs. You can store it, and pass it
 * wherever this client, `millrace/web`, HTTP, the command line or the console takes a position. They all also accept
 * the text of `StreamCut.asText()` from Pravega's Java client.
 */
export type StreamCut = string

export function showCut({ scope, stream }: StreamName, cut: Cut): StreamCut {
  return showCuts(new Map([[scopedName(scope, stream), cut]]))
}

/** A set without members has no cuts, and every stream that joins it is read from its head. */
export function showCuts(cuts: Cuts): StreamCut {
  return textAround(cuts).join('') || 'head'
}

/** Returns a function that shows the cuts with one segment at another offset. It is fast enough for every event. */
export function positionsIn(cuts: Cuts, segment: string): (offset: number) => StreamCut {
  const [before, after] = textAround(cuts, { stream: streamOfSegment(segment), id: segmentIdOfName(segment) })
  return (offset) => before + offset.toString(36) + after
}

/** The text that Java's `StreamCut.from` reads. Commas separate the members of a set. */
export function showPravegaCuts(cuts: Cuts): string {
  const shown = [...cuts.keys()].toSorted().map((name) => {
    const { scope, name: stream } = parseScopedName(name)
    const positions = new Map([...cuts.get(name)!].toSorted(([one], [other]) => (one < other ? -1 : 1)))
    return showStreamCut({ scope, stream, positions })
  })
  return shown.join(',') || 'head'
}

export function cutOfAnother(name: string): MillraceError {
  return invalidArgument(`The position does not belong to ${name}. Pass it to the stream that it came from`)
}

/** The cuts of a position. Its text identifies streams, but does not name them. */
export interface ParsedCuts {
  readonly size: number
  of(stream: string): Cut | undefined
}

/** Throws `invalid-argument` unless the text is one or more cuts. */
export function parseCuts(text: StreamCut): ParsedCuts {
  try {
    const cuts = parsePosition(text)
    return { size: cuts.size, of: (stream) => cuts.get(tagOf(stream)) }
  } catch (error) {
    if (!(error instanceof ProtocolError)) throw error
    const shown = text.length > 40 ? `${text.slice(0, 40)}...` : text
    // The parser's detail helps only if the string was meant to be a cut.
    const why = looksLikePosition(text) ? `: ${error.message}` : ''
    throw invalidArgument(
      `Invalid position '${shown}'${why}. Expected 'head', 'tail', a saved position or a time such as 2026-12-17T12:00:00Z`,
      error,
    )
  }
}

/**
 * Rejects with `invalid-argument` if the cut is past the end of the stream. The store would treat such offsets as the
 * tail, and readers would silently skip new events until the stream reached them.
 */
export async function checkReached(
  metadata: StreamMetadata,
  segments: SegmentCalls,
  { cut, wait }: { cut: Cut; wait: Wait },
): Promise<void> {
  const check = async ([id, offset]: readonly [bigint, number]): Promise<void> => {
    const name = metadata.nameOf(id)
    const end = (await stateUnlessLost(segments.segmentState(name, wait)))?.writeOffset
    if (end === undefined || offset <= end) return
    const problem = `The position is past the end of ${metadata.stream}: ${name} ends at ${end}, before offset ${offset}`
    throw invalidArgument(`${problem}. Was the store restored from an older backup, or recreated?`)
  }
  await Promise.all([...cut].filter(([, offset]) => offset > 0).map(check))
}

/** Undefined if the segment is deleted or corrupt. It may have been longer, and readers report what they miss. */
async function stateUnlessLost(state: Promise<SegmentState>): Promise<SegmentState | undefined> {
  try {
    return await state
  } catch (error) {
    if (!isSegmentError(error, 'no-such-segment') && !isSegmentError(error, 'data-loss')) throw error
    return undefined
  }
}

export interface CutOptions extends Wait {
  /**
   * Receives the offsets at which corrupt segments stop being readable. If given, the cut is one byte past each, so
   * that a read up to the cut reports the corruption.
   */
  readonly breaks?: Map<bigint, number>
}

/**
 * The end of each open segment, or of each final segment of a sealed stream. For a segment in a corrupt container, that
 * is the end of its readable part (see `breaks`). `open` spares the lookup of the segments.
 */
export async function tailOf(
  metadata: StreamMetadata,
  segments: SegmentCalls,
  { breaks, ...wait }: CutOptions,
  open?: readonly bigint[],
): Promise<Cut> {
  const tail = new Map<bigint, number>()
  for (const [id, { writeOffset, isCorrupt }] of await lastStates(metadata, segments, wait, open)) {
    const isBroken = isCorrupt && breaks !== undefined
    if (isBroken) breaks.set(id, writeOffset)
    tail.set(id, isBroken ? writeOffset + 1 : writeOffset)
  }
  return tail
}

async function lastStates(
  metadata: StreamMetadata,
  segments: SegmentCalls,
  wait: Wait,
  open?: readonly bigint[],
): Promise<readonly (readonly [bigint, KnownState])[]> {
  const stateOf = async (id: bigint): Promise<[bigint, KnownState]> => [
    id,
    await knownState(segments, metadata.nameOf(id), wait),
  ]
  for (let ids = open ?? (await lastSegments(metadata, wait)); ; )
    try {
      return await Promise.all(ids.map(stateOf))
    } catch (error) {
      if (!isSegmentError(error, 'no-such-segment')) throw error
      // A concurrent scale and truncation can delete the segment while the stream lives on.
      const asked = ids
      ids = await lastSegments(metadata, wait)
      if (ids.join() === asked.join()) throw error
    }
}

/** Whether everything before the cut has been truncated. False if the stream has no such cut. */
export async function isTruncatedTo(metadata: StreamMetadata, cut: Cut): Promise<boolean> {
  if (!(await metadata.coversAllKeys(cut))) return false
  const after = await metadata.between(cut, new Map())
  const head = await metadata.head()
  return [...head].every(([id, offset]) =>
    // A negative offset means the segment has ended, or waits for another head segment, which then decides
    // (pravega.md 82).
    offset < 0 ? after.has(id) || cut.has(id) : after.has(id) && offset >= (cut.get(id) ?? 0),
  )
}

/** The open segments, or the final segments of a sealed stream. */
export async function lastSegments(metadata: StreamMetadata, wait: Wait): Promise<readonly bigint[]> {
  const open = (await metadata.current(wait)).map(({ id }) => id)
  if (open.length > 0) return open
  return metadata.ofOneHistory(async () => {
    // Check again: the stream may have been deleted and recreated since.
    const last = (await metadata.current(wait)).map(({ id }) => id)
    if (last.length > 0) return last
    for (const id of await metadata.between(await metadata.head(wait), new Map(), wait))
      if ((await metadata.successors(id, wait)).length === 0) last.push(id)
    return last
  }, wait)
}
