/** Fetch and ListOffsets. There are no fetch sessions: clients then send full requests (KIP-227). */
import { orAborted, untilAborted } from '../../../base/concurrency/waiting.ts'
import type { RequestOf } from '../../../protocol/kafka/codec.ts'
import { Code, isKafkaError, KafkaError } from '../../../protocol/kafka/errors.ts'
import { isRepeated } from '../../../protocol/kafka/repeats.ts'
import { isSwitchedAway } from '../../../broker/aliases.ts'
import { TruncatedError } from '../../../broker/partition/entries.ts'
import type { Bounds } from '../../../broker/partition/looks.ts'
import { offsetAt, offsetIn, readStable, TIMESTAMP } from '../../../broker/partition/records.ts'
import type { Base } from '../../../broker/partition/snapshot.ts'
import type { View } from '../../../broker/partition/view.ts'
import type { Call, Handlers, Reply } from './call.ts'

const READ_COMMITTED = 1
/** A client that is over its share of the reply memory gets short responses. */
export const RESPONSE_BYTES: Readonly<Record<'max' | 'short', number>> = {
  max: 16 * 1024 * 1024,
  short: 64 * 1024,
}
/** The first version that names topics by their ids (KIP-516). */
const IDS_FROM = 13
/** KIP-405. Clients see no tiers, so every record counts as local. */
const EARLIEST_LOCAL = { timestamp: -4, from: 8 }
const READS_AT_ONCE = 256
export const WAIT_MS_MAX = 60_000
/** How long a request waits for a partition that is moving or catching up. */
const OPEN_MS = 10_000
/** How long a Fetch waits while one of its partitions is held. */
const HELD_MS = 500
/** How long a Fetch at a mirror waits to learn the lengths of segments on other nodes. */
const BACKLOG = { ms: 1000, code: Code.REQUEST_TIMED_OUT }

type PartitionReply = NonNullable<NonNullable<Reply<'Fetch'>['responses']>[number]['partitions']>[number]

/** One partition of a request. */
interface Fetch {
  /** Empty until the `id` is resolved. */
  topic: string
  /** Undefined if the request has names. */
  readonly id: string | undefined
  readonly index: number
  next: number
  bytesLeft: number
  readonly batches: Buffer[]
  /** By first offset. */
  readonly aborted: Map<number, { producerId: number; firstOffset: number }>
  view?: View
  /** What the partition had when the batches were read. */
  base?: Base | undefined
  error?: unknown
  /** Whether a mirror has events after these that wait for their offsets. */
  isBehind?: boolean
  /** Whether `next` may be an offset of a stream that the alias has left. See `Rejoins`. */
  isHeld?: boolean
}

