/** `group.consume()`: a reader loop with retries and a dead-letter stream. */
import { Backoff, type Pauses, throwIfAborted } from '../../base/concurrency/waiting.ts'
import { scopedName, type StreamName } from '../../protocol/names.ts'
import { codecs } from '../codecs.ts'
import { decodeFailed, invalidArgument } from '../errors.ts'
import { parseSpelledName } from '../metadata/stream-name.ts'
import { checkOptions } from '../options.ts'
import { type Event, type EventForm, keyOfValue } from '../read/events.ts'
import type { Position } from '../read/positions.ts'
import { isUnusableSchema } from '../schema.ts'
import { valueForm } from '../values.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { GroupIdentity } from './state/access.ts'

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
   */
  readonly deadLetter?: string | undefined
  /** Where to stop, as in `group.reader()`. By default the call waits for new events. */
  readonly until?: Position | undefined
}

export interface ConsumeParts<T> {
  readonly identity: GroupIdentity
  readonly form: EventForm<T>
  read(
    form: EventForm<Uint8Array>,
    options: Pick<ConsumeOptions, 'until' | 'signal'>,
  ): AsyncIterable<Event<Uint8Array>>
  /** Appends one event to another stream, and creates that stream if needed. */
  writeTo(stream: StreamName, bytes: Uint8Array, options: Wait & { key: string }): Promise<void>
}

const ATTEMPTS = 5
const BETWEEN_ATTEMPTS: Pauses = { delayMsMin: 100, delayMsMax: 30_000, growth: 2 }

interface Failure {
  readonly error: unknown
  readonly key: string | undefined
}

export async function consume<T>(
  parts: ConsumeParts<T>,
  handler: (event: Event<T>) => unknown,
  options: ConsumeOptions,
): Promise<void> {
  const { identity, form } = parts
  const { stream } = form
  const { host, closing, report } = identity.context
  if (typeof handler !== 'function')
    throw invalidArgument('consume() expects a function as its first argument: async (event) => { ... }')
  checkOptions('consume()', options, { attempts: true, deadLetter: true, until: true, signal: true })
  const { attempts = ATTEMPTS, until, signal } = options
  if (attempts !== Infinity && !(Number.isInteger(attempts) && attempts >= 1))
    throw invalidArgument(`attempts must be a positive integer or Infinity, not ${attempts}`)
  const target = options.deadLetter === undefined ? undefined : parseSpelledName(options.deadLetter)
  const deadLetter = target === undefined ? '' : scopedName(target.scope, target.stream)
  if (deadLetter === stream)
    throw invalidArgument(
      `deadLetter must be another stream than ${stream}, or failed events would loop forever`,
    )

  async function handle(event: Event<Uint8Array>): Promise<Failure | undefined> {
    const { value: bytes, pointer, ack } = event
    let backoff: Backoff | undefined
    for (let attempt = 1; ; attempt++) {
      let value: T
      try {
        // Each attempt decodes its own copy, because the handler may modify the value.
        value = form.values.decode(Buffer.from(bytes), 0, bytes.length)
      } catch (error) {
        if (isUnusableSchema(error)) throw error
        return { error: decodeFailed(stream, pointer, error), key: undefined }
      }
      const key = keyOfValue(form, value)
      try {
        await handler({ value, key, stream: event.stream, pointer, ack })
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

  const values = { ...valueForm(stream, { codec: codecs.bytes }), prepareBatch: form.values.prepareBatch }
  const undecoded = { stream, values, keyOf: null }
  for await (const event of parts.read(undecoded, { until, signal })) {
    const failure = await handle(event)
    if (failure === undefined) continue
    const { error, key = stream } = failure
    // The dead letters may be a member of the set, where a failed event would loop forever.
    if (target === undefined || event.stream === deadLetter) throw error
    await parts.writeTo(target, event.value, { key, signal })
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
