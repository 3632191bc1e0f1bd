/**
 * Limits the memory of idempotency keys. A scope has a fair share of the budget, and the stream tokens of each issuer have a
 * fair share of that. So visitors cannot lock out the users of their scope, and no scope can lock out another.
 */
import { FairShare } from '../../base/concurrency/fair-share.ts'
import type { Problem } from '../../protocol/admin/activity.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { codedMessage } from '../../protocol/wire/coded-message.ts'
import { type KeyTable, parseTable } from './key-tables.ts'

/** The memory of an entry of each layout, and of an empty table. */
const HASH_BYTES = 170
const TEXT_BYTES = 340
const TABLE_BYTES = 1500
const HIGH_USE = 0.8
const NEAR_HIGH_USE = 0.7
/** The owner of the keys that are not those of stream tokens. */
const USERS = ''

export interface KeyUsage {
  readonly scope: string
  readonly bytes: number
  /** The used part of the scope's share, or of an issuer's if that is higher. New keys are refused at 1. */
  readonly used: number
}

export class KeyBudget {
  readonly #scopes: FairShare<string>
  readonly #issuers = new Map<string, FairShare<string>>()
  readonly #tables = new Map<string, { readonly owner: KeyTable; bytes: number }>()

  constructor(bytesMax: number) {
    this.#scopes = new FairShare(bytesMax)
  }

  /** Notes how many entries a table has now. */
  count(table: string, entries: number): void {
    const counted = this.#tables.getOrInsertComputed(table, () => ({ owner: parseTable(table), bytes: 0 }))
    const { scope, hashedIn, issuer = USERS } = counted.owner
    const bytes = entries === 0 ? 0 : TABLE_BYTES + entries * (hashedIn ? HASH_BYTES : TEXT_BYTES)
    const change = bytes - counted.bytes
    counted.bytes = bytes
    if (bytes === 0) this.#tables.delete(table)
    this.#scopes.take(scope, change)
    this.#issuers.getOrInsertComputed(scope, () => new FairShare(0)).take(issuer, change)
    if (this.#scopes.takenBy(scope) === 0) this.#issuers.delete(scope)
  }

  /** Whether the table may get another key. */
  hasRoom(table: string): boolean {
    return this.#usedFor(table) < 1
  }

  /** Whether expired keys of the table could soon bring about the problem `idempotency-keys-high`. */
  isHigh(table: string): boolean {
    return this.#usedFor(table) >= NEAR_HIGH_USE
  }

  #usedFor(table: string): number {
    const { scope, issuer } = this.#tables.get(table)?.owner ?? parseTable(table)
    return Math.max(this.#used(scope), this.#used(scope, issuer))
  }

  /** Throws `memory-full` unless it has room. */
  requireRoom(table: string): void {
    if (this.hasRoom(table)) return
    const { scope, stream } = parseTable(table)
    const isScopeFull = this.#used(scope) >= 1
    const owner = isScopeFull ? `scope ${scope}` : `the stream tokens of this issuer in scope ${scope}`
    const text = `${scope}/${stream} takes no new idempotency key, because the keys of ${owner} have filled their memory. Repeat the write with the same key when older ones have expired. To make room, lower \`idempotencyMs\` of the streams with many keys, or give the server's process a larger heap`
    throw new ControllerError('resource-exhausted', codedMessage('memory-full', text))
  }

  usage(): KeyUsage[] {
    return this.#scopes.owners.map((scope) => this.usageOf(scope))
  }

  usageOf(scope: string): KeyUsage {
    const owners = this.#issuers.get(scope)?.owners ?? []
    const used = owners.reduce((most, one) => Math.max(most, this.#used(scope, one)), this.#used(scope))
    return { scope, bytes: this.#scopes.takenBy(scope), used }
  }

  #used(scope: string, issuer: string = USERS): number {
    const issuers = this.#issuers.get(scope)
    if (issuers === undefined) return 0
    issuers.total = this.#scopes.shareOf(scope)
    const [taken, share] =
      issuer === USERS ? [issuers.taken, issuers.total] : [issuers.takenBy(issuer), issuers.shareOf(issuer)]
    return taken === 0 ? 0 : Math.min(1, taken / share)
  }
}

/** Undefined while the scope has room. */
export function problemOfKeys({ scope, used }: KeyUsage): Problem | undefined {
  if (used < HIGH_USE) return undefined
  return {
    code: 'idempotency-keys-high',
    severity: used < 1 ? 'warning' : 'critical',
    summary: `The idempotency keys of the scope ${scope}, or of one issuer of stream tokens in it, use ${Math.floor(100 * used)}% of their memory. At 100%, new keys are refused.`,
    remedy: 'Lower idempotencyMs of the streams with many keys, or raise --max-old-space-size.',
  }
}
