/** The public types of a step of `group.process()` or `table.ingest()`. */
import type { Json } from '../values.ts'
import type { EventOptions } from '../events/event-metadata.ts'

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
   * Adds an event to a stream of the same store. A missing stream is created, as by `stream.write()`. Unless the handle or `options`
   * give it a time, it gets that of the step's input event, or the `start` of the window.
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