export const FETCH_APIS: Handlers = {
  async Fetch(request, call) {
    const { broker, scope, session } = call
    const { host, tenants } = broker.env
    const { clock } = host
    let untilMs = clock.monotonicMs() + Math.min(request.maxWaitMs, WAIT_MS_MAX)
    const isCommitted = request.isolationLevel === READ_COMMITTED
    const byTopic = request.topics.map(({ topic: named, topicId, partitions }) => {
      const id = call.version >= IDS_FROM ? topicId : undefined
      const topic = id === undefined ? named : (call.knownNameOf(id) ?? '')
      return partitions.map(
        ({ partition: index, fetchOffset: next, partitionMaxBytes: bytesLeft }): Fetch => {
          const fetch: Fetch = { topic, id, index, next, bytesLeft, batches: [], aborted: new Map() }
          try {
            const view = broker.aliases.find({ scope, topic, id, partition: index })
            if (view === undefined) return fetch
            call.requireOnStream(topic, view.partition.log.topic.stream)
            return { ...fetch, view }
          } catch (error) {
            return { ...fetch, error }
          }
        },
      )
    })
    const fetches = byTopic.flat()
    const unopened = fetches.filter((fetch) => fetch.view === undefined && !('error' in fetch))
    call.charges.park(unopened.length)
    await call.mapAll(unopened, (fetch) =>
      call
        .withTimeout({ ms: OPEN_MS, code: Code.NOT_LEADER_OR_FOLLOWER }, async (signal) => {
          if (fetch.id !== undefined) fetch.topic ||= await call.nameOf(fetch.id)
          return call.open(fetch.topic, fetch.index, signal, fetch.id)
        })
        .then(
          (view) => {
            fetch.view = view
          },
          (error: unknown) => {
            fetch.error = error
          },
        ),
    )
    const aliased = unopened.filter(({ view, topic }) => view && view.partition.log.topic.name !== topic)
    if (aliased.length > 0) await call.mapAll(aliased, (fetch) => holdIfStale(call, fetch))
    if (aliased.some(({ isHeld }) => isHeld)) untilMs = Math.min(untilMs, clock.monotonicMs() + HELD_MS)
    call.charges.park()
    for (const { view, topic } of fetches)
      if (view?.partition.log.topic.isOnlySeen && call.mayFixPartitions(topic))
        broker.topics.noteUse(view.partition.log.topic)
    const leftMs = untilMs - clock.monotonicMs()
    const waking = fetches.flatMap(({ view }) => view?.partition.follower.expectConsumer(leftMs) ?? [])
    if (waking.length > 0) await Promise.all(waking)

    const askedBytes = Math.min(request.maxBytes, tenants.throttleRead(scope)?.bytesMax ?? Infinity)
    let bytes = 0
    for (let isDone = false; !isDone && !call.isRevoked;) {
      const ready = fetches.filter((fetch) => hasNews(fetch, isCommitted))
      for (let next = 0; next < ready.length;) {
        // Partitions are read together as long as the response has space for all that they may return.
        const reads: Promise<number>[] = []
        session.signal.throwIfAborted()
        const allowed = session.flow.hasCapacity('reply') ? RESPONSE_BYTES.max : RESPONSE_BYTES.short
        let left = Math.min(askedBytes, allowed) - bytes
        do {
          const fetch = ready[next++]!
          const atLeastOne = bytes === 0 && reads.length === 0
          const own = Math.max(0, Math.min(left, fetch.bytesLeft))
          left -= own
          session.flow.charge('reply', own)
          reads.push(
            readInto(call, fetch, { isCommitted, bytesMax: own, atLeastOne }).then((read) => {
              session.flow.charge('reply', -own)
              call.charges.addResponse(read)
              // What is left did not fit, so waiting would add nothing.
              isDone ||= hasNews(fetch, isCommitted)
              return read
            }),
          )
        } while (next < ready.length && reads.length < READS_AT_ONCE && ready[next]!.bytesLeft <= left)
        for (const read of await Promise.all(reads)) bytes += read
      }
      const waitMs = untilMs - clock.monotonicMs()
      isDone ||=
        bytes >= request.minBytes ||
        waitMs <= 0 ||
        session.relayed?.hasNextRequest() === true ||
        fetches.some((fetch) => 'error' in fetch || isSwitchedAway(fetch.view!, fetch.topic))
      if (!isDone && !fetches.some((fetch) => hasNews(fetch, isCommitted)))
        await untilChanged(call, fetches, waitMs)
    }
    const mirrored = fetches.filter(({ view, next }) => view && isMirroredStream(view) && next >= view.stable)
    if (mirrored.length > 0)
      await call.mapAll(mirrored, async (fetch) => {
        const backlog = fetch.view!.partition.follower.backlogOfCopy()
        fetch.isBehind = await call
          .withTimeout(BACKLOG, (signal) => orAborted(backlog, signal))
          .then(
            (isBehind) => isBehind(),
            () => true,
          )
      })
    if (call.isRevoked) for (const fetch of fetches) checkAgain(call, fetch)
    tenants.chargeRead(scope, bytes)
    return {
      throttleTimeMs: bytes === 0 ? 0 : call.throttle('read'),
      responses: request.topics.map(({ topic, topicId }, nth) => ({
        topic,
        topicId,
        partitions: byTopic[nth]!.map((fetch) => replyOf(call, fetch, isCommitted)),
      })),
    }
  },

  async ListOffsets({ topics, isolationLevel }, call) {
    const { broker } = call
    const notYet = call.version >= 5 ? Code.OFFSET_NOT_AVAILABLE : Code.LEADER_NOT_AVAILABLE
    const list = async (
      topic: string,
      asked: RequestOf<'ListOffsets'>['topics'][number]['partitions'][number],
    ) => {
      const { partitionIndex } = asked
      if (isRepeated(asked)) return { partitionIndex, errorCode: Code.INVALID_REQUEST }
      const isLocal = asked.timestamp === EARLIEST_LOCAL.timestamp && call.version >= EARLIEST_LOCAL.from
      const timestamp = isLocal ? TIMESTAMP.earliest : asked.timestamp
      const fromBounds = (bounds: Bounds) =>
        offsetIn(timestamp === TIMESTAMP.latest ? { ...bounds, end: bounds.shownEnd } : bounds, timestamp)
      try {
        const found = await call.withTimeout({ ms: OPEN_MS, code: notYet }, (signal) =>
          call.look({ topic, partition: partitionIndex, signal }, fromBounds, async (view) => {
            if (timestamp !== TIMESTAMP.earliest && isMirroredStream(view)) {
              const { log, follower } = view.partition
              const isBehind = await orAborted(follower.backlogOfCopy(), signal)
              while (isBehind()) await log.changes.next(log.signal, signal)
            }
            const at = await offsetAt(broker, view, timestamp, {
              isCommitted: isolationLevel === READ_COMMITTED,
              signal,
            })
            return timestamp === TIMESTAMP.latest && at.offset === view.end
              ? { ...at, offset: view.shownEnd }
              : at
          }),
        )
        return { partitionIndex, ...found }
      } catch (error) {
        if (isKafkaError(error, Code.OFFSET_NOT_AVAILABLE)) return { partitionIndex, errorCode: notYet }
        return { partitionIndex, errorCode: call.failure(error, Code.NOT_LEADER_OR_FOLLOWER).errorCode }
      }
    }
    const replies = await call.map(topics, async ({ name, partitions }) => ({
      name,
      partitions: await call.mapAll(partitions, (asked) => list(name, asked)),
    }))
    return { topics: replies }
  },
}

