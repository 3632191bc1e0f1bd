/** Stream cuts as text, in the format that Java's `StreamCut` uses. */
import type { StreamName } from '../../protocol/names.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { looksLikeStreamCut, parseStreamCut, showStreamCut } from '../../protocol/stream-cut.ts'
import { invalidArgument } from '../errors.ts'
import {
  isSegmentError,
  type KnownState,
  knownState,
  type SegmentCalls,
  type SegmentState,
  type Wait,
} from '../wire/segment-calls.ts'
import type { Cut, StreamMetadata } from '../metadata/metadata.ts'

/** A position in a stream. The text may be stored, and Java's `StreamCut.from` reads it too. */
export type StreamCut = string

/** Equal cuts give equal texts, whatever the order of their segments. */
export function showCut({ scope, stream }: StreamName, cut: Cut): StreamCut {
  const positions = new Map([...cut].toSorted(([one], [other]) => (one < other ? -1 : 1)))
  return showStreamCut({ scope, stream, positions })
}

/** Throws `invalid-argument` unless the text is a cut of this stream. */
export function parseCut({ scope, stream }: StreamName, text: StreamCut): Cut {
  try {
    const cut = parseStreamCut(text)
    if (cut.scope === scope && cut.stream === stream) return cut.positions
    throw invalidArgument(`The cut belongs to ${cut.scope}/${cut.stream}, not to ${scope}/${stream}`)
  } catch (error) {
    if (!(error instanceof ProtocolError)) throw error
    const shown = text.length > 40 ? `${text.slice(0, 40)}...` : text
    // What is wrong inside says something only about a text that looks like a cut.
    const why = looksLikeStreamCut(text) ? `: ${error.message}` : ''
    throw invalidArgument(
      `'${shown}' is neither head, tail nor a stream cut${why}. A time is a Date or { agoMs }`,
      error,
    )
  }
}

/**
 * Rejects `invalid-argument` if the stream has never come as far as the cut. A store would take its offsets for the end of the stream, and
 * readers would miss new events until it is that long.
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
    const problem = `The cut lies after the end of ${metadata.stream}: ${name} ends at ${end}, before offset ${offset}`
    throw invalidArgument(`${problem}. Was the store restored from an older copy, or begun anew?`)
  }
  await Promise.all([...cut].filter(([, offset]) => offset > 0).map(check))
}

/** Undefined if the segment is gone or damaged: then it may have been longer, and readers tell what they miss. */
async function stateUnlessLost(state: Promise<SegmentState>): Promise<SegmentState | undefined> {
  try {
    return await state
  } catch (error) {
    if (!isSegmentError(error, 'no-such-segment') && !isSegmentError(error, 'data-loss')) throw error
    return undefined
  }
}

export interface CutOptions extends Wait {
  /** Gets the places where the events of damaged segments break off. The cut is then after these, so that reading up to it comes upon the damage. */
  readonly breaks?: Map<bigint, number>
}

/**
 * The end of each open segment or, if the stream is sealed, of each last segment. If a container is damaged, the end is where the
 * events break off that it still has, or after that with `breaks`.
 */
export async function tailOf(
  metadata: StreamMetadata,
  segments: SegmentCalls,
  { breaks, ...wait }: CutOptions,
): Promise<Cut> {
  const tail = new Map<bigint, number>()
  for (const [id, { writeOffset, isCorrupt }] of await lastStates(metadata, segments, wait)) {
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
): Promise<readonly (readonly [bigint, KnownState])[]> {
  const stateOf = async (id: bigint): Promise<[bigint, KnownState]> => [
    id,
    await knownState(segments, metadata.nameOf(id), wait),
  ]
  for (let ids = await lastSegments(metadata, wait); ; )
    try {
      return await Promise.all(ids.map(stateOf))
    } catch (error) {
      if (!isSegmentError(error, 'no-such-segment')) throw error
      // The stream is still there if it was only scaled and truncated meanwhile.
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
    // The segment has ended, or it waits for another one of the head, which then decides (pravega.md 82).
    offset < 0 ? after.has(id) || cut.has(id) : after.has(id) && offset >= (cut.get(id) ?? 0),
  )
}

/** The open segments or, if the stream is sealed, those that were. */
export async function lastSegments(metadata: StreamMetadata, wait: Wait): Promise<readonly bigint[]> {
  const open = (await metadata.current(wait)).map(({ id }) => id)
  if (open.length > 0) return open
  return metadata.ofOneHistory(async () => {
    // Again: the stream may have been replaced by an open one since.
    const last = (await metadata.current(wait)).map(({ id }) => id)
    if (last.length > 0) return last
    for (const id of await metadata.between(await metadata.head(wait), new Map(), wait))
      if ((await metadata.successors(id, wait)).length === 0) last.push(id)
    return last
  }, wait)
}
