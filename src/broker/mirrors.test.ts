import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { codecs } from '../client/codecs.ts'
import { Code } from '../protocol/kafka/errors.ts'
import { partitionOfKey } from '../protocol/kafka/partitioner.ts'
import type { Topic } from '../protocol/kafka/topics.ts'
import { batchOf } from '../test-support/kafka/batches.ts'
import { KafkaClient, succeeded } from '../test-support/kafka/client.ts'
import { configureGroup, setShareOffsets, ShareConsumer } from '../test-support/kafka/share-consumer.ts'
import { SimSites } from '../test-support/mirrors/sim-sites.ts'
import { simulate } from '../testing/sim/simulate.ts'
import { isServerFault } from '../test-support/harness/events.ts'

const STREAM = 'default/t'
const COMMITTED = { isCommitted: true }
const PARTITIONS = [0, 1].map((partition) => ({ topic: 't', partition }))
const JOIN = { sessionTimeoutMs: 60_000, protocolType: 'connect', protocols: [{ name: 'p' }] }
type Name = 'eu' | 'us'

/** `us` mirrors the topic `t` of `eu`, and has another number of containers. */
class Scene {
  readonly sites: SimSites
  eu!: KafkaClient
  us!: KafkaClient

  constructor(sites: SimSites) {
    this.sites = sites
  }

  async connect(name: Name): Promise<void> {
    this[name] = await KafkaClient.connect(this.sites.world.node('kafka').host, { host: name, port: 9092 })
  }

  stream(name: Name) {
    return this.sites.at(name).store.stream(STREAM, { key: null, codec: codecs.text })
  }

  async events(name: Name): Promise<string[]> {
    return (await Array.fromAsync(this.stream(name).read({ until: 'tail' }))).map(({ value }) => value)
  }

  promote(name: Name, force = false): Promise<unknown> {
    return this.sites.at(name).store.mirror(STREAM).promote({ force })
  }

  async expectEqual(): Promise<void> {
    const read = (client: KafkaClient) => Promise.all(PARTITIONS.map((where) => client.readAll(where)))
    await this.sites.world.sleep(1500)
    const { state, reason } = (
      await Promise.all(this.sites.all.map(({ store }) => store.mirrors()))
    ).flat()[0]!
    strictEqual(state, 'following', reason)
    deepStrictEqual(await read(this.us), await read(this.eu))
  }

  async commit(name: Name, groupId: string, committedOffset: number): Promise<void> {
    const topics = [{ name: 't', partitions: [{ partitionIndex: 0, committedOffset }] }]
    succeeded((await this[name].request('OffsetCommit', 9, { groupId, topics })).topics[0]!.partitions[0]!)
  }

  async committed(name: Name, groupId: string): Promise<number> {
    const topics = [{ name: 't', partitionIndexes: [0] }]
    return (await this[name].request('OffsetFetch', 7, { groupId, topics })).topics[0]!.partitions[0]!
      .committedOffset
  }

  async joinAndLeave(name: Name, groupId: string): Promise<void> {
    const { memberId } = succeeded(await this[name].request('JoinGroup', 3, { ...JOIN, groupId }))
    succeeded(await this[name].request('LeaveGroup', 1, { groupId, memberId }))
  }

  /** Writes its id to both partitions at `eu`, and leaves the transaction open. */
  async begin(transactionalId: string) {
    const init = { transactionalId, transactionTimeoutMs: 600_000 }
    const { producerId, producerEpoch } = succeeded(await this.eu.request('InitProducerId', 4, init))
    for (const where of PARTITIONS) {
      const batch = batchOf([transactionalId], {
        producerId,
        producerEpoch,
        baseSequence: 0,
        isTransactional: true,
      })
      succeeded(await this.eu.produce(where, batch, { transactionalId }))
    }
    return { transactionalId, producerId, producerEpoch }
  }
}

