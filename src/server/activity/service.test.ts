import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { newGroupConfig, toMessage } from '../../client/group/state/configuration.ts'
import { createStore, type Store } from '../../client/store.ts'
import type { Activity, ActivityQuery } from '../../protocol/admin/activity.ts'
import { UUID_ZERO } from '../../protocol/uuid.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { STREAMS_SCANNED_MAX } from '../monitoring/survey.ts'
import { type Server, startServer } from '../server.ts'
import { Listing } from './listing.ts'
import { problemOfCluster, problemsOfServer } from './problems.ts'
import { ActivityService } from './service.ts'

interface Setup {
  readonly world: World
  readonly server: Server
  readonly store: Store
  readonly ask: (query?: ActivityQuery) => Promise<Activity>
}

function withSetup(scenario: (setup: Setup) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate('activity', async (world) => {
      const server = await startServer({ host: world.node('server').host, data: 'data', containers: 2 })
      const controller = server.connectController()
      const store = createStore({ host: server.host, controller })
      const ask = (query: ActivityQuery = {}): Promise<Activity> => controller.getActivity(query)
      await scenario({ world, server, store, ask })
      await store.close()
      await server.close()
    })
  }
}

const namesOf = ({ items }: Activity['streams' | 'groups']): string[] => items.map(({ name }) => name)

test(
  'activity: has the rates, sizes and lags, sorted, filtered and paged',
  withSetup(async ({ world, store, ask }) => {
    const [busy, calm, large] = ['shop/busy', 'shop/calm', 'logs/large'].map((name) =>
      store.stream<string>(name, { key: null }),
    )
    await large!.write('x'.repeat(100_000))
    await busy!.create()
    await busy!.group('billing').create()
    const first = await ask()
    for (let second = 0; second < 10; second++) {
      const writes = [busy!.writeAll(Array.from({ length: 50 }, () => 'a')), calm!.write('a')]
      await Promise.all([...writes, world.sleep(1000)])
      await ask()
    }
    const { streams, groups, totals, history, intervalMs } = await ask()
    deepStrictEqual(namesOf(streams), ['shop/busy', 'shop/calm', 'logs/large'])
    const { writtenEvents, events, recent } = streams.items[0]!
    deepStrictEqual(
      [Math.round(writtenEvents), recent.at(-1), Math.round(totals!.writtenEvents)],
      [50, writtenEvents, 51],
    )
    ok(events >= 400 && recent.length >= 5 && totals!.appendP99Ms! >= totals!.appendP50Ms!)
    deepStrictEqual([totals!.streams, totals!.groups, intervalMs], [3, 1, 2000])
    const { lag, lagMs, recent: lags, recentTimesMs: _, ...group } = groups.items[0]!
    deepStrictEqual(group, { type: 'reader', name: 'shop/billing', streams: ['shop/busy'], readers: 0 })
    ok(lag >= 400 && lagMs! > 5000 && lags[0] === 0 && lags.at(-1) === lag)
    strictEqual((await ask({ since: first.totals!.timeMs })).history.length, history.length - 1)

    deepStrictEqual(namesOf((await ask({ sort: 'bytes', limit: 1 })).streams), ['logs/large'])
    const page = (await ask({ scope: 'shop', sort: 'name', offset: 1 })).streams
    deepStrictEqual([page.total, namesOf(page)], [2, ['shop/calm']])
    deepStrictEqual(namesOf((await ask({ filter: 'CAL' })).streams), ['shop/calm'])
    deepStrictEqual(namesOf((await ask({ group: 'shop/billing' })).streams), ['shop/busy'])
    strictEqual((await ask({ stream: 'shop/calm' })).groups.total, 0)
    await rejects(ask({ limit: -1 }), { code: 'invalid-argument' })
  }),
)

test(
  'activity: each recent value has the time at which it was measured',
  withSetup(async ({ world, store, ask }) => {
    const orders = store.stream<number>('shop/orders', { key: null })
    await orders.create()
    await orders.group('early').create()
    const timesMs: number[] = []
    for (const pauseMs of [2000, 20_000, 2000, 0]) {
      if (timesMs.length === 2) await orders.group('late').create()
      timesMs.push((await ask()).timeMs)
      await orders.write(1)
      await world.sleep(pauseMs)
    }
    const { streams, groups } = await ask({ groupSort: 'name' })
    deepStrictEqual(
      groups.items.map(({ recent, recentTimesMs }) => [recent, recentTimesMs]),
      [
        [[0, 1, 2, 3], timesMs],
        [[2, 3], timesMs.slice(2)],
      ],
    )
    const { recent, recentTimesMs } = streams.items[0]!
    deepStrictEqual(recentTimesMs, timesMs.slice(-recent.length))
  }),
)