async function holdIfStale({ broker, scope }: Call, fetch: Fetch): Promise<void> {
  const { id } = fetch.view!.partition.log.topic
  // A coordinator that does not answer may have such a member.
  fetch.isHeld = !(await broker.rejoins.areDone(scope, fetch.topic, id).catch(() => false))
}

function isMirroredStream({ partition: { log } }: View): boolean {
  return log.isCopy && !log.isTopic
}

/** Whether `readInto` would find records or an error. */
function hasNews({ view, next, error, isHeld }: Fetch, isCommitted: boolean): boolean {
  if (view === undefined || error !== undefined || isHeld) return false
  const { log, follower } = view.partition
  const { shownEnd: end, stable } = view
  const isInRange = next >= view.start && next <= log.state.end + view.shift
  return (
    next < (isCommitted ? Math.min(stable, end) : end) ||
    !isInRange ||
    log.isOver ||
    follower.problem !== undefined
  )
}

/** Resolves with the bytes that it has added. */
async function readInto(
  call: Call,
  fetch: Fetch,
  limits: { isCommitted: boolean; bytesMax: number; atLeastOne: boolean },
): Promise<number> {
  const view = fetch.view!
  const { partition, shift } = view
  const { log, follower, cleaner } = partition
  const bytesMax = Math.min(limits.bytesMax, fetch.bytesLeft)
  const requireInRange = (): void => {
    if (log.isOver) throw log.signal.reason
    if (fetch.next < view.start || fetch.next > log.state.end + shift)
      throw new KafkaError(Code.OFFSET_OUT_OF_RANGE, `${log.name} has no offset ${fetch.next}`)
  }
  try {
    if (fetch.next < view.first) {
      const bytes =
        bytesMax > 0 || limits.atLeastOne ? await readEarlier(call, fetch, { ...limits, bytesMax }) : 0
      if (fetch.next < view.first) return bytes
      // The last batch may have nothing for the consumer, and kafkajs moves on only when it gets a later record.
      return (
        bytes + (await readInto(call, fetch, { ...limits, bytesMax: bytesMax - bytes, atLeastOne: false }))
      )
    }
    const from = fetch.next - shift
    if (from > log.state.end) await (log.isCopy ? log.replay.run() : log.confirm())
    requireInRange()
    const until = Math.min(
      limits.isCommitted ? log.visible.stable : Infinity,
      log.state.beforeGaps(log.visible.end),
    )
    if (from >= until && follower.problem !== undefined) throw follower.problem
    if (bytesMax <= 0 && !limits.atLeastOne) return 0
    const { base, start } = log.state
    const { readAhead } = call.broker.partitions
    const range = { from, until, bytesMax, atLeastOne: limits.atLeastOne, isUncommitted: !limits.isCommitted }
    const read = await readAhead.read(log, range)
    // The stream's head has moved, and the log start may have to follow it.
    if (read.isTruncated) await cleaner.trim().then(requireInRange)
    // The cleaner may have forgotten aborted transactions that these batches belong to.
    if (log.state.base !== base || log.state.start !== start) return await readInto(call, fetch, limits)
    // The markers for the batches that the response has may be gone. The error only ends the wait.
    if (fetch.batches.length > 0 && fetch.base !== base) throw new TruncatedError(`${log.name} was compacted`)
    fetch.base = base
    if (limits.isCommitted)
      for (const one of view.abortedIn(fetch.next, read.end + shift)) fetch.aborted.set(one.firstOffset, one)
    // A view keeps all that was read with it, and only its own bytes are charged.
    for (const batch of view.shifted(read.batches)) {
      const kept = batch.buffer.byteLength > 2 * read.bytes + Buffer.poolSize ? Buffer.from(batch) : batch
      fetch.batches.push(kept)
      call.charges.own(kept)
    }
    const readNext = readAhead.after(log, range, read)
    if (readNext !== undefined) call.charges.whenSent(readNext)
    partition.countRead(read.batches)
    fetch.next = read.end + shift
    fetch.bytesLeft -= read.bytes
    return read.bytes
  } catch (error) {
    fetch.error = error
    return 0
  }
}

