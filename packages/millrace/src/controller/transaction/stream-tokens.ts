/**
 * Counts the unfinished transactions of stream tokens, by the account that has issued them. Nothing is stored. The next controller
 * does not count those that it finds, but they end within minutes.
 */
import { STREAM_TOKEN_TRANSACTIONS } from '../../protocol/access/stream-token-rights.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import type { Transaction } from './stream-transactions.ts'

export class TokenTransactions {
  readonly #issuers = new Map<Transaction, string>()
  readonly #counts = new Map<string, number>()

  /** Throws `failed-precondition`, which clients retry for a while. */
  requireRoom(issuer: string): void {
    const count = this.#counts.get(issuer) ?? 0
    if (count >= STREAM_TOKEN_TRANSACTIONS.unfinishedMax)
      throw new ControllerError(
        'failed-precondition',
        `The stream tokens of ${issuer} have reached their limit of ${count} unfinished writes with an idempotency key. Try again later`,
      )
  }

  add(transaction: Transaction, issuer: string): void {
    this.#issuers.set(transaction, issuer)
    this.#counts.set(issuer, (this.#counts.get(issuer) ?? 0) + 1)
  }

  /** Does nothing for a transaction that is not counted. */
  remove(transaction: Transaction): void {
    const issuer = this.#issuers.get(transaction)
    if (issuer === undefined) return
    this.#issuers.delete(transaction)
    const count = this.#counts.get(issuer)! - 1
    if (count === 0) this.#counts.delete(issuer)
    else this.#counts.set(issuer, count)
  }

  clear(): void {
    this.#issuers.clear()
    this.#counts.clear()
  }
}
