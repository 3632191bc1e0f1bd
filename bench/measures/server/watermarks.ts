/** Measures how long a watermark takes to reach each kind of reader after the last writer has passed it. */
import { needJava } from '../../../interop/java.ts'
import { watermarkScene } from '../../../interop/pravega/watermarks.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const TIMES = 5

export async function measureWatermarks(results: Results, { checkout }: Options): Promise<void> {
  await needJava()
  await using server = await MillraceServer.start({ checkout })
  await watermarkScene(server.uri, async ({ times, until }) => {
    await using fast = times.writer()
    await using slow = times.writer()
    const delays = new Map(Object.keys(until).map((reader) => [reader, [] as number[]]))
    // The first round also waits for the readers to start, and is not counted.
    for (let time = 1; time <= TIMES + 1; time++) {
      for (let event = 0; event < 20; event++) await fast.push(time + 1)
      await fast.flush()
      for (let event = 0; event < 20; event++) await slow.push(time)
      const passedMs = performance.now()
      await Promise.all(
        Object.entries(until).map(async ([reader, reach]) => {
          await reach(time)
          if (time > 1) delays.get(reader)!.push(performance.now() - passedMs)
        }),
      )
    }
    for (const [reader, values] of delays) {
      const name = `longest delay of a watermark, ${reader} reader`
      results.add({
        record: 'figure',
        part: 'watermarks',
        name,
        unit: 'ms',
        value: Math.max(...values),
        values,
      })
    }
  })
}
