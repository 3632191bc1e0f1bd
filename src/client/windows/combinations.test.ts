import { deepStrictEqual, doesNotMatch, ok, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { CLOSER } from '../../protocol/windows.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
import { interruptStep } from '../../test-support/harness/steps.ts'
import { range } from '../../test-support/harness/values.ts'
import {
  type App,
  appOf,
  countReadings,
  MINUTE,
  type Overrides,
  READINGS,
  type Reading,
  startCounting,
  TABLE,
  totalsOf,
  uncountedOf,
} from '../../test-support/harness/windows.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { type SimSite, SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { contextOf, type Store } from '../store.ts'

function withApp(scenario: (app: App) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const { store, close } = await embeddedStore(world.node('a').host)
      await scenario(await appOf(world, store))
      await close()
    })
  }
}

async function linkedSites(world: World, names: string[]): Promise<SimSites> {
  const sites = await SimSites.start(world, names)
  for (const site of sites.all) {
    for (const other of sites.all)
      if (other !== site) await site.store.site(other.name).add({ uri: other.uri })
    for (const output of ['iot/totals', 'iot/uncounted']) await site.store.stream(output).create()
  }
  return sites
}

/** The app runs at `eu`, and `us` mirrors its readings. */
function withMirror(scenario: (app: App, us: Store, sites: SimSites) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const sites = await linkedSites(world, ['eu', 'us'])
      const [eu, us] = [sites.at('eu'), sites.at('us')]
      await eu.store.stream('iot/readings').create()
      await us.store.mirror('iot/readings').create({ from: 'eu', groups: false })
      await scenario(await appOf(world, eu.store), us.store, sites)
      await sites.close()
    })
  }
}

test(
  'windows: the members of a set share their windows, which stay open when all members are sealed',
  withApp(async ({ store, goTo, reading, totals, uncounted }) => {
    const set = store.set<Reading>('iot/all', READINGS)
    await set.create({ prefix: 'site-' })
    const stop = startCounting(store, {}, set.group('count'))
    for (const nth of range(0, 3)) {
      await goTo(20 * nth)
      const member = store.stream<Reading>(`iot/site-${nth}`, READINGS)
      await member.write(reading('a', 20 * nth))
      await member.seal()
    }
    await goTo(75)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 3'], []])
    await stop()
  }),
)

test(
  "windows: a window continues across an alias's switch",
  withApp(async ({ store, goTo, write, count, totals }) => {
    for (const version of [1, 2]) {
      await store.stream(`iot/readings-${version}`).create()
      await store.alias('iot/readings')[version === 1 ? 'point' : 'switch'](`iot/readings-${version}`)
      // This call ends in the first stream, which is sealed by then.
      if (version === 2) await count({ until: await store.stream('iot/readings-1').cut('tail') })
      await write('a', 10 * version)
      await goTo(10 * version)
    }
    await count()
    deepStrictEqual(await totals(), [])
    await goTo(100)
    await count()
    deepStrictEqual(await totals(), ['a 0 2'])
  }),
)

test(
  'windows: a mirror that lags is not silent',
  withMirror(async ({ startMs, goTo, write }, us, sites) => {
    await write('a', 0)
    const stop = startCounting(us)
    await goTo(20)
    sites.cut('eu', 'us')
    await goTo(50)
    await write('a', 50)
    await goTo(200)
    deepStrictEqual(await totalsOf(us, startMs), [])
    sites.heal()
    await sites.until(async () => (await totalsOf(us, startMs)).length > 0)
    deepStrictEqual(await totalsOf(us, startMs), ['a 0 2'])
    await stop()
  }),
)

