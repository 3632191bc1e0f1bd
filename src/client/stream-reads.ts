/** The reads of one stream handle. Checks their options, resolves their positions, and opens the source of their events. */
import { orAborted } from '../base/concurrency/waiting.ts'
import { lazyModule } from '../base/lazy.ts'
import { streamOfSegment } from '../protocol/names.ts'
import { asMillraceError, invalidArgument, isMillraceError } from './errors.ts'
import { WantedKey } from './read/key.ts'
import { checkOptions } from './options.ts'
import { listSegments, PARTS_MAX, type SegmentInfo, type SegmentsOptions } from './parts/segments.ts'
import { findSplits, parseParts } from './parts/splits.ts'
import type { Meter } from './stats.ts'
import { openPool } from './context.ts'
import type { StoreContext } from './store-context.ts'
import type { Wait } from './wire/segment-calls.ts'
import type { ConnectionParts, OnHeld } from './wire/segment-connection.ts'
import { type Creator, orCreateIfAsked } from './write/creation.ts'
import { showCuts, showPravegaCuts, type StreamCut } from './metadata/cuts.ts'
import { asBeginning } from './read/dropped.ts'
import type { EventForm } from './read/events.ts'
import { isExact, type Position, writtenPosition } from './read/positions.ts'
import {
  type EventSource,
  type ReadOptions,
  skipsCorrupt,
  StreamEventReader,
  type StreamReader,
  type TombstonesOption,
} from './read/reader.ts'
import { allWithTags, seek, withDeletedMembers } from './read/seek.ts'
import { type Gap, isCertain, MissedEvents, notRetained } from './read/gaps.ts'
import { StreamSource } from './read/stream-source.ts'
import { eventPeriodOf } from './read/event-period.ts'

const loadLast = lazyModule(() => import('./find/last.ts'))
const loadSplitsSource = lazyModule(() => import('./parts/splits-source.ts'))

export interface HandleParts<T> extends Creator {
  readonly context: StoreContext
  readonly form: EventForm<T>
}

type Options = ReadOptions & Partial<TombstonesOption>

interface Opening {
  readonly signal: AbortSignal
  readonly askedMs: number
  readonly bytesMax?: number
  readonly meter?: Meter
  readonly onHeld?: OnHeld | undefined
}

export function openReader<T>(handle: HandleParts<T>, options: Options): StreamReader<T> {
  const { context, form } = handle
  context.closing.throwIfAborted()
  checkOptions('read()', options, {
    from: true,
    until: true,
    last: true,
    key: true,
    eventTime: true,
    segments: true,
    onDecodeError: true,
    onDamage: true,
    onMissed: true,
    tombstones: true,
    signal: true,
  })
  if (options.segments !== undefined) return readParts(handle, options, options.segments)
  const { clock } = context.host
  const askedMs = clock.monotonicMs()
  const from = writtenPosition(options.from ?? 'head', clock.now())
  const { last } = options
  if (last !== undefined && (!Number.isSafeInteger(last) || last < 0))
    throw invalidArgument(`last must be an integer of 0 or more, not ${last}`)
  const key = wantedKey(form, options)
  const period = eventPeriodOf(options)
  let source: StreamSource | undefined
  const tail = from === 'tail' && (options.until ?? last) === undefined ? tailNow(handle, options) : undefined
  const open = async (signal: AbortSignal, meter: Meter): Promise<EventSource> => {
    const resolved = tail === undefined ? options : { ...options, from: await orAborted(tail, signal) }
    source = await openSource(handle, resolved, { signal, askedMs, meter })
    return source
  }
  return new StreamEventReader({ context, form, options, key, period, open }, () => {
    const position = source?.position
    if (position !== undefined) return showCuts(position)
    if (from !== 'tail' && last === undefined) return from
    throw invalidArgument(
      `This reader has not resolved the tail of ${form.stream} yet. To know its start position, pass from: await stream.cut('tail')`,
    )
  })
}

/** The store's later writes to this stream wait for the answer, so that they come after it. */
function tailNow<T>(handle: HandleParts<T>, { signal }: Wait): Promise<Position> {
  const { context, form } = handle
  const tail = cutAt(handle, 'tail', { signal }).catch((cause: unknown) => {
    const error = asMillraceError(cause, form.stream)
    // All events of a stream that is created later are new.
    if (isMillraceError(error) && error.code === 'stream-not-found') return 'head' as const
    throw error
  })
  const preparation = { run: () => Promise.allSettled([tail]) }
  void context.writeQueue.add(form.stream, { preparation }, () => undefined)
  return tail
}

export async function cutAt<T>(
  handle: HandleParts<T>,
  at: Position,
  options: Wait & { readonly format?: 'pravega' | undefined },
): Promise<StreamCut> {
  const { context, metadata } = handle
  const { signal, format } = options
  if (format !== undefined && format !== 'pravega')
    throw invalidArgument(`format must be 'pravega' or omitted, not '${String(format)}'`)
  const find = async (wait: Wait): Promise<StreamCut> => {
    const cuts = await seek(handle, at, wait)
    if (format === 'pravega') return showPravegaCuts(cuts)
    return showCuts(await allWithTags(metadata, context.segments, cuts, wait))
  }
  // Each write with `ifTail` asks for the tail first.
  const findTail = (): Promise<StreamCut> =>
    context.joined.share(`tail ${format} ${metadata.stream}`, signal, find)
  return orCreateIfAsked(handle, at === 'tail' ? findTail : () => find({ signal }), options)
}

