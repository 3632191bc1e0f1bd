/** Adds the events of one step to their windows, and moves the times of their segments. */
import { isUtf8 } from 'node:buffer'
import { dateOf } from '../../base/date.ts'
import { parseValue, stringifyValue } from '../../protocol/json-values.ts'
import { firstKey, NEVER, segmentKey, windowOfKey, windowPrefix } from '../../protocol/windows.ts'
import { invalidArgument, MillraceError } from '../errors.ts'
import type { Input } from '../process/inputs.ts'
import type { Worker } from '../process/process.ts'
import type { StepState } from '../process/step-runner.ts'
import type { Event } from '../read/events.ts'
import { exactJson } from '../state/json.ts'
import { isKey } from '../table/keys.ts'
import { isSegmentError, type TableChange, type TableEntry, unlessMissing } from '../wire/segment-calls.ts'
import type { Entries } from './entries.ts'
import { isDelayedIn } from './holds.ts'
import type { Settings } from './options.ts'
import { isOutside } from './period.ts'
import { endOfWindow, SegmentClock, type SegmentTime, startOfWindow } from './watermark.ts'

/** With the entries of its segments, a step's windows fit into one table request. */
export const WINDOWS_PER_STEP = 4000
const VALUE_BYTES_MAX = 1000 * 1024
const DATE_MS_MIN = -8.64e15

export interface WindowsParts<T, A> extends Worker<T> {
  readonly windows: Settings<T, A>
  readonly entries: Entries
  /** Whether the steps of another group write to the input. */
  isFed(): Promise<boolean>
}

interface OpenWindow<A> {
  readonly key: Buffer
  readonly end: number
  entry: TableEntry | undefined
  /** Undefined until an event is added. */
  value: A | undefined
}

/** Where an event belongs. It has no window if it has no time, or if its key fails. */
interface Place<T, A> {
  readonly input: Input<T>
  readonly timeMs: number
  readonly window?: OpenWindow<A>
  readonly failure?: { readonly error: unknown }
}

/** Takes the first events, as many as fit into a step. */
export async function beginAdding<T, A>(
  parts: WindowsParts<T, A>,
  inputs: readonly Input<T>[],
): Promise<StepState<T>> {
  const { entries, run, windows: options } = parts
  const { count, places, windows } = placeAll(parts, inputs)
  const spans = new Map<string, { from: number; to: number }>()
  for (const { input } of places) {
    const span = spans.get(input.segment)
    if (span === undefined) spans.set(input.segment, { from: input.endOffset - 1, to: input.endOffset })
    else span.to = input.endOffset
  }
  const loaded = await load(parts, spans, windows).catch((error: unknown) => {
    // The values exceed one reply.
    if (count === 1 || !isSegmentError(error, 'invalid')) throw error
  })
  if (loaded === undefined) return beginAdding(parts, inputs.slice(0, Math.ceil(count / 2)))
  const initial = stringifyValue(options.initial)
  let handled = 0
  return {
    count,
    handler(event, effects) {
      const step = effects.stepAt(undefined)
      const { input, timeMs, window, failure } = places[handled++]!
      if (failure !== undefined) throw failure.error
      if (isOutside(options.periodMs, timeMs)) return undefined
      if (window === undefined) return options.onUncounted(event, step, 'no-time')
      const reason = loaded.get(input.segment)!.admit(input.endOffset, timeMs, window.end)
      if (reason === 'late' && options.onLate !== undefined) {
        const [start, end] = [dateOf(startOfWindow(timeMs, options)), dateOf(window.end)]
        const value = options.add(JSON.parse(initial), event)
        return options.onLate({ key: windowOfKey(window.key).key, start, end, value }, step)
      }
      if (reason !== undefined) return options.onUncounted(event, step, reason)
      if (window.value === undefined)
        window.value = window.entry === undefined ? (parseValue(initial) as A) : entries.parse(window.entry)
      window.value = options.add(window.value!, event)
      if (window.value === undefined || window.value instanceof Promise)
        throw invalidArgument('`add` must return the new value of the window, and cannot be async')
      return undefined
    },

    async change(): Promise<TableChange | undefined> {
      const changed = windows.filter(({ value }) => value !== undefined)
      const puts: TableChange['puts'][number][] = changed.map(({ key, entry, value }) => ({
        key,
        value: encode(parts, windowOfKey(key).key, value),
        condition: entry?.version ?? 'absent',
      }))
      // The condition on a segment's progress protects its time too.
      for (const [segment, { time }] of loaded)
        if (time.marks.length > 0)
          puts.push({
            key: segmentKey(run, segment),
            value: Buffer.from(JSON.stringify(time)),
            condition: 'any',
          })
      // The watermark is read again, so that its rise repeats only the steps that it concerns.
      const [entry] = await entries.read([firstKey(run, 'watermark')])
      const watermark = entries.watermarkIn(entry)
      if (changed.some(({ end }) => end <= watermark.ms)) return undefined
      return { puts, removals: [], checks: [watermark] }
    },
  }
}

