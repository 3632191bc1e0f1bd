/** Measures what `validate` costs: the load of P4, with events that are a schema's id and 1 KiB of JSON in 24 fields. */
import { codecs, connect } from 'millrace'
import { WORKLOADS } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { type Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const { eventBytes, segments, writers } = WORKLOADS.P4.ts
const MODES = ['off', 'id', 'full'] as const
const FIELDS = Array.from(
  { length: 24 },
  (_, nth) => [`field${nth}`, nth % 2 === 0 ? 1_000_000 + nth : 'x'.repeat(50)] as const,
)
const SCHEMA = {
  type: 'object',
  properties: Object.fromEntries(FIELDS.map(([name, value]) => [name, { type: typeof value }])),
  required: FIELDS.map(([name]) => name),
  additionalProperties: false,
}
const KEYS = Array.from({ length: 1000 }, (_, nth) => ({ key: `key-${nth}` }))

export async function measureSchemas(results: Results, options: Options): Promise<void> {
  const add = results.figuresOf('schemas')
  const rates = { off: [] as number[], id: [] as number[], full: [] as number[] }
  for (let pair = 0; pair < options.pairs; pair++)
    for (const mode of pair % 2 === 0 ? MODES : MODES.toReversed())
      rates[mode].push(await rateWith(mode, options))
  for (const mode of MODES) add(`rate with ${mode}`, 'MB/s', rates[mode])
  for (const mode of ['id', 'full'] as const)
    add(
      `rate with ${mode} to that without`,
      '',
      rates[mode].map((rate, pair) => rate / rates.off[pair]!),
    )
}

async function rateWith(
  validate: (typeof MODES)[number],
  { checkout, profile, warmupMs, measureMs }: Options,
): Promise<number> {
  await using server = await MillraceServer.start({ checkout, profile })
  await using store = await connect(server.uri)
  const stream = store.stream('bench/events', { key: null, codec: codecs.bytes })
  await stream.create({ scaling: { segments }, validate })
  const { id } = await store.schemas(stream.name).add({ schemaType: 'JSON', schema: JSON.stringify(SCHEMA) })
  const event = Buffer.alloc(eventBytes, ' ')
  event.write(JSON.stringify(Object.fromEntries(FIELDS)), event.writeInt32BE(id, event.writeInt8(0)))
  const all = Array.from({ length: writers }, () => stream.writer())
  /** Returns the bytes per second that were durable in the end. */
  const writeFor = async (ms: number): Promise<number> => {
    const startMs = performance.now()
    let events = 0
    await Promise.all(
      all.map(async (writer) => {
        while (performance.now() - startMs < ms) {
          for (const key of KEYS) {
            const capacity = writer.push(event, key)
            if (capacity !== undefined) await capacity
          }
          events += KEYS.length
        }
        await writer.flush()
      }),
    )
    return (1000 * events * eventBytes) / (performance.now() - startMs)
  }
  await writeFor(warmupMs)
  return (await writeFor(measureMs)) / 1e6
}