function withSites(
  play: (scene: Scene) => Promise<void>,
  configs: Topic['configs'] = {},
  { groups = true, partitionIdleMs }: { groups?: boolean; partitionIdleMs?: number } = {},
): () => Promise<void> {
  return async () =>
    void (await simulate(1, async (world) => {
      const sites = await SimSites.start(world, ['eu', 'us'], {
        settings: (host) => ({
          containers: host === 'eu' ? 2 : 5,
          listen: { kafka: { address: { host, port: 9092 } } },
          partitionIdleMs,
        }),
      })
      const [eu, us] = [sites.at('eu'), sites.at('us')]
      const scene = new Scene(sites)
      await Promise.all([scene.connect('eu'), scene.connect('us')])
      await eu.controller.createScope({ scope: 'default' })
      await (await eu.server.broker()).env.topics('create', {
        scope: 'default',
        name: 't',
        partitions: 2,
        configs,
      })
      await eu.store.site('us').add({ uri: us.uri })
      await us.store.site('eu').add({ uri: eu.uri })
      await us.store.mirror(STREAM).create({ from: 'eu', groups })
      await play(scene)
      for (const event of [...eu.events, ...us.events]) if (isServerFault(event)) throw event.error
      await sites.close()
    }))
}

test(
  'mirrored topic: idle partitions close at the mirror, stay closed through a crash, and show later records',
  withSites(
    async (scene) => {
      const { sites } = scene
      const open = async (): Promise<number> =>
        [...(await sites.at('us').server.broker()).partitions.all()].length
      await scene.eu.produce('t', ['1'])
      await scene.expectEqual()
      await sites.until(async () => (await open()) === 0, 60_000, 5000)
      await sites.at('us').crash()
      await sites.world.sleep(20_000)
      await Promise.all([scene.connect('eu'), scene.connect('us')])
      deepStrictEqual([await scene.us.offsetAt('t', -1), await open()], [1, 0])
      await scene.eu.produce('t', ['2'])
      await sites.until(async () => (await scene.us.offsetAt('t', -1)) === 2, 10_000)
      await scene.expectEqual()
    },
    {},
    { groups: false, partitionIdleMs: 15_000 },
  ),
)

test(
  'mirrored topic: has the same records and offsets through a scale and a crash, and refuses changes',
  withSites(async (scene) => {
    const { sites, eu } = scene
    await scene.stream('eu').writeAll(['before', 'Kafka'])
    await sites.until(async () => (await scene.us.fetch('t', 0)).errorCode === Code.NONE, 10_000)
    const record = { key: 'k', value: 'v', timestamp: 7, headers: { h: '1' } }
    succeeded(await eu.produce('t', [record]))
    succeeded(await eu.produce('t', batchOf([record], { gzip: true })))
    await scene.expectEqual()
    const end = await scene.us.offsetAt('t', -1)
    const waiting = scene.us.fetch('t', end, { maxWaitMs: 5000 })
    succeeded(await eu.produce('t', [record]))
    deepStrictEqual((await waiting).records, [{ ...record, offset: end }])

    const grow = { topics: [{ name: 't', count: 3, assignments: null }], timeoutMs: 10_000 }
    const refusals = [
      await scene.us.produce('t', ['no']),
      (await scene.us.request('CreatePartitions', 3, grow)).results[0]!,
    ]
    for (const { errorCode, errorMessage } of refusals) {
      strictEqual(errorCode, Code.POLICY_VIOLATION)
      match(errorMessage!, /the site eu/)
    }
    succeeded((await eu.request('CreatePartitions', 3, grow)).results[0]!)
    const added = { topic: 't', partition: 2 }
    succeeded(await eu.produce(added, ['added']))
    await Promise.all([sites.at('us').crash(), scene.stream('eu').writeAll(['a', 'b', 'c'])])
    await scene.connect('us')
    await scene.expectEqual()
    deepStrictEqual(await scene.us.readAll(added), await eu.readAll(added))
  }),
)

test(
  'mirrored topic: follows compaction, also after a long outage',
  withSites(
    async (scene) => {
      const { sites, eu } = scene
      for (const round of [0, 1, 2, 3]) {
        if (round === 2) sites.cut('eu', 'us')
        for (const key of ['same', 'same', `key-${round}`])
          succeeded(await eu.produce('t', [{ key, value: `${round}` }]))
        await sites.world.sleep(20_000)
        strictEqual((await eu.readAll('t')).length, round + 2)
        if (round === 3) sites.heal()
        if (round === 3) await sites.world.sleep(20_000)
        if (round !== 2) await scene.expectEqual()
      }
      await scene.promote('us')
      strictEqual(succeeded(await scene.us.produce('t', [{ key: 'k', value: 'v' }])).baseOffset, 12)
      await sites.world.sleep(20_000)
      await scene.expectEqual()
    },
    { 'cleanup.policy': 'compact', 'segment.ms': '1', 'min.cleanable.dirty.ratio': '0' },
  ),
)

