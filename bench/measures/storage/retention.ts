/** Measures how much disk space busy streams with a retention take. */
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { temporaryDirectory } from '../../../interop/servers/directories.ts'
import { toArguments } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const AGE_MS = 60_000
/** By then the streams are at their limit. */
const WARMUP_MS = 75_000
const MEASURE_MS = 60_000
const FULL_MEASURE_MS = 525_000
const LOOK_MS = 500
const MS_MAX = 300_000
const LOAD = { streams: 4, eventBytes: 10_000, perSecond: 10_000, ageMs: AGE_MS, warmupMs: WARMUP_MS }

export async function measureRetention(results: Results, { checkout, full }: Options): Promise<void> {
  using directory = temporaryDirectory('retention')
  await using server = await MillraceServer.start({ checkout, directory: directory.path })
  const measureMs = full ? FULL_MEASURE_MS : MEASURE_MS
  const values = { ...LOAD, checkout, uri: server.uri, measureMs }
  await using client = ownProgram('clients/retained.ts', toArguments(values))
  await client.event('measuring', MS_MAX + WARMUP_MS)
  let diskBytesPeak = 0
  using _ = setInterval(() => {
    diskBytesPeak = Math.max(diskBytesPeak, diskBytesOf(join(directory.path, 'store/log')))
  }, LOOK_MS)
  await client.finish(MS_MAX + measureMs)
  const limitBytes = (LOAD.eventBytes * LOAD.perSecond * AGE_MS) / 1000
  results.figuresOf('retention')(
    'most on the disk above the limit',
    '%',
    (diskBytesPeak / limitBytes - 1) * 100,
  )
}

/** Counts allocated blocks, because the files may be sparse. */
export function diskBytesOf(directory: string): number {
  const sizes = readdirSync(directory).map((name) =>
    statSync(join(directory, name), { throwIfNoEntry: false }),
  )
  return sizes.reduce((sum, stats) => sum + (stats?.blocks ?? 0) * 512, 0)
}
