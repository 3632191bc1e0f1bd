/**
 * `node bench/servers/history-heap.ts segments=N`: applies the operations that writing, archiving and evicting 1 TiB at
 * 80 MB/s would log, without the events. Reports `measured` with the `bytes` by which the heap has grown.
 */
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { CONTAINERS_DEFAULT } from '../../packages/millrace/src/segment-store/limits.ts'
import type { Operation } from '../../packages/millrace/src/segment-store/state/operation.ts'
import { ContainerState } from '../../packages/millrace/src/segment-store/state/state.ts'
import { argument, readArguments } from '../clients/workload.ts'

const MIB = 1024 ** 2
const HISTORY_BYTES = 1024 ** 4
const CHUNK_BYTES = 16 * MIB
const BYTES_PER_MS = 80_000
const WRITER = '00000000-0000-0000-0000-000000000001'

setFlagsFromString('--expose-gc')
const collect = runInNewContext('gc') as () => void

function heapBytes(): number {
  collect()
  const { heapUsed, arrayBuffers } = process.memoryUsage()
  return heapUsed + arrayBuffers
}

const count = Number(argument(readArguments(process.argv.slice(2)), 'segments'))
const startMs = Date.now()
const states = Array.from({ length: CONTAINERS_DEFAULT }, () => new ContainerState())
const segments = Array.from({ length: count }, (_, nth) => {
  const [state, id] = [states[nth % states.length]!, nth + 1]
  const apply = (operation: Operation): void =>
    state.apply(operation, { changed: new Set(), released: [], linked: 0 })
  const name = `bench/history/${nth}.#epoch.0`
  apply({ kind: 'create', id, name, type: 'stream', nowMs: startMs, attributes: [] })
  return { segment: id, apply }
})
const before = heapBytes()
for (let offset = 0; offset * count < HISTORY_BYTES; offset += MIB) {
  const [to, nowMs] = [offset + MIB, startMs + Math.round((offset * count) / BYTES_PER_MS)]
  const events = { writerId: WRITER, eventNumber: to / 1024, eventCount: 1024 }
  for (const { segment, apply } of segments) {
    apply({ kind: 'append', segment, offset, length: MIB, nowMs, ...events })
    if (to % CHUNK_BYTES !== 0) continue
    const chunk = { from: to - CHUNK_BYTES, to, term: 1, continues: false, isCut: false, bytes: CHUNK_BYTES }
    apply({ kind: 'archived', segment, chunk })
    apply({ kind: 'evict', segment, offset: to })
  }
}
const bytes = heapBytes() - before
// Using the states keeps them alive until they are measured.
const checkpointBytes = states.reduce((sum, { encodedBytes }) => sum + encodedBytes, 0)
console.log(JSON.stringify({ event: 'measured', bytes, checkpointBytes }))
