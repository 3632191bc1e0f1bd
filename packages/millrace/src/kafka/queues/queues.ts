/** Whole queues, for a caller on any node. It combines the controller's definitions and the partitions' leaders, and checks no rights. */
import { crc32 } from 'node:zlib'
import { LruCache } from '../../base/collections/lru.ts'
import { inParallel, mapInParallel } from '../../base/concurrency/queues.ts'
import { deferred } from '../../base/concurrency/deferred.ts'
import { Backoff, orAborted, pause, within } from '../../base/concurrency/waiting.ts'
import {
  LEASE_BYTES,
  QUEUE_LIMITS,
  type QueueCatalog,
  type QueueDefinition,
  type QueueName,
  type QueueReport,
  type QueueSource,
  type Received,
  type ReceiveRequest,
  type SettleResult,
  type Verdict,
} from '../../protocol/admin/queues.ts'
import { Code, isKafkaError, KafkaError } from '../../protocol/kafka/errors.ts'
import type { Topic } from '../../protocol/kafka/topics.ts'
import type { Partitions } from '../partition/partitions.ts'
import type { Topics } from '../topics.ts'
import { type BrokerEnv, isMoving, unknownTopic, unlessMoving } from '../env.ts'
import { hasJobs, type PartitionOffer, type QueueCalls as WorkerCalls } from './leader.ts'
import type { OperationCalls } from './operations/leader-calls.ts'

const CALLS_AT_ONCE = 64
/** How long jobs of one leader wait for the offers of the others. */
const LINGER_MS = 5
/** About half a minute, which outlasts a fail-over. */
const RELEASE_TRIES = 60
/** Beyond this many, jobs wait for their leases to expire. */
const RELEASING_MAX = 1000

type QueueCalls = WorkerCalls & OperationCalls
type PartitionCall = Exclude<keyof QueueCalls, 'offerJobs'>

interface Broker {
  readonly env: BrokerEnv
  readonly topics: Topics
  readonly partitions: Partitions
  call<N extends keyof QueueCalls>(
    container: number,
    name: N,
    request: Parameters<QueueCalls[N]>[0],
    signal?: AbortSignal,
  ): Promise<Awaited<ReturnType<QueueCalls[N]>>>
}

export class Queues {
  readonly #broker: Broker
  /** By `scope/stream`. The cache of topics knows only their spelled names. */
  readonly #topicNames = new LruCache<string, string>(10_000)
  #releasing = 0

  constructor(broker: Broker) {
    this.#broker = broker
  }

  /** See `QueueService.putQueue`. */
  async put(request: Parameters<QueueCatalog['putQueue']>[0]): ReturnType<QueueCatalog['putQueue']> {
    const result = await this.#broker.env.topics('putQueue', request)
    await this.report(result.definition, { catchUp: false })
    return result
  }

