/** Measures how much memory a server takes for each segment of a stream. */
import { setTimeout } from 'node:timers/promises'
import { connectFrom } from '../../clients/client.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const SEGMENTS = 1000
/** The memory of a process grows in steps, which are too large to see the segments of a single stream. */
const STREAMS = 5
/** Enough to reach nearly every segment. */
const EVENTS = 5000
const SETTLE_MS = 5000

export async function measureSegments(results: Results, { checkout }: Options): Promise<void> {
  await using server = await MillraceServer.start({ checkout, metrics: false })
  await using store = await connectFrom({ checkout, uri: server.uri })
  const use = async (name: string): Promise<void> => {
    const stream = store.stream<number>(`bench/${name}`, { key: String })
    await stream.create({ scaling: { segments: SEGMENTS } })
    await stream.writeAll(Array.from({ length: EVENTS }, (_, number) => number))
  }
  const settledKiB = async (): Promise<number> => {
    await setTimeout(SETTLE_MS)
    return server.usage().residentBytes / 1024
  }
  // The first stream makes the server load its code and fill its pools.
  await use('segments-before')
  const before = await settledKiB()
  for (let number = 0; number < STREAMS; number++) await use(`segments-${number}`)
  const value = ((await settledKiB()) - before) / (STREAMS * SEGMENTS)
  results.add({ record: 'figure', part: 'P6', name: 'resident for each segment', unit: 'KiB', value })
}