/** Lists the ranges of segments between two positions. */
export async function segmentsOf<T>(
  handle: HandleParts<T>,
  options: SegmentsOptions,
): Promise<readonly SegmentInfo[]> {
  const { context, metadata } = handle
  checkOptions('segments()', options, { from: true, until: true, parts: true, onMissed: true, signal: true })
  const { parts, signal } = options
  if (parts !== undefined && (!Number.isInteger(parts) || parts < 1 || parts > PARTS_MAX))
    throw invalidArgument(`parts must be an integer from 1 to ${PARTS_MAX}, not ${parts}`)
  const from = await orCreateIfAsked(handle, () => seek(handle, options.from ?? 'head', { signal }), {
    signal,
  })
  const until = await seek(handle, options.until ?? 'tail', { signal, breaks: new Map() })
  const missed = new MissedEvents(options.onMissed)
  if (!isExact(options.from ?? 'head')) missed.startAt([])
  const gaps: Gap[] = []
  const connections = connectionsOf(handle)
  try {
    const listed = await listSegments(
      { ...connections, metadata, segments: context.segments, onGap: (gap) => gaps.push(gap) },
      { from, until, count: parts },
      { signal },
    )
    for (const gap of gaps)
      if (missed.stopsAt(gap) && (await isCertain(metadata, gap, { signal, isSet: false })))
        throw notRetained(gap)
    gaps.forEach(reportGaps(context))
    return listed
  } finally {
    connections.pool.close()
  }
}

function wantedKey<T>(form: EventForm<T>, { key }: ReadOptions): WantedKey | undefined {
  return key === undefined ? undefined : new WantedKey(key, { isDerived: typeof form.keyOf === 'function' })
}

export async function openSource<T>(
  handle: HandleParts<T>,
  options: Options,
  { signal, askedMs, bytesMax, meter, onHeld }: Opening,
): Promise<StreamSource> {
  const { context, metadata, form } = handle
  const { controller, segments } = context
  let from = await orCreateIfAsked(handle, () => seek(handle, options.from ?? 'head', { signal, askedMs }), {
    signal,
  })
  const until =
    options.until === undefined
      ? undefined
      : await seek(handle, options.until, { signal, breaks: new Map(), askedMs })
  const kind = await metadata.kindOf([...from.keys()], { signal })
  const common = { key: wantedKey(form, options), bytesMax, skipCorrupt: skipsCorrupt(options) }
  const isResuming = isExact(options.from ?? 'head')
  let isBeginning = !isResuming
  if (options.last !== undefined) {
    if (kind === 'set')
      throw invalidArgument(`${form.stream} is a set. Ask for the last events of one of its streams`)
    const { startOfLast } = await loadLast(context.host)
    const range = {
      from,
      until: until ?? (await seek(handle, 'tail', { signal })),
      count: options.last,
    }
    const [connections, tombstones] = [connectionsOf(handle), options.tombstones === true]
    const search = { ...common, connections, segments, form, tombstones, signal }
    from = await startOfLast(search, metadata, range).finally(() => connections.pool.close())
    isBeginning ||= from !== range.from
  }
  from = await allWithTags(metadata, segments, from, { signal })
  if (isBeginning) from = await asBeginning(metadata, from, { signal })
  if (kind === 'set')
    from = await withDeletedMembers(
      { controller, metadata },
      { position: options.from, cuts: from },
      { signal },
    )
  return new StreamSource({ ...connectionsOf(handle, meter), onHeld }, metadata, {
    ...common,
    segments,
    kind,
    from,
    until,
    newTail:
      options.until === 'tail' && options.last === undefined
        ? (later) => seek(handle, 'tail', { signal: later, breaks: new Map() })
        : undefined,
    onMissed: options.onMissed,
    isResuming,
    onGap: reportGaps(context),
  })
}

function readParts<T>(
  handle: HandleParts<T>,
  options: ReadOptions,
  segments: NonNullable<ReadOptions['segments']>,
): StreamReader<T> {
  const { context, metadata, form } = handle
  if (options.from !== undefined || options.until !== undefined)
    throw invalidArgument(
      'read() cannot combine `segments` with `from` or `until`. Pass the positions to stream.segments() instead',
    )
  if ((options.last ?? options.key) !== undefined)
    throw invalidArgument('read() cannot combine `segments` with `last` or `key`')
  const asked = parseParts(segments)
  const open = async (signal: AbortSignal, meter: Meter): Promise<EventSource> => {
    const splits = await findSplits({ metadata, segments: context.segments }, asked, { signal })
    const { SplitsSource } = await loadSplitsSource(context.host)
    const skipCorrupt = skipsCorrupt(options)
    return new SplitsSource(
      { ...connectionsOf(handle, meter), era: context.known.era },
      { splits, skipCorrupt, onGap: reportGaps(context) },
    )
  }
  return new StreamEventReader({ context, form, options, period: eventPeriodOf(options), open }, () => {
    throw invalidArgument('cut() is not available on a reader of `segments`')
  })
}

/** A dedicated pool, so that bulk reads do not delay other calls. */
function connectionsOf<T>({ context, form }: HandleParts<T>, meter?: Meter): ConnectionParts {
  const { host, locations, sharedReads } = context
  const sharing = meter && { sharedReads, sharesBytes: form.values.sharesBytes }
  return { host, locations, pool: openPool(context), meter, ...sharing }
}

function reportGaps({ report }: StoreContext): (gap: Gap) => void {
  return (gap) => report({ kind: 'events-missed', stream: streamOfSegment(gap.segment), ...gap })
}