test(
  'windows: after a promotion the old site closes nothing more, and the advised reset loses no window',
  withMirror(async ({ store, startMs, goTo, reading, write, totals }, us) => {
    await write('a', 0)
    const stopped = rejects(countReadings(store), { code: 'conflict', message: /has become a mirror/ })
    await goTo(80)
    await write('a', 80)
    await goTo(90)
    await us.mirror('iot/readings').promote()
    const readings = us.stream<Reading>('iot/readings', READINGS)
    await readings.write(reading('a', 100))
    await stopped
    deepStrictEqual(await totals(), ['a 0 1'])
    await readings.seal()
    await rejects(countReadings(us), { code: 'conflict', message: /five minutes before it/ })
    await readings.group('count').reset(new Date(startMs - 300_000))
    await countReadings(us, { resumeAt: new Date(startMs) })
    deepStrictEqual(await totalsOf(us, startMs), ['a 0 1', 'a 1 2'])
  }),
)

test('windows: a mirror is not silent during its first copy', async () => {
  await simulate(1, async (world) => {
    const sites = await linkedSites(world, ['eu', 'us'])
    const [eu, us] = [sites.at('eu').store, sites.at('us').store]
    await eu.stream('iot/readings').create({ scaling: { segments: 2 } })
    const { readings, goTo, reading, startMs } = await appOf(world, eu)
    for (const seconds of range(0, 60).map((nth) => 20 * nth)) {
      await goTo(seconds)
      const padded = (nth: number) => ({ ...reading('ac'[nth % 2]!, seconds), pad: 'x'.repeat(8000) })
      await readings.writeAll(range(0, 40).map(padded))
    }
    await eu.scope('iot').update({ quota: { readBytesPerSecond: 200_000 } })
    await us.mirror('iot/readings').create({ from: 'eu', groups: false })
    const stop = startCounting(us)
    await world.sleep(200_000)
    const totals = await totalsOf(us, startMs)
    deepStrictEqual([totals.length, totals.filter((one) => !one.endsWith(' 60'))], [40, []])
    await stop()
    await sites.close()
  })
})

test('windows: the mirror of a mirror is not silent while that one lags', async () => {
  await simulate(1, async (world) => {
    const sites = await linkedSites(world, ['eu', 'us', 'ap'])
    const [eu, us, ap] = [sites.at('eu').store, sites.at('us').store, sites.at('ap').store]
    await eu.stream('iot/readings').create()
    await us.mirror('iot/readings').create({ from: 'eu', groups: false })
    await world.sleep(3000)
    await ap.mirror('iot/readings').create({ from: 'us', groups: false })
    const { write, goTo, startMs } = await appOf(world, eu)
    await write('a', 0)
    const stop = startCounting(ap)
    await goTo(58)
    sites.cut('eu', 'us')
    await write('a', 58)
    await goTo(200)
    sites.heal()
    await goTo(300)
    deepStrictEqual([await totalsOf(ap, startMs), await uncountedOf(ap)], [['a 0 2'], []])
    await stop()
    await sites.close()
  })
})

test(
  'windows: a group that has no watermark yet says that it waits for a mirror',
  withMirror(async ({ goTo, reading }, us, sites) => {
    await us.stream('iot/readings-us').create()
    const set = us.set<Reading>('iot/all', READINGS)
    await set.create({ prefix: 'readings' })
    sites.cut('eu', 'us')
    const stop = startCounting(us, {}, set.group('count'))
    await us.stream<Reading>('iot/readings-us', READINGS).write(reading('a', 0))
    await goTo(200)
    const { watermark, watermarkStatus } = await set.group('count').lag()
    deepStrictEqual([watermark, watermarkStatus], [undefined, 'waits for the mirror iot/readings'])
    await stop()
    sites.heal()
  }),
)

test(
  'windows: a run that resumes reports a late event of an earlier window, also from a quiet segment',
  withApp(async ({ readings, group, startMs, goTo, write, count, totals, uncounted }) => {
    await readings.create({ scaling: { segments: 2 } })
    for (const seconds of [0, 65, 140]) {
      await goTo(seconds)
      await write('a', seconds)
    }
    await count()
    await write('c', 10)
    await write('c', 70)
    await goTo(300)
    await group.reset(new Date(startMs + MINUTE - 300_000))
    await rejects(count({ resumeAt: new Date(startMs + 1) }), { code: 'invalid-argument' })
    await count({ resumeAt: new Date(startMs + MINUTE) })
    deepStrictEqual(await totals(), ['a 0 1', 'a 1 1', 'a 1 1', 'c 1 1', 'a 2 1'])
    deepStrictEqual(await uncounted(), ['c late'])
  }),
)

