/**
 * The events of all benchmarks, in both languages. Half of the body is random, so that compression can at most halve it.
 *
 *     float64 sequence     number of the event, by writer, from 0
 *     float64 intended     when the event was due, in ms on the clock of the sender
 *     int32 writer, 4 bytes 0
 *     body                 one of 1024 (of fewer for events above 16 KiB), chosen by the sequence
 *
 * All little-endian. The sequence modulo 1000 determines the key, so the sequence alone shows whether an event is missing, repeated or out
 * of order. `Events.java` creates the same bytes.
 */
export const EVENT_BYTES_MIN = 24

export const KEYS = 1000
const BODIES_MAX = 1024
const BODIES_BYTES_MAX = 16 * 1024 * 1024
const SEQUENCE = 0
const INTENDED = 1
const WRITER = 4
const HEADER_BYTES = EVENT_BYTES_MIN
const FILLER = 0x61

const KEY_NAMES: readonly string[] = Array.from({ length: KEYS }, (_, key) => `key-${key}`)

/** Finds the routing key of an event. Each of up to 100 writers has its own part of the 1000 keys. Their number divides 1000. */
export function keysOf(writers: number): (event: Uint8Array) => string {
  const each = KEYS / writers
  return (event) => KEY_NAMES[writerOf(event) * each + (sequenceOf(event) % each)]!
}

/** Like `keysOf`, for writers that each have their own stream and use all keys. */
export function anyKeyOf(event: Uint8Array): string {
  return KEY_NAMES[sequenceOf(event) % KEYS]!
}

/** Turns an event into that of another writer with the same sequence. */
export function setWriter(event: Buffer, writer: number): Buffer {
  event[WRITER * 4] = writer
  return event
}

/** Creates the events of a writer. Events with the same body share one buffer. */
export class EventSource {
  readonly #events: readonly Buffer[]
  readonly #doubles: Float64Array
  readonly #doublesPerEvent: number
  #next = 0

  constructor(options: { eventBytes: number; writer: number }) {
    const { eventBytes, writer } = options
    const stride = Math.ceil(eventBytes / 8) * 8
    const bodies = bodiesOf(eventBytes)
    const memory = Buffer.from(new ArrayBuffer(stride * bodies.length))
    this.#doubles = new Float64Array(memory.buffer)
    this.#doublesPerEvent = stride / 8
    this.#events = bodies.map((body, index) => {
      const event = memory.subarray(index * stride, index * stride + eventBytes)
      event.writeInt32LE(writer, WRITER * 4)
      body.copy(event, HEADER_BYTES)
      return event
    })
  }

  /** The number of events so far. */
  get made(): number {
    return this.#next
  }

  next(intendedMs: number): Buffer {
    const sequence = this.#next++
    const index = sequence % this.#events.length
    const at = index * this.#doublesPerEvent
    this.#doubles[at + SEQUENCE] = sequence
    this.#doubles[at + INTENDED] = intendedMs
    return this.#events[index]!
  }
}

export function intendedMsOf(event: Uint8Array): number {
  return doubleAt(event, INTENDED * 8)
}

export function writerOf(event: Uint8Array): number {
  return event[WRITER * 4]!
}

function sequenceOf(event: Uint8Array): number {
  return doubleAt(event, SEQUENCE * 8)
}

const scratch = new Float64Array(1)
const scratchBytes = new Uint8Array(scratch.buffer)

/** Copies the bytes: events are not aligned, and a DataView would cost an object for each event. */
function doubleAt(event: Uint8Array, at: number): number {
  for (let index = 0; index < 8; index++) scratchBytes[index] = event[at + index]!
  return scratch[0]!
}

/** Checks the events of a stream: each must come once, unchanged, and in order for its key. */
export class EventChecker {
  readonly #bodies: readonly Buffer[]
  readonly #eventBytes: number
  /** The next sequence, by writer and key. */
  readonly #expected: Float64Array[] = []
  #problem: string | undefined
  #seen = 0

  constructor(eventBytes: number) {
    this.#eventBytes = eventBytes
    this.#bodies = bodiesOf(eventBytes)
  }

  get seen(): number {
    return this.#seen
  }

  /** The first problem. */
  get problem(): string | undefined {
    return this.#problem
  }

  see(event: Buffer): void {
    this.#seen++
    if (event.length !== this.#eventBytes) return this.#note(`an event has ${event.length} bytes`)
    const sequence = sequenceOf(event)
    const writer = event.readInt32LE(WRITER * 4)
    this.#expected[writer] ??= Float64Array.from({ length: KEYS }, (_, key) => key)
    const expected = this.#expected[writer]
    const key = sequence % KEYS
    if (sequence !== expected[key])
      return this.#note(`event ${sequence} of writer ${writer} came where ${expected[key]} belongs`)
    expected[key] = sequence + KEYS
    if (event.compare(this.#bodies[sequence % this.#bodies.length]!, 0, undefined, HEADER_BYTES) !== 0)
      this.#note(`event ${sequence} of writer ${writer} has other bytes than were sent`)
  }

  /** To be called at the end: also checks that no acknowledged event is missing. Returns the first problem. */
  finish(acknowledged: readonly number[]): string | undefined {
    acknowledged.forEach((count, writer) => {
      for (let key = 0; key < KEYS; key++) {
        const next = this.#expected[writer]?.[key] ?? key
        if (next < count) this.#note(`event ${next} of writer ${writer} was acknowledged and is not there`)
      }
    })
    return this.#problem
  }

  #note(problem: string): void {
    this.#problem ??= problem
  }
}

const bodiesBySize = new Map<number, readonly Buffer[]>()

/** The parts of the events after the header, the same for all writers and readers. */
function bodiesOf(eventBytes: number): readonly Buffer[] {
  let bodies = bodiesBySize.get(eventBytes)
  if (bodies === undefined) {
    bodies = makeBodies(eventBytes)
    bodiesBySize.set(eventBytes, bodies)
  }
  return bodies
}

function makeBodies(eventBytes: number): readonly Buffer[] {
  const length = eventBytes - HEADER_BYTES
  const count = Math.min(BODIES_MAX, Math.floor(BODIES_BYTES_MAX / eventBytes))
  return Array.from({ length: count }, (_, index) => {
    const body = Buffer.alloc(length, FILLER)
    let state = (index + 1) * 0x9e3779b1
    for (let at = 0; at < length >> 1; at++) {
      state ^= state << 13
      state ^= state >>> 17
      state ^= state << 5
      body[at] = state & 0xff
    }
    return body
  })
}
