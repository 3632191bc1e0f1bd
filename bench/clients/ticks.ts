/** Loads of separate writes every 10 ms, for any client. */
import { createHistogram, type RecordableHistogram } from 'node:perf_hooks'
import { setTimeout } from 'node:timers/promises'
import { EventSource, setWriter } from './events.ts'
import { recordMs } from './latencies.ts'

const TICK_MS = 10
const WRITES_PER_TICK = 2
/** A tick is skipped while this many are not acknowledged, so that a backlog does not turn small writes into batches. */
const TICKS_IN_FLIGHT_MAX = 4
/** Enough keys to reach every segment before the load begins. */
const OPENING_TICKS = 50

/** Writes to one stream. It must copy the event before it returns. */
type Write = (event: Buffer) => Promise<unknown>

interface Phases {
  readonly endMs: number
  start(): void
  measuring(nowMs: number): boolean
  end(): Promise<void>
}

/** The load of `small-writes`: two writes to each stream. `ack` has the time from when a tick was due until all its events were acknowledged. */
export async function runTicks(
  writes: readonly Write[],
  eventBytes: number,
  phases: Phases,
): Promise<{ events: number; seconds: number; ack: RecordableHistogram; acknowledged: number[] }> {
  const source = new EventSource({ eventBytes, writer: 0 })
  const tick = (dueMs: number): Promise<unknown> => {
    const events = Array.from({ length: WRITES_PER_TICK }, () => source.next(dueMs))
    const written: Promise<unknown>[] = []
    writes.forEach((write, writer) => {
      for (const event of events) written.push(write(setWriter(event, writer)))
    })
    return Promise.all(written)
  }
  await Promise.all(Array.from({ length: OPENING_TICKS }, () => tick(0)))
  phases.start()
  const ack = createHistogram()
  const inFlight = new Set<Promise<void>>()
  let beganMs = 0
  for (let nextMs = performance.now(); nextMs < phases.endMs;) {
    const dueMs = nextMs
    const counts = phases.measuring(dueMs)
    if (counts) beganMs ||= dueMs
    if (inFlight.size < TICKS_IN_FLIGHT_MAX) {
      const acknowledged = tick(dueMs).then(() => {
        inFlight.delete(acknowledged)
        if (counts) recordMs(ack, performance.now() - dueMs)
      })
      inFlight.add(acknowledged)
    }
    const nowMs = performance.now()
    nextMs = Math.max(dueMs + TICK_MS, nowMs)
    await setTimeout(Math.ceil(nextMs - nowMs))
  }
  await Promise.all(inFlight)
  const seconds = (performance.now() - beganMs) / 1000
  await phases.end()
  const events = ack.count * WRITES_PER_TICK * writes.length
  return { events, seconds, ack, acknowledged: writes.map(() => source.made) }
}

const STEADY_WRITES_PER_TICK = 10

/** The number of writes that `writeInTicks` makes in this time, if none is slow. */
export function writesIn(ms: number): number {
  return Math.ceil(ms / TICK_MS) * STEADY_WRITES_PER_TICK
}

/** A slow tick delays the next one. Otherwise a backlog would form batches, which make each event cheaper. */
export async function writeInTicks(writes: number, write: () => Promise<unknown>): Promise<void> {
  for (let left = writes; left > 0; left -= STEADY_WRITES_PER_TICK)
    await Promise.all([setTimeout(TICK_MS), ...Array.from({ length: STEADY_WRITES_PER_TICK }, write)])
}
