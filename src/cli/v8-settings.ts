/** Adjusts V8 and Node to a process that has a small heap, creates much garbage, and is busy from its start. */
import { getHeapStatistics, setFlagsFromString as setV8Flags } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { saveCode } from './code-cache.ts'

/**
 * By default V8 starts to mark the whole heap when the space below its limit is smaller than the young generation. In a heap of
 * 20 MB that is always so, and one collection follows another: at 50 MB/s of events there were 89 in 17 s, of 7 ms each. With
 * these flags the heap may grow to four times its size after a collection, and marking starts when half of that space is used: 3
 * or 4 collections in the same time.
 */
export function tuneCollector(): void {
  setFlagsFromString('--heap-growing-percent=300')
  setFlagsFromString('--incremental-marking-soft-trigger=50')
  setFlagsFromString('--incremental-marking-hard-trigger=90')
}

/**
 * V8 doubles the young generation when enough objects survive, as nearly all do while modules load. It would reach
 * 32 MiB, which most workloads do not need. Returns a function that allows growth again.
 */
export function keepYoungGenerationSmall(): () => void {
  setFlagsFromString('--semi-space-growth-factor=1')
  return () => setFlagsFromString('--semi-space-growth-factor=2')
}

/**
 * Much server code runs only once per fsync, so it stays unoptimized just when clients catch up after a restart. This
 * flag starts Maglev four times sooner. TurboFan keeps its default: sooner slowed stream creation, and later kept a
 * busy server slow for longer. Call this after startup, which does not benefit.
 */
export function tuneCompilers(): void {
  setFlagsFromString('--invocation-count-for-maglev=100')
}

/**
 * During a backlog, requests outlive young collections. V8 then allocates all later ones in the old generation, where they keep their
 * data alive. At 20,000 appends a second, that causes a full collection every 5 s. Call this after startup, whose objects do last.
 */
export function stopPretenuring(): void {
  setFlagsFromString('--no-allocation-site-pretenuring')
}

/**
 * A small buffer keeps Node's whole pool slab alive, up to 64 KiB, and clients control how long a reply lives. With a
 * small slab, a reply retains little more memory than it is charged for.
 */
export function shrinkBufferPool(): void {
  Buffer.poolSize = 1024
}

/** Event loop utilization up to which the process counts as idle. */
const QUIET_SHARE_MAX = 0.25

/**
 * Forces a collection of startup garbage (11 of 93 MiB), which V8 would otherwise keep for a long time. It takes about
 * 25 ms, so a busy process skips it: clients would wait, and the memory would be needed again immediately.
 */
export function releaseStartupMemory({ utilization }: { readonly utilization: number }): void {
  if (utilization <= QUIET_SHARE_MAX) collectAndRelease()
}

/** The heap must have shrunk by this much, and must be small enough for a short pause. */
const RELEASE = { checkMs: 250, shrunkBytes: 96 * 2 ** 20, usedBytesMax: 160 * 2 ** 20 }

/**
 * After a burst of small objects, V8 keeps their pages while the process is busy. Buffers and long strings cannot use
 * them, so the peaks of different requests add up. This releases the pages once the process has outgrown the limit of
 * its heap, which is a sign that the limit of its container is near.
 */
export function releaseMemoryAfterBursts(): void {
  let peakBytes = 0
  setInterval(() => {
    const { total_heap_size: total, used_heap_size: used, heap_size_limit: limit } = getHeapStatistics()
    peakBytes = Math.max(peakBytes, total)
    if (peakBytes - total < RELEASE.shrunkBytes || used > RELEASE.usedBytesMax) return
    // In KiB. Unlike `memoryUsage`, it needs no file descriptor.
    if (process.resourceUsage().maxRSS * 1024 < limit) return
    collectAndRelease()
    peakBytes = 0
  }, RELEASE.checkMs).unref()
}

function collectAndRelease(): void {
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as (options: { type: 'major'; flavor: 'last-resort' }) => void
  collect({ type: 'major', flavor: 'last-resort' })
}

/** V8 rejects cached code that was made under other flags, so the code that has been loaded so far can be saved only now. */
function setFlagsFromString(flags: string): void {
  saveCode()
  setV8Flags(flags)
}
