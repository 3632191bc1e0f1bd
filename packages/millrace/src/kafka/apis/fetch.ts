/** Fetch and ListOffsets. There are no fetch sessions: clients then send full requests (KIP-227). */
import { untilAborted } from '../../base/waiting.ts'
import type { RequestOf } from '../../protocol/kafka/codec.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { TruncatedError } from '../partition/entries.ts'
import type { Partition } from '../partition/partition.ts'
import { readBatches } from '../partition/reader.ts'
import { offsetAt } from '../partition/records.ts'
import type { Base } from '../partition/state.ts'
import { withTimeout } from '../site.ts'
import type { Call, Handlers, Reply } from './call.ts'

const READ_COMMITTED = 1
/** A client that is over its share of the reply memory gets short responses. */
const RESPONSE_BYTES = { max: 16 * 1024 * 1024, short: 64 * 1024 }
const WAIT_MS_MAX = 60_000
/** How long a request waits for a partition that is moving or catching up. */
const OPEN_MS = 10_000

type PartitionReply = NonNullable<NonNullable<Reply<'Fetch'>['responses']>[number]['partitions']>[number]

/** One partition of a request. */
interface Fetch {
  readonly topic: string
  readonly index: number
  next: number
  bytesLeft: number
  readonly batches: Buffer[]
  /** By first offset. */
  readonly aborted: Map<number, { producerId: number; firstOffset: number }>
  partition?: Partition
  /** What the partition had when the batches were read. */
  base?: Base | undefined
  error?: unknown
}

export const FETCH_APIS: Handlers = {
  async Fetch(request, call) {
    const { broker, scope, session } = call
    const { clock } = broker.site.host
    const untilMs = clock.monotonicMs() + Math.min(request.maxWaitMs, WAIT_MS_MAX)
    const isCommitted = request.isolationLevel === READ_COMMITTED
    const byTopic = request.topics.map(({ topic, partitions }) =>
      partitions.map(({ partition: index, fetchOffset: next, partitionMaxBytes: bytesLeft }): Fetch => {
        const fetch: Fetch = { topic, index, next, bytesLeft, batches: [], aborted: new Map() }
        try {
          call.requireOnTopic('read', topic)
          const partition = broker.partitions.find({ scope, topic, partition: index })
          return partition === undefined ? fetch : { ...fetch, partition }
        } catch (error) {
          return { ...fetch, error }
        }
      }),
    )
    const fetches = byTopic.flat()
    const unopened = fetches.filter((fetch) => fetch.partition === undefined && !('error' in fetch))
    await Promise.all(
      unopened.map((fetch) =>
        withTimeout(clock, { ms: OPEN_MS, code: Code.NOT_LEADER_OR_FOLLOWER }, (signal) =>
          broker.partitions.open({ scope, topic: fetch.topic, partition: fetch.index }, signal),
        ).then(
          (partition) => (fetch.partition = partition),
          (error: unknown) => (fetch.error = error),
        ),
      ),
    )

    const bytesMax = Math.min(
      request.maxBytes,
      session.flow.hasCapacity('reply') ? RESPONSE_BYTES.max : RESPONSE_BYTES.short,
    )
    let bytes = 0
    try {
      for (let isDone = false; !isDone; ) {
        const ready = fetches.filter((fetch) => hasNews(fetch, isCommitted))
        for (let next = 0; next < ready.length; ) {
          // Partitions are read together as long as the response has space for all that they may return.
          const reads: Promise<number>[] = []
          let left = bytesMax - bytes
          do {
            const fetch = ready[next++]!
            const atLeastOne = bytes === 0 && reads.length === 0
            const own = Math.max(0, Math.min(left, fetch.bytesLeft))
            left -= own
            reads.push(
              readInto(fetch, { isCommitted, bytesMax: own, atLeastOne }).then((read) => {
                // What is left did not fit, so waiting would add nothing.
                isDone ||= hasNews(fetch, isCommitted)
                return read
              }),
            )
          } while (next < ready.length && ready[next]!.bytesLeft <= left)
          const read = (await Promise.all(reads)).reduce((sum, one) => sum + one)
          session.flow.charge('reply', read)
          bytes += read
        }
        const waitMs = untilMs - clock.monotonicMs()
        isDone ||= bytes >= request.minBytes || waitMs <= 0 || fetches.some((fetch) => 'error' in fetch)
        if (!isDone && !fetches.some((fetch) => hasNews(fetch, isCommitted)))
          await untilChanged(call, fetches, waitMs)
      }
    } finally {
      session.flow.charge('reply', -bytes)
    }
    return {
      responses: request.topics.map(({ topic }, nth) => ({
        topic,
        partitions: byTopic[nth]!.map((fetch) => replyOf(call, fetch, isCommitted)),
      })),
    }
  },

  async ListOffsets({ topics, isolationLevel }, call) {
    const { broker, scope } = call
    const notYet = call.version >= 5 ? Code.OFFSET_NOT_AVAILABLE : Code.LEADER_NOT_AVAILABLE
    const list = async (
      topic: string,
      asked: RequestOf<'ListOffsets'>['topics'][number]['partitions'][number],
    ) => {
      const { partitionIndex, timestamp } = asked
      try {
        call.requireOnTopic('describe', topic)
        const found = await withTimeout(
          broker.site.host.clock,
          { ms: OPEN_MS, code: notYet },
          async (signal) => {
            const partition = await broker.partitions.open(
              { scope, topic, partition: partitionIndex },
              signal,
            )
            return offsetAt(partition, timestamp, { isCommitted: isolationLevel === READ_COMMITTED, signal })
          },
        )
        return { partitionIndex, ...found }
      } catch (error) {
        return { partitionIndex, errorCode: call.failure(error, Code.NOT_LEADER_OR_FOLLOWER).errorCode }
      }
    }
    const replies = []
    for (const { name, partitions } of topics)
      replies.push({ name, partitions: await Promise.all(partitions.map((asked) => list(name, asked))) })
    return { topics: replies }
  },
}

