/** Writers of both protocols, and the features that refuse their writes. */
import { ok } from 'node:assert/strict'
import { isMillraceError } from '../../../client/errors.ts'
import { Code, KafkaError } from '../../../protocol/kafka/errors.ts'
import { range } from '../../harness/values.ts'
import { succeeded } from '../../kafka/client.ts'
import type { Value } from '../../kafka/history.ts'
import { Producer } from '../../kafka/producer.ts'
import type { SimRandom } from '../../sim/sim-random.ts'
import { checkRefused, checkView, isRefusal } from '../checks.ts'
import { positionOf } from '../kafka.ts'
import type { Feed, Outcome, Written } from '../model.ts'
import { type Actions, CLEANING_MS, type Run } from '../run.ts'
import { SCOPE, type Site } from '../site.ts'

const EVENT_HEADER_BYTES = 8
const TRANSACTION_MS = 3000
/** A timeout, a switch or a promotion has aborted the transaction. */
const ABORTED: ReadonlySet<unknown> = new Set([
  'txn-aborted',
  Code.INVALID_PRODUCER_EPOCH,
  Code.INVALID_TXN_STATE,
  Code.PRODUCER_FENCED,
  Code.TRANSACTION_ABORTABLE,
])

export const WRITES: Actions = {
  write: {
    needs: [],
    weight: 5,
    when: (_, feed) => !feed.isSealed,
    play(run, feed, random) {
      const pace = random.chance(0.15) ? { rounds: 8, pauseMs: 1000 } : { rounds: 4, pauseMs: 20 }
      return run.withCrash(random, 2 * pace.pauseMs, () => write(run, feed, random, pace))
    },
  },

  'write while the cleaners run': {
    needs: [],
    weight: 4,
    when: (_, feed) => !feed.isSealed,
    async play(run, feed, random) {
      // Their timers become due while writes are in flight, or before the mirror has the last ones.
      for (const half of ['first', 'second']) {
        const writing = write(run, feed, random.fork(half), { rounds: 4, pauseMs: 1 })
        await (random.chance(0.3) ? Promise.race([writing, run.world.sleep(random.between(5, 20))]) : writing)
        await Promise.all([writing, run.suspend(CLEANING_MS / 2)])
      }
      await run.world.sleep(200)
      if (feed.compaction !== undefined && random.chance(0.7)) await run.passTime(CLEANING_MS)
    },
  },

  'first use by Kafka': {
    needs: ['kafka'],
    weight: 8,
    when: (_, feed) => !feed.isTopic,
    async play(run, feed) {
      feed.isTopic = true
      run.backup = undefined
      await checkView(run, run.primary, feed, 'topic')
    },
  },

  'write an invalid value': {
    needs: ['validation'],
    weight: 1,
    play: (run, feed, random) =>
      checkRefused(run, run.primary, feed, () => writeStray(run.primary, feed, random, 0.5)),
  },

  'exceed a quota': {
    needs: ['quotas'],
    weight: 1,
    when: (_, feed) => !feed.isSealed,
    async play(run, feed, random) {
      const site = random.pick(run.sitesOf(feed))
      const scope = site.store.scope(SCOPE)
      run.note(`  at ${site.name}`)
      await Promise.all([
        write(run, feed, random, { rounds: 5, pauseMs: 500, mayBeRefused: site === run.primary }),
        scope.update({ quota: { bytes: 1, graceMs: 0, writeBytesPerSecond: 20_000 } }),
      ])
      await scope.update({ quota: null })
    },
  },
}

interface Pace {
  readonly rounds?: number
  /** The mean time between two rounds. */
  readonly pauseMs?: number
  /** A writer then ends at its first refusal. */
  readonly mayBeRefused?: boolean
}

/** Runs a writer of each kind that the features allow, all at once. */
export async function write(run: Run, feed: Feed, random: SimRandom, pace: Pace = {}): Promise<void> {
  if (feed.isSealed) return
  const protocols = [
    ...(feed.compaction === undefined && run.has('client') ? (['client'] as const) : []),
    ...(feed.isTopic ? (['kafka'] as const) : []),
  ]
  const writers = protocols.flatMap((protocol) =>
    (run.has('transactions') ? [false, true] : [false]).map(
      (isTransactional) => new Writer(run, feed, random, { protocol, isTransactional }),
    ),
  )
  await Promise.all(writers.map((writer) => writer.play(pace)))
}

/** Writes a record that the model does not know, so the site must refuse it. */
export async function writeStray(site: Site, feed: Feed, random: SimRandom, id = -1): Promise<void> {
  const value = { id, key: 'stray', note: '' }
  if (!feed.isTopic || (feed.compaction === undefined && random.chance(0.5)))
    return site.stream(feed.name).write(value)
  const where = { topic: feed.name, partition: 0 }
  succeeded(
    await site.kafka.call(where, (client) =>
      client.produce(where, [{ key: value.key, value: JSON.stringify(value) }]),
    ),
  )
}