  /** Rejects with GROUP_ID_NOT_FOUND. */
  async definitionOf({ scope, queue }: QueueName): Promise<QueueDefinition> {
    const [definition] = (await this.#broker.env.topics('listQueues', { scope, queue })).definitions
    if (definition !== undefined) return definition
    throw new KafkaError(Code.GROUP_ID_NOT_FOUND, `There is no queue ${scope}/${queue}`)
  }

  async delete(request: Parameters<QueueCatalog['deleteQueue']>[0]): Promise<boolean> {
    const { definition } = await this.#broker.env.topics('deleteQueue', request)
    if (definition === undefined) return false
    // Asking makes the leaders drop the queue now. One that is moving learns of it when it loads the partition.
    await this.eachPartition(definition, (topic, partition) =>
      this.call('reportQueue', topic, { queue: request.queue, partition, catchUp: false }).catch(
        (error: unknown) => isKafkaError(error, Code.GROUP_ID_NOT_FOUND) || unlessMoving(error),
      ),
    )
    return true
  }

  /** With `mayRead`, it also looks up the event of each partition's oldest job. */
  async report(
    definition: QueueDefinition,
    {
      catchUp,
      mayRead,
      signal,
    }: { catchUp: boolean; mayRead?: (topic: Topic) => boolean; signal?: AbortSignal | undefined },
  ): Promise<QueueReport> {
    const { queue } = definition
    const partitions = await this.eachPartition(definition, async (topic, partition) => {
      const report = {
        stream: topic.stream,
        ...(await this.call('reportQueue', topic, { queue, partition, catchUp }, signal)),
      }
      if (mayRead === undefined || report.start >= report.end) return report
      const query = {
        queue,
        partition,
        status: undefined,
        from: report.start,
        limit: 1,
        mayRead: mayRead(topic),
      }
      // An event that cannot be read may be why the queue is stuck, and must not hide the report.
      const page = await this.call('listJobs', topic, query, signal).catch(() => undefined)
      return { ...report, oldest: page?.jobs.find(({ status }) => status !== 'failed') ?? report.oldest }
    })
    return { ...definition, partitions }
  }

  /** It first asks all leaders what they have, and then takes. So it never leases more jobs than the worker has asked for. */
  async receive(
    request: ReceiveRequest,
    signal?: AbortSignal,
    admitReply = (take: () => Promise<Received>): Promise<Received> => take(),
  ): Promise<Received> {
    const { clock } = this.#broker.env.host
    const untilMs = clock.monotonicMs() + request.waitMs
    for (;;) {
      const topic = await this.topicOf(request)
      const waitMs = Math.max(0, Math.ceil(untilMs - clock.monotonicMs()))
      const offers = await this.#offers(topic, { ...request, waitMs }, signal)
      if (!offers.some(hasJobs))
        return {
          jobs: [],
          leaseMs: 0,
          ...(offers.every(({ isFinished }) => isFinished) && { isFinished: true }),
        }
      if (!request.isIdle && offers.some(({ hasIsolated }) => hasIsolated))
        return { jobs: [], leaseMs: 0, needsIdle: true }
      const waitedMs = Math.floor(clock.monotonicMs() - untilMs + request.waitMs)
      const received = await admitReply(() => this.#take(topic, request, offers))
      if (signal?.aborted === true) {
        await this.settle(
          request,
          received.jobs.map(({ receipt }) => ({ receipt, outcome: 'release' })),
        )
        throw signal.reason
      }
      if (received.jobs.length > 0) return { ...received, waitedMs }
    }
  }

  /** See `QueueService.cancelReceives`. A leader that fails does not keep the others from releasing. */
  async cancel(source: QueueSource, leases: readonly string[]): Promise<void> {
    const topic = await this.topicOf(source)
    const errors: unknown[] = []
    await inParallel([...topic.partitions.keys()], CALLS_AT_ONCE, async (partition) => {
      await this.call('releaseJobs', topic, { queue: source.queue, partition, leases }).catch(
        (error: unknown) => errors.push(error),
      )
    })
    if (errors.length > 0) throw errors[0]
  }

  /** For a `takeJobs` whose outcome is unknown. It never rejects, because the lease expires anyway. */
  async #releaseLater(
    topic: Topic,
    request: { queue: string; partition: number; leases: string[] },
  ): Promise<void> {
    const { host, tasks } = this.#broker.env
    if (this.#releasing >= RELEASING_MAX) return
    this.#releasing++
    const backoff = new Backoff(host)
    for (let tries = 0; tries < RELEASE_TRIES && !tasks.signal.aborted; tries++) {
      const mustRepeat = await this.call('releaseJobs', topic, request).then(() => false, isMoving)
      if (!mustRepeat) break
      await pause(host.clock, backoff.nextDelayMs(), tasks.signal, { weak: true })
    }
    this.#releasing--
  }

  /** See `QueueService.settleJobs`. */
  async settle(
    source: QueueSource,
    jobs: readonly (Verdict & { readonly receipt: string })[],
  ): Promise<(SettleResult | 'unavailable')[]> {
    const { queue } = source
    const valid = jobs.flatMap((verdict, nth) => {
      const receipt = parseReceipt(source, verdict.receipt)
      return receipt === undefined ? [] : [{ ...receipt, verdict, nth }]
    })
    const topic = await this.topicOf(source, Math.max(0, ...valid.map(({ partition }) => partition)))
    const results = jobs.map((): SettleResult | 'unavailable' => 'invalid')
    const groups = [...Map.groupBy(valid, ({ partition }) => partition)]
    await inParallel(groups, CALLS_AT_ONCE, async ([partition, own]) => {
      if (partition >= topic.partitions.length) return
      const batches: (Verdict & { lease: string; offsets: number[] })[] = []
      for (const {
        lease,
        offset,
        verdict: { outcome, delayMs, error },
      } of own) {
        const last = batches.at(-1)
        if (
          last?.lease === lease &&
          last.outcome === outcome &&
          last.delayMs === delayMs &&
          last.error === error
        )
          last.offsets.push(offset)
        else batches.push({ lease, outcome, delayMs, error, offsets: [offset] })
      }
      const answer = await this.call('settleJobs', topic, { queue, partition, batches }).catch(unlessMoving)
      for (const [at, { nth }] of own.entries())
        results[nth] = answer === false ? 'unavailable' : answer.results[at]!
    })
    return results
  }

  /** Usually from the cache. Rejects with UNKNOWN_TOPIC_OR_PARTITION, also for an alias, and with GROUP_ID_NOT_FOUND. */
  async topicOf({ scope, stream, queue }: QueueSource, partition = 0): Promise<Topic> {
    const { topics } = this.#broker
    const key = `${scope}/${stream}`
    const hasQueue = ({ alias, queues }: Topic): boolean =>
      alias === undefined && queues?.all.some((one) => one.queue === queue) === true
    const cached = await topics.find(scope, this.#topicNames.get(key) ?? stream, partition)
    if (cached !== undefined && hasQueue(cached)) return cached
    const [topic] = (await topics.describe(scope, [stream])).values()
    if (topic === undefined || topic.alias !== undefined) throw unknownTopic(key)
    this.#topicNames.set(key, topic.name)
    if (hasQueue(topic)) return topic
    throw new KafkaError(Code.GROUP_ID_NOT_FOUND, `The stream ${key} has no queue ${queue}`)
  }

  /** Calls the leader of one partition, once. */
  call<N extends PartitionCall>(
    name: N,
    topic: Topic,
    request: Omit<Parameters<QueueCalls[N]>[0], 'scope' | 'topic'> & { partition: number },
    signal?: AbortSignal,
  ): Promise<Awaited<ReturnType<QueueCalls[N]>>> {
    const broker = this.#broker
    const { id } = broker.partitions.containerOf(topic, request.partition)
    return broker.call(id, name, { ...request, ...nameOf(topic) } as never, signal)
  }

  /** With the topics as the controller has them now. */
  async eachPartition<T>(
    { scope, streams }: QueueDefinition,
    work: (topic: Topic, partition: number) => Promise<T>,
  ): Promise<T[]> {
    const topics = [...(await this.#broker.topics.describe(scope, streams)).values()]
    const all = topics.flatMap((topic) => topic.partitions.map((_, partition) => ({ topic, partition })))
    return mapInParallel(all, CALLS_AT_ONCE, ({ topic, partition }) => work(topic, partition))
  }

  /** Has the offers of all partitions, unless one has jobs. A leader that is down does not hold up the jobs of the others. */
  async #offers(
    topic: Topic,
    request: ReceiveRequest,
    signal: AbortSignal | undefined,
  ): Promise<PartitionOffer[]> {
    const broker = this.#broker
    const { cluster, host } = broker.env
    const containerOf = (partition: number) => broker.partitions.containerOf(topic, partition)
    const groups = Map.groupBy(topic.partitions.keys(), (partition) =>
      cluster === undefined || containerOf(partition).failure === undefined
        ? 'here'
        : containerOf(partition).id,
    )
    const ask = async (partitions: number[], over: AbortSignal | undefined): Promise<PartitionOffer[]> =>
      (
        await broker.call(
          containerOf(partitions[0]!).id,
          'offerJobs',
          { ...request, ...nameOf(topic), partitions },
          over,
        )
      ).offers
    if (groups.size === 1) return ask([...topic.partitions.keys()], signal)
    const over = new AbortController()
    const first = deferred<void>()
    const offers: PartitionOffer[] = []
    const errors: unknown[] = []
    const answers = Array.from(groups.values(), async (partitions) => {
      await ask(partitions, over.signal).then(
        (own) => offers.push(...own),
        (error: unknown) => errors.push(error),
      )
      if (errors.length > 0 || offers.some(hasJobs)) first.resolve()
    })
    const all = Promise.all(answers)
    try {
      await orAborted(Promise.race([all, first.promise]), signal)
      await within(host.clock, LINGER_MS, () => all)
    } finally {
      over.abort(new KafkaError(Code.REQUEST_TIMED_OUT, 'The worker no longer waits'))
    }
    if (errors.length > 0 && !offers.some(hasJobs))
      throw errors.find((error) => !isMoving(error)) ?? errors[0]
    return [...offers]
  }

  /** Begins at a random partition, so that none starves, and uses as few as it can. */
  async #take(topic: Topic, request: ReceiveRequest, offers: readonly PartitionOffer[]): Promise<Received> {
    const { random } = this.#broker.env.host
    const { queue, worker, isIdle, until } = request
    const token = random.bytes(LEASE_BYTES)
    const lease = request.lease ?? token.toString('base64url')
    const isolated = offers.some(({ hasIsolated }) => hasIsolated)
    const usable = offers.filter((offer) => (isolated ? offer.hasIsolated : offer.ready > 0))
    const first = token.readUInt32BE() % usable.length
    const total = isolated ? 1 : request.limit
    let left = total
    const shares = [...usable.slice(first), ...usable.slice(0, first)].flatMap(({ partition, ready }) => {
      const limit = isolated ? left : Math.min(left, ready)
      left -= limit
      return limit > 0 ? [{ partition, limit, until: until?.[partition] }] : []
    })
    const bytesMax = Math.ceil(QUEUE_LIMITS.batchBytes / shares.length)
    const how = { queue, worker, isIdle, lease, isolated, isAlone: isIdle && total === 1, bytesMax }
    const answers = await Promise.allSettled(
      shares.map((share) => this.call('takeJobs', topic, { ...how, ...share })),
    )
    for (const [nth, { partition }] of shares.entries())
      if (answers[nth]!.status === 'rejected')
        void this.#releaseLater(topic, { queue, partition, leases: [lease] })
    const taken = answers.flatMap((one) => (one.status === 'fulfilled' ? [one.value] : []))
    const jobs = taken
      .flatMap((one) => one.jobs)
      .map((job) => ({ ...job, receipt: receiptOf(request, { ...job, lease }) }))
    for (const one of answers) if (one.status === 'rejected' && jobs.length === 0) throw one.reason
    return {
      jobs,
      leaseMs: Math.min(...taken.map(({ leaseMs }) => leaseMs)),
      attempts: taken[0]?.attempts,
      ...(isolated && { isAlone: true }),
    }
  }
}

function nameOf({ scope, name, queues }: Topic): {
  scope: string
  topic: string
  version: number | undefined
} {
  return { scope, topic: name, version: queues?.version }
}

interface Receipt {
  readonly partition: number
  readonly offset: number
  readonly lease: string
}

/** The random lease is what cannot be forged. The checksum keeps a damaged receipt from settling another job of its delivery. */
function receiptOf({ scope, stream, queue }: QueueSource, { partition, offset, lease }: Receipt): string {
  const text = `${partition}.${offset}.${lease}`
  return `${text}.${crc32(`${scope}/${stream}/${queue}/${text}`).toString(36)}`
}

function parseReceipt(source: QueueSource, text: string): Receipt | undefined {
  const [, partition, offset, lease] = /^(\d{1,9})\.(\d{1,16})\.([\w-]{12})\./.exec(text) ?? []
  const receipt =
    lease === undefined ? undefined : { partition: Number(partition), offset: Number(offset), lease }
  return receipt && receiptOf(source, receipt) === text ? receipt : undefined
}