/** Reads from a stream that the alias has left. Resolves with the bytes that it has added. */
async function readEarlier(
  call: Call,
  fetch: Fetch,
  limits: { bytesMax: number; atLeastOne: boolean },
): Promise<number> {
  const view = fetch.view!
  for (const { stream } of view.earlierStreams) call.requireOnStream(fetch.topic, stream)
  const read = await readStable(call.broker, view, {
    from: fetch.next,
    bytesMax: limits.bytesMax,
    isComplete: true,
  })
  const batches = read.batches.map((batch) => Buffer.from(batch, 'base64'))
  const bytes = batches.reduce((sum, { length }) => sum + length, 0)
  if (bytes > limits.bytesMax && !limits.atLeastOne) return 0
  for (const batch of batches) fetch.batches.push(batch)
  for (const one of read.aborted) fetch.aborted.set(one.firstOffset, one)
  fetch.base = view.partition.log.state.base
  fetch.next = read.next
  fetch.bytesLeft -= bytes
  return bytes
}

/** After a revocation the response has no records. The client fetches those that it may still read with its next request. */
function checkAgain(call: Call, fetch: Fetch): void {
  fetch.batches.length = 0
  fetch.aborted.clear()
  try {
    if (fetch.view !== undefined) call.requireOnStream(fetch.topic, fetch.view.partition.log.topic.stream)
  } catch (error) {
    fetch.error = error
  }
}

async function untilChanged(
  { broker, session, running }: Call,
  fetches: readonly Fetch[],
  ms: number,
): Promise<void> {
  const ends: (() => void)[] = []
  await untilAborted<void>(
    (resolve) => {
      const timer = broker.env.host.clock.setTimer(ms, () => resolve())
      ends.push(() => timer.cancel())
      if (session.relayed !== undefined) ends.push(session.relayed.nextRequest.once(resolve))
      for (const { view } of fetches) ends.push(view!.partition.log.changes.once(resolve))
    },
    [session.signal, running?.signal],
  )
    .catch(() => session.signal.throwIfAborted())
    .finally(() => ends.forEach((end) => end()))
}

function replyOf(call: Call, fetch: Fetch, isCommitted: boolean): PartitionReply {
  const { index: partitionIndex, view, batches } = fetch
  // The client gets the error with its next request.
  if ('error' in fetch && batches.length === 0)
    return {
      partitionIndex,
      highWatermark: -1,
      errorCode: call.failure(fetch.error, Code.NOT_LEADER_OR_FOLLOWER).errorCode,
    }
  // KafkaJS sends no heartbeat after an error, and any high watermark could pass for the consumer's end.
  if (fetch.isHeld) return { partitionIndex, highWatermark: -1, records: [] }
  const { start, logStart } = view!
  // A consumer that has read lost records is inside a gap, and must not be after the end.
  const end = Math.max(view!.shownEnd, Math.min(fetch.next, view!.end))
  const stable = Math.min(view!.stable, end)
  // A consumer takes the high watermark for the end, as `kcat -e` does. So it counts one of the events that have no offset yet.
  const waiting = fetch.isBehind || view!.partition.follower.isBehind ? 1 : 0
  return {
    partitionIndex,
    highWatermark: end + waiting,
    lastStableOffset: stable === end ? end + waiting : Math.max(stable, Math.min(start, end)),
    logStartOffset: logStart,
    abortedTransactions: isCommitted ? [...fetch.aborted.values()] : null,
    records: batches,
  }
}
