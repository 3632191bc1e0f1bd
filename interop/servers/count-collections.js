/**
 * Preloaded into a Node process with `--import`. Counts the garbage collections of its main thread, in a file that process-usage.ts reads.
 * It is JavaScript, so that a built package does not have to load Node's support for TypeScript.
 */
import { openSync, writeSync } from 'node:fs'
import { constants, PerformanceObserver } from 'node:perf_hooks'
import { isMainThread } from 'node:worker_threads'

const KINDS = [
  constants.NODE_PERFORMANCE_GC_MINOR,
  constants.NODE_PERFORMANCE_GC_INCREMENTAL,
  constants.NODE_PERFORMANCE_GC_MAJOR,
]

if (isMainThread) {
  const file = openSync(`${new URL(import.meta.url).searchParams.get('directory')}/${process.pid}`, 'w')
  const counts = new Uint32Array(KINDS.length)
  const save = () => writeSync(file, counts, 0, counts.byteLength, 0)
  save()
  new PerformanceObserver((list) => {
    for (const { detail } of list.getEntries())
      if (KINDS.includes(detail.kind)) counts[KINDS.indexOf(detail.kind)]++
    save()
  }).observe({ type: 'gc' })
}
