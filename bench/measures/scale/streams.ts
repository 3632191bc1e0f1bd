/** P7: creates thousands of streams, writes to all of them, and restarts the server. */
import { latency } from '../../activity.ts'
import type { ManyStreamsResult } from '../../clients/many-streams.ts'
import { toArguments } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import type { Results } from '../../results.ts'
import { temporaryDirectory } from '../../servers/directories.ts'
import { dropPageCache } from '../../servers/machine.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { check, untilMeasured } from '../runs.ts'

const STREAMS = 2000
const AT_ONCE = 16
const EVENT_BYTES = 1024
const SCOPE = 'bench'
const MS_MAX = 300_000

export async function measureStreams(results: Results, options: Options): Promise<void> {
  const { checkout, warmupMs, measureMs } = options
  using temporary = temporaryDirectory('streams')
  const directory = temporary.path
  const streams = Array.from({ length: STREAMS }, (_, number) => `s${number}`).join(',')
  await using before = await MillraceServer.start({ checkout, directory })
  const values = {
    checkout,
    uri: before.uri,
    scope: SCOPE,
    streams,
    eventBytes: EVENT_BYTES,
    atOnce: AT_ONCE,
  }
  await using client = ownProgram('clients/many-streams.ts', toArguments({ ...values, warmupMs, measureMs }))
  await client.event('measuring', MS_MAX + warmupMs)
  const activity = await untilMeasured(before, client, measureMs)
  const result = (await client.event('result', MS_MAX)) as unknown as ManyStreamsResult
  await client.finish(MS_MAX)
  await before.kill()
  const cold = dropPageCache()
  await using server = await MillraceServer.start({ checkout, directory })
  const { problem } = await check(
    { checkout, uri: server.uri, scope: SCOPE, stream: streams, eventBytes: EVENT_BYTES },
    result.acknowledged,
  )
  if (problem !== undefined) throw new Error(`Verification failed after the restart: ${problem}`)
  const figure = results.figuresOf('P7')
  const { createdPerSecond, ackMs } = result
  figure('created', '/s', createdPerSecond)
  figure('acknowledged p99', 'ms', latency(ackMs.p99, activity), { ackMs, activity })
  figure('ready with 2,000 streams', 'ms', server.readyMs, { cold })
}
