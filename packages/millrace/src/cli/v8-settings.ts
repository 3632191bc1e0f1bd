/** Adjusts V8 and Node to a process that has a small heap, creates much garbage, and is busy from its start. */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'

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
 * V8 doubles the young generation whenever enough has survived in it, and nearly all that a start loads does. It would end at 32 MiB, which most
 * loads do not need. Returns a function that lets it grow again.
 */
export function keepYoungGenerationSmall(): () => void {
  setFlagsFromString('--semi-space-growth-factor=1')
  return () => setFlagsFromString('--semi-space-growth-factor=2')
}

/**
 * Much of a server runs only once for each sync, so it stays unoptimised for long, just when clients catch up after a restart. With this flag V8's
 * quick compiler begins four times sooner. The thorough one is left alone: sooner, it slowed the creation of streams; later, it kept a busy server
 * slower for longer. To be called when the start is over, which has nothing to gain.
 */
export function tuneCompilers(): void {
  setFlagsFromString('--invocation-count-for-maglev=100')
}

/**
 * Node cuts small buffers from a pool, and each keeps all of it, up to 64 KiB, as long as it lives. Clients decide how long a reply does. With a
 * pool of this size, none keeps much more than it counts for.
 */
export function shrinkBufferPool(): void {
  Buffer.poolSize = 1024
}

/** The share of its time that a quiet process works. */
const QUIET_SHARE_MAX = 0.25

/**
 * Frees memory that only the start of the process needed, 11 of 93 MiB; V8 would keep it for long. That takes about 25 ms. A busy process is left
 * alone: its clients would have to wait, for memory that it needs again at once.
 */
export function releaseStartupMemory({ utilization }: { readonly utilization: number }): void {
  if (utilization > QUIET_SHARE_MAX) return
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as (options: { type: 'major'; flavor: 'last-resort' }) => void
  collect({ type: 'major', flavor: 'last-resort' })
}
