/** Measures the relay of examples/postgres on a full outbox: into one server, and into three nodes on a slow bucket. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../interop/child.ts'
import { Cluster } from '../interop/cluster/nodes.ts'
import { startMinio } from '../interop/object-stores/servers.ts'
import { Postgres } from '../interop/postgres/server.ts'
import { installRecipe } from '../interop/recipes/install.ts'
import { ServerProcess } from '../interop/server.ts'
import { connect } from '../packages/millrace/src/index.ts'
import { temporaryDirectory } from './servers/directories.ts'
import { startSlowBucket } from './servers/slow-bucket.ts'

const DELAY_MS = 60
const RELAY = `
  import { connect } from "millrace"
  import { openDatabase } from "./database.ts"
  import { relay } from "./outbox.ts"
  const store = await connect(process.argv[1])
  const rows = store.stream('bench/rows', { key: (row) => row.key })
  await relay(openDatabase(process.argv[2]), store.table('bench/cursors'), rows, new AbortController().signal)`

const folder = await installRecipe('postgres')
using directory = temporaryDirectory('outbox')
{
  await using server = new ServerProcess({ data: join(directory.path, 'server') })
  await measure('one server', await server.ready, 300_000, 10_000)
}
await using minio = await startMinio()
using bucket = await startSlowBucket(minio.endpoint, DELAY_MS)
await using cluster = await Cluster.start({
  directory: directory.path,
  args: ['--cluster', 'archive', '--archive', `${minio.url}/outbox`],
  env: { ...minio.env, AWS_ENDPOINT_URL: bucket.endpoint },
})
await cluster.untilServedBy()
await measure(`a bucket with ${DELAY_MS} ms for each request`, cluster.uri, 30_000, 500)

async function measure(name: string, uri: string, rows: number, target: number): Promise<void> {
  await using database = await Postgres.start()
  await database.sql(readFileSync(join(folder, 'schema.sql'), 'utf8'))
  // 200 bytes of JSON.
  const event = `format('{"key":"%s","text":"%s"}', 1000 + n % 1000, left(repeat(md5(n::text), 6), 176))::json`
  await database.sql(`INSERT INTO outbox (event) SELECT ${event} FROM generate_series(1, ${rows}) n; ANALYZE`)
  await using store = await connect(uri)
  const stream = store.stream('bench/rows')
  await stream.create()
  const args = ['--input-type=module', '-e', RELAY, uri, database.url]
  await using relay = new Child({ name: 'the relay', command: process.execPath, args, cwd: folder })
  const ended = new AbortController()
  void relay.ended.then(() => ended.abort(relay.failure('has ended')))
  let read = 0
  for await (const events of stream.read({ signal: ended.signal }).batches())
    if ((read += events.length) >= rows) break
  const rate = (1000 * rows) / (performance.now() - relay.startedAtMs)
  console.log(`${name}: ${rate.toFixed(0)} rows/s, ${(rate / target).toFixed(2)} times the target`)
  if (rate < target) process.exitCode = 1
}
