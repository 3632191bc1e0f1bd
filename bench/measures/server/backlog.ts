/** P9: a catch-up read of 1 GiB from disk, concurrent with a writer. */
import { temporaryDirectory } from '../../../interop/servers/directories.ts'
import type { DrainResult } from '../../clients/drain.ts'
import { toArguments } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import type { Results } from '../../results.ts'
import { dropPageCache } from '../../servers/machine.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { check, fill } from '../runs.ts'

const SCOPE = 'bench'
const STREAM = 'backlog'
const EVENT_BYTES = 1024
const WRITTEN_BYTES_PER_SECOND = 50e6
const MS_MAX = 300_000

export async function measureBacklog(results: Results, options: Options): Promise<void> {
  const { checkout, warmupMs } = options
  using temporary = temporaryDirectory('backlog')
  const directory = temporary.path
  await using before = await MillraceServer.start({ checkout, directory })
  const where = { checkout, scope: SCOPE, stream: STREAM, eventBytes: EVENT_BYTES }
  const backlog = await fill({ ...where, uri: before.uri })
  await before.stop()
  await using server = await MillraceServer.start({ checkout, directory })
  // Recovery has read the log into the page cache.
  const cold = dropPageCache()
  const { uri } = server
  const perSecond = WRITTEN_BYTES_PER_SECOND / EVENT_BYTES
  const values = { ...where, uri, backlog, perSecond, warmupMs }
  await using client = ownProgram('clients/drain.ts', toArguments(values))
  const result = (await client.event('result', MS_MAX + warmupMs)) as unknown as DrainResult
  await client.finish(MS_MAX)
  const { problem } = await check({ ...where, uri }, [backlog, result.written])
  if (problem !== undefined) throw new Error(`The backlog failed verification: ${problem}`)
  const figure = results.figuresOf('P9')
  figure('backlog read', 'MB/s', (backlog * EVENT_BYTES) / 1e3 / result.drainMs, { cold })
}
