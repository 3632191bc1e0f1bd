/** The public types of `group.process()`. */
import type { ReadOptions } from '../read/reader.ts'
import type { Table } from '../table/table.ts'
import type { Json } from '../values.ts'
import type { EventOptions } from '../write/event-metadata.ts'

/**
 * Options of `group.process()`. `until`, `onDecodeError` and `onDamage` mean the same as in {@link ReadOptions}. If the
 * `signal` aborts, the call resolves without waiting for the handler. A commit in flight gets up to 5 s to finish. A call that has
 * not reached its `until` rejects with the signal's reason instead.
 */
export interface ProcessOptions<V = Json>
  extends Pick<ReadOptions, 'until' | 'onDecodeError' | 'onDamage' | 'signal'> {
  /**
   * The table that steps read and change. It is created if it is missing. It also holds the group's exact progress, so
   * all workers of a group must pass the same table, until the group is reset.
   */
  readonly table?: Table<V> | undefined
  /** The worker's name within the group, as in `group.reader()`. */
  readonly id?: string | undefined
  /** How many times to try an event whose handler throws: a positive integer, or `Infinity`. The default is 5. */
  readonly attempts?: number | undefined
  /** The delay before the second attempt. It grows as in `group.consume()`. The default is 100. */
  readonly backoffMs?: number | undefined
}

/** A handle from `store.stream()`. */
export interface StepOutput<T> {
  /** The full name, `scope/stream`. */
  readonly name: string
  /** Gives the type of the stream's values. A step does not call it. */
  write(value: T): Promise<void>
}

/**
 * Collects the effects of a `group.process()` handler. They take effect together, or not at all. Values are encoded at
 * once, so you can modify them afterwards. The methods for the table throw `invalid-argument` without the `table` option.
 * Calls take effect in their order, even if you do not await them.
 */
export interface Step<V = Json> {
  /**
   * Adds an event to a stream of the same store. A missing stream is created, as by `stream.write()`.
   *
   * @throws `invalid-value`, `encode` or `event-too-large` for a bad event.
   */
  write<T>(stream: StepOutput<T>, value: NoInfer<T>, options?: EventOptions): void
  /** Adds a tombstone, as `stream.remove()` does. */
  remove<T>(stream: StepOutput<T>, key: string | Uint8Array, options?: Omit<EventOptions, 'key'>): void
  /** Resolves with the value of a key in the table, including the changes of earlier events. Undefined if it has none. */
  get(key: string): Promise<V | undefined>
  /**
   * Stores a value in the table.
   *
   * @throws `invalid-value`, `encode` or `event-too-large` for a bad value.
   */
  put(key: string, value: V): void
  /** Replaces a value with the result of `change`, and resolves with that result. Undefined stands for no entry. */
  update<R extends V | undefined>(key: string, change: (value: V | undefined) => R): Promise<R>
  /** Deletes a key from the table, if it has an entry. */
  delete(key: string): void
}
