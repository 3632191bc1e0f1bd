/** Clients of a scope with rate limits and quotas. */
import assert from 'node:assert/strict'
import { until } from '../../scripts/harness/wait.ts'
import { type Client, JAVA, KAFKAJS, type KafkaRecord, Program } from './clients.ts'
import { expectConsumed, type KafkaCase, numberedRecords, onServer, type Scene, SCOPE } from './scene.ts'

const topic = 'orders'
const BYTES_PER_SECOND = 100_000

export const quotaCases: readonly KafkaCase[] = [KAFKAJS, JAVA].flatMap((client) => [
  {
    name: `quota: ${client.name} is throttled, and loses nothing`,
    run: () => onServer({ [topic]: 1 }, (scene) => throttled(client, scene)),
  },
  {
    name: `quota: ${client.name} is refused over a quota, and can read and delete`,
    run: () => onServer({ [topic]: 1, spare: 1 }, (scene) => overQuota(client, scene)),
  },
])

async function throttled(client: Client, { store, brokers }: Scene): Promise<void> {
  await using program = await Program.start(client, brokers)
  const quota = { writeBytesPerSecond: BYTES_PER_SECOND, readBytesPerSecond: BYTES_PER_SECOND }
  await store.scope(SCOPE).update({ quota })
  await program.call('producer', { name: 'producer' })
  const next = numberedRecords(1)
  const written: KafkaRecord[] = []
  const expectSlow = async (what: string, work: () => Promise<unknown>): Promise<void> => {
    const startMs = performance.now()
    await work()
    const seconds = (performance.now() - startMs) / 1000
    // The values alone take 6 s, of which a burst and the last request are free.
    assert(seconds > 4, `${what} took only ${seconds} s`)
  }
  await expectSlow('writing', async () => {
    while (100 * written.length < 6 * BYTES_PER_SECOND) {
      const records = next(200)
      await program.write('producer', topic, records)
      written.push(...records)
    }
  })
  await expectSlow('reading', () => expectConsumed(program, { topic }, written))
}

async function overQuota(client: Client, { store, brokers }: Scene): Promise<void> {
  await using program = await Program.start(client, brokers)
  const next = numberedRecords(1)
  const written = next(10)
  await program.call('producer', { name: 'producer' })
  await program.write('producer', topic, written)
  const scope = store.scope(SCOPE)
  await scope.update({ quota: { bytes: 100, segments: 2, graceMs: 0 } })
  const refusal = /policy|quota/i
  await until(
    'writes are refused',
    async () => {
      const records = next(1)
      try {
        await program.write('producer', topic, records)
      } catch (error) {
        assert.match(String(error), refusal)
        return true
      }
      written.push(...records)
      return false
    },
    { everyMs: 200 },
  )
  await assert.rejects(program.call('create', { topic: 'more', partitions: 1, retention: '-1' }), refusal)
  await assert.rejects(program.call('grow', { topic, partitions: 2 }), refusal)
  await expectConsumed(program, { topic }, written)
  await program.call('delete', { topic: 'spare' })
}
