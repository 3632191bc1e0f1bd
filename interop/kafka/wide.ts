/** A topic with many partitions on a bucket, where every sequential write is slow. */
import { startStorage } from '../cluster/nodes.ts'
import { deployCluster } from '../deployment.ts'
import { JAVA, Program } from './clients.ts'
import { expectConsumed, type KafkaCase, numberedRecords, onServer, type Scene } from './scene.ts'

const topic = 'wide'
const PARTITIONS = 1000

export const wideCases: readonly KafkaCase[] = [
  {
    name: "wide: Java's client creates, writes and reads 1,000 partitions on MinIO, with its default timeouts",
    needsCluster: true,
    async run() {
      await using minio = await startStorage('minio')
      await onServer({}, useTopic, [], (options) => deployCluster(options, minio))
    },
  },
]

async function useTopic({ brokers, server }: Scene): Promise<void> {
  await using java = await Program.start(JAVA, brokers)
  const args = ['--bootstrap-server', brokers, '--create', '--topic', topic, '--partitions', `${PARTITIONS}`]
  await timed('create', () => java.call('tool', { main: 'TopicCommand', args, input: '' }))
  const next = numberedRecords(PARTITIONS)
  const [first, second] = [next(PARTITIONS), next(PARTITIONS)]
  await java.call('producer', { name: 'plain' })
  await timed('first records', () => java.write('plain', topic, first))
  await java.call('producer', { name: 'atomic', transactionalId: 'atomic' })
  await timed('transaction', async () => {
    await java.call('begin', { name: 'atomic' })
    await java.write('atomic', topic, second)
    await java.call('commit', { name: 'atomic' })
  })
  await server.crash()
  await timed('read after a crash', () => expectConsumed(java, { topic }, [...first, ...second]))
}

async function timed(step: string, run: () => Promise<unknown>): Promise<void> {
  const startMs = performance.now()
  await run()
  console.log(`     ${step}: ${((performance.now() - startMs) / 1000).toFixed(1)} s`)
}