test(
  'activity: has the kind and the retention on request',
  withSetup(async ({ store, ask }) => {
    await store.stream('shop/a').create({ metadata: false, retention: { ageMs: 60_000 } })
    await store.stream('shop/b_1').create({ metadata: true })
    await store.stream('shop/c').create({ partitions: 2, retention: { bytes: 1024 } })
    await store.stream('shop/d').create({ compact: true })
    await store.stream('shop/deleted').create()
    strictEqual((await ask()).streams.items[0]!.kind, undefined)
    await store.stream('shop/deleted').delete()
    const { items } = (await ask({ sort: 'name', withPolicy: true })).streams
    deepStrictEqual(
      items.flatMap(({ kind, retention }) => (kind === undefined ? [] : [[kind, retention]])),
      [
        ['plain', { ageMs: 60_000 }],
        ['metadata', null],
        ['topic', { bytes: 1024 }],
        ['compacted', null],
      ],
    )
  }),
)

test(
  "activity: a queue's jobs count as reads of their stream, once each",
  withSetup(async ({ world, store, ask }) => {
    await ask()
    // The first samples cover less than a tick.
    await world.sleep(4000)
    for (const [name, create] of Object.entries({
      plain: { metadata: false },
      metadata: {},
      topic: { partitions: 2 },
    })) {
      const stream = store.stream<number>(`shop/${name}`, { key: null, create })
      await stream.writeAll([1, 2, 3, 4, 5, 6])
      for (let left = 6; left > 0;) left -= (await stream.queue(name).receive()).length
      let readEvents = 0
      for (let tick = 0; tick < 3; tick++) {
        await world.sleep(2000)
        readEvents += 2 * (await ask({ stream: `shop/${name}` })).streams.items[0]!.readEvents
      }
      strictEqual(Math.round(readEvents), 6)
    }
    const { history } = await ask()
    strictEqual(Math.round(history.reduce((sum, { readEvents }) => sum + 2 * readEvents, 0)), 18)
  }),
)

test(
  'activity: reports an abandoned group, and stops counting when nobody asks',
  withSetup(async ({ world, server, store, ask }) => {
    const orders = store.stream<number>('shop/orders', { key: null })
    await orders.write(1)
    await orders.group('billing').create()
    deepStrictEqual((await ask()).problems, [])
    await world.sleep(150_000)
    strictEqual(server.store.loads.traffic.recent, undefined)
    const [problem] = (await ask()).problems
    deepStrictEqual(
      [problem?.code, problem?.group],
      ['group-without-readers', { type: 'reader', name: 'shop/billing' }],
    )
    strictEqual(problem!.summary, 'The group shop/billing has no reader, and is 2 minutes behind.')
  }),
)

test(
  "activity: a job's group needs no readers, and is reported only when it lags",
  withSetup(async ({ world, server, store, ask }) => {
    const orders = store.stream<number>('shop/orders', { key: null })
    await orders.write(1)
    const config = { ...newGroupConfig('shop/orders', {}, UUID_ZERO), automaticCheckpointIntervalMs: -2 }
    await server.controller.createReaderGroup(toMessage('shop/totals', config))
    await orders.group('totals').create()
    await world.sleep(150_000)
    const { problems, groups } = await ask()
    deepStrictEqual([problems, groups.items.map(({ job, lag }) => [job, lag])], [[], [[true, 1]]])
    await world.sleep(200_000)
    const [problem] = (await ask()).problems
    strictEqual(problem?.code, 'group-lagging')
    match(problem.remedy, /^Check that its job runs/)
  }),
)

test(
  'activity: reports a filling disk, corruption, and the problems of a cluster',
  withSetup(async ({ server }) => {
    const volume = { bytes: 100, freeBytes: 50, fullInMs: 3 * 3_600_000 }
    const problems = [...problemsOfServer({ ...server, corruption: { reads: 1, repairs: 0 } }, volume)]
    deepStrictEqual(
      problems.map(({ code }) => code),
      ['disk-filling', 'corrupt-events'],
    )
    match(problems[0]!.summary, /^The volume is 50% full, and will be full in 3 hours/)
    const { severity, remedy } = problemOfCluster(
      'The users differ: a on x; b on y. Copy one users file to all nodes',
    )
    deepStrictEqual([severity, remedy], ['warning', 'Copy one users file to all nodes.'])
    strictEqual(problemOfCluster('b does not answer a at 10.0.0.2:1').severity, 'critical')
  }),
)

