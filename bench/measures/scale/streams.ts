/** Thousands of streams: creating them and restarting the server (P7), and the cost of a write. */
import { temporaryDirectory } from '../../../interop/servers/directories.ts'
import { latency } from '../../activity.ts'
import type { ManyStreamsResult } from '../../clients/many-streams.ts'
import { toArguments } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import type { Figure, Results } from '../../results.ts'
import { dropPageCache } from '../../servers/machine.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { check, inPairs, untilMeasured } from '../runs.ts'

const STREAMS = 2000
const AT_ONCE = 16
const EVENT_BYTES = 1024
const SCOPE = 'bench'
const MS_MAX = 300_000
const COMPARED = { few: 500, many: 20_000 }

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

export async function measureManyStreams(results: Results, options: Options): Promise<void> {
  const figure = results.figuresOf('many-streams')
  const many = Math.min(COMPARED.many, options.streams)
  const pairs = await inPairs(options, [many, COMPARED.few], (streams) =>
    costOfWrite(figure, streams, options),
  )
  const ratios = pairs.map(([withMany, withFew]) => withMany / withFew)
  figure(`CPU time of a write with ${many.toLocaleString('en')} streams, to ${COMPARED.few}`, '', ratios)
}

/** In microseconds, of client and server together. */
async function costOfWrite(figure: Figure, streams: number, options: Options): Promise<number> {
  await using server = await MillraceServer.start({ checkout: options.checkout })
  // By default, each of the many streams gets one write in the measured time.
  const [warmupMs, measureMs] = [2 * options.warmupMs, 2 * options.measureMs]
  await using client = ownProgram(
    'clients/round-robin.ts',
    toArguments({ uri: server.uri, streams, warmupMs, measureMs }),
  )
  await client.event('measuring', MS_MAX + warmupMs)
  const activity = await untilMeasured(server, client, measureMs)
  const { writes } = await client.event('result', MS_MAX)
  await client.finish(MS_MAX)
  const microseconds = (1e6 * (activity.server!.cpuSeconds + activity.client!.cpuSeconds)) / Number(writes)
  figure(`CPU time of a write with ${streams.toLocaleString('en')} streams`, 'µs', microseconds, { activity })
  return microseconds
}
