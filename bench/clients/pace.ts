/** Writes events at a fixed rate. */
import type { RecordableHistogram } from 'node:perf_hooks'
import { setImmediate, setTimeout } from 'node:timers/promises'
import type { Stream, Writer } from 'millrace'
import { EventSource } from './events.ts'
import { recordMs } from './latencies.ts'

const TICK_MS = 1
/** The cost of a flush grows with the number of flushes in flight. */
const FLUSHES_MAX = 16

export interface Pace {
  readonly perSecond: number
  /** Called in each tick. Returns where to record the latencies of its events, if they count. */
  times(nowMs: number): RecordableHistogram | undefined
  over(nowMs: number): boolean
}

/** Writes the events of one source to one stream. */
export class Pusher {
  readonly source: EventSource
  readonly writer: Writer<Buffer>
  readonly #flushes = new Set<Promise<void>>()
  /** Events whose latency the next flush tells, by when they were due. */
  #noted: { readonly dueMs: number; readonly times: RecordableHistogram }[] = []

  constructor(stream: Stream<Buffer>, source: EventSource) {
    this.source = source
    this.writer = stream.writer()
  }

  /** Writes the first events, for which the writer has to find the segments of their keys. */
  async open(events: number): Promise<void> {
    for (let left = events; left > 0; left--) void this.writer.push(this.source.next(0))
    await this.writer.flush()
  }

  /** Records the time until all events so far are acknowledged. */
  note(dueMs: number, times: RecordableHistogram): void {
    this.#noted.push({ dueMs, times })
    this.#flush()
  }

  async close(): Promise<void> {
    while (this.#flushes.size > 0) await Promise.all(this.#flushes)
    await this.writer.close()
  }

  #flush(): void {
    if (this.#noted.length === 0 || this.#flushes.size === FLUSHES_MAX) return
    const noted = this.#noted
    this.#noted = []
    const flush = this.writer.flush().then(() => {
      const nowMs = performance.now()
      for (const { dueMs, times } of noted) recordMs(times, nowMs - dueMs)
      this.#flushes.delete(flush)
      this.#flush()
    })
    this.#flushes.add(flush)
  }
}

/** One for each writer of a stream. */
export function pushersOf(
  stream: Stream<Buffer>,
  { writers, eventBytes }: { readonly writers: number; readonly eventBytes: number },
): readonly Pusher[] {
  return Array.from(
    { length: writers },
    (_, writer) => new Pusher(stream, new EventSource({ eventBytes, writer })),
  )
}

/** The pushers take turns. Each event is due at a fixed time, even if earlier ones are delayed. */
export async function push(pushers: readonly Pusher[], pace: Pace): Promise<void> {
  const perMs = pace.perSecond / 1000
  const turn = (index: number): Pusher => pushers[index % pushers.length]!
  const begin = performance.now()
  const dueMs = (index: number): number => begin + index / perMs
  let made = 0
  for (let now = begin; !pace.over(now); now = performance.now()) {
    const times = pace.times(now)
    const first = made
    for (const end = Math.floor((now - begin) * perMs); made < end; made++) {
      const { source, writer } = turn(made)
      const room = writer.push(source.next(dueMs(made)))
      if (room !== undefined) await room
    }
    // All events of a pusher in this tick get the latency of its first one, which was due earliest.
    const noted = Math.min(made, first + pushers.length)
    if (times !== undefined)
      for (let index = first; index < noted; index++) turn(index).note(dueMs(index), times)
    if (performance.now() - now < TICK_MS) await setTimeout(TICK_MS)
    else await setImmediate()
  }
}