test(
  'activity: a Kafka group is reported although its oldest unread records are deleted',
  withSetup(async ({ world }) => {
    const name = 'shop/orders'
    const group = (id: string, lag: number, lagMs: number) =>
      ({
        type: 'kafka',
        name: `shop/${id}`,
        resource: undefined,
        streams: [name],
        readers: 0,
        lag,
        lagMs,
      }) as const
    const lists = {
      sizes: [[name, 40, 40, 0, 4, 1]],
      rates: [{ name, writtenEvents: 1, writtenBytes: 10, readEvents: 0, readBytes: 0 }],
      groups: [group('stopped', 76, 4000), group('restarting', 30, 4000), group('only-markers', 76, 0)],
      costMs: 0,
    } as const
    const listing = await Listing.of(world.node('console').host.clock, [lists], undefined)
    const { problems } = await listing.select({}, undefined)
    deepStrictEqual(
      problems.map(({ summary }) => summary),
      ['The group shop/stopped has no reader, and is 76 events behind.'],
    )
    const groups = ['a', 'b', 'c', 'd', 'e', 'f', 'g'].map((id) => group(id, 76, 4000))
    const many = await Listing.of(world.node('console').host.clock, [{ ...lists, groups }], undefined)
    const [all, last] = [await many.select({}, undefined), await many.select({ group: 'shop/g' }, undefined)]
    deepStrictEqual([all.problems.length, all.omittedProblems], [5, 2])
    deepStrictEqual([last.problems[0]!.group!.name, last.omittedProblems], ['shop/g', 2])
  }),
)

test(
  'activity: with very many streams, scans are rare, and the start of a name finds any stream',
  withSetup(async ({ world, server, store, ask }) => {
    for (let nth = 0; nth < STREAMS_SCANNED_MAX; nth++)
      server.store.containers[0]!.submit({
        kind: 'create',
        name: `many/s${nth}/0.#epoch.0`,
        type: 'stream',
        attributes: [],
      })
    await store.stream('logs/large').write('x'.repeat(1000))
    const first = await ask({ sort: 'bytes', limit: 1 })
    deepStrictEqual([first.isPartial, namesOf(first.streams)], [true, ['logs/large']])
    deepStrictEqual([first.totals?.streams, first.totals?.segments], [20_001, 20_001])
    ok(first.streams.total < 5000)

    for (const name of ['chat/ada_1', 'chat/ada_2', 'chat/bob']) await store.stream(name).write('hello')
    await store.alias('chat/mine').point('bob')
    await world.sleep(2000)
    const busy = await ask({ limit: 3 })
    deepStrictEqual(
      [busy.totals?.streams, namesOf(busy.streams)],
      [20_001, ['chat/ada_1', 'chat/ada_2', 'chat/bob']],
    )
    await world.sleep(2000)
    for (const filter of ['ada', 'chat/ada_'])
      deepStrictEqual(namesOf((await ask({ filter })).streams), ['chat/ada_1', 'chat/ada_2'])
    const second = (await ask({ filter: 'ch', offset: 1, limit: 1 })).streams
    deepStrictEqual([second.total, namesOf(second)], [3, ['chat/ada_2']])
    strictEqual((await ask({ stream: 'chat/bob' })).streams.items[0]?.events, 1)
    for (const stream of ['chat/none', 'chat/mine'])
      deepStrictEqual((await ask({ stream })).streams, { total: 0, items: [] })
    const identity = {
      name: 'bob',
      permissionOn: (resource: string) => (resource.endsWith(':bob') ? ('read' as const) : undefined),
    }
    const service = new ActivityService(server, { keepsHistory: false })
    const seen = await service.query({ filter: 'chat/' }, { identity, usersDigest: '' })
    await service.close()
    deepStrictEqual([seen.streams.total, namesOf(seen.streams)], [1, ['chat/bob']])
    await world.sleep(20_000)
    strictEqual((await ask()).totals?.streams, 20_004)
  }),
)