for (const cause of ['a feeder', 'an import'])
  test(
    `windows: a run that resumes repeats its last total, although ${cause} has brought events after the grace`,
    withApp(async ({ store, readings, group, startMs, goTo, reading, count, totals, uncounted }) => {
      const raw = store.stream<Reading>('iot/raw', READINGS)
      const feed = (): Promise<void> =>
        raw.group('copy').process(({ value }, step) => step.write(readings, value), { until: 'tail' })
      const isFed = cause === 'a feeder'
      for (const seconds of [0, 30]) {
        await goTo(seconds)
        if (isFed) await raw.write(reading('a', seconds))
        if (isFed && seconds === 0) await feed()
      }
      await goTo(100)
      await (isFed ? feed() : readings.writeAll([reading('a', 0), reading('a', 30)]))
      for (const options of [{}, { resumeAt: new Date(startMs) }]) {
        if (options.resumeAt) await group.reset(new Date(startMs - 300_000))
        await goTo(options.resumeAt ? 300 : 200)
        await count(options)
      }
      deepStrictEqual([await totals(), await uncounted()], [['a 0 2', 'a 0 2'], []])
    }),
  )

test(
  'windows: a run does not resume from events that are deleted, but continues once it has begun',
  withApp(async ({ readings, group, startMs, goTo, write, count, totals }) => {
    const resumeAt = new Date(startMs)
    await write('a', 0)
    await count({ resumeAt })
    await readings.truncate('tail')
    await write('a', 1)
    await goTo(100)
    await count({ resumeAt })
    deepStrictEqual(await totals(), ['a 0 2'])
    await group.reset(new Date(startMs - 300_000))
    await rejects(count({ resumeAt }), { code: 'conflict', message: /has deleted its events before/ })
  }),
)

test(
  'windows: the errors about their table advise a reset that keeps the open windows',
  withApp(async ({ store, write, count }) => {
    await write('a', 0)
    await count()
    await rejects(count({ table: store.table('iot/own') }), {
      code: 'conflict',
      message: /keep the table if the input has deleted events.*resumeAt/,
    })
    await store.table('iot/windows').deleteTable()
    await rejects(count(), { code: 'conflict', message: /resumeAt/ })
  }),
)

test(
  'windows: a scope over its quota is not silent, but can close them',
  withApp(async ({ store, readings, goTo, reading, count }) => {
    const output = store.stream<string>('other/keys')
    const onClose: Overrides['onClose'] = ({ key }, step) => step.write(output, key)
    await readings.writeAll(range(0, 20_000).map((nth) => reading(`${'x'.repeat(40)}${nth}`, 0)))
    await count({ onClose })
    await store.scope('iot').update({ quota: { bytes: 1_000_000, graceMs: 0 } })
    await goTo(200)
    await rejects(readings.write(reading('a', 200)), { code: 'quota-exceeded' })
    await count({ onClose })
    await rejects(output.info(), { code: 'stream-not-found' })
    await readings.seal()
    await count({ onClose })
    deepStrictEqual((await output.info()).events, 20_000)
  }),
)

test(
  'windows: the backlog of a topic that has got more partitions is replayed to its end',
  withBroker(async (broker) => {
    const { store, world } = broker
    const { goTo, reading, totals } = await appOf(world, store)
    const topic = store.stream<Reading>('default/t', READINGS)
    await topic.create({ partitions: 4 })
    for (const minute of range(0, 40)) {
      await goTo(60 * minute)
      if (minute === 30) await topic.update({ partitions: 8 }, { merge: true })
      await topic.writeAll(range(0, 620).map((nth) => reading(`device-${nth < 20 ? nth : 0}`, 60 * minute)))
    }
    await goTo(60 * 42)
    const stop = startCounting(store, {}, topic.group('count'))
    await world.sleep(60_000)
    deepStrictEqual((await totals()).length, 800)
    await stop()
  }),
)

