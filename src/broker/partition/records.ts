/** What a leader does for callers that are not Kafka's clients, on any node. Batches travel as base64. */
import { orAborted } from '../../base/concurrency/waiting.ts'
import { headerOf } from '../../protocol/kafka/batch.ts'
import { Code, isKafkaError, KafkaError } from '../../protocol/kafka/errors.ts'
import type { From, PartitionOffsets } from '../../protocol/kafka/service.ts'
import type { Aliases } from '../aliases.ts'
import { type BrokerEnv, withTimeout } from '../env.ts'
import type { Bounds, Looks } from './looks.ts'
import type { PartitionName } from './partitions.ts'
import { findByTime, type Found, readBatches } from './reader.ts'
import type { LeaderCall, View, ViewName } from './view.ts'

export const TIMESTAMP = { latest: -1, earliest: -2, max: -3 }
/** How long a call waits for a partition that is moving or catching up. */
const READY = { ms: 10_000, code: Code.REQUEST_TIMED_OUT }

interface Range {
  readonly from: number
  /** Where the next stream of an alias begins. A forced promotion adds a gap after that to the earlier one. */
  readonly until?: number
  readonly bytesMax: number
  /** Also returns markers and aborted batches, as Fetch does. */
  readonly isComplete?: boolean
}

interface StableBatches {
  /** The first may begin before the offset that was asked for. */
  readonly batches: string[]
  readonly aborted: ReturnType<View['abortedIn']>
  readonly next: number
}

export interface RecordCalls {
  offsetsOf(request: PartitionName): Promise<PartitionOffsets>
  /** Where a consumer of committed records would start, and where it would reach the tail. */
  findOffset(request: PartitionName & { from: From }): Promise<{ offset: number; stable: number }>
  /**
   * Resolves when the batch is durable. Only a topic has an offset for it. `stream` is the one that the caller may write. If an alias leads to another by
   * now, nothing is stored, and the answer names that one.
   */
  appendBatch(
    request: PartitionName & { stream: string; batch: string },
  ): Promise<{ offset: number | undefined } | { stream: string }>
  /** Leaves out markers and aborted batches. The first batch may begin before the offset `from`. The caller needs rights on `streams`. */
  readCommitted(
    request: PartitionName & { from: From; bytesMax: number; waitMs: number },
  ): Promise<{ batches: string[]; from: number; next: number; stable: number; streams: string[] }>
  /** These two serve the leader of a later stream of an alias. */
  offsetAt(request: ViewName & { timestamp: number }): Promise<Found>
  readStable(request: ViewName & Range): Promise<StableBatches>
}

export interface RecordsBroker {
  readonly env: BrokerEnv
  readonly aliases: Aliases
  readonly looks: Looks
  readonly callLeader: LeaderCall<RecordCalls>
}

export function recordCalls(broker: RecordsBroker): RecordCalls {
  const using = <T>(name: ViewName, work: (view: View, signal: AbortSignal) => Promise<T>): Promise<T> =>
    withTimeout(broker.env.host.clock, READY, async (signal) =>
      work(await broker.aliases.open(name, signal), signal),
    )
  const looking = <T>(
    name: ViewName,
    fromBounds: (bounds: Bounds) => T | undefined,
    work: (view: View, signal: AbortSignal) => Promise<T>,
  ): Promise<T> =>
    withTimeout(broker.env.host.clock, READY, (signal) =>
      broker.looks.ask(name, signal, fromBounds, (view) => work(view, signal)),
    )
  return {
    offsetsOf: (name) =>
      looking(
        name,
        ({ start, end }) => ({ partition: name.partition, start, stable: end, end }),
        async (view, signal) => {
          const start = await offsetOf(broker, view, 'head', signal)
          const stable = await offsetOf(broker, view, 'tail', signal)
          return { partition: name.partition, start, stable, end: Math.max(stable, view.end) }
        },
      ),

    findOffset: (request) =>
      looking(
        request,
        () => undefined,
        async (view, signal) => {
          const offset = await offsetOf(broker, view, request.from, signal)
          return { offset, stable: Math.max(offset, view.stable) }
        },
      ),

    appendBatch: (request) =>
      withTimeout(broker.env.host.clock, READY, (signal) =>
        broker.aliases.following(request, signal, async ({ partition, shift }) => {
          const { stream } = partition.log.topic
          if (stream !== request.stream) return { stream }
          const { offset } = await partition.append(Buffer.from(request.batch, 'base64'), { signal })
          await partition.untilStored(signal)
          return { offset: offset === undefined ? undefined : offset + shift }
        }),
      ),

    readCommitted: (request) =>
      using(request, async (view, signal) => {
        const { log } = view.partition
        await view.partition.follower.expectConsumer(request.waitMs)
        const from = await offsetOf(broker, view, request.from, signal)
        if (from >= view.stable && from <= log.state.end + view.shift && request.waitMs > 0)
          await withTimeout(log.env.host.clock, { ...READY, ms: request.waitMs }, (over) =>
            log.changes.next(over),
          ).catch((error: unknown) => isKafkaError(error, READY.code) || Promise.reject(error as Error))
        const { batches, next } =
          request.bytesMax === 0
            ? { batches: [], next: from }
            : await readStable(broker, view, { from, bytesMax: request.bytesMax })
        return {
          batches,
          from,
          next,
          stable: view.stable,
          streams: [log.topic, ...view.earlierStreams].map(({ stream }) => stream),
        }
      }),

    offsetAt: (request) =>
      looking(
        request,
        (bounds) => offsetIn(bounds, request.timestamp),
        (view, signal) => offsetAt(broker, view, request.timestamp, { isCommitted: true, signal }),
      ),

    readStable: (request) => using(request, (view) => readStable(broker, view, request)),
  }
}

