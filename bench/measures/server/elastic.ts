/** P11: auto-scaling of a stream under a rising load, and after its end. */
import { latency, summarize } from '../../activity.ts'
import { ownProgram } from '../../program.ts'
import type { ElasticResult } from '../../clients/elastic-client.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { crossingsOf, endMsOf, type Ramp } from '../../clients/ramp.ts'
import type { Results } from '../../results.ts'
import { check } from '../runs.ts'
import { toArguments } from '../../clients/workload.ts'

const RAMP: Ramp = { perSecondFirst: 1000, perSecondLast: 50_000, risesMs: 60_000, staysMs: 10_000 }
/** Target rate per segment, in events per second. */
const TARGET = 5000
const EVENT_BYTES = 1024
const SCOPE = 'bench'
const STREAM = 'elastic'
/** Twice the performance target, so that a missed target has a value. */
const MERGE_MS_MAX = 180_000
/** Time for everything else: the start, and reading and writing at the end. */
const OTHER_MS_MAX = 120_000
/** If the client is later than this at the end, the load was not as planned. */
const BEHIND_MS_MAX = 1000

export async function measureElasticity(results: Results): Promise<void> {
  await using server = await MillraceServer.start({ flags: ['--merge-hold-off', '30s'] })
  const values = {
    uri: server.uri,
    scope: SCOPE,
    stream: STREAM,
    eventBytes: EVENT_BYTES,
    target: TARGET,
    ...RAMP,
    mergeMsMax: MERGE_MS_MAX,
  }
  await using client = ownProgram('clients/elastic-client.ts', toArguments(values))
  const msMax = endMsOf(RAMP) + MERGE_MS_MAX + OTHER_MS_MAX
  const result = (await client.event('result', msMax)) as unknown as ElasticResult
  await client.finish(OTHER_MS_MAX)
  const { acknowledged, behindMs } = result
  const { problem = result.problem } = await check(
    { uri: server.uri, scope: SCOPE, stream: STREAM, eventBytes: EVENT_BYTES },
    acknowledged,
  )
  if (problem !== undefined) throw new Error(`Verification failed after the splits and merges: ${problem}`)
  if (behindMs > BEHIND_MS_MAX)
    throw new Error(`The client was ${behindMs.toFixed(0)} ms behind the ramp in the end`)
  report(results, result)
}

function report(results: Results, { windows, activities, seen, mergedMs, events }: ElasticResult): void {
  const figure = results.figuresOf('P11')
  const crossings = crossingsOf(RAMP, TARGET, seen)
  const latestMs = Math.max(...crossings.map(({ lateMs }) => lateMs))
  figure('split after the load crossed a multiple of the target, the latest', 's', latestMs / 1000, {
    crossings,
    seen,
  })
  figure('segments at the most', '', Math.max(...seen.map(({ segments }) => segments)))
  const p99s = windows.map(({ p99 }, nth) => latency(p99, activities[nth]))
  const worst = summarize(p99s, (values) => Math.max(...values))
  figure('written to read p99 in the worst 5 s', 'ms', worst, { events, windows: p99s })
  if (mergedMs === undefined)
    throw new Error(
      `${MERGE_MS_MAX / 1000} s after the load the stream had ${seen.at(-1)?.segments} segments`,
    )
  figure('merged into one segment after the load', 's', mergedMs / 1000)
}
