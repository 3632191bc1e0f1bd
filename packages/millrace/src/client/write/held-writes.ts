/** Holds writes back while their codec prepares, their schema is registered or a reader finds the tail. Then starts them in order. */
import { dateOf, isDate } from '../../base/date.ts'
import { orAborted } from '../../base/concurrency/waiting.ts'
import type { ValueForm } from '../values.ts'
import type { Wait } from '../wire/segment-calls.ts'

/** What orders writes among each other: a stream's name for its `write` calls, or a writer or transaction. */
type Order = string | object
export type Form = Pick<ValueForm<unknown>, 'preparation'>

export class HeldWrites {
  /** Resolves when the last held write has started or failed. */
  readonly #last = new Map<Order, Promise<void>>()

  get isEmpty(): boolean {
    return this.#last.size === 0
  }

  /** Whether a write must go through `hold`. This runs for every event. A writer also names its stream. */
  mustHold(order: Order, { preparation }: Form, stream: Order = order): boolean {
    return (
      preparation?.isDone === false ||
      (this.#last.size > 0 && (this.#last.has(order) || this.#last.has(stream)))
    )
  }

  /** Holds later writes until the promise has settled. */
  holdUntil(stream: string, settled: Promise<unknown>): void {
    const last = Promise.allSettled([settled, this.#last.get(stream)]).then(() => {
      if (this.#last.get(stream) === last) this.#last.delete(stream)
    })
    this.#last.set(stream, last)
  }

  /**
   * Calls `start` once the form is prepared and the earlier writes have started. `start` must queue its events before it
   * first waits. It gets a copy of the value, because the caller may modify the value as soon as its call returns.
   */
  hold<V>(
    order: Order,
    { preparation }: Form,
    { value, signal, stream = order }: Wait & { readonly value: V; readonly stream?: Order },
    start: (value: V) => Promise<void> | void,
  ): Promise<void> {
    signal?.throwIfAborted()
    const copy = keptValue(value)
    let isStarted = false
    const held = new Promise<void>((resolve) => {
      const earlier = [this.#last.get(order), this.#last.get(stream)]
      const last = Promise.allSettled([preparation?.run(), ...earlier]).then(([prepared]) => {
        if (this.#last.get(order) === last) this.#last.delete(order)
        const started = async (): Promise<void> => {
          if (prepared.status === 'rejected') throw prepared.reason
          signal?.throwIfAborted()
          isStarted = true
          await start(copy)
        }
        resolve(started())
      })
      this.#last.set(order, last)
    })
    // Only a write that has started knows whether it can still be withdrawn.
    return orAborted(held, signal).catch((error: unknown) => (isStarted ? held : Promise.reject(error)))
  }
}

/** The caller may modify a key, headers or a time while its write is held. */
export function keptOptions<O extends object>(options: O): O {
  return keptValue({ ...options })
}

export function keptValue<V>(value: V): V {
  return copyOf(value, new Map()) as V
}

/** Copies plain data. `structuredClone` would strip instances of their classes, which a codec may need. */
function copyOf(value: unknown, copies: Map<object, unknown>): unknown {
  if (typeof value !== 'object' || value === null) return value
  if (copies.has(value)) return copies.get(value)
  if (value instanceof Uint8Array) return Uint8Array.prototype.slice.call(value)
  const prototype: unknown = Object.getPrototypeOf(value)
  if (prototype !== Object.prototype && !Array.isArray(value))
    return isDate(value) ? dateOf(value.getTime()) : value
  const copy = (Array.isArray(value) ? value.slice() : { ...value }) as Record<string, unknown>
  copies.set(value, copy)
  for (const name of Object.keys(copy)) copy[name] = copyOf(copy[name], copies)
  return copy
}
