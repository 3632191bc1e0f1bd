/** What operators see of a stream with Kafka's producers, and which of Kafka's settings it takes. */
import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { Code } from '../../protocol/kafka/errors.ts'
import { Container } from '../../segment-store/container/container.ts'
import { Metrics } from '../../server/monitoring/metrics.ts'
import { range } from '../../test-support/harness/values.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { type SimBroker, turnOffDirectWrites, withBroker } from '../../test-support/kafka/sim-broker.ts'

async function configure({ client }: SimBroker, name: string, value: string) {
  const resources = [{ resourceType: 2, resourceName: 't', configs: [{ name, value, configOperation: 0 }] }]
  return (await client.request('IncrementalAlterConfigs', 1, { resources })).responses[0]!
}

test(
  'inbox: the metrics count a record once',
  withBroker(async ({ store, client, server, world }) => {
    const stream = store.stream('default/t')
    await stream.create()
    await using metrics = Object.assign(new Metrics(server), {
      [Symbol.asyncDispose]: (): Promise<void> => metrics.close(),
    })
    const valuesOf = async (...names: string[]): Promise<number[]> => {
      const page = String(await metrics.page())
      return names.map((name) => Number(page.match(`\nmillrace_${name}(?:\\{.*\\})? (.*)`)![1]))
    }
    succeeded(await client.produce('t', ['first']))
    await world.sleep(60_000)
    const names = [
      'stream_written_events_total',
      'stream_events',
      'kafka_written_records_total',
      'append_duration_seconds_count',
      'stream_written_bytes_total',
      'stream_bytes',
    ]
    const [before, { bytes: bytesBefore }] = [await valuesOf(...names), await stream.info()]
    succeeded(
      await client.produce(
        't',
        range(0, 100).map((nth) => ({ key: String(nth), value: 'x'.repeat(1000) })),
      ),
    )
    const added = (await valuesOf(...names)).map((value, nth) => value - before[nth]!)
    const bytes = (await stream.info()).bytes - bytesBefore
    deepStrictEqual(added.slice(0, -1), [100, 100, 100, 1, bytes])
    // The order logs have a few entries.
    ok(added.at(-1)! >= bytes && added.at(-1)! < 1.1 * bytes, `${added.at(-1)} bytes instead of ${bytes}`)
  }),
)

test('inbox: a failing delivery is a failing task of its stream, until it succeeds', (t) =>
  withBroker(async (broker) => {
    const { store, client, server, world } = broker
    await store.stream('default/t').create()
    succeeded(await client.produce('t', ['first']))
    turnOffDirectWrites(server)
    const { submit } = Container.prototype
    const { mock } = t.mock.method(Container.prototype, 'submit', function (
      this: Container,
      request: Parameters<typeof submit>[0],
    ) {
      const isDelivery = request.kind === 'append' && /^default\/t\/[^k]*$/.test(request.segment.name)
      return isDelivery ? { refused: { code: 'invalid' } } : submit.call(this, request)
    } as never)
    const controller = server.connectController()
    const produced = client.produce('t', ['second'])
    await world.sleep(20_000)
    const { tasks } = await controller.listFailingTasks({ scope: 'default', stream: 't' })
    deepStrictEqual(
      tasks.map(({ name, subject }) => [name, subject]),
      [['kafka-partition', 'default/t']],
    )
    match((await controller.getActivity({})).problems[0]!.summary, /default\/t.* has refused an append/)
    mock.restore()
    succeeded(await produced)
    await world.sleep(1000)
    deepStrictEqual((await controller.listFailingTasks({ scope: 'default', stream: 't' })).tasks, [])
    broker.events.length = 0
  })())

test(
  'inbox: a stream refuses DeleteRecords and retention.bytes, and names the alternatives',
  withBroker(async (broker) => {
    await broker.store.stream('default/t').create()
    succeeded(await broker.client.produce('t', ['kept']))
    const { topics } = await broker.client.request('DeleteRecords', 2, {
      topics: [{ name: 't', partitions: [{ offset: -1 }] }],
    })
    strictEqual(topics[0]!.partitions[0]!.errorCode, Code.POLICY_VIOLATION)
    const { errorCode, errorMessage } = await configure(broker, 'retention.bytes', '0')
    strictEqual(errorCode, Code.POLICY_VIOLATION)
    match(errorMessage!, /only a topic .*`millrace stream update default\/t --retention SIZE`/)
    succeeded(await configure(broker, 'retention.bytes', '-1'))
    deepStrictEqual(await broker.client.values('t'), ['kept'])
  }),
)

test(
  "inbox: a stream applies Kafka's configs for timestamps and sizes",
  withBroker(async (broker) => {
    const { store, client, world } = broker
    await store.stream('default/t').create()
    succeeded(await configure(broker, 'message.timestamp.before.max.ms', '1000'))
    strictEqual(
      (await client.produce('t', [{ value: 'old', timestamp: 1 }])).errorCode,
      Code.INVALID_TIMESTAMP,
    )
    succeeded(await configure(broker, 'max.message.bytes', '200'))
    await world.sleep(5000)
    strictEqual((await client.produce('t', ['x'.repeat(200)])).errorCode, Code.MESSAGE_TOO_LARGE)
    succeeded(await configure(broker, 'message.timestamp.type', 'LogAppendTime'))
    await world.sleep(5000)
    const { logAppendTimeMs } = succeeded(await client.produce('t', [{ value: 'old', timestamp: 1 }]))
    strictEqual((await client.readAll('t'))[0]!.timestamp, logAppendTimeMs)
  }),
)
