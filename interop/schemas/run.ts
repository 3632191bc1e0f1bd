/**
 * `node interop/schemas/run.ts [--cluster]`: Confluent's Python serializers evolve a schema of each format through the Kafka
 * port, on streams with `validate: 'full'`, and our client reads the values. Confluent's client then uses the rest of the
 * registry's API. At the end every process is killed, and the values are read again.
 *
 * - `--cluster`: uses three nodes. Each case calls the registry of another one.
 */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { connect, registryCodec } from 'millrace'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { startStorage } from '../cluster/nodes.ts'
import { deploy, deployClustersOn } from '../deployment.ts'
import { runMillrace, usePlainStreams, withDirectory } from '../server.ts'
import { needSerializers, runSerializers } from './serializers.ts'

const FORMATS = ['avro', 'json', 'protobuf']
/** By the end of a name: a plain stream, which takes no headers, a stream with metadata, and a topic. */
const KINDS = { prefix: {}, header: { metadata: true }, topic: { partitions: 1 } }
const TOPICS = FORMATS.flatMap((format) => Object.keys(KINDS).map((kind) => `${format}.${kind}`))
const PASSWORD = 'a password for tests'

/** Returns an API token of `reports`. */
function addUsers(directory: string): string {
  const millrace = (command: string): string =>
    runMillrace([...command.split(' '), '--users', 'users'], { cwd: directory, input: PASSWORD })
  for (const user of ['alice', 'till', 'reports']) millrace(`user add ${user} --password-stdin`)
  for (const grant of ['alice update shop', 'till write shop/*', 'reports read shop/*'])
    millrace(`user grant ${grant}`)
  return millrace('token add reports/registry')
}

async function expectOrders(uri: string, name: string): Promise<void> {
  await using store = await connect(uri, { credentials: { user: 'reports', password: PASSWORD } })
  const orders: unknown[] = []
  const stream = store.stream(`shop/${name}`, { key: null, codec: registryCodec() })
  for await (const { value } of stream.read({ until: 'tail' })) {
    const { id, total, note } = value as { id: string; total: { cents: number }; note?: string }
    orders.push([id, total.cents, note])
  }
  assert.deepEqual(orders, [
    ['order-1', 1, undefined],
    ['order-2', 2, 'gift'],
  ])
}

const { values } = parseArgs({ options: { cluster: { type: 'boolean', default: false } } })
endOnSignals()
usePlainStreams()
await needSerializers()
if (values.cluster) deployClustersOn(await startStorage('directory'))
await withDirectory(async (directory) => {
  const env = { PASSWORD, TOKEN: addUsers(directory) }
  const args = ['--users', join(directory, 'users'), '--http-port', '0']
  await using deployment = await deploy({ directory, kafka: true, args })
  const { uri, brokers } = deployment
  {
    await using store = await connect(uri, { credentials: { user: 'alice', password: PASSWORD } })
    for (const topic of [...TOPICS, 'moved.topic'])
      await store
        .stream(`shop/${topic}`, { key: null })
        .create({ validate: 'full', ...KINDS[topic.split('.')[1] as keyof typeof KINDS] })
  }
  const servers = deployment.servers()
  for (const [index, name] of [...FORMATS, 'api', 'moved', 'google'].entries()) {
    const registry = `${servers[index % servers.length]!.server.http}/registry/shop`
    await runSerializers([name, registry, brokers], env)
    for (const stream of TOPICS) if (stream.startsWith(name)) await expectOrders(uri, stream)
    console.log(`ok   ${name} (after ${Math.round(process.uptime())} s)`)
  }
  await deployment.crash()
  for (const stream of TOPICS) await expectOrders(uri, stream)
  console.log('ok   after kill -9')
})
console.log('schemas passed')
process.exit(0)
