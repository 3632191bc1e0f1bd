/** Adds the events of one step to their windows, and moves the times of their segments. */
import { dateOf } from '../../base/date.ts'
import { parseValue, stringifyValue } from '../../protocol/json-values.ts'
import { firstKey, segmentKey, windowOfKey } from '../../protocol/windows.ts'
import { invalidArgument, MillraceError } from '../errors.ts'
import type { Input } from '../process/inputs.ts'
import type { Worker } from '../process/process.ts'
import type { StepState } from '../process/step-runner.ts'
import { exactJson } from '../state/json.ts'
import type { Effects } from '../steps/effects.ts'
import type { HandlerEvent } from '../time-limit.ts'
import { isSegmentError, type TableChange } from '../wire/segment-calls.ts'
import { type Loaded, load } from './loading.ts'
import type { WindowsParts } from './parts.ts'
import { isOutside } from './period.ts'
import { isThenable, type OpenWindow, type Place, Placing } from './placing.ts'
import type { Uncounted } from './types.ts'
import { type Counter, uncountedKey, withUncounted } from './uncounted.ts'
import { type SegmentClock, startOfWindow } from './watermark.ts'

const VALUE_BYTES_MAX = 1000 * 1024

type Outputs = Pick<Effects<never>, 'stepAt'>

/** A step passes over its events twice: for `key`, and then for `add`. So both run within the limits of a handler. */
export function beginAdding<T, A>(parts: WindowsParts<T, A>, inputs: readonly Input<T>[]): StepState<T> {
  const placing = new Placing(parts, inputs)
  const next = async (most: number): Promise<StepState<T>> => {
    const placed = placing.take(most)
    const { count, places } = placed
    const loaded = await load(parts, placed).catch((error: unknown) => {
      // The values exceed one reply.
      if (count === 1 || !isSegmentError(error, 'invalid')) throw error
    })
    if (loaded === undefined) return next(Math.ceil(count / 2))
    const adding = new Adding(parts, places, loaded)
    return {
      count,
      handler: (event, outputs) => adding.add(event, outputs),
      async change(finished) {
        const change = await adding.change(inputs.slice(0, finished))
        if (change !== undefined) placing.forget(finished)
        return change
      },
    }
  }
  return { count: inputs.length, handler: (event) => placing.place(event), next }
}

class Adding<T, A> {
  readonly #parts: WindowsParts<T, A>
  readonly #places: readonly Place<T, A>[]
  readonly #loaded: Loaded<A>
  readonly #initial: string
  readonly #uncounted: { readonly nth: number; readonly counter: Counter }[] = []
  #clocks: ReadonlyMap<string, SegmentClock>
  #startedCount = 0
  /** The value that the last event's window had before it. */
  #before: A | undefined

  constructor(parts: WindowsParts<T, A>, places: readonly Place<T, A>[], loaded: Loaded<A>) {
    this.#parts = parts
    this.#places = places
    this.#loaded = loaded
    this.#initial = stringifyValue(parts.windows.initial)
    this.#clocks = loaded.newClocks()
  }

