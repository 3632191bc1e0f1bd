/**
 * `node bench/clients/retained.ts checkout=... uri=... streams=... busy=... eventBytes=... perSecond=... ageMs=... warmupMs=... measureMs=...`:
 * creates streams that keep events for `ageMs`, or for ever with 0, and writes to some of them at a fixed rate. Reports `measuring` and `result`.
 */
import { createHistogram } from 'node:perf_hooks'
import { inParallel } from '../../packages/millrace/src/base/concurrency/queues.ts'
import { tuneCollector } from '../../packages/millrace/src/cli/v8-settings.ts'
import { connectFrom, report, streamOf } from './client.ts'
import { EventSource } from './events.ts'
import { type Latencies, latenciesOf } from './latencies.ts'
import { push, Pusher } from './pace.ts'
import { argument, readArguments } from './workload.ts'

export interface RetainedResult {
  readonly ackMs: Latencies
}

const CREATED_AT_ONCE = 16

tuneCollector()
const args = readArguments(process.argv.slice(2))
const number = (name: string): number => Number(argument(args, name))

await using store = await connectFrom({ checkout: argument(args, 'checkout'), uri: argument(args, 'uri') })
const streams = Array.from({ length: number('streams') }, (_, nth) =>
  streamOf(store, { scope: 'bench', stream: `s${nth}` }, 1),
)
const retention = number('ageMs') === 0 ? {} : { retention: { ageMs: number('ageMs') } }
await inParallel(streams, CREATED_AT_ONCE, async (stream) => {
  await stream.create({ scaling: { segments: 1 }, ...retention })
})
const source = new EventSource({ eventBytes: number('eventBytes'), writer: 0 })
const pushers = streams.slice(0, number('busy')).map((stream) => new Pusher(stream, source))
const ack = createHistogram()
const warmupEndMs = performance.now() + number('warmupMs')
const endMs = warmupEndMs + number('measureMs')
setTimeout(() => report('measuring'), number('warmupMs'))
await push(pushers, {
  perSecond: number('perSecond'),
  times: (nowMs) => (nowMs < warmupEndMs ? undefined : ack),
  over: (nowMs) => nowMs >= endMs,
})
await Promise.all(pushers.map((pusher) => pusher.close()))
report('result', { ackMs: latenciesOf(ack) } satisfies RetainedResult)
