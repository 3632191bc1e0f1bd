/** Measures the cost of retention against the same load without it: on a few busy streams, and on thousands of idle ones. */
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import type { RetainedResult } from '../../clients/retained.ts'
import { toArguments } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import type { Results } from '../../results.ts'
import { temporaryDirectory } from '../../servers/directories.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const AGE_MS = 60_000
/** By then the streams are at their limit. */
const WARMUP_MS = 75_000
const MEASURE_MS = 60_000
const FULL_MEASURE_MS = 525_000
const LOOK_MS = 500
const MS_MAX = 300_000
const FAST = { streams: 4, busy: 4, eventBytes: 10_000, perSecond: 10_000 }
const MANY = { streams: 10_000, busy: 100, eventBytes: 1000, perSecond: 100 }

export async function measureRetention(results: Results, { checkout, full }: Options): Promise<void> {
  const figure = results.figuresOf('retention')
  const without = { checkout, ageMs: 0, measureMs: MEASURE_MS }
  const kept = { ...without, ageMs: AGE_MS }
  const fast = await run({ ...FAST, ...kept, measureMs: full ? FULL_MEASURE_MS : MEASURE_MS })
  const limitBytes = (FAST.eventBytes * FAST.perSecond * AGE_MS) / 1000
  figure('most on the disk above the limit', '%', (fast.diskBytesPeak / limitBytes - 1) * 100)
  const { ackMs } = await run({ ...FAST, ...without })
  const times = { ackMs: fast.ackMs, ackWithoutMs: ackMs }
  figure('acknowledged p99 to that without', '', fast.ackMs.p99 / ackMs.p99, times)
  const [many, manyWithout] = [await run({ ...MANY, ...kept }), await run({ ...MANY, ...without })]
  figure('of a core for 10,000 streams, above that without', '%', (many.cores - manyWithout.cores) * 100, {
    coresWithout: manyWithout.cores,
  })
}

type Load = typeof FAST & { readonly checkout: string; readonly ageMs: number; readonly measureMs: number }

async function run(load: Load): Promise<RetainedResult & { diskBytesPeak: number; cores: number }> {
  using directory = temporaryDirectory('retention')
  await using server = await MillraceServer.start({ checkout: load.checkout, directory: directory.path })
  const values = { ...load, uri: server.uri, warmupMs: WARMUP_MS }
  await using client = ownProgram('clients/retained.ts', toArguments(values))
  await client.event('measuring', MS_MAX + WARMUP_MS)
  const before = server.usage()
  let diskBytesPeak = 0
  const look = (): void => {
    diskBytesPeak = Math.max(diskBytesPeak, diskBytesOf(join(directory.path, 'store/log')))
  }
  using _ = setInterval(look, LOOK_MS)
  const { ackMs } = (await client.event('result', MS_MAX + load.measureMs)) as unknown as RetainedResult
  const cores = (server.usage().cpuSeconds - before.cpuSeconds) / (load.measureMs / 1000)
  await client.finish(MS_MAX)
  return { ackMs, diskBytesPeak, cores }
}

/** Counts allocated blocks, because the files may be sparse. */
export function diskBytesOf(directory: string): number {
  const sizes = readdirSync(directory).map((name) =>
    statSync(join(directory, name), { throwIfNoEntry: false }),
  )
  return sizes.reduce((sum, stats) => sum + (stats?.blocks ?? 0) * 512, 0)
}