function placeAll<T, A>(
  parts: WindowsParts<T, A>,
  inputs: readonly Input<T>[],
): { count: number; places: readonly Place<T, A>[]; windows: readonly OpenWindow<A>[] } {
  const { run, windows: options } = parts
  const byEnd = new Map<number, { prefix: Buffer; byKey: Map<string, OpenWindow<A>> }>()
  const windows: OpenWindow<A>[] = []
  const windowOf = (event: Event<T>, end: number): OpenWindow<A> => {
    if (!byEnd.has(end)) byEnd.set(end, { prefix: windowPrefix(run, end), byKey: new Map() })
    const { prefix, byKey } = byEnd.get(end)!
    const key = options.key === undefined ? defaultKeyOf(event) : options.key(event)
    const known = byKey.get(key)
    if (known !== undefined) return known
    if (typeof key !== 'string' || (key !== '' && !isKey(key)))
      throw invalidArgument(
        `The key of the event ${event.pointer} is not a string of at most 1,024 bytes. Return one from the \`key\` option of windows()`,
      )
    const window = { key: Buffer.concat([prefix, Buffer.from(key)]), end, entry: undefined, value: undefined }
    byKey.set(key, window)
    windows.push(window)
    return window
  }
  const places: Place<T, A>[] = []
  let count = 0
  for (; count < inputs.length && windows.length < WINDOWS_PER_STEP; count++) {
    const input = inputs[count]!
    if (input.event === undefined) continue
    const timeMs = timeOf(parts, input.event)
    const start = startOfWindow(timeMs, options)
    try {
      // This is false for NaN too.
      if (start >= DATE_MS_MIN && !isOutside(options.periodMs, timeMs))
        places.push({ input, timeMs, window: windowOf(input.event, endOfWindow(timeMs, options)) })
      else places.push({ input, timeMs })
    } catch (error) {
      places.push({ input, timeMs, failure: { error } })
    }
  }
  return { count, places, windows }
}

/** NaN if the event has none. */
export function timeOf<T>({ form }: Worker<T>, event: Event<T>): number {
  try {
    // A tombstone has no value to take a time from.
    return (event.deleted ? undefined : form.timeOf?.(event.value)) ?? event.time?.getTime() ?? Number.NaN
  } catch {
    return Number.NaN
  }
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

/** Gives the windows their entries, and resolves with the clocks of the segments. */
async function load<T, A>(
  { context, entries, run, isFed, signal, windows: options }: WindowsParts<T, A>,
  spans: ReadonlyMap<string, { from: number; to: number }>,
  windows: readonly OpenWindow<A>[],
): Promise<ReadonlyMap<string, SegmentClock>> {
  const segments = [...spans.keys()]
  const keys = [...segments.map((segment) => segmentKey(run, segment)), ...windows.map(({ key }) => key)]
  const [hasFeeder, delays, [entry, ...found], ...arrivals] = await Promise.all([
    isFed(),
    Promise.all(segments.map((one) => isDelayedIn(context.segments, one, spans.get(one)!, { signal }))),
    entries.read([firstKey(run, 'watermark'), ...keys]),
    ...segments.map((one) => unlessMissing(context.segments.arrivals(one, spans.get(one)!, { signal }))),
  ])
  for (const [nth, window] of windows.entries()) window.entry = found[segments.length + nth]
  const { ms } = entries.watermarkIn(entry)
  const nowMs = context.host.clock.now()
  const { sizeMs, graceMs, calendar, resumeAt } = options
  const closedEnd = endOfWindow(resumeAt?.getTime() ?? -Infinity, options)
  const shape = { sizeMs, graceMs, calendar, closedEnd }
  return new Map(
    segments.map((segment, nth) => {
      const { watermark = NEVER, marks = [] } = (found[nth] && entries.parse<SegmentTime>(found[nth])) ?? {}
      const time = { watermark: Math.max(watermark, ms), marks }
      const isUnordered = hasFeeder || delays[nth]! || options.periodMs !== undefined
      return [segment, new SegmentClock(time, arrivals[nth] ?? [], { ...shape, isUnordered }, nowMs)]
    }),
  )
}

/** A value that JSON changes would depend on where the steps end. */
function encode<T>({ group }: Worker<T>, key: string, value: unknown): Buffer {
  const bytes = Buffer.from(
    exactJson(`the window of the key '${key}' in group ${group}, as \`add\` has returned it`, value),
  )
  if (bytes.length <= VALUE_BYTES_MAX) return bytes
  const problem = `A window of group ${group} has ${bytes.length} bytes, but the limit is ${VALUE_BYTES_MAX}. Keep totals in it instead of events, or use more keys`
  throw new MillraceError('event-too-large', problem, { group, bytesMax: VALUE_BYTES_MAX })
}