test(
  'mirrored topic: groups and idempotent producers continue after a planned promotion and a fail-back',
  withSites(async (scene) => {
    const { sites, eu, us } = scene
    const send = async (client: KafkaClient, baseSequence: number) =>
      succeeded(
        await client.produce(
          't',
          batchOf([`${baseSequence}`], { producerId: 9, producerEpoch: 0, baseSequence }),
        ),
      ).baseOffset
    await send(eu, 0)
    await send(eu, 1)
    await scene.expectEqual()
    await scene.joinAndLeave('eu', 'moving')
    await scene.joinAndLeave('us', 'local')
    for (const [group, offset] of Object.entries({ moving: 1, local: 1, ahead: 50 }))
      await scene.commit('eu', group, offset)
    await sites.world.sleep(6000)
    deepStrictEqual(
      await Promise.all(['moving', 'local', 'ahead'].map((id) => scene.committed('us', id))),
      [1, -1, 2],
    )

    await scene.commit('us', 'local', 1)
    await scene.begin('open')
    await scene.commit('eu', 'moving', 2)
    await scene.promote('us')
    strictEqual(await scene.committed('us', 'moving'), 2)
    strictEqual((await eu.produce('t', ['no'])).errorCode, Code.POLICY_VIOLATION)
    deepStrictEqual([await send(us, 1), await send(us, 2)], [1, 4])
    await scene.commit('us', 'moving', 5)
    await scene.promote('eu')
    strictEqual(await scene.committed('eu', 'moving'), 5)
    strictEqual(await send(eu, 3), 5)
    await scene.expectEqual()
    deepStrictEqual(await us.values('t', COMMITTED), ['0', '1', '2', '3'])
  }),
)

test(
  'mirrored topic: a step-down aborts open transactions, so the old source confirms no commit that is lost',
  withSites(async (scene) => {
    const open = await scene.begin('open')
    await scene.expectEqual()
    await scene.promote('us')
    const { errorCode } = await scene.eu.request('EndTxn', 3, { ...open, committed: true })
    strictEqual(errorCode, Code.PRODUCER_FENCED)
    deepStrictEqual(await scene.us.values('t', COMMITTED), [])
  }),
)

test(
  'mirrored topic: a forced promotion ends transactions as a whole, and never reuses a lost offset',
  withSites(async (scene) => {
    const { sites, eu, us } = scene
    const { producerId, producerEpoch } = await scene.begin('half')
    await scene.begin('open')
    // The coordinator's marker has reached one partition.
    const broker = await sites.at('eu').server.broker()
    const first = await broker.partitions.open({ scope: 'default', topic: 't', partition: 0 })
    await first.end({
      producerId,
      producerEpoch,
      number: first.log.state.open.get(producerId)!.number,
      commits: true,
    })
    await sites.world.sleep(2000)
    sites.cut('eu', 'us')
    const lost = succeeded(await eu.produce('t', ['lost'])).baseOffset
    await scene.promote('us', true)
    for (const where of PARTITIONS) ok(succeeded(await us.produce(where, ['new'])).baseOffset > 2 ** 30)
    await sites.world.sleep(1000)
    for (const where of PARTITIONS) deepStrictEqual(await us.values(where, COMMITTED), ['half', 'new'])
    // With OFFSET_OUT_OF_RANGE, `auto.offset.reset=latest` would skip the new record.
    for (const offset of [lost, lost + 1])
      deepStrictEqual(
        (await us.fetch('t', offset)).records.map(({ value }) => value),
        ['new'],
      )

    sites.heal()
    await sites.at('eu').store.mirror(STREAM).rejoin({ from: 'us' })
    await scene.expectEqual()
  }),
)

test(
  'mirrored topic: the source keeps its compacted records when their events are truncated',
  withSites(
    async ({ sites, eu }) => {
      succeeded(await eu.produce('t', [{ key: 'old', value: 'kept' }]))
      await sites.world.sleep(1500)
      // The compaction meets an entry that the mirror has yet to copy.
      sites.at('us').kill()
      await sites.world.sleep(1500)
      succeeded(await eu.produce('t', [{ key: 'new', value: 'not copied' }]))
      const broker = await sites.at('eu').server.broker()
      await broker.partitions.clean()
      await sites.world.sleep(45_000)
      strictEqual((await eu.values('t'))[0], 'kept')
    },
    { 'cleanup.policy': 'compact,delete', 'segment.ms': '1', 'delete.retention.ms': '1000' },
  ),
)

