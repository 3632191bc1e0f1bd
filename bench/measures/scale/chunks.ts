/** What chunks cost: their size for JSON, and the latency that their uploads add to a moderate load. */
import { join } from 'node:path'
import { connect } from 'millrace'
import { until } from '../../../interop/suite.ts'
import { WORKLOADS } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { temporaryDirectory } from '../../servers/directories.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { measureArchiving } from '../storage/archive.ts'

const EVENTS = 100_000
const AGENTS = [
  'Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0',
  'Mozilla/5.0 (iPhone; CPU iPhone OS 18_5 like Mac OS X) AppleWebKit/605.1.15 Mobile/15E148',
  'Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 Chrome/138.0.0.0 Safari/537.36',
]

export async function measureChunks(results: Results, options: Options): Promise<void> {
  const figure = results.figuresOf('chunks')
  figure('JSON in the archive to its size', '', await archivedShare(options))
  const workload = { ...WORKLOADS.P4.ts, load: Math.round(20e6 / 1024) }
  // Each segment fills a chunk in 13 s, so the default time covers three rounds of uploads.
  const times = { warmupMs: options.warmupMs, measureMs: 4 * options.measureMs }
  await measureArchiving(figure, { workload, localMiB: 1024, ...times }, options)
}

async function archivedShare({ checkout }: Options): Promise<number> {
  using directory = temporaryDirectory('chunks')
  await using server = await MillraceServer.start({
    checkout,
    directory: join(directory.path, 'data'),
    flags: ['--archive', join(directory.path, 'archive')],
  })
  await using store = await connect(server.uri)
  const stream = store.stream('bench/clicks', { key: null, create: { scaling: { segments: 1 } } })
  const events = Array.from({ length: EVENTS }, (_, nth) => clickOf(nth))
  await stream.writeAll(events)
  await stream.seal()
  await until('the stream is archived', async () => (await stream.info()).tiers?.waiting === 0)
  const [uploaded] = await server.metrics('archive_transferred_bytes_total\\{operation="create"\\}')
  return uploaded! / events.reduce<number>((sum, event) => sum + JSON.stringify(event).length, 0)
}

function clickOf(nth: number): Record<string, string | number> {
  const below = (bound: number): number => Math.floor(Math.random() * bound)
  const oneOf = (...values: string[]): string => values[below(values.length)]!
  return {
    id: nth,
    at: new Date(Date.UTC(2026, 0) + 50 * nth + below(50)).toISOString(),
    type: oneOf('page_view', 'add_to_cart', 'search', 'checkout'),
    user: `user-${below(100_000)}`,
    session: below(2 ** 48).toString(16),
    url: `https://shop.example.com/products/${below(5000)}`,
    country: oneOf('US', 'DE', 'IN', 'BR', 'JP', 'GB'),
    agent: oneOf(...AGENTS),
    price: below(20_000) / 100,
    quantity: 1 + below(4),
  }
}
