/** How a single server's segment store and controller store events together with their idempotency keys. */
import type { Idempotency } from '../controller/messages.ts'

/** The entries that take idempotency keys. */
export interface KeyEntries {
  readonly table: string
  readonly entries: readonly { readonly key: Buffer; readonly value: Buffer }[]
  /** Call it as soon as the entries are durable, before any reply. */
  onDurable(tableSize: number): void
}

/** Stores the entries with the events, unless the table has one of their keys. It decides during the call. Resolves with true once all is durable. */
export type StoreWithKeys = (keys: KeyEntries) => Promise<boolean>

/** Calls `store` at a moment when no transaction can take one of the keys. Resolves with false if nothing is stored. */
export type TakeKeys = (
  stream: string,
  keys: readonly Idempotency[],
  store: StoreWithKeys,
) => Promise<boolean>
