/** A client behind a port mapping, which must be given only the mapped addresses. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { deploy } from '../deployment.ts'
import { freePorts, MILLRACE, withDirectory } from '../server.ts'
import { JAVA, kcat, Program } from './clients.ts'
import { expectConsumed, type KafkaCase, numberedRecords } from './scene.ts'

/** The server does not listen here. */
const OUTSIDE = '127.0.0.2'
const NODES_MAX = 3
const PARTITIONS = 12
const topic = 'orders'

export const listenerCases: readonly KafkaCase[] = [
  {
    name: 'listeners: java commits and consumes through mapped ports, over TLS',
    run: () => withDirectory(mappedPorts),
  },
]

async function mappedPorts(directory: string): Promise<void> {
  execFileSync(process.execPath, [MILLRACE, 'cert', 'tls', '--host', OUTSIDE], { cwd: directory })
  const file = (name: string): string => join(directory, 'tls', name)
  const ports = await freePorts(NODES_MAX)
  using forwarders = new DisposableStack()
  for (const port of ports) {
    const forwarder = createServer((socket) =>
      pipeline(socket, connect(port, '127.0.0.1'), socket, () => undefined),
    )
    forwarders.defer(() => forwarder.close())
    await once(forwarder.listen(port, OUTSIDE), 'listening')
  }
  const mapped = ports.map((port) => `${OUTSIDE}:${port}`)
  await using server = await deploy({
    directory,
    kafka: true,
    args: ['--tls-cert', file('server.pem'), '--tls-key', file('server-key.pem')],
    argsOf: (node) => ['--kafka-listener', `${ports[node]}=${mapped[node]}`],
  })
  await using java = await Program.start(JAVA, mapped[0]!, {
    'security.protocol': 'SSL',
    'ssl.truststore.type': 'PEM',
    'ssl.truststore.location': file('ca.pem'),
  })
  const [name, written] = ['producer', numberedRecords(PARTITIONS)(120)]
  await java.call('create', { topic, partitions: PARTITIONS, retention: '-1' })
  await java.call('producer', { name, transactionalId: 'till' })
  await java.call('begin', { name })
  await java.write(name, topic, written)
  await java.call('commit', { name })
  await expectConsumed(java, { topic }, written)

  const tls = [
    '-X',
    'security.protocol=SSL',
    '-X',
    `ssl.ca.location=${file('ca.pem')}`,
    '-X',
    'ssl.endpoint.identification.algorithm=none',
  ]
  for (const side of [server.brokers.split(','), mapped.slice(0, server.servers().length)]) {
    const { brokers } = JSON.parse((await kcat(side[0]!, ['-L', '-J', ...tls])).stdout) as {
      brokers: { name: string }[]
    }
    assert.deepEqual(new Set(brokers.map((broker) => broker.name)), new Set(side))
  }
}
