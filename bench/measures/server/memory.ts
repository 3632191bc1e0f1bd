/** Checks that `--memory` bounds the memory of a server, under full load and with readers that request data and never read it. */
import { setTimeout } from 'node:timers/promises'
import { usageOf } from '../../../interop/servers/process-usage.ts'
import type { Child } from '../../../scripts/harness/child.ts'
import { toArguments, WORKLOADS } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const MIB = 1024 ** 2
const MEMORY_MIB = 256
const STALLED = 50
const LOAD_MS = 90_000
const LOAD_MS_MAX = 300_000
const START_MS_MAX = 60_000
/** Time for the segments to fill before the readers connect. */
const BEFORE_READERS_MS = 3000
const WATCH_MS = 250

export async function measureMemory(results: Results, options: Options): Promise<void> {
  await using server = await MillraceServer.start({ flags: ['--memory', `${MEMORY_MIB}MiB`] })
  const scope = 'bench'
  const stream = 'memory'
  // The stalled readers speak Pravega's protocol, which a stream with metadata refuses.
  const workload = { ...WORKLOADS.P4.ts, metadata: false }
  const measureMs = Math.max(LOAD_MS, options.measureMs)
  const { checkout } = options
  const spec = {
    ...workload,
    checkout,
    uri: server.uri,
    scope,
    stream,
    warmupMs: BEFORE_READERS_MS,
    measureMs,
  }
  await using load = ownProgram('clients/client.ts', toArguments(spec))
  await load.event('measuring', START_MS_MAX)
  await using readers = stalledReaders(server, { scope, stream, segments: workload.segments })
  await readers.event('stalled', START_MS_MAX)
  const resident: number[] = []
  const watching = load.event('measured', LOAD_MS_MAX)
  let over = false
  void watching
    .finally(() => {
      over = true
    })
    .catch(() => undefined)
  while (!over) {
    resident.push(usageOf([server.child.pid]).residentBytes / MIB)
    await setTimeout(WATCH_MS)
  }
  await watching
  const [connections = 0, replyBytes = 0] = await server.metrics('connections', 'reply_bytes')
  if (connections < STALLED)
    throw new Error(
      `Some of the ${STALLED} stalled readers were disconnected: ${connections} connections are left`,
    )
  const { megabytesPerSecond } = await load.event('result', START_MS_MAX)
  const peakMiB = server.usage().residentBytesPeak / MIB
  await load.finish(START_MS_MAX)
  results.add({
    record: 'figure',
    part: 'memory',
    name: `resident above --memory, P4 with ${STALLED} stalled readers`,
    unit: 'MiB',
    value: peakMiB - MEMORY_MIB,
    megabytesPerSecond,
    connections,
    replyBytes,
    residentMiBMax: Math.max(...resident),
    residentMiBEverySecond: resident
      .filter((_value, index) => index % (1000 / WATCH_MS) === 0)
      .map(Math.round),
  })
}

function stalledReaders(
  server: MillraceServer,
  of: { scope: string; stream: string; segments: number },
): Child {
  const { hostname, port } = new URL(server.segmentStore)
  const segments = Array.from(
    { length: of.segments },
    (_, number) => `${of.scope}/${of.stream}/${number}.#epoch.0`,
  )
  return ownProgram('clients/stall.ts', [hostname, port, `${STALLED}`, ...segments])
}