test(
  'mirrored topic: a promotion keeps the events that only the source has deleted',
  withSites(async (scene) => {
    const { sites, eu, us } = scene
    for (const value of ['a', 'b']) succeeded(await eu.produce('t', [value]))
    await sites.until(async () => (await scene.events('us')).length === 2)
    const topics = [{ name: 't', partitions: [{ partitionIndex: 0, offset: 2 }] }]
    await eu.request('DeleteRecords', 2, { topics, timeoutMs: 10_000 })
    await sites.until(async () => (await scene.events('eu')).length === 0)
    await scene.promote('us')
    succeeded(await us.produce('t', ['c']))
    await sites.world.sleep(35_000)
    await sites.at('us').crash()
    await sites.world.sleep(35_000)
    deepStrictEqual(await scene.events('us'), ['a', 'b', 'c'])
  }),
)

for (const [change, reason] of [
  ['truncates an event that has not arrived', /was truncated/],
  ['begins to compact', /compact/],
] as const)
  test(
    `mirrored topic: stops and keeps its events if the source ${change}`,
    withSites(
      async (scene) => {
        const { sites, eu } = scene
        succeeded(await eu.produce('t', [{ key: 'a', value: 'kept' }]))
        await scene.expectEqual()
        sites.at('us').kill()
        await (await sites.at('eu').server.broker()).partitions.clean()
        succeeded(await eu.produce('t', [{ key: 'b', value: 'missed' }]))
        if (change === 'begins to compact') {
          const configs = [{ name: 'cleanup.policy', value: 'compact' }]
          await eu.request('AlterConfigs', 2, {
            resources: [{ resourceType: 2, resourceName: 't', configs }],
          })
        } else await scene.stream('eu').truncate('tail')
        await sites.at('us').start()
        await sites.world.sleep(10_000)
        const [status] = await sites.at('us').store.mirrors()
        deepStrictEqual([status!.state, await scene.events('us')], ['stopped', ['kept']])
        match(status!.reason!, reason)
        // The stop is logged as a failure.
        sites.at('us').events.length = 0
      },
      { 'segment.ms': '1' },
    ),
  )

test('mirrored topic: once it is sealed, each site deletes its events by its own retention', async () => {
  for (const [first, second] of [
    ['eu', 'us'],
    ['us', 'eu'],
  ] as const)
    await withSites(async (scene) => {
      succeeded(await scene.eu.produce('t', ['a', 'b']))
      await scene.stream('eu').seal()
      await scene.expectEqual()
      const expire = async (name: Name): Promise<void> => {
        await scene.stream(name).update({ retention: { ageMs: 1000 } })
        await scene.sites.world.sleep(25_000)
        const { events, sealed } = await scene.stream(name).info()
        deepStrictEqual({ events, sealed }, { events: 0, sealed: true })
      }
      await expire(first)
      deepStrictEqual(await scene.events(second), ['a', 'b'])
      await expire(second)
      await scene.expectEqual()
    })()
})

test(
  'mirrored topic: a group that goes on at the former source is not rewound, and follows once it has moved',
  withSites(async (scene) => {
    const committedLater = () => scene.sites.world.sleep(6000).then(() => scene.committed('eu', 'stays'))
    succeeded(await scene.eu.produce('t', ['a', 'b', 'c']))
    await scene.commit('eu', 'stays', 1)
    await scene.expectEqual()
    await scene.promote('us')
    await scene.commit('eu', 'stays', 2)
    strictEqual(await committedLater(), 2)
    await scene.commit('us', 'stays', 3)
    strictEqual(await committedLater(), 3)
  }),
)

test(
  'mirrored topic: a group that restarts at the former source before it moves keeps its offsets through a fail-back',
  withSites(async (scene) => {
    succeeded(await scene.eu.produce('t', ['a', 'b', 'c']))
    await scene.joinAndLeave('eu', 'late')
    await scene.commit('eu', 'late', 1)
    await scene.expectEqual()
    await scene.promote('us')
    await scene.expectEqual()
    await scene.joinAndLeave('eu', 'late')
    await scene.commit('us', 'late', 3)
    await scene.promote('eu')
    await scene.sites.world.sleep(6000)
    deepStrictEqual([await scene.committed('eu', 'late'), await scene.committed('us', 'late')], [3, 3])
  }),
)

