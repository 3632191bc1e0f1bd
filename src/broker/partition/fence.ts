/**
 * While a stream is drained, the fence keeps Kafka's transactions from beginning, and an inbox from taking any batch. That lasts,
 * also after a fail-over, until the controller releases the stream's lock.
 */
import { orAborted } from '../../base/concurrency/waiting.ts'
import { DRAINING } from '../../protocol/segment/segment-attributes.ts'
import { LONG_MIN, type Long } from '../../protocol/wire/commands.ts'
import { Changes } from '../env.ts'
import type { OrderLog } from './order-log.ts'

export class Fence {
  readonly #log: OrderLog
  readonly #learn: (signal: AbortSignal) => Promise<void>
  readonly #changes = new Changes()
  #raises = 0
  /** The transactions that may pass. */
  #admitted: ReadonlySet<string> | undefined

  /** `learn` finds out what the drain was for, such as a seal, before any batch passes. */
  constructor(log: OrderLog, learn: (signal: AbortSignal) => Promise<void>) {
    this.#log = log
    this.#learn = learn
  }

  /** The open transactions, as `raise` takes them. */
  get open(): string[] {
    return Array.from(this.#log.state.open, ([producerId, { number }]) => transactionKey(producerId, number))
  }

  /** The transactions in `admitted` may begin until the next call. */
  raise(admitted: readonly string[]): void {
    const admitsMore = admitted.some((one) => this.#admitted?.has(one) !== true)
    this.#raises++
    this.#admitted = new Set(admitted)
    if (!this.#isUp) this.#setDraining(1)
    if (admitsMore) this.#changes.notify()
  }

  /** What a batch of this transaction must wait for. */
  obstacle(producerId: number, transaction: number, signal: AbortSignal): Promise<void> | undefined {
    if (!this.#isUp || this.#admitted?.has(transactionKey(producerId, transaction))) return undefined
    return Promise.race([this.#lift(signal), this.#changes.next(signal)])
  }

  get #isUp(): boolean {
    return this.#log.entries.segment.attributes.has(DRAINING)
  }

  async #lift(signal: AbortSignal): Promise<void> {
    const { env, topic } = this.#log
    const raises = this.#raises
    await orAborted(env.topics('settle', { scope: topic.scope, stream: topic.stream, id: topic.id }), signal)
    await this.#learn(signal)
    if (this.#log.isOver) throw this.#log.signal.reason
    if (this.#raises !== raises) return
    this.#setDraining(LONG_MIN)
    this.#changes.notify()
  }

  #setDraining(value: Long): void {
    const { container, entries } = this.#log
    container.submit({ kind: 'policy', name: entries.segment.name, values: [{ id: DRAINING, value }] })
  }
}

function transactionKey(producerId: number, number: number): string {
  return `${producerId}/${number}`
}
