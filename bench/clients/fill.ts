/**
 * `node bench/clients/fill.ts checkout=... uri=... scope=... stream=... eventBytes=... segments=... events=...`: writes this many events at full
 * speed, and then reports `filled`. With `from=N`, it continues a stream that has the first N of them.
 */
import { connectFrom, report, streamOf } from './client.ts'
import { EventSource } from './events.ts'
import { argument, readArguments } from './workload.ts'

const args = readArguments(process.argv.slice(2))
const need = (name: string): string => argument(args, name)

const events = Number(need('events'))
await using store = await connectFrom({ checkout: need('checkout'), uri: need('uri') })
const stream = streamOf(store, { scope: need('scope'), stream: need('stream') }, Number(need('segments')))
await stream.create({ scaling: { segments: Number(need('segments')) } })
const source = new EventSource({ eventBytes: Number(need('eventBytes')), writer: 0 })
while (source.made < Number(args.get('from') ?? 0)) source.next(0)
const writer = stream.writer()
while (source.made < events) {
  const room = writer.push(source.next(0))
  if (room !== undefined) await room
}
await writer.flush()
report('filled')
