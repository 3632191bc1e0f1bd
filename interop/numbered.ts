/** The events of `Numbered.java`: each contains its writer, key and sequence number, which determine the remaining bytes. */
import assert from 'node:assert/strict'
import type { Store, Stream } from 'millrace'

export interface NumberedEvent {
  readonly writer: number
  readonly key: number
  readonly sequence: number
}

export interface SizedEvent extends NumberedEvent {
  readonly bytes: number
}

/** The minimum when the stream scales. */
const SEGMENTS = 2
const HEADER_BYTES = 16

export function encodeNumbered({ writer, key, sequence }: NumberedEvent, bytes: number): Buffer {
  const event = Buffer.alloc(Math.max(bytes, HEADER_BYTES))
  event.writeInt32BE(writer, 0)
  event.writeInt32BE(key, 4)
  event.writeBigInt64BE(BigInt(sequence), 8)
  let state = (Math.imul(writer, 31) + Math.imul(key, 17) + sequence) | 0
  for (let i = HEADER_BYTES; i < event.length; i++) {
    state = (Math.imul(state, 1664525) + 1013904223) | 0
    event[i] = state >>> 24
  }
  return event
}

/** Throws if the bytes are not such an event. */
export function decodeNumbered(bytes: Uint8Array): NumberedEvent {
  const event = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const header = {
    writer: event.readInt32BE(0),
    key: event.readInt32BE(4),
    sequence: Number(event.readBigInt64BE(8)),
  }
  if (!encodeNumbered(header, event.length).equals(event))
    throw new Error(`Event ${header.sequence} of writer ${header.writer} is changed`)
  return header
}

export function keyName(key: number): string {
  return `key-${key}`
}

export function sizedStream(store: Store, name: string): Stream<SizedEvent> {
  return store.stream<SizedEvent>(name, {
    key: ({ key }) => keyName(key),
    create: { scaling: { segments: SEGMENTS } },
    codec: {
      encode: (event) => encodeNumbered(event, event.bytes),
      decode: (bytes) => ({ ...decodeNumbered(bytes), bytes: bytes.length }),
    },
  })
}

export function nameOf({ writer, key, sequence }: NumberedEvent): string {
  return `${writer} ${key} ${sequence}`
}

/** The inverse of `nameOf`. */
export function parseName(name: string): NumberedEvent {
  const [writer, key, sequence] = name.split(' ').map(Number) as [number, number, number]
  return { writer, key, sequence }
}

/** Sorted, to compare which events two lists have. */
export function namesOf(events: readonly NumberedEvent[]): string[] {
  return events.map(nameOf).toSorted()
}

/** Asserts that the sequence numbers of each writer and key rise, so no event occurs twice. Events may be missing. */
export function assertInOrder(events: readonly NumberedEvent[]): void {
  const last = new Map<string, number>()
  for (const event of events) {
    const before = last.get(`${event.writer} ${event.key}`) ?? -1
    if (!(event.sequence > before)) assert.fail(`The event '${nameOf(event)}' came after event ${before}`)
    last.set(`${event.writer} ${event.key}`, event.sequence)
  }
}

/** Asserts that these writers made all `count` events, and that each writer and key counts up from 0 without a gap. */
export function assertComplete(
  events: readonly NumberedEvent[],
  writers: readonly number[],
  count: number,
): void {
  const next = new Map<string, number>()
  for (const { writer, key, sequence } of events) {
    assert(writers.includes(writer), `An event of writer ${writer} was delivered`)
    const due = next.get(`${writer} ${key}`) ?? 0
    assert.equal(sequence, due, `Writer ${writer}, key ${key}: got event ${sequence} instead of ${due}`)
    next.set(`${writer} ${key}`, due + 1)
  }
  assert.equal(events.length, count)
}