test(
  'mirrored topic: a group keeps its offsets through a fail-back to a mirror that was created again',
  withSites(async (scene) => {
    succeeded(await scene.eu.produce('t', ['a', 'b', 'c']))
    await scene.joinAndLeave('eu', 'billing')
    await scene.commit('eu', 'billing', 2)
    await scene.expectEqual()
    await scene.promote('us')
    const mirror = scene.sites.at('eu').store.mirror(STREAM)
    await mirror.delete()
    await mirror.create({ from: 'us' })
    await scene.expectEqual()
    await scene.promote('eu')
    strictEqual(await scene.committed('eu', 'billing'), 2)
  }),
)

test(
  'mirrored topic: a forced promotion drops the partitions whose epoch has not arrived',
  withSites(async (scene) => {
    const { sites, eu } = scene
    await scene.expectEqual()
    sites.at('us').kill()
    succeeded(await eu.produce('t', ['x'.repeat(500_000)]))
    await eu.request('CreatePartitions', 3, {
      topics: [{ name: 't', count: 3, assignments: null }],
      timeoutMs: 10_000,
    })
    await sites.at('us').start()
    const { topics } = await sites.at('us').server.broker()
    const count = async () => (await topics.current('default', 't'))!.partitions.length
    while ((await count()) < 3) await sites.world.sleep(0.1)
    sites.cut('eu', 'us')
    await scene.promote('us', true)
    strictEqual(await count(), 2)
  }),
)

test(
  'mirrored topic: after a promotion, a new share group needs the offsets of all partitions',
  withSites(async (scene) => {
    await scene.eu.produce('t', ['done', 'open'])
    await scene.expectEqual()
    const member = new ShareConsumer(scene.us, 'one')
    await configureGroup(scene.us, { 'share.auto.offset.reset': 'earliest' })
    await rejects(member.heartbeat('t'), { code: Code.POLICY_VIOLATION })
    await scene.promote('us')
    await rejects(setShareOffsets(scene.us, [1], 't'), /--reset-offsets/)
    await rejects(member.heartbeat('t'), /--reset-offsets/)
    await setShareOffsets(scene.us, [1, 0], 't')
    deepStrictEqual(await (await member.heartbeat('t')).fetch(), ['open#1'])
  }),
)

test(
  'mirrored topic: a promotion shows the records that the source has truncated, without aborted ones',
  withSites(async (scene) => {
    const { sites, eu } = scene
    succeeded(await eu.produce('t', ['a']))
    succeeded(await eu.request('EndTxn', 3, { ...(await scene.begin('aborted')), committed: false }))
    for (const value of ['b', 'c']) {
      succeeded(await eu.produce('t', [value]))
      await sites.world.sleep(1500)
      await scene.stream('eu').truncate('tail')
      // The second pass forgets the transaction.
      for (let pass = 0; pass < 2; pass++) await (await sites.at('eu').server.broker()).partitions.clean()
    }
    await scene.promote('us')
    for (const name of ['before', 'after']) {
      const queue = scene.stream('us').queue(name, { from: 'head' })
      await queue.create({ term: 1 })
      const jobs = await queue.receive({ limit: 10, waitMs: 500 })
      deepStrictEqual(
        jobs.map(({ value }) => value),
        ['a', 'b', 'c'],
      )
      await sites.at('us').crash()
    }
  }),
)

test(
  'mirrored topic: a share group continues after a planned promotion',
  withSites(async (scene) => {
    const member = await new ShareConsumer(scene.eu, 'one').heartbeat('t')
    await scene.eu.produce('t', ['running', 'done'])
    await member.fetch()
    await member.acknowledge([1, 1, 1])
    await scene.expectEqual()
    await scene.promote('us')
    deepStrictEqual(await (await new ShareConsumer(scene.us, 'two').heartbeat('t')).fetch(), ['running#1'])
  }),
)

test(
  'kafka mirrors: a topic and its alias have one id at both sites, through promotions and a rejoin',
  withSites(async (scene) => {
    const { sites } = scene
    await sites.at('eu').store.alias('default/current').point(STREAM)
    succeeded(await scene.eu.produce('t', ['one']))
    const { topics } = await scene.eu.request('Metadata', 12, {
      topics: [{ name: 't' }, { name: 'current' }],
    })
    const expectReadable = async (): Promise<void> => {
      await sites.world.sleep(15_000)
      for (const client of [scene.us, scene.eu])
        for (const { topicId } of topics)
          strictEqual(succeeded(await client.fetch('', 0, { topicId })).records[0]!.value, 'one')
    }
    await expectReadable()
    await scene.promote('us')
    await expectReadable()
    await scene.promote('eu', true)
    await sites.world.sleep(60_000)
    await sites.at('us').store.mirror(STREAM).rejoin()
    await expectReadable()
  }),
)

