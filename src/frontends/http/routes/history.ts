/** `GET /api/streams/{scope}/{stream}/history`: the segments of a stream over time, with their rates. */
import { dateOf } from '../../../base/date.ts'
import type {
  Arrivals,
  ArrivalsQuery,
  EpochSpan,
  HistorySegment,
  StreamHistory,
} from '../../../protocol/admin/stream-history.ts'
import { type RouteContext, signalOf } from '../context.ts'
import { arrayOf, BOOLEAN, object, TEXT } from '../openapi.ts'
import { msOfQuery } from '../positions.ts'
import { HttpError } from '../problems.ts'
import type { Router } from '../rights.ts'
import { COUNT, ok, optional, RANGE, routesOf, TIME } from './resources.ts'
import { withWrittenNames, writtenScopedName } from '../../../protocol/names.ts'

/** Buckets are widened until all segments together have about this many. */
const BUCKETS_MAX = 20_000
/** Round widths keep the buckets in place from one request to the next. The index resolves one second. */
const WIDTHS_S = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600, 43_200]
const DAY_MS = 86_400_000

const RATES = arrayOf({ type: 'number' })
const SEGMENT = object(
  {
    id: TEXT,
    range: RANGE,
    partition: { ...COUNT, description: 'Only in a topic, where `range` says nothing about keys' },
    epoch: { ...COUNT, description: 'The epoch that created the segment' },
    startedAt: TIME,
    endEpoch: { ...COUNT, description: 'The epoch that replaced it. Absent if it is open at `until`' },
    endedAt: TIME,
    predecessors: { ...arrayOf(TEXT), description: 'As far as `segments` has them' },
    bytes: { ...COUNT, description: 'What it retains now, inside the span or not' },
    events: COUNT,
    truncated: { enum: ['partly', 'fully'], description: 'Deleted events do not count in the rates' },
    unavailable: { ...BOOLEAN, description: 'Its container is corrupt or has no owner. All numbers are 0' },
    rates: object({
      from: { ...TIME, description: 'The start of the first bucket in which the segment was open' },
      eventsPerSecond: RATES,
      bytesPerSecond: RATES,
    }),
  },
  ['partition', 'endEpoch', 'endedAt', 'truncated', 'unavailable'],
)

type Segment = EpochSpan['segments'][number]