/** Whether `readInto` would find records or an error. */
function hasNews({ partition, next, error }: Fetch, isCommitted: boolean): boolean {
  if (partition === undefined || error !== undefined) return false
  const { log, follower } = partition
  const { end, stable } = log.visible
  const isInRange = next >= log.state.start && next <= log.state.end
  return next < (isCommitted ? stable : end) || !isInRange || log.isOver || follower.problem !== undefined
}

/** Resolves with the bytes that it has added. */
async function readInto(
  fetch: Fetch,
  limits: { isCommitted: boolean; bytesMax: number; atLeastOne: boolean },
): Promise<number> {
  const { log, follower, cleaner } = fetch.partition!
  const requireInRange = (): void => {
    if (log.isOver) throw log.signal.reason
    if (fetch.next < log.state.start || fetch.next > log.state.end)
      throw new KafkaError(Code.OFFSET_OUT_OF_RANGE, `${log.name} has no offset ${fetch.next}`)
  }
  try {
    if (fetch.next > log.state.end) await log.confirm()
    requireInRange()
    const until = limits.isCommitted ? log.visible.stable : log.visible.end
    if (fetch.next >= until && follower.problem !== undefined) throw follower.problem
    const bytesMax = Math.min(limits.bytesMax, fetch.bytesLeft)
    if (bytesMax <= 0 && !limits.atLeastOne) return 0
    const { base, start } = log.state
    const read = await readBatches(log, { from: fetch.next, until, bytesMax, atLeastOne: limits.atLeastOne })
    // The cleaner may have forgotten aborted transactions that these batches belong to.
    if (log.state.base !== base || log.state.start !== start) return await readInto(fetch, limits)
    // The markers for the batches that the response has may be gone. The error only ends the wait.
    if (fetch.batches.length > 0 && fetch.base !== base) throw new TruncatedError(`${log.name} was compacted`)
    fetch.base = base
    if (limits.isCommitted)
      for (const one of log.state.abortedIn(fetch.next, read.end)) fetch.aborted.set(one.firstOffset, one)
    // The stream's head has moved, and the log start may have to follow it.
    if (read.isTruncated) await cleaner.trim().then(requireInRange)
    for (const batch of read.batches) fetch.batches.push(batch)
    fetch.partition!.countRead(read.batches)
    fetch.next = read.end
    fetch.bytesLeft -= read.bytes
    return read.bytes
  } catch (error) {
    fetch.error = error
    return 0
  }
}

async function untilChanged({ broker, session }: Call, fetches: readonly Fetch[], ms: number): Promise<void> {
  const ends: (() => void)[] = []
  await untilAborted<void>(
    (resolve) => {
      const timer = broker.site.host.clock.setTimer(ms, () => resolve())
      ends.push(() => timer.cancel())
      for (const { partition } of fetches) ends.push(partition!.log.changes.once(resolve))
    },
    [session.signal],
  ).finally(() => ends.forEach((end) => end()))
}

function replyOf(call: Call, fetch: Fetch, isCommitted: boolean): PartitionReply {
  const { index: partitionIndex, partition, batches } = fetch
  // The client gets the error with its next request.
  if ('error' in fetch && batches.length === 0)
    return {
      partitionIndex,
      highWatermark: -1,
      errorCode: call.failure(fetch.error, Code.NOT_LEADER_OR_FOLLOWER).errorCode,
    }
  const { visible, state } = partition!.log
  return {
    partitionIndex,
    highWatermark: visible.end,
    lastStableOffset: Math.max(visible.stable, Math.min(state.start, visible.end)),
    logStartOffset: state.start,
    abortedTransactions: isCommitted ? [...fetch.aborted.values()] : null,
    records: batches,
  }
}