for (const first of ['native', 'foreign', 'either'])
  test(
    `compacted topic: keeps the partitioner that came first, also after a promotion (${first})`,
    withSites(
      async (scene) => {
        const own = partitionOfKey(Buffer.from('tea'), 2)
        const produce = async (name: Name, partition: number): Promise<number> =>
          (await scene[name].produce({ topic: 't', partition }, batchOf([{ key: 'tea', value: '1' }])))
            .errorCode
        const write = (name: Name): Promise<boolean> =>
          scene.sites
            .at(name)
            .store.stream(STREAM)
            .write(2, { key: 'tea' })
            .then(
              () => true,
              ({ code, message }) => {
                match(`${code} ${message}`, /^invalid-value .*another partitioner/)
                return false
              },
            )
        const both = (name: Name) => Promise.all([write(name), produce(name, 1 - own)])
        // Neither of these decides.
        strictEqual(await produce('eu', own), Code.NONE)
        await rejects(scene.stream('eu').write('no key'))
        if (first === 'native') ok(await write('eu'))
        if (first === 'foreign') strictEqual(await produce('eu', 1 - own), Code.NONE)
        const outcome = await both('eu')
        const isNative = first === 'either' ? outcome[0] : first === 'native'
        deepStrictEqual(outcome, [isNative, isNative ? Code.POLICY_VIOLATION : Code.NONE])
        await scene.expectEqual()
        await scene.promote('us')
        deepStrictEqual(await both('us'), outcome)
        strictEqual(await produce('us', own), Code.NONE)
      },
      { 'cleanup.policy': 'compact' },
    ),
  )

test(
  'mirrored topic: a trial of a group refuses a planned promotion, and a running group keeps its offset',
  withSites(async (scene) => {
    succeeded(await scene.eu.produce('t', ['a', 'b', 'c']))
    await scene.expectEqual()
    await scene.joinAndLeave('us', 'trial')
    for (const group of ['trial', 'running']) {
      await scene.commit('us', group, 1)
      await scene.commit('eu', group, 3)
    }
    succeeded(await scene.us.request('JoinGroup', 3, { ...JOIN, groupId: 'running' }))
    await rejects(scene.promote('us'), { code: 'conflict', message: /delete default\/trial --kafka/ })
    match((await scene.sites.at('us').store.mirrors())[0]!.warning!, /trial was used here/)
    await scene.us.request('DeleteGroups', 2, { groupsNames: ['trial'] })
    await scene.promote('us')
    deepStrictEqual([await scene.committed('us', 'trial'), await scene.committed('us', 'running')], [3, 1])
  }),
)

test(
  'mirrored topic: mirrors follow a DeleteRecords in an added partition, and a new one copies a batch that was cut',
  withSites(async (scene) => {
    const { sites, eu } = scene
    const [source, copy] = [sites.at('eu'), sites.at('us')]
    for (const where of PARTITIONS) succeeded(await eu.produce(where, ['old']))
    const grow = { topics: [{ name: 't', count: 3, assignments: null }], timeoutMs: 10_000 }
    succeeded((await eu.request('CreatePartitions', 3, grow)).results[0]!)
    succeeded(await eu.produce({ topic: 't', partition: 2 }, ['secret', 'kept']))
    const topics = [{ name: 't', partitions: [{ partitionIndex: 2, offset: 1 }] }]
    succeeded((await eu.request('DeleteRecords', 2, { topics, timeoutMs: 5000 })).topics[0]!.partitions[0]!)
    deepStrictEqual(await scene.events('eu'), ['old', 'old', 'kept'])
    await sites.world.sleep(60_000)
    await scene.connect('us')
    await source.server.store.purge({})
    await scene.expectEqual()
    deepStrictEqual(await scene.events('us'), ['old', 'old', 'secret', 'kept'])

    await copy.store.mirror(STREAM).delete()
    await sites.world.sleep(20_000)
    await source.server.store.purge({})
    const partition = await (await source.server.broker()).partitions.open({
      scope: 'default',
      topic: 't',
      partition: 2,
    })
    strictEqual(partition.log.state.base?.to, 2)
    await copy.store.mirror(STREAM).create({ from: 'eu' })
    await sites.world.sleep(20_000)
    await scene.expectEqual()
    deepStrictEqual(await scene.events('us'), ['old', 'old', 'kept'])
  }),
)