export function historyRoutes(app: Router, { backend }: RouteContext): void {
  routesOf(app, 'streams')<undefined, { from?: string; until?: string; buckets: number }>(
    'GET /api/streams/:scope/:stream/history',
    {
      operationId: 'describeHistory',
      summary: 'Get the epochs and segments of a span of time, with the rate of each segment',
      description: 'Requires `describe` on the stream. It lists up to 1,000 epochs and 2,000 segments.',
      querystring: optional({
        from: { ...TIME, description: "The default is the stream's creation" },
        until: { ...TIME, description: 'The default is now' },
        buckets: {
          type: 'integer',
          minimum: 1,
          maximum: 1000,
          default: 60,
          description: 'Divides the span into about this many buckets, or fewer if it has many segments',
        },
      }),
      response: ok(
        'Epochs and segments are listed oldest first',
        {
          stream: TEXT,
          from: TIME,
          until: TIME,
          bucketMs: COUNT,
          epochs: arrayOf(object({ epoch: COUNT, startedAt: TIME, cause: TEXT, detail: TEXT }, ['detail'])),
          segments: arrayOf(SEGMENT),
          omitted: {
            enum: ['forgotten', 'limit'],
            description: 'Why older epochs are missing. After `limit`, ask again with this `from` as `until`',
          },
        },
        ['omitted'],
      ),
    },
    async (request, reply): Promise<StreamHistory> => {
      const { query } = request
      const { scope, stream } = request.params
      const signal = signalOf(reply)
      const nowMs = Math.floor(backend.host.clock.now()) + 1
      const askedFromMs = query.from === undefined ? 0 : msOfQuery(query.from)
      const askedUntilMs = query.until === undefined ? Infinity : msOfQuery(query.until)
      if (!(askedFromMs < askedUntilMs)) throw new HttpError(400, 'from must be a time before until')
      const untilMs = Math.min(askedUntilMs, nowMs)
      const span = await request.session.controller.getEpochSpan(
        { scope, stream, fromMs: askedFromMs, untilMs },
        { signal },
      )
      const fromMs = Math.min(Math.max(askedFromMs, span.epochs[0]!.startedAtMs), untilMs)
      const lives = span.segments.map(({ startedAtMs, end }) => {
        const start = Math.min(Math.max(startedAtMs, fromMs), untilMs)
        return [start, Math.max(start + 1, end?.atMs ?? untilMs)] as const
      })
      const totalMs = lives.reduce((sum, [start, end]) => sum + end - start, 0)
      const bucketMs = roundWidth(Math.max((untilMs - fromMs) / query.buckets, totalMs / BUCKETS_MAX))
      const queries = lives.map(([start, end], nth): ArrivalsQuery => {
        const first = Math.floor(start / bucketMs)
        const segment = `${scope}/${stream}/${span.segments[nth]!.id}`
        return { segment, fromMs: first * bucketMs, bucketMs, count: Math.ceil(end / bucketMs) - first }
      })
      const arrivals = await backend.arrivals(queries, signal)
      return {
        stream: writtenScopedName({ scope, stream }),
        from: show(fromMs),
        until: show(untilMs),
        bucketMs,
        epochs: span.epochs.map(({ epoch, startedAtMs, cause, detail }) => ({
          epoch,
          startedAt: show(startedAtMs),
          cause,
          ...(detail && { detail: withWrittenNames(detail) }),
        })),
        segments: span.segments.map((one, nth) => showSegment(one, queries[nth]!, arrivals[nth]!, nowMs)),
        ...(span.omitted && { omitted: span.omitted }),
      }
    },
  )
}

function roundWidth(ms: number): number {
  return 1000 * (WIDTHS_S.find((seconds) => seconds * 1000 >= ms) ?? 0) || Math.ceil(ms / DAY_MS) * DAY_MS
}

function showSegment(
  { id, range, partition, epoch, startedAtMs, end, predecessors }: Segment,
  { fromMs, bucketMs, count }: ArrivalsQuery,
  arrivals: Arrivals,
  nowMs: number,
): HistorySegment {
  const found = typeof arrivals === 'object' ? arrivals : undefined
  const ratesOf = (amounts: readonly number[] | undefined): number[] =>
    Array.from({ length: count }, (_, nth) => {
      const startMs = fromMs + nth * bucketMs
      const openMs = Math.min(startMs + bucketMs, end?.atMs ?? nowMs) - Math.max(startMs, startedAtMs)
      // One batch in a few milliseconds would otherwise look like a huge rate.
      const rate = (amounts?.[nth] ?? 0) / (Math.max(openMs, 250) / 1000)
      return Math.round(rate * 1000) / 1000
    })
  const { events = 0, bytes = 0 } = found?.retained ?? {}
  const isTruncated = found?.isTruncated ?? arrivals === 'missing'
  return {
    id,
    range,
    ...(partition !== undefined && { partition }),
    epoch,
    startedAt: show(startedAtMs),
    ...(end && { endEpoch: end.epoch, endedAt: show(end.atMs) }),
    predecessors,
    bytes,
    events,
    ...(isTruncated && { truncated: bytes === 0 ? 'fully' : 'partly' }),
    ...(arrivals === 'unavailable' && { unavailable: true }),
    rates: {
      from: show(fromMs),
      eventsPerSecond: ratesOf(found?.events),
      bytesPerSecond: ratesOf(found?.bytes).map(Math.round),
    },
  }
}

function show(ms: number): string {
  return dateOf(ms).toISOString()
}
