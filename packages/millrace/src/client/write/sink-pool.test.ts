import { ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { SimRandom } from '../../testing/sim/sim-random.ts'
import { Completion } from './completion.ts'
import { EventQueue } from './event-queue.ts'
import { EventSink } from './event-sink.ts'
import { SinkPool } from './sink-pool.ts'
import { SlabPool } from './slabs.ts'

test('sink pool: keeps one writer identity per stream while cycling through thousands of streams', () => {
  const pool = new SinkPool(new SimRandom('1'))
  const queue = new EventQueue(new SlabPool())
  const sources = new Map<string, string>()
  let made = 0
  for (let round = 0; round < 2; round++) {
    for (let stream = 0; stream < 2000; stream++) {
      const name = `shop/customer-${stream}`
      pool.get(name, (source) => {
        made++
        strictEqual(source.name, sources.get(name) ?? source.name)
        sources.set(name, source.name)
        return new EventSink({ bytesMax: 1, queueOf: () => queue, onClose: () => undefined })
      })
    }
  }
  ok(made > 2000, `${made} sinks`)
  strictEqual(new Set(sources.values()).size, 2000)
})

test('sink pool: shrinks after a burst, and keeps the sinks that are busy or in use', () => {
  const pool = new SinkPool(new SimRandom('1'))
  const queue = new EventQueue(new SlabPool())
  let open = 0
  const sinkOf = (name: string): EventSink =>
    pool.get(name, () => {
      open++
      return new EventSink({ bytesMax: 1, queueOf: () => queue, onClose: () => open-- })
    })
  const [busy, used, ...rest] = Array.from({ length: 3000 }, (_, nth) => {
    const sink = sinkOf(`burst-${nth}`)
    sink.pushText('a', 0, new Completion())
    return sink
  })
  for (const sink of [used!, ...rest]) sink.free(sink.bytes)
  for (let nth = 0; nth < 2000; nth++) {
    strictEqual(sinkOf('burst-1'), used)
    sinkOf(`later-${nth}`)
  }
  strictEqual(open, 1000)
  ok(!busy!.closed)
})
