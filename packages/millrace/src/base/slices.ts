import type { Clock } from './host.ts'
import { sleep } from './waiting.ts'

const SLICE_MS = 1
/** Ratio of the pause after a slice to the slice. */
const PAUSE_FACTOR = 3
/** Visits between two looks at the clock. */
const LOOK_EVERY = 32

/** Visits many items, about a millisecond at a time, with pauses in which the event loop does everything else. */
export async function visitInSlices<T>(
  clock: Clock,
  items: Iterable<T>,
  visit: (item: T) => void,
): Promise<void> {
  let beganMs = clock.monotonicMs()
  let visits = 0
  for (const item of items) {
    visit(item)
    if (++visits % LOOK_EVERY !== 0) continue
    const tookMs = clock.monotonicMs() - beganMs
    if (tookMs < SLICE_MS) continue
    await sleep(clock, tookMs * PAUSE_FACTOR)
    beganMs = clock.monotonicMs()
  }
}
