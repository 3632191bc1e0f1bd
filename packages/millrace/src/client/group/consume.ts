/** `group.consume()`: a reader loop with retries and a dead-letter stream. */
import { Backoff, type Pauses, throwIfAborted } from '../../base/concurrency/waiting.ts'
import { scopedName, type StreamName } from '../../protocol/names.ts'
import { decodeFailed, invalidArgument } from '../errors.ts'
import { parseSpelledName } from '../metadata/stream-name.ts'
import { checkOptions } from '../options.ts'
import { type Event, type EventForm, keyOfValue } from '../read/events.ts'
import type { Position } from '../read/positions.ts'
import { isUnusableSchema } from '../schema.ts'
import { type Codec, valueForm } from '../values.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { GroupIdentity } from './state/access.ts'
import type { StreamPolicy } from '../metadata/policy.ts'
import type { TombstonesOption } from '../read/reader.ts'
import type { EventOptions } from '../write/event-metadata.ts'
import { resolve } from '../metadata/resolve.ts'

/** Options of `group.consume()`. If the `signal` aborts, the call waits for a running handler and then rejects. */
export interface ConsumeOptions extends Wait {
  /**
   * How many times to call the handler for one event: a positive integer, or `Infinity`. The default is 5. The count is
   * kept in memory, so it starts again when the event is redelivered.
   */
  readonly attempts?: number | undefined
  /**
   * The stream that receives the original bytes of events that failed every attempt or cannot be decoded. It is named
   * as in `store.stream()`, and created if it is missing. Without it, such an event makes the call reject.
   *
   * Events keep their stored keys, headers and times. So the stream is created with `metadata: true`, unless the group
   * reads a plain stream. An existing plain stream rejects such events with `unsupported`.
   */
  readonly deadLetter?: string | undefined
  /** Where to stop, as in `group.reader()`. By default the call waits for new events. */
  readonly until?: Position | undefined
}

export interface ConsumeParts<T> {
  readonly identity: GroupIdentity
  readonly form: EventForm<T>
  read(
    form: EventForm<Undecoded>,
    options: Pick<ConsumeOptions, 'until' | 'signal'> & TombstonesOption,
    hooks: { onSkipped(): void },
  ): AsyncIterable<Event<Undecoded>>
  /** Returns a handle to another stream, which is created with this policy if needed. */
  openOther(stream: StreamName, create: StreamPolicy): DeadLetters
}

interface DeadLetters {
  write(bytes: Uint8Array, options: Wait & EventOptions): Promise<void>
  remove(key: string | Uint8Array | null, options: Wait & EventOptions): Promise<void>
}

/** The bytes of a value, or those of a malformed envelope with its error. Null for a tombstone. */
type Undecoded = { readonly bytes: Uint8Array; readonly error?: Error } | null

const UNDECODED: Codec<Undecoded> = { encode: (value) => value!.bytes, decode: (bytes) => ({ bytes }) }
const ATTEMPTS = 5
const BETWEEN_ATTEMPTS: Pauses = { delayMsMin: 100, delayMsMax: 30_000, growth: 2 }

interface Failure {
  readonly error: unknown
  readonly key: string | undefined
}

export async function consume<T>(
  parts: ConsumeParts<T>,
  handler: (event: Event<T>) => unknown,
  options: ConsumeOptions & Partial<TombstonesOption>,
): Promise<void> {
  const { identity, form } = parts
  const { stream } = form
  const { host, closing, report } = identity.context
  if (typeof handler !== 'function')
    throw invalidArgument('consume() expects a function as its first argument: async (event) => { ... }')
  checkOptions('consume()', options, {
    attempts: true,
    deadLetter: true,
    until: true,
    tombstones: true,
    signal: true,
  })
  const { attempts = ATTEMPTS, until, tombstones, signal } = options
  if (attempts !== Infinity && !(Number.isInteger(attempts) && attempts >= 1))
    throw invalidArgument(`attempts must be a positive integer or Infinity, not ${attempts}`)
  const target = options.deadLetter === undefined ? undefined : parseSpelledName(options.deadLetter)
  const deadLetter = target === undefined ? '' : scopedName(target.scope, target.stream)
  if (deadLetter === stream)
    throw invalidArgument(
      `deadLetter must be another stream than ${stream}, or failed events would loop forever`,
    )

  /** The event that the loop waits for. An operator's skip ends that wait. */
  let current: { readonly event: Event<Undecoded>; abandon(outcome: undefined): void } | undefined
  const onSkipped = (): void => {
    current?.abandon(undefined)
    current = undefined
  }

  async function handle(event: Event<Undecoded>): Promise<Failure | undefined> {
    const { value: stored, headers, time, deleted, raw, pointer, ack } = event
    if (stored?.error !== undefined) return { error: stored.error, key: undefined }
    const prefix = raw.headers.findLast(({ name }) => name === form.values.prefixHeader)?.value
    let backoff: Backoff | undefined
    for (let attempt = 1; ; attempt++) {
      if (event !== current?.event) return undefined
      let value: T
      try {
        // Each attempt decodes its own copy, because the handler may modify the value.
        const bytes = stored && Buffer.concat(prefix ? [prefix, stored.bytes] : [stored.bytes])
        value = bytes === null ? (null as T) : form.values.decode(bytes, 0, bytes.length)
      } catch (error) {
        if (isUnusableSchema(error)) throw error
        return { error: decodeFailed(stream, pointer, error), key: undefined }
      }
      const key = event.key ?? (deleted ? undefined : keyOfValue(form, value))
      try {
        await handler({ value, key, headers, time, deleted, raw, stream: event.stream, pointer, ack })
        return undefined
      } catch (error) {
        // A handler that fails because of a shutdown says nothing about its event.
        throwIfAborted([signal, closing])
        if (attempt >= attempts) return { error, key }
      }
      backoff ??= new Backoff(host, BETWEEN_ATTEMPTS)
      await backoff.wait(signal, closing)
    }
  }

  const values = { ...valueForm(stream, { codec: UNDECODED }), prepareBatch: form.values.prepareBatch }
  const undecoded: EventForm<Undecoded> = {
    stream,
    values,
    keyOf: null,
    onMalformed: (bytes, error) => ({ bytes, error }),
  }
  let letters: DeadLetters | undefined
  for await (const event of parts.read(undecoded, { until, tombstones, signal }, { onSkipped })) {
    const failure = await new Promise<Failure | undefined>((resolve, reject) => {
      current = { event, abandon: resolve }
      handle(event).then(resolve, reject)
    })
    if (failure === undefined) continue
    const { error } = failure
    // The dead letters may be a member of the set, where a failed event would loop forever.
    if (target === undefined || event.stream === deadLetter) throw error
    letters ??= parts.openOther(target, await deadLetterPolicy(identity, { signal }))
    const { value, raw, time } = event
    const kept = { key: raw.key ?? failure.key ?? null, headers: raw.headers, time, signal }
    await (value === null ? letters.remove(kept.key, kept) : letters.write(value.bytes, kept))
    report({
      kind: 'event-dead-lettered',
      stream,
      group: identity.name,
      pointer: event.pointer,
      deadLetter,
      error,
    })
  }
}

/** The dead letters of a plain stream stay plain, so that the same programs can read both. An alias or a set can mix kinds. */
async function deadLetterPolicy({ metadata }: GroupIdentity, wait: Wait): Promise<StreamPolicy> {
  const isPlain =
    (await resolve(metadata, wait)).kind === 'stream' && (await metadata.config(wait)).kind === undefined
  return isPlain ? {} : { metadata: true }
}