interface Kind {
  readonly protocol: 'client' | 'kafka'
  readonly isTransactional: boolean
}

class Writer {
  readonly #run: Run
  readonly #feed: Feed
  readonly #site: Site
  readonly #random: SimRandom
  readonly #kind: Kind
  /** Also the prefix of its keys. */
  readonly #name: string
  readonly #inFlight: Written[] = []
  #producer: Producer | undefined

  constructor(run: Run, feed: Feed, random: SimRandom, kind: Kind) {
    this.#run = run
    this.#feed = feed
    this.#site = run.primary
    this.#kind = kind
    this.#name = `${kind.protocol} ${kind.isTransactional ? 'transaction' : 'write'}`
    this.#random = random.fork(this.#name)
  }

  async play({ rounds = 3, pauseMs = 20, mayBeRefused = false }: Pace): Promise<void> {
    const { world } = this.#run
    for (let round = 0; round < rounds; round++) {
      await world.sleep(this.#random.exponential(pauseMs))
      try {
        await (this.#kind.protocol === 'client' ? this.#write() : this.#produce())
      } catch (error) {
        if (!isMillraceError(error) && !(error instanceof KafkaError)) throw error
        this.#run.note(`  a ${this.#name} fails: ${error.message}`)
        if (this.#kind.isTransactional && ABORTED.has(error.code)) return
        ok(mayBeRefused && isRefusal(error), error)
        return this.#run.count(`a write is refused with ${error.code}`)
      } finally {
        // Kafka's values reach the stream only once the transactions before them have ended.
        const delayMs =
          this.#kind.protocol === 'kafka' && this.#run.has('transactions') ? 2 * TRANSACTION_MS : 0
        for (const record of this.#inFlight.splice(0)) record.settledMs = world.nowMs + delayMs
      }
    }
  }

  async #write(): Promise<void> {
    const stream = this.#site.stream(this.#feed.name)
    if (!this.#kind.isTransactional) return this.#commit(stream.writeAll(this.#values('')))
    const transaction = await stream.transaction()
    const outcome: Outcome = { status: 'open' }
    await transaction.writeAll(this.#values('', outcome))
    if (this.#random.chance(0.25)) return transaction.abort()
    outcome.status = 'unknown'
    await this.#commit(transaction.commit())
  }

  async #produce(): Promise<void> {
    const producer = (this.#producer ??= await this.#newProducer())
    const topic = this.#feed.name
    const partitions = await this.#site.kafka.partitionsOf(topic)
    const send = (outcome?: Outcome): Promise<void> => {
      const partition = this.#random.integer(partitions)
      return producer.send({ topic, partition }, [this.#values(`${partition}.`, outcome)])
    }
    if (!this.#kind.isTransactional) return this.#commit(send())
    const outcome: Outcome = { status: 'open' }
    await send(outcome)
    await send(outcome)
    // The producer dies, and leaves its transaction open.
    if (this.#random.chance(0.1)) return void (this.#producer = undefined)
    if (this.#random.chance(0.25)) return producer.end(false)
    outcome.status = 'unknown'
    await this.#commit(producer.end(true))
  }

  async #commit(request: Promise<unknown>): Promise<void> {
    await request
    for (const { outcome } of this.#inFlight) outcome.status = 'committed'
    this.#run.count(this.#name)
  }

  async #newProducer(): Promise<Producer> {
    const feed = this.#feed
    const producer = new Producer(
      {
        world: this.#run.world,
        router: this.#site.kafka,
        history: {
          place: (id, { partition }, offset) =>
            feed.place('topic', { id, position: positionOf(partition, offset) }),
        },
      },
      {
        transactionalId: this.#kind.isTransactional ? feed.name : null,
        timeoutMs: TRANSACTION_MS,
        isVersion2: this.#random.chance(0.5),
        isTombstone: ({ id }) => feed.records.get(id)!.isTombstone,
      },
    )
    await producer.init()
    return producer
  }

  /** A few keys change often, and others hardly ever. */
  #values(prefix: string, transaction?: Outcome): Value[] {
    const [random, feed] = [this.#random, this.#feed]
    return range(0, random.between(1, 3)).map(() => {
      const key = `${this.#name} ${prefix}${random.integer(random.pick([3, 30]))}`
      const value = { id: this.#run.nextId(), key, note: 'x'.repeat(random.integer(400)) }
      const record: Written = {
        id: value.id,
        key,
        isTombstone: feed.compaction !== undefined && this.#run.has('tombstones') && random.chance(0.2),
        bytes: EVENT_HEADER_BYTES + JSON.stringify(value).length,
        outcome: transaction ?? { status: 'unknown' },
        streams: [feed.target],
        sentMs: this.#run.world.nowMs,
        settledMs: Infinity,
      }
      feed.add(record)
      this.#inFlight.push(record)
      return value
    })
  }
}