test(
  'windows: after a promotion the old site does not close a window by silence',
  withMirror(async ({ store, goTo, write, totals }, us) => {
    await write('a', 0)
    const stopped = rejects(countReadings(store), { code: 'conflict', message: /has become a mirror/ })
    await goTo(20)
    await us.mirror('iot/readings').promote()
    await goTo(100)
    deepStrictEqual(await totals(), [])
    await stopped
  }),
)

test(
  'windows: the tombstones of a compacted topic count at their stored times',
  withApp(async ({ store, startMs, reading }) => {
    const topic = store.stream<Reading>('iot/devices', { ...READINGS, create: { compact: true } })
    await topic.write(reading('a', 0))
    await topic.remove('a', { time: new Date(startMs + 1000) })
    await topic.seal()
    await rejects(countReadings(store, {}, topic.group('count')), { message: /`tombstones: true`/ })
    const closed: unknown[] = []
    await topic.group('changes').windows<string[]>({
      sizeMs: MINUTE,
      graceMs: 0,
      tombstones: true,
      initial: [],
      add: (changes, { value }) => [...changes, value === null ? 'removed' : 'written'],
      onClose: ({ value }) => closed.push(value),
      onUncounted: (_event, _step, reason) => closed.push(reason),
    })
    deepStrictEqual(closed, [['written', 'removed']])
  }),
)

function withSite(
  scenario: (app: App, site: SimSite, sites: SimSites) => Promise<void>,
): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const sites = await SimSites.start(world, ['eu'], { settings: () => ({ keepsClient: true }) })
      const site = sites.at('eu')
      await scenario(await appOf(world, site.store), site, sites)
      await sites.close()
    })
  }
}

for (const when of ['before', 'after'] as const)
  test(
    `windows: a worker continues in a store that is restored from ${when} a window has closed`,
    withSite(async ({ store, goTo, write, totals, uncounted }, site) => {
      await write('a', 0)
      const stop = startCounting(store)
      await goTo(65)
      await write('a', 65)
      await goTo(67)
      // The first change raises the watermark, and the second one closes the window.
      interruptStep(store, 'after', async () => interruptStep(store, when, () => site.backUp('backup')))
      await goTo(80)
      await write('lost', 80)
      await goTo(140)
      deepStrictEqual(await totals(), ['a 0 1', 'a 1 1', 'lost 1 1'])
      await site.restore('backup')
      await write('a', 140)
      await goTo(200)
      deepStrictEqual([await totals(), await uncounted()], [['a 0 1', 'a 1 1', 'a 2 1'], []])
      await stop()
    }),
  )

for (const [role, stream] of Object.entries({ input: 'readings', output: 'totals' }))
  test(
    `windows: an ${role} that is restored alone stops the group, and the advised reset loses no window`,
    withSite(async ({ store, startMs, group, goTo, write, count, totals }, site, sites) => {
      for (const seconds of [0, 80, 140]) {
        await goTo(seconds)
        await write('a', seconds)
        await count()
        if (seconds === (role === 'input' ? 140 : 80)) await site.backUp('rescue')
      }
      await store.stream(`iot/${stream}`).delete()
      const { server, uri } = await site.serveBackup('rescue')
      await store.site('rescue').add({ uri })
      const request = { scope: 'iot', stream, from: 'rescue' }
      await sites.until(async () => (await site.controller.restoreStream(request)).state !== 'copying')
      await server.close()
      await write('a', 150)
      await goTo(300)
      await rejects(count(), { code: 'conflict', message: /five minutes before it/ })
      const known = (await totals()).length
      await group.reset(new Date(startMs + (known - 1 - 5) * MINUTE))
      await count({
        onClose({ key, start, value }, step) {
          if (+start >= startMs + known * MINUTE)
            step.write(store.stream('iot/totals'), { device: key, start: +start, count: value })
        },
      })
      deepStrictEqual(await totals(), ['a 0 1', 'a 1 1', 'a 2 2'])
    }),
  )