/** `timestamp` is as in ListOffsets. The offset is -1 if no record is that late. */
export async function offsetAt(
  broker: RecordsBroker,
  view: View,
  timestamp: number,
  { isCommitted, signal }: { readonly isCommitted: boolean; readonly signal: AbortSignal },
): Promise<Found> {
  const { log, follower, cleaner } = view.partition
  if (timestamp !== TIMESTAMP.latest) await orAborted(cleaner.trim(), signal)
  if (timestamp !== TIMESTAMP.earliest) await follower.catchUp(signal)
  const { start, shift, earlier } = view
  await log.durable()
  const until = Math.max(start, isCommitted ? view.stable : view.end)
  if (timestamp === TIMESTAMP.latest) return { offset: until, timestamp: -1 }
  if (timestamp < TIMESTAMP.max)
    throw new KafkaError(Code.UNSUPPORTED_VERSION, `There is no timestamp ${timestamp}`)
  const before = earlier && (await broker.callLeader('offsetAt', { ...earlier, timestamp }, signal))
  if (before !== undefined && before.offset >= 0 && timestamp !== TIMESTAMP.max)
    return { ...before, offset: Math.min(before.offset, view.first) }
  if (timestamp === TIMESTAMP.earliest) return { offset: start, timestamp: -1 }
  const range = { from: start - shift, until: until - shift }
  const record = await findByTime(
    log,
    timestamp === TIMESTAMP.max ? log.state.timestampMax : timestamp,
    range,
  )
  if (record === undefined || record.timestamp <= (before?.timestamp ?? -Infinity))
    return before ?? { offset: -1, timestamp: -1 }
  return { offset: record.offset + shift, timestamp: record.timestamp }
}

/** Like `offsetAt`. Undefined if that takes a search. */
export function offsetIn({ start, end }: Bounds, timestamp: number): Found | undefined {
  if (timestamp === TIMESTAMP.latest) return { offset: end, timestamp: -1 }
  if (timestamp === TIMESTAMP.earliest) return { offset: start, timestamp: -1 }
  return start === end && timestamp >= TIMESTAMP.max ? { offset: -1, timestamp: -1 } : undefined
}

export async function offsetOf(
  broker: RecordsBroker,
  view: View,
  from: From,
  signal: AbortSignal,
): Promise<number> {
  const at = async (timestamp: number): Promise<number> =>
    (await offsetAt(broker, view, timestamp, { isCommitted: true, signal })).offset
  if (typeof from === 'number' && from < view.stable) return from
  // This also gives offsets to the events that other protocols have written so far.
  const tail = await at(TIMESTAMP.latest)
  if (typeof from === 'number') return from
  if (from === 'tail') return tail
  const offset = await at(from === 'head' ? TIMESTAMP.earliest : Math.max(0, from.ms))
  return offset < 0 ? tail : offset
}

/** Reads from one stream, which may be an earlier one of an alias. */
export async function readStable(broker: RecordsBroker, view: View, range: Range): Promise<StableBatches> {
  const { from, until = Infinity, bytesMax, isComplete = false } = range
  const { partition, shift, earlier } = view
  const { log, cleaner } = partition
  const { state } = log
  const { base, start } = state
  if (log.isOver) throw log.signal.reason
  if (from < view.start) {
    const read =
      earlier &&
      (await broker.callLeader(
        'readStable',
        { ...earlier, from, until: view.first, bytesMax, isComplete },
        log.signal,
      ))
    if (read !== undefined) return read
    throw new KafkaError(Code.OFFSET_OUT_OF_RANGE, `${log.name} begins at offset ${view.start}`)
  }
  if (from > state.end + shift)
    throw new KafkaError(Code.INVALID_REQUEST, `${log.name} ends at offset ${state.end + shift}`)
  const read = await readBatches(log, {
    from: from - shift,
    until: Math.min(log.visible.stable, until - shift),
    bytesMax,
    atLeastOne: true,
  })
  // The stream's head has moved, and the log start may have to follow it.
  if (read.isTruncated) await cleaner.trim()
  // The cleaner may have forgotten aborted transactions that these batches belong to.
  if (state.base !== base || state.start !== start) return readStable(broker, view, range)
  const batches = read.batches.filter((batch) => isComplete || state.isCommitted(headerOf(batch)))
  const next = read.end + shift
  partition.countRead(batches)
  return {
    batches: view.shifted(batches).map((batch) => batch.toString('base64')),
    aborted: view.abortedIn(from, next),
    next,
  }
}
