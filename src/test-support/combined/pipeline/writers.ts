/** A device that stamps its readings with the true time, and sends them in order. It repeats a refused one until it is accepted. */
import { sleep } from '../../../base/concurrency/waiting.ts'
import { isMillraceError } from '../../../client/errors.ts'
import { KafkaError } from '../../../protocol/kafka/errors.ts'
import { partitionOfKey } from '../../../protocol/kafka/partitioner.ts'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import type { SimNode } from '../../../testing/sim/world.ts'
import { Producer } from '../../kafka/producer.ts'
import { Kafka } from '../kafka.ts'
import type { Run } from '../run.ts'
import { scoped } from '../site.ts'
import type { Item, PipelineLedger, Reading } from './ledger.ts'

export const INPUT = 'pipeline-readings'
/** The mean time between two readings of a writer. */
const PAUSE_MS = 2000
const RETRY_MS = 1000
const TRANSACTION_MS = 600_000
const REFUSALS: ReadonlySet<string> = new Set(['quota-exceeded', 'disk-full', 'unavailable'])

export type WriterKind = 'client' | 'producer' | 'transactional-producer'

interface WriterParts {
  readonly run: Run
  readonly ledger: PipelineLedger
  readonly isTopic: boolean
}

interface Sender {
  /** Rejects if the reading must be sent again. */
  send(reading: Reading): Promise<void>
  finish(): Promise<void>
}

export class Writer {
  readonly node: SimNode
  /** While set, it has nothing to report. */
  isQuiet = false
  readonly #run: Run
  readonly #ledger: PipelineLedger
  readonly #sender: Sender
  #isStopped = false
  #sending: Promise<void> = Promise.resolve()

  constructor(parts: WriterParts, kind: WriterKind, random: SimRandom) {
    const { run, ledger } = parts
    this.node = run.world.node(`${kind}-${run.nextId()}`)
    this.#run = run
    this.#ledger = ledger
    this.#sender =
      kind === 'client'
        ? new ClientSender(run, this.node)
        : new KafkaSender(parts, this.node, kind === 'transactional-producer', random.fork('sender'))
    void this.#measure(random)
  }

  /** Resolves when all its readings are answered. */
  async stop(): Promise<void> {
    this.#isStopped = true
    await this.#sending
    await this.#sender.finish()
    this.node.crash()
  }

  async #measure(random: SimRandom): Promise<void> {
    const { clock } = this.node.host
    while (!this.#isStopped) {
      if (!this.isQuiet) {
        const reading = this.#ledger.stamp(this.node.name, Math.floor(this.#run.dateMs))
        this.#sending = this.#sending.then(() => this.#deliver(reading))
      }
      await sleep(clock, random.exponential(PAUSE_MS))
    }
  }

  async #deliver(reading: Reading): Promise<void> {
    for (let attempt = 0; reading.answeredMs === Infinity; attempt++)
      try {
        await this.#sender.send(reading)
        reading.answeredMs = this.#run.dateMs
      } catch (error) {
        if (!(error instanceof KafkaError) && !(isMillraceError(error) && REFUSALS.has(error.code)))
          throw error
        if (attempt === 0)
          this.#run.note(`  ${this.node.name} repeats reading ${reading.id}: ${error.message}`)
        this.#run.count('a punctual writer is refused')
        await sleep(this.node.host.clock, RETRY_MS)
      }
  }
}

function itemOf({ id, atMs }: Reading): Item {
  return { key: `device ${id % 7}`, atMs, ids: [id] }
}

class ClientSender implements Sender {
  readonly #write: (item: Item) => Promise<void>

  constructor(run: Run, node: SimNode) {
    const store = run.primary.clientOn(node.host)
    const stream = store.stream<Item>(scoped(INPUT), { key: ({ key }) => key, create: false })
    this.#write = (item) => stream.write(item)
  }

  async send(reading: Reading): Promise<void> {
    try {
      await this.#write(itemOf(reading))
      reading.status = 'acknowledged'
    } catch (error) {
      if (!isMillraceError(error) || error.code !== 'unknown-outcome') throw error
      reading.status = 'unknown'
    }
  }

  async finish(): Promise<void> {}
}

/** Its transactions stay open for several windows. In a topic, they withhold the readings of all writers. */
class KafkaSender implements Sender {
  readonly #parts: WriterParts
  readonly #router: Kafka
  readonly #transactionalId: string | null
  readonly #random: SimRandom
  #producer: Producer | undefined
  /** Those of the open transaction. */
  readonly #held: Reading[] = []

  constructor(parts: WriterParts, node: SimNode, isTransactional: boolean, random: SimRandom) {
    this.#parts = parts
    this.#router = new Kafka(node.host, parts.run.primary.machines)
    this.#transactionalId = isTransactional ? node.name : null
    this.#random = random
  }

  async send(reading: Reading): Promise<void> {
    const { key, ...item } = itemOf(reading)
    const value = { id: reading.id, key, note: '', ...item }
    try {
      this.#producer ??= await this.#newProducer()
      const partition = partitionOfKey(Buffer.from(key), await this.#router.partitionsOf(INPUT))
      await this.#producer.send({ topic: INPUT, partition }, [[value]])
    } catch (error) {
      // The next producer aborts the open transaction.
      this.#producer = undefined
      this.#settle('aborted')
      throw error
    }
    this.#held.push(reading)
    if (this.#transactionalId === null) this.#settle('acknowledged')
    else if (this.#random.chance(0.15)) await this.#end(this.#random.chance(0.8))
  }

  async finish(): Promise<void> {
    if (this.#held.length > 0) await this.#end(true)
  }

  async #end(commits: boolean): Promise<void> {
    const { run, ledger, isTopic } = this.#parts
    // In an elastic stream a transaction delays only its own records, which arrive when their writer commits.
    const { writer, atMs } = this.#held[0]!
    if (!isTopic) ledger.declareAbsence(writer, atMs, run.dateMs)
    try {
      await this.#producer!.end(commits)
      this.#settle(commits ? 'acknowledged' : 'aborted')
      if (isTopic) run.count('a transaction withholds readings')
    } catch (error) {
      if (!(error instanceof KafkaError)) throw error
      this.#producer = undefined
      this.#settle('unknown')
    }
  }

  #settle(status: Reading['status']): void {
    for (const reading of this.#held.splice(0)) reading.status = status
  }

  async #newProducer(): Promise<Producer> {
    const producer = new Producer(
      { world: this.#parts.run.world, router: this.#router, history: { place: () => undefined } },
      {
        transactionalId: this.#transactionalId,
        timeoutMs: TRANSACTION_MS,
        isVersion2: this.#random.chance(0.5),
      },
    )
    await producer.init()
    return producer
  }
}