test(
  "windows: pruning leaves the closer's progress, which lists its last outputs",
  withApp(async ({ store, goTo, reading, totals }) => {
    const set = store.set<Reading>('iot/all', READINGS)
    await set.create({ prefix: 'site-' })
    const write = (site: number, seconds: number): Promise<void> =>
      store.stream<Reading>(`iot/site-${site}`, READINGS).write(reading('a', seconds))
    const count = (): Promise<void> => countReadings(store, { until: 'tail' }, set.group('count'))
    const inputs = async (): Promise<string> => {
      const { entries } = await contextOf(store).segments.listTable(TABLE, { count: 1000 })
      return entries.map(({ key }) => key).join()
    }
    await write(0, 0)
    await goTo(100)
    await count()
    await store.stream('iot/site-0').delete()
    // So many new segments make a step prune.
    await Promise.all(range(1, 65).map((site) => write(site, 100)))
    await count()
    doesNotMatch(await inputs(), /\/iot\/site-0\//)
    ok((await inputs()).includes(CLOSER))
    deepStrictEqual(await totals(), ['a 0 1'])
  }),
)

for (const kind of ['stream', 'topic'])
  test(
    `windows: an event behind an open Kafka transaction counts in a ${kind}`,
    withBroker(async (broker) => {
      const { store, world } = broker
      const { goTo, reading, totals, uncounted } = await appOf(world, store)
      const client = await broker.connect()
      if (kind === 'topic') await broker.createTopic('t')
      else await store.stream('default/t').create()
      const records = (device: string, seconds: number) => [
        { key: device, value: JSON.stringify(reading(device, seconds)) },
      ]
      const stop = startCounting(store, {}, store.stream<Reading>('default/t', READINGS).group('count'))
      succeeded(await client.produce('t', batchOf(records('a', 0))))
      const asked = { transactionalId: 'slow', transactionTimeoutMs: 600_000 }
      const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
      const producer = { transactionalId: 'slow', producerId, producerEpoch }
      const held = batchOf(records('held', 0), { ...producer, baseSequence: 0, isTransactional: true })
      succeeded(await client.produce('t', held, producer))
      await goTo(30)
      succeeded(await client.produce('t', batchOf(records('a', 30))))
      await goTo(200)
      succeeded(await client.request('EndTxn', 5, { ...producer, committed: false }))
      await goTo(220)
      deepStrictEqual([await totals(), await uncounted()], [['a 0 2'], []])
      await stop()
    }),
  )

test('windows: a worker needs the rights of a reader, and those to its table and outputs', async () => {
  await simulate(1, async (world) => {
    const grant = (resource: string, right: string): string => `prn::/scope:iot/${resource},${right}`
    const writer = [
      grant('stream:readings', 'READ'),
      grant('reader-group:count', 'READ'),
      grant('stream:totals', 'WRITE'),
    ].join(';')
    const keeper = `${writer};${grant('key-value-table:windows', 'READ_UPDATE')}`
    const secured = await securedServer(world, { admin: 'prn::*,READ_UPDATE', writer, keeper })
    const { store, goTo, write, totals } = await appOf(world, secured.connect('admin'))
    await store.table('iot/windows').put('created', true)
    await write('a', 0)
    await goTo(100)
    await rejects(countReadings(secured.connect('writer'), { until: 'tail' }), { code: 'unauthorized' })
    await countReadings(secured.connect('keeper'), { until: 'tail' })
    deepStrictEqual(await totals(), ['a 0 1'])
    const { watermark } = await secured.connect('writer').stream('iot/readings').group('count').lag()
    ok(watermark !== undefined)
    await secured.close()
  })
})
