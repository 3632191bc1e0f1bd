/** Processes fail under an idempotent producer, a transactional producer and a group. No client may report an error. */
import assert from 'node:assert/strict'
import { until } from '../../scripts/harness/wait.ts'
import { type Client, CONFLUENT, FRANZ_GO, JAVA, type KafkaRecord, kcat, Program } from './clients.ts'
import {
  expectRecords,
  type KafkaCase,
  numberedRecords,
  onServer,
  readStream,
  readTopic,
  type Scene,
  untilRead,
} from './scene.ts'

/** `untilProgress` resolves once the producers and the group have made progress. */
type Fault = (scene: Scene, untilProgress: () => Promise<void>) => Promise<void>

const PARTITIONS = 6
const TOPICS = { plain: PARTITIONS, atomic: PARTITIONS }

export const faultCases: readonly KafkaCase[] = [JAVA, CONFLUENT, FRANZ_GO].flatMap((client) => [
  {
    name: `kill: ${client.name} continues after kill -9 of the server`,
    run: () => onServer(TOPICS, (scene) => underLoad(client, scene, killServer)),
  },
  {
    name: `nodes: ${client.name} follows while each node is killed and joins, and one drains`,
    needsCluster: true,
    run: () => onServer(TOPICS, (scene) => underLoad(client, scene, failNodes), ['--drain-time', '2s']),
  },
  {
    name: `pause: ${client.name} continues after the controller's node hangs`,
    needsCluster: true,
    run: () => onServer(TOPICS, (scene) => underLoad(client, scene, pauseController)),
  },
])

const pauseController: Fault = async ({ server }, untilProgress) => {
  const cluster = server.cluster!
  const paused = await cluster.untilServedBy()
  paused.server.child.signal('SIGSTOP')
  await cluster.untilServedBy(cluster.nodes.filter((other) => other !== paused))
  paused.server.child.signal('SIGCONT')
  await untilProgress()
}

const killServer: Fault = async ({ server }, untilProgress) => {
  for (let kills = 0; kills < 2; kills++) {
    await server.crash()
    await untilProgress()
  }
}

/** Every node is killed once, so the controller and every leader and coordinator move. */
const failNodes: Fault = async ({ server, brokers }, untilProgress) => {
  const cluster = server.cluster!
  const untilBrokers = (count: number): Promise<void> =>
    until(
      `there are ${count} brokers`,
      async () => (await kcat(brokers, ['-L', '-m', '30'])).stdout.includes(` ${count} brokers:`),
      { everyMs: 500 },
    )
  for (const [turn, node] of [...cluster.nodes, cluster.nodes[0]!].entries()) {
    await (turn < cluster.nodes.length ? node.server.child.kill() : node.server.stop())
    await cluster.untilServedBy(cluster.nodes.filter((other) => other !== node))
    await untilProgress()
    await untilBrokers(2)
    await node.start()
    await cluster.untilServedBy()
    await untilProgress()
    await untilBrokers(3)
  }
}

async function underLoad(client: Client, scene: Scene, fault: Fault): Promise<void> {
  await using program = await Program.start(client, scene.brokers)
  const next = numberedRecords(PARTITIONS)
  const written = { plain: [] as KafkaRecord[], atomic: [] as KafkaRecord[] }
  await program.call('producer', { name: 'plain' })
  await program.call('producer', { name: 'atomic', transactionalId: 'atomic', codec: 'zstd' })
  const join = (topic: string, protocol: 'classic' | 'consumer') =>
    program.consume({ topic, group: topic, protocol })
  const groups = {
    plain: [await join('plain', 'classic'), await join('plain', 'classic')],
    atomic: [await join('atomic', 'consumer')],
  }
  const untilAllRead = async (): Promise<void> => {
    await Promise.all([untilRead(groups.plain, written.plain), untilRead(groups.atomic, written.atomic)])
  }

  let rounds = 0
  let isDone = false
  const write = async (): Promise<void> => {
    for (; !isDone; rounds++) {
      const [plain, atomic] = [next(2 * PARTITIONS), next(PARTITIONS)]
      await program.call('send', { name: 'plain', topic: 'plain', records: plain })
      await program.call('begin', { name: 'atomic' })
      await program.write('atomic', 'atomic', atomic)
      const isCommitted = rounds % 3 !== 2
      await program.call(isCommitted ? 'commit' : 'abort', { name: 'atomic' })
      await program.call('flush', { name: 'plain' })
      written.plain.push(...plain)
      if (isCommitted) written.atomic.push(...atomic)
    }
  }
  const untilProgress = async (): Promise<void> => {
    const before = rounds
    await until('the producers make progress', () => rounds >= before + 5)
    await untilAllRead()
  }
  const disturb = async (): Promise<void> => {
    await untilProgress()
    await fault(scene, untilProgress)
    isDone = true
  }
  await Promise.all([write(), disturb()])
  await untilAllRead()

  for (const topic of ['plain', 'atomic'] as const) {
    const stored = await readTopic(scene.brokers, topic)
    expectRecords(stored, written[topic])
    // A group rereads what it could not commit before a rebalance, but an offset always has the same record.
    const read = new Map(
      groups[topic]
        .flatMap((member) => member.records())
        .map((one) => [`${one.partition} ${one.offset} ${one.key}`, one]),
    )
    assert.deepEqual(read, new Map(stored.map((one) => [`${one.partition} ${one.offset} ${one.key}`, one])))
    const events = await readStream(scene.store, topic)
    assert.deepEqual(events.toSorted(), stored.map(({ value }) => value!).toSorted())
  }
}
