import { notStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { setTimeout } from 'node:timers/promises'
import { test } from 'node:test'
import { GCProfiler, getHeapSpaceStatistics } from 'node:v8'
import {
  releaseStartupMemory,
  keepYoungGenerationSmall,
  shrinkBufferPool,
  tuneCollector,
} from './v8-settings.ts'

test('v8 settings: the young generation grows only once allowed', () => {
  const kept: object[] = []
  const bytesAfterKeeping = (): number => {
    for (let number = 0; number < 1_000_000; number++) kept.push({ number })
    return getHeapSpaceStatistics().find(({ space_name: name }) => name === 'new_space')!.space_size
  }
  const letGrow = keepYoungGenerationSmall()
  const small = bytesAfterKeeping()
  letGrow()
  const grown = bytesAfterKeeping()
  ok(small <= 16 * 1024 ** 2 && grown > small, `It has ${small} bytes, then ${grown}`)
})

test('v8 settings: releasing startup memory collects garbage immediately', async () => {
  tuneCollector()
  const held = { bytes: Buffer.alloc(1000) }
  const [dropped, kept] = [new WeakRef({ bytes: Buffer.alloc(1000) }), new WeakRef(held)]
  // A weak reference keeps its target alive until the end of the current job.
  await setTimeout(1)
  releaseStartupMemory({ utilization: 0.01 })
  strictEqual(dropped.deref(), undefined)
  notStrictEqual(kept.deref(), undefined)
  strictEqual(held.bytes.length, 1000)
})

test('v8 settings: a busy process skips the collection', () => {
  const profiler = new GCProfiler()
  profiler.start()
  releaseStartupMemory({ utilization: 0.6 })
  ok(profiler.stop().statistics.every(({ gcType }) => gcType !== 'MarkSweepCompact'))
})

test('v8 settings: a small buffer retains little more than its own size', () => {
  shrinkBufferPool()
  // The pool in use is still a large one.
  const buffers = Array.from({ length: 2000 }, () => Buffer.allocUnsafe(100))
  ok(buffers.at(-1)!.buffer.byteLength < 2000)
})

test('v8 settings: objects of a kind that has outlived collections still begin in the young generation', () => {
  const program = `
    import { getHeapSpaceStatistics } from 'node:v8'
    import { stopPretenuring } from ${JSON.stringify(import.meta.resolve('./v8-settings.ts'))}
    stopPretenuring()
    const oldBytes = () => getHeapSpaceStatistics().find((one) => one.space_name === 'old_space').space_used_size
    const make = (number) => ({ number })
    const backlog = Array.from({ length: 2e6 }, (_, number) => make(number))
    gc({ type: 'minor' })
    gc({ type: 'minor' })
    const before = oldBytes()
    for (let number = 0; number < 5e5; number++) globalThis.last = make(number)
    console.log(oldBytes() - before, backlog.length)`
  const flags = ['--expose-gc', '--max-semi-space-size=1', '--no-incremental-marking', '--input-type=module']
  const grownBytes = Number.parseInt(execFileSync(process.execPath, [...flags, '-e', program]).toString(), 10)
  ok(grownBytes < 2e6, `The old generation has grown by ${grownBytes} bytes`)
})
