import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { parseAccessList, permissionOn } from '../../protocol/access/access-list.ts'
import { tagOf } from '../../protocol/position.ts'
import { valuesOf } from '../../test-support/harness/values.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { withSite } from '../../test-support/mirrors/one-site.ts'
import { type SimSite, SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { SHORT_HISTORY } from '../../test-support/product/crashing-server.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { createStore } from '../store.ts'
import type { Stream } from '../stream.ts'
import { connectLocalController } from '../wire/local-controller.ts'

const until = 'tail'
const onMissed = 'skip'

interface Scene {
  readonly world: World
  readonly stream: Stream<string>
  /** Reads the sealed stream to its end. */
  finish(): Promise<void>
}

/** Each takes the event `lost` from a group with `keeps`. */
const DELETERS: Record<string, (scene: Scene) => Promise<unknown>> = {
  async 'a truncation'({ stream }) {
    await stream.write('lost')
    await stream.truncate('tail')
  },
  async ageMsMax({ stream, world }) {
    await stream.write('lost')
    await stream.update({ retention: { ageMs: 5000, ageMsMax: 20_000 } })
    await world.sleep(60_000)
  },
  async 'the deletion of its stream'({ stream, world }) {
    await stream.write('lost')
    await stream.delete()
    await stream.create()
    await world.sleep(1000)
  },
  async 'a truncation of the stream that replaces a finished one'({ stream, world, finish }) {
    await stream.seal()
    await finish()
    await stream.delete()
    await stream.write('lost')
    await world.sleep(1000)
    await stream.truncate('tail')
  },
}

for (const [deleter, take] of Object.entries(DELETERS))
  for (const [how, name, create] of [
    ['consume', 'shop/orders', { partitions: 1 }],
    ['process', 'shop/orders', {}],
    ['consume', 'shop/all', {}],
  ] as const)
    test(
      `missed events: ${how}() of ${name} reports ${deleter}, and continues`,
      withBroker(async ({ world }) => {
        const { host } = world.node('client')
        const kinds: string[] = []
        const controller = connectLocalController(host, { host: 'server', port: 9090 })
        const store = createStore({ host, controller, report: ({ kind }) => void kinds.push(kind) })
        const stream = store.stream<string>('shop/orders', { create })
        await stream.create()
        await store.set('shop/all').create({ prefix: 'orders' })
        const group = store.stream<string>(name).group('billing', { keeps: 'unread' })
        await group.create()
        const seen: string[] = []
        const note = ({ value }: { value: string }): number => seen.push(value)
        const read = (): Promise<void> =>
          how === 'process'
            ? group.process(note, { until, onMissed })
            : group.consume(note, { until, onMissed })
        // A set has no end.
        const finish = name === stream.name ? () => group.consume(note) : read
        await take({ world, stream, finish })
        await read()
        ok(kinds.includes('events-missed'))
        await stream.write('kept')
        await read()
        deepStrictEqual(seen, ['kept'])
      }),
    )

type Read = () => Promise<unknown>

/** Each reads all events of the stream or its set, and returns how to continue from there. */
const READERS: Record<string, (stream: Stream<string>) => Promise<Read>> = {
  'a group': (stream) => twice(() => valuesOf(stream.group('billing').reader({ until, onMissed }))),
  'process()': (stream) => twice(() => stream.group('billing').process(() => undefined, { until, onMissed })),
  async 'a saved position'(stream) {
    const from = await stream.cut('tail')
    return () => valuesOf(stream.read({ from, until, onMissed }))
  },
  async 'a list of segments'(stream) {
    const from = await stream.cut('tail')
    return () => stream.segments({ from, onMissed })
  },
}

async function twice(read: Read): Promise<Read> {
  await read()
  return read
}

function missedAt({ diagnostics }: SimSite): string[] {
  return diagnostics.flatMap((one) => (one.kind === 'events-missed' ? one.segment : []))
}

async function scaleAndTruncate(
  stream: Stream<string>,
  between: Read = async () => undefined,
): Promise<void> {
  await stream.scale(2)
  await between()
  await stream.scale(1)
  await stream.truncate('tail')
}

for (const [reader, begin] of Object.entries(READERS))
  for (const lost of ['no', 'the first', 'a later'])
    test(
      `missed events: ${reader} reports ${lost} deleted segment, by its unread events`,
      withSite(async (site) => {
        const stream = site.store.stream<string>('shop/orders', { key: () => 'one' })
        await stream.write('read')
        const read = await begin(stream)
        if (lost === 'the first') await stream.write('lost')
        await scaleAndTruncate(stream, async () => lost === 'a later' && stream.write('lost'))
        await site.crash()
        await stream.write('kept')
        await read()
        const epochs = missedAt(site).map((segment) => segment.at(-1))
        deepStrictEqual(epochs, { no: [], 'the first': ['0'], 'a later': ['1'] }[lost])
      }),
    )

for (const [reader, begin] of Object.entries(READERS))
  test(`missed events: ${reader} reports forgotten successors of a segment that it has read`, async () => {
    await simulate(1, async (world) => {
      const sites = await SimSites.start(world, ['eu'], { settings: () => SHORT_HISTORY })
      const stream = sites.at('eu').store.stream<string>('shop/orders', { key: () => 'one' })
      await stream.write('read')
      const read = await begin(stream)
      await scaleAndTruncate(stream, () => stream.write('lost'))
      for (let round = 0; round < 4; round++) await scaleAndTruncate(stream)
      await read()
      deepStrictEqual(missedAt(sites.at('eu')), ['shop/orders/0.#epoch.0'])
      await sites.close()
    })
  })

for (const reader of ['a group', 'a saved position'])
  for (const end of ['expires', 'is sealed and deleted'])
    for (const isLost of [false, true])
      test(
        `missed events: ${reader} of a set reports a member that ${end} ${isLost ? 'with' : 'only with'} unread events`,
        withSite(async (site, sites) => {
          const member = site.store.stream<string>('shop/orders-1', { key: () => 'one' })
          await member.write('read')
          await site.store.stream('shop/orders-2').write('read')
          await site.store.set('shop/all').create({ prefix: 'orders' })
          const read = await READERS[reader]!(site.store.stream<string>('shop/all'))
          await member.scale(2)
          if (isLost) await member.write('lost')
          if (end === 'expires') await member.update({ expireAfterMs: 60_000 })
          else await member.seal().then(() => member.delete())
          await sites.until(
            () =>
              member.info().then(
                () => false,
                () => true,
              ),
            600_000,
            5000,
          )
          await read()
          deepStrictEqual(missedAt(site), isLost ? ['shop/orders-1/0.#epoch.0'] : [])
        }),
      )

for (const isLost of [false, true]) {
  test(
    `missed events: a new process() reports deleted segments ${isLost ? 'with' : 'only with'} events`,
    withSite(async (site) => {
      const stream = site.store.stream<string>('shop/orders')
      await stream.create()
      await scaleAndTruncate(stream, async () => isLost && stream.write('lost'))
      await stream.group('billing').process(() => undefined, { until, table: site.store.table('shop/sums') })
      strictEqual(missedAt(site).length, isLost ? 1 : 0)
    }),
  )

  test(`missed events: a mirror's group reports deleted segments ${isLost ? 'with' : 'only with'} unread events`, async () => {
    await simulate(1, async (world) => {
      const sites = await SimSites.start(world, ['eu', 'us'])
      const [eu, us] = [sites.at('eu'), sites.at('us')]
      await eu.store.site('us').add({ uri: us.uri })
      await us.store.site('eu').add({ uri: eu.uri })
      const [source, mirror] = [
        eu.store.stream<string>('shop/orders'),
        us.store.stream<string>('shop/orders'),
      ]
      await source.write('read')
      await us.store.mirror('shop/orders').create({ from: 'eu' })
      await valuesOf(source.group('billing').reader({ until }))
      if (isLost) await source.write('lost')
      await source.scale(2)
      await world.sleep(15_000)
      await mirror.truncate('tail')
      deepStrictEqual(await valuesOf(mirror.group('billing').reader({ until, onMissed })), [])
      strictEqual(missedAt(us).length, isLost ? 1 : 0)
      await sites.close()
    })
  })
}

test(
  'missed events: a queue loses no job with segments that it has finished',
  withSite(async (site) => {
    const stream = site.store.stream<string>('shop/orders', { key: () => 'one' })
    const queue = stream.queue('mail')
    await stream.write('done')
    await queue.consume(() => undefined, { until })
    await scaleAndTruncate(stream)
    await stream.write('done')
    await queue.consume(() => undefined, { until })
    strictEqual((await queue.info()).lost, 0)
  }),
)

test(
  'missed events: a set names its deleted members only to callers who may see them',
  withSite(async ({ store, server }) => {
    await store.set('shop/all').create({ prefix: 'orders' })
    const members = ['shop/orders-1', 'shop/orders-2']
    for (const name of members) {
      await store.stream(name).create()
      await store.stream(name).delete()
    }
    const access = parseAccessList('prn::/scope:shop/stream:all,READ;prn::/scope:shop/stream:orders-1,READ')
    const identity = { name: 'anna', permissionOn: (resource: string) => permissionOn(access, resource) }
    const request = { scope: 'shop', stream: 'all', deletedAmong: members.map(tagOf) }
    deepStrictEqual((await server.controller.describeName(request, { identity })).streams, ['orders-1'])
  }),
)

test(
  "missed events: a group that follows the head reports a successor's events, although its own segment had no more",
  withBroker(async ({ world }) => {
    const { host } = world.node('client')
    const kinds: string[] = []
    const controller = connectLocalController(host, { host: 'server', port: 9090 })
    const store = createStore({ host, controller, report: ({ kind }) => void kinds.push(kind) })
    const stream = store.stream<string>('shop/orders')
    const group = stream.group('billing')
    await stream.create()
    await group.create()
    await stream.write('accepted')
    await stream.truncate('tail')
    await group.reset('retained')
    await valuesOf(group.reader({ until }))
    kinds.length = 0
    await stream.scale(2)
    await stream.write('lost')
    await stream.truncate('tail')
    deepStrictEqual(await valuesOf(group.reader({ until })), [])
    strictEqual(kinds.filter((kind) => kind === 'events-missed').length, 1)
  }),
)

test('missed events: a mirror copies where its groups start at the head', async () => {
  await simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu', 'us'])
    const [eu, us] = [sites.at('eu').store, sites.at('us').store]
    await eu.site('us').add({ uri: sites.at('us').uri })
    await us.site('eu').add({ uri: sites.at('eu').uri })
    const [orders, second] = [eu.stream<string>('shop/orders'), eu.stream<string>('shop/v2')]
    await eu.stream('shop/v1').write('old')
    await second.create()
    await eu.alias('shop/orders').point('shop/v1')
    await orders.group('strict').create()
    await orders.group('continued').create()
    await eu.alias('shop/orders').switch('shop/v2')
    await second.write('gone')
    await second.truncate('tail')
    await second.write('kept')
    await orders.group('head').create()
    await us.mirror('shop/*').create({ from: 'eu' })
    await world.sleep(30_000)
    await orders.group('continued').reset('retained')
    await world.sleep(30_000)
    await us.mirror('shop/*').promote()
    const read = (group: string): Promise<unknown[]> =>
      valuesOf(us.stream('shop/orders').group(group).reader({ until }))
    deepStrictEqual(await read('head'), ['old', 'kept'])
    deepStrictEqual(await read('continued'), ['old', 'kept'])
    await rejects(read('strict'), { code: 'not-retained' })
    await sites.close()
  })
})
