/** The first pass of a step: finds the window of each event, so that the step can read all its windows in one request. */
import { isUtf8 } from 'node:buffer'
import { windowPrefix } from '../../protocol/windows.ts'
import { invalidArgument } from '../errors.ts'
import { EVENTS_MAX } from '../process/crash-search.ts'
import type { Input } from '../process/inputs.ts'
import type { Event } from '../read/events.ts'
import { timeOf } from '../steps/event-time.ts'
import { isKey } from '../table/keys.ts'
import type { HandlerEvent } from '../time-limit.ts'
import type { TableEntry } from '../wire/segment-calls.ts'
import { CALENDAR_MS_MAX } from './calendar.ts'
import { WINDOWS_PER_STEP, type WindowsParts } from './parts.ts'
import { isOutside } from './period.ts'
import { endOfWindow, startOfWindow } from './watermark.ts'

const DATE_MS_MIN = -8.64e15

export interface OpenWindow<A> {
  readonly key: Buffer
  readonly end: number
  /** The position of its first event among the step's inputs. */
  readonly firstNth: number
  entry: TableEntry | undefined
  /** Undefined until an event is added. */
  value: A | undefined
}

/** Where an event belongs. It has no window if it has no time, or if it is outside the period. */
export interface Place<T, A> {
  readonly input: Input<T>
  /** Its position among the step's inputs. */
  readonly nth: number
  readonly timeMs: number
  readonly window: OpenWindow<A> | undefined
}

/** The places and the windows of the first `count` inputs. */
export interface Placed<T, A> {
  readonly count: number
  readonly places: readonly Place<T, A>[]
  readonly windows: readonly OpenWindow<A>[]
}

interface SameEnd<A> {
  readonly end: number
  readonly prefix: Buffer
  readonly byKey: Map<string, OpenWindow<A>>
}

/** For each worker, the keys that it has awaited for uncommitted events, by their pointers. A step that ends early leaves them to the next. */
const awaitedKeys = new WeakMap<object, Map<string, string>>()

export class Placing<T, A> {
  readonly #places: Place<T, A>[] = []
  readonly #windows: OpenWindow<A>[] = []
  readonly #parts: WindowsParts<T, A>
  readonly #inputs: readonly Input<T>[]
  readonly #byEnd = new Map<number, SameEnd<A>>()
  readonly #awaited: Map<string, string>
  /** The last awaited key. It is kept only once the step goes on, because its call may have been given up. */
  #unconfirmed: readonly [pointer: string, key: string] | undefined
  /** Most events have the end of the one before. */
  #recent: SameEnd<A> | undefined
  #nth = -1
  /** How many of the inputs fit into the step. */
  #count: number

  constructor(parts: WindowsParts<T, A>, inputs: readonly Input<T>[]) {
    this.#count = inputs.length
    this.#parts = parts
    this.#inputs = inputs
    this.#awaited = awaitedKeys.get(parts) ?? new Map()
    awaitedKeys.set(parts, this.#awaited)
    // The events of a lost segment are never committed here.
    if (this.#awaited.size > EVENTS_MAX) this.#awaited.clear()
  }

  /** Takes the events in their order. Returns a promise only if `key` does. */
  place(event: HandlerEvent<T>): Promise<void> | undefined {
    const options = this.#parts.windows
    this.#confirm()
    do this.#nth++
    while (this.#inputs[this.#nth]!.event === undefined)
    if (this.#windows.length === WINDOWS_PER_STEP) {
      this.#count = Math.min(this.#count, this.#nth)
      return undefined
    }
    const timeMs = timeOf(this.#parts, event)
    const earliestMs = options.calendar === undefined ? DATE_MS_MIN : 1 - CALENDAR_MS_MAX
    // This is false for NaN too.
    const hasWindow = startOfWindow(timeMs, options) >= earliestMs
    if (!hasWindow || isOutside(options.periodMs, timeMs)) return this.#push(timeMs, undefined)
    const key = this.#keyOf(event)
    if (!isThenable(key)) return this.#push(timeMs, this.#windowOf(event, timeMs, key))
    return Promise.resolve(key).then((awaited) => {
      this.#push(timeMs, this.#windowOf(event, timeMs, awaited))
      this.#unconfirmed = [event.pointer, awaited]
    })
  }

  /** Ends the pass with at most so many inputs. */
  take(most: number): Placed<T, A> {
    this.#confirm()
    const count = Math.min(most, this.#count)
    const places = this.#places.slice(0, this.#places.findLastIndex(({ nth }) => nth < count) + 1)
    return { count, places, windows: this.#windows.filter(({ firstNth }) => firstNth < count) }
  }

  /** Forgets the awaited keys of events that are about to be committed. */
  forget(count: number): void {
    if (this.#awaited.size === 0) return
    for (const { event } of this.#inputs.slice(0, count)) this.#awaited.delete(event?.pointer ?? '')
  }

  #confirm(): void {
    if (this.#unconfirmed !== undefined) this.#awaited.set(...this.#unconfirmed)
    this.#unconfirmed = undefined
  }

  #push(timeMs: number, window: OpenWindow<A> | undefined): undefined {
    this.#places.push({ input: this.#inputs[this.#nth]!, nth: this.#nth, timeMs, window })
  }

  #keyOf(event: HandlerEvent<T>): string | PromiseLike<string> {
    const { key = defaultKeyOf } = this.#parts.windows
    return (this.#awaited.size > 0 ? this.#awaited.get(event.pointer) : undefined) ?? key(event)
  }

  #windowOf(event: Event<T>, timeMs: number, key: string): OpenWindow<A> {
    const { run, windows: options } = this.#parts
    const end = endOfWindow(timeMs, options)
    if (this.#recent?.end !== end)
      this.#recent = this.#byEnd.get(end) ?? { end, prefix: windowPrefix(run, end), byKey: new Map() }
    const { prefix, byKey } = this.#recent
    const known = byKey.get(key)
    if (known !== undefined) return known
    if (typeof key !== 'string' || (key !== '' && !isKey(key)))
      throw invalidArgument(
        `The key of the event ${event.pointer} is not a string of at most 1,024 bytes. Return one from the \`key\` option of windows()`,
      )
    const window = {
      key: Buffer.concat([prefix, Buffer.from(key)]),
      end,
      firstNth: this.#nth,
      entry: undefined,
      value: undefined,
    }
    byKey.set(key, window)
    this.#byEnd.set(end, this.#recent)
    this.#windows.push(window)
    return window
  }
}

/** The query builders of some database clients are no instances of `Promise`. */
export function isThenable<V>(value: V | PromiseLike<V>): value is PromiseLike<V> {
  return typeof value === 'object' && typeof (value as Partial<PromiseLike<V>> | null)?.then === 'function'
}

function defaultKeyOf(event: Event<unknown>): string {
  const { key = '' } = event
  // As text, different binary keys would share a window.
  if (key.includes('\ufffd') && !isUtf8(event.raw.key ?? Buffer.of()))
    throw invalidArgument(
      `The key of the event ${event.pointer} is not UTF-8. Pass a \`key\` to windows() that decodes event.raw.key`,
    )
  return key
}