  /** Takes the events in their order. Returns a promise only if a function of the application does. */
  add(event: HandlerEvent<T>, outputs: Outputs): unknown {
    const { entries, windows: options } = this.#parts
    const place = this.#places[this.#startedCount++]!
    const { window } = place
    this.#before = window?.value
    if (isOutside(options.periodMs, place.timeMs)) return undefined
    const reason = this.#admit(place)
    if (reason !== undefined) return this.#leaveOut(event, place, { reason, outputs })
    const { entry, value = entry === undefined ? this.#newValue() : entries.parse<A>(entry) } = window!
    const result = options.add(value, event)
    if (isThenable(result)) return this.#storeLater(window!, result, { before: value, event })
    window!.value = checked(result, value, event)
    return undefined
  }

  /** For the inputs that the step has finished. Undefined if it must be repeated. */
  async change(inputs: readonly Input<T>[]): Promise<TableChange | undefined> {
    const { context, entries, run } = this.#parts
    const { windows, claim } = this.#loaded
    const hasUnfinished = (this.#places[this.#startedCount - 1]?.nth ?? -1) >= inputs.length
    if (hasUnfinished && !this.#takeBackLast()) return undefined
    // An unfinished call can set a value at any time, so nothing is awaited until they are encoded.
    const changed = windows.filter(({ value }) => value !== undefined)
    // A step whose value is refused is repeated with fewer events, until one is left.
    const culprit = inputs.length === 1 ? inputs[0]!.event : undefined
    const puts: TableChange['puts'][number][] = changed.map(({ key, entry, value }) => ({
      key,
      value: encode(this.#parts, { key: windowOfKey(key).key, culprit }, value),
      condition: entry?.version ?? 'absent',
    }))
    // The condition on a segment's progress protects its time too.
    for (const [segment, { time }] of this.#clocks)
      if (time.marks.length > 0)
        puts.push({
          key: segmentKey(run, segment),
          value: Buffer.from(JSON.stringify(time)),
          condition: 'any',
        })
    const counters = [
      ...this.#uncounted.filter(({ nth }) => nth < inputs.length).map(({ counter }) => counter),
      ...inputs.filter(({ error }) => error !== undefined).map((): Counter => 'undecodable'),
    ]
    const countKeys = counters.length === 0 ? [] : [uncountedKey(run, inputs[0]!.segment)]
    // The watermark is read again, so that its rise repeats only the steps that it concerns.
    const [entry, counts] = await entries.read([firstKey(run, 'watermark'), ...countKeys])
    const watermark = entries.watermarkIn(entry)
    if (changed.some(({ end }) => end <= watermark.ms)) return undefined
    for (const key of countKeys)
      puts.push(withUncounted({ key, entry: counts }, counters, context.host.clock.now()))
    return { puts: [...puts, ...claim.puts], removals: [], checks: [watermark, ...claim.checks] }
  }

  /** Moves the segment's clock. Returns undefined if the event counts. */
  #admit({ input, timeMs, window }: Place<T, A>): Uncounted | undefined {
    if (window === undefined) return 'no-time'
    const reason = this.#clocks.get(input.segment)!.admit(input.endOffset, timeMs, window.end)
    if (this.#parts.windows.periodMs === undefined) return reason
    // A period has ended, so none of its times is in the future, however early the event has arrived.
    return window.end <= this.#loaded.watermark.ms ? 'late' : undefined
  }

  #leaveOut(
    event: HandlerEvent<T>,
    { nth, timeMs, window }: Place<T, A>,
    { reason, outputs }: { readonly reason: Uncounted; readonly outputs: Outputs },
  ): unknown {
    const options = this.#parts.windows
    const { onLate } = options
    // The period has closed, so the event is beyond the tail up to which it was read.
    if (reason === 'late' && options.periodMs !== undefined) return undefined
    if (reason !== 'late' || onLate === undefined || window!.end <= this.#loaded.earlierEnd) {
      this.#uncounted.push({ nth, counter: reason })
      // The event's own time is missing or would make these outputs late too.
      return options.onUncounted(event, outputs.stepAt(undefined), reason)
    }
    this.#uncounted.push({ nth, counter: 'onLate' })
    const { key, end } = windowOfKey(window!.key)
    const startMs = startOfWindow(timeMs, options)
    const pass = (value: A): unknown =>
      onLate(
        { key, start: dateOf(startMs), end: dateOf(end), value: checked(value, options.initial, event) },
        outputs.stepAt(startMs),
      )
    const result = options.add(this.#newValue(), event)
    return isThenable(result) ? Promise.resolve(result).then(pass) : pass(result)
  }

  #newValue(): A {
    return parseValue(this.#initial) as A
  }

  async #storeLater(
    window: OpenWindow<A>,
    result: PromiseLike<A>,
    { before, event }: { readonly before: A; readonly event: HandlerEvent<T> },
  ): Promise<void> {
    window.value = checked(await result, before, event)
  }

  /** Undoes an abandoned event. False if its `add` may have modified a value that holds earlier events of the step. */
  #takeBackLast(): boolean {
    const { window } = this.#places[--this.#startedCount]!
    if (typeof this.#before === 'object' && this.#before !== null) return false
    if (window !== undefined) window.value = this.#before
    this.#clocks = this.#loaded.newClocks()
    for (const place of this.#places.slice(0, this.#startedCount)) this.#admit(place)
    return true
  }
}

function checked<A>(value: A, before: A, event: { readonly pointer: string }): A {
  if (value === undefined) throw invalidArgument('`add` must return the new value of the window')
  // 5 + '7' is '57'.
  if (typeof value === 'string' && typeof before === 'number')
    throw invalidArgument(
      `\`add\` has turned a window's number into a string at the event ${event.pointer}. Convert the event's amount with Number()`,
    )
  return value
}

/** A value that JSON changes would depend on where the steps end. */
function encode<T>(
  { group }: Worker<T>,
  { key, culprit }: { readonly key: string; readonly culprit: HandlerEvent<T> | undefined },
  value: unknown,
): Buffer {
  const forEvent = culprit === undefined ? '' : ` for the event ${culprit.pointer}`
  const bytes = Buffer.from(
    exactJson(
      `the window of the key '${key}' in group ${group}, as \`add\` has returned it${forEvent}`,
      value,
    ),
  )
  if (bytes.length <= VALUE_BYTES_MAX) return bytes
  const problem = `A window of group ${group} has ${bytes.length} bytes, but the limit is ${VALUE_BYTES_MAX}. Keep totals in it instead of events, or use more keys`
  throw new MillraceError('event-too-large', problem, { group, bytesMax: VALUE_BYTES_MAX })
}
