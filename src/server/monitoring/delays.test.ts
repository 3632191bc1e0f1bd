import { deepStrictEqual, doesNotMatch, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { dateOf } from '../../base/date.ts'
import type { Group } from '../../client/group-handle.ts'
import type { Store } from '../../client/store.ts'
import { showProblem } from '../../protocol/admin/activity.ts'
import { type SecuredServer, securedServer } from '../../test-support/harness/secured-server.ts'
import { range } from '../../test-support/harness/values.ts'
import {
  type App,
  appOf,
  MINUTE,
  type Overrides,
  READINGS,
  type Reading,
  startCounting,
} from '../../test-support/harness/windows.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { Server } from '../server.ts'
import { Metrics } from './metrics.ts'

const HEALTHY = 'waits for newer events'
const DAY_S = 24 * 3600
const USERS = { ada: 'prn::*,READ_UPDATE', ben: 'prn::/scope:iot,READ;prn::/scope:iot/*,READ' }

/** The series of a metric for the group `count`, by their other labels. */
async function seriesOf(server: Server, metric: string): Promise<Record<string, number>> {
  const metrics = new Metrics(server)
  const { samples } = (await metrics.collect()).find(({ name }) => name === metric)!
  await metrics.close()
  const own = [...samples].filter(({ labels }) => labels['group'] === 'count')
  return Object.fromEntries(
    own.map(({ labels, value }) => [labels['reason'] ?? labels['problem'] ?? '', value as number]),
  )
}

async function expectLag(server: Server, seconds: number): Promise<void> {
  const { '': gauge } = await seriesOf(server, 'group_watermark_lag_seconds')
  ok(Math.abs(gauge! - seconds) <= 2, `The gauge is ${gauge}, not ${seconds}`)
}

interface Watched extends App {
  readonly secured: SecuredServer
  status(): Promise<string | undefined>
  /** The time that many seconds into the scenario, as a status shows it. */
  at(seconds: number): string
  /** Runs a group `copy` between two streams until the result is called. */
  copy(from: string, to: string, by?: Store): () => Promise<void>
}

function watched(scenario: (app: Watched) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(
      1,
      async (world) => {
        const secured = await securedServer(world, USERS)
        const store = secured.connect('ada')
        await store.stream('iot/readings').create({ scaling: { segments: 1 } })
        const app = await appOf(world, store)
        await scenario({
          ...app,
          secured,
          status: async () => (await app.group.lag()).watermarkStatus,
          at: (seconds) => dateOf(app.startMs + 1000 * seconds).toISOString(),
          copy(from, to, by = store) {
            const stopping = new AbortController()
            const output = by.stream<Reading>(to, READINGS)
            const running = copyOf(by, from).process(({ value }, step) => step.write(output, value), {
              signal: stopping.signal,
            })
            return () => {
              stopping.abort()
              return running
            }
          },
        })
        await secured.close()
      },
      { limitMs: 120 * MINUTE },
    )
  }
}

function copyOf(store: Store, stream: string): Group<Reading> {
  return store.stream<Reading>(stream, { ...READINGS, create: { scaling: { segments: 1 } } }).group('copy')
}

/** `far/raw` leads through `near/raw` to the readings. The far group stops with one event left, while the readings stay busy. */
async function withStoppedFeeder({
  store,
  goTo,
  reading,
  write,
  copy,
}: Watched): Promise<() => Promise<unknown>> {
  const raw = store.stream<Reading>('far/raw', READINGS)
  await raw.write(reading('a', 0))
  const stopFar = copy('far/raw', 'near/raw')
  const stops = [copy('near/raw', 'iot/readings'), startCounting(store)]
  await goTo(20)
  await stopFar()
  await raw.write(reading('a', 20))
  for (const seconds of range(0, 13).map((nth) => 30 * nth + 30)) {
    await goTo(seconds)
    await write('b', seconds)
    if (seconds === 300)
      deepStrictEqual((await store.stream('iot/readings').group('count').lag()).problems, [])
  }
  return () => Promise.all(stops.map((stop) => stop()))
}

test(
  'uncounted events: a backfill that counts nothing shows in the lag and in a counter',
  watched(async ({ secured, readings, group, goTo, reading, write, count }) => {
    const none = { late: 0, future: 0, 'no-time': 0, undecodable: 0, partial: 0 }
    await write('a', 0)
    await goTo(100)
    await count()
    deepStrictEqual(await seriesOf(secured.server, 'group_uncounted_events_total'), none)
    await readings.writeAll([...range(0, 50).map((nth) => reading('a', nth - DAY_S)), reading('a', DAY_S)])
    await count()
    const expected = { ...none, late: 50, future: 1 }
    deepStrictEqual((await group.lag()).uncounted, expected)
    deepStrictEqual(await seriesOf(secured.server, 'group_uncounted_events_total'), expected)
  }),
)

test(
  'delays: the status names the stopped feeder at the root, and starting its workers closes the windows',
  watched(async (app) => {
    const { secured, group, goTo, status, copy, totals, uncounted } = app
    const stop = await withStoppedFeeder(app)
    strictEqual(await status(), 'waits for group far/copy')
    await expectLag(secured.server, 320)
    const { problems } = await group.lag()
    match(
      problems.join(),
      /^feeder-stopped: .* iot\/count .* far\/copy, which has no worker\. Start the workers of far\/copy\./,
    )
    deepStrictEqual(await seriesOf(secured.server, 'group_problem'), { 'feeder-stopped': 1 })
    const activity = await secured.controllerFor('ada').getActivity({})
    ok(activity.problems.map(showProblem).includes(problems[0]!))
    const stopFar = copy('far/raw', 'near/raw')
    await goTo(410)
    deepStrictEqual([(await totals())[0], await uncounted()], ['a 0 2', []])
    deepStrictEqual([await status(), (await group.lag()).problems], [HEALTHY, []])
    await expectLag(secured.server, 0)
    await Promise.all([stop(), stopFar()])
  }),
)

test(
  'delays: only a caller with a right on a stopped feeder gets its name, and deleting it gives up its events',
  watched(async (app) => {
    const { secured, store, group, goTo, status, totals } = app
    const stop = await withStoppedFeeder(app)
    const lag = await secured.connect('ben').stream('iot/readings').group('count').lag()
    strictEqual(lag.watermarkStatus, 'waits for a group that you may not see')
    match(lag.problems.join(), /^feeder-stopped: .* Ask an administrator/)
    const controller = secured.controllerFor('ben')
    const activity = await controller.getActivity({})
    deepStrictEqual(activity.problems.map(showProblem), lag.problems)
    const raw = await controller.getProcessedOffsets({
      scope: 'iot',
      readerGroup: 'count',
      generation: 0,
      inputs: [],
    })
    ok(raw.windows?.delay)
    doesNotMatch(JSON.stringify([lag, activity, raw]), /far\b|near\b/)
    match(
      (await group.lag()).problems.join(),
      /`millrace group delete far\/copy`: that gives up its unprocessed events/,
    )
    await copyOf(store, 'far/raw').delete()
    await goTo(410)
    deepStrictEqual(
      [(await totals())[0], await status(), (await group.lag()).problems],
      ['a 0 1', HEALTHY, []],
    )
    await stop()
  }),
)

test(
  'delays: a feeder whose worker keeps failing is a problem, until the cause is fixed',
  watched(async ({ store, readings, group, goTo, reading, copy, totals }) => {
    const raw = store.stream<Reading>('far/raw', READINGS)
    await raw.write(reading('a', 0))
    await copyOf(store, 'far/raw').process(({ value }, step) => step.write(readings, value), {
      until: 'tail',
    })
    const stop = startCounting(store)
    await raw.write(reading('a', 1))
    for (const seconds of [100, 200, 380]) {
      await goTo(seconds)
      await rejects(
        copyOf(store, 'far/raw').process(() => Promise.reject(new Error('bug'))),
        /bug/,
      )
    }
    match(
      (await group.lag()).problems.join(),
      /^feeder-failing: .* `millrace group describe far\/copy` for the event/,
    )
    match((await copyOf(store, 'far/raw').lag()).problems.join(), /^handler-stuck: .* has failed on an event/)
    const stopFar = copy('far/raw', 'iot/readings')
    await goTo(500)
    deepStrictEqual([await totals(), (await group.lag()).problems], [['a 0 2'], []])
    await Promise.all([stop(), stopFar()])
  }),
)

test(
  'delays: the grace of an earlier windows() is no lag, but its stopped worker is a problem',
  watched(async ({ secured, store, readings, group, goTo, reading, status, at }) => {
    const raw = store.stream<Reading>('far/raw', READINGS)
    await raw.write(reading('a', 0))
    const stopFar = startCounting(
      store,
      { graceMs: 200_000, onClose: ({ start }, step) => step.write(readings, { device: 'a', at: +start }) },
      raw.group('minutes'),
    )
    const stop = startCounting(store, { sizeMs: 5 * MINUTE, graceMs: 0 })
    await goTo(60)
    await raw.write(reading('a', 60))
    await goTo(280)
    match(
      (await status())!,
      new RegExp(`^waits for group far/minutes, whose next window is due at ${at(320).slice(0, -5)}`),
    )
    await expectLag(secured.server, 0)
    await stopFar()
    await goTo(630)
    await expectLag(secured.server, 310)
    match((await group.lag()).problems.join(), /^feeder-stopped: .* far\/minutes/)
    await stop()
  }),
)

for (const kind of ['process', 'windows'])
  test(
    `delays: a stopped feeder of ${kind}() is a problem for a group without an open window`,
    watched(async ({ secured, store, readings, group, goTo, reading, status, copy, totals }) => {
      const raw = store.stream<Reading>('far/raw', READINGS)
      const onClose: Overrides['onClose'] = ({ start }, step) =>
        step.write(readings, { device: 'a', at: +start })
      const feed = (): (() => Promise<void>) =>
        kind === 'process'
          ? copy('far/raw', 'iot/readings')
          : startCounting(store, { graceMs: 0, onClose }, raw.group('copy'))
      await raw.write(reading('a', 0))
      await readings.create()
      const [stopFar, stop] = [feed(), startCounting(store)]
      await goTo(130)
      deepStrictEqual([await totals(), await status()], [['a 0 1'], HEALTHY])
      // The event waits in the input of `process()`, or in an open window.
      if (kind === 'process') await stopFar()
      await raw.write(reading('a', 130))
      await goTo(140)
      await stopFar()
      await goTo(185)
      strictEqual(await status(), HEALTHY)
      await goTo(500)
      strictEqual(await status(), 'waits for group far/copy')
      await expectLag(secured.server, 310)
      match((await group.lag()).problems.join(), /^feeder-stopped: .* far\/copy/)
      const stopNext = feed()
      await goTo(600)
      deepStrictEqual(
        [await totals(), await status(), (await group.lag()).problems],
        [['a 0 1', 'a 2 1'], HEALTHY, []],
      )
      await expectLag(secured.server, 0)
      await Promise.all([stop(), stopNext()])
    }),
  )

test(
  'delays: a quiet pipeline has no lag after a restart, although its feeder has no worker',
  withBroker(async (broker) => {
    const { store, world } = broker
    const { readings, group, goTo, reading, count } = await appOf(world, store)
    await store.stream<Reading>('far/raw', READINGS).write(reading('a', 0))
    await copyOf(store, 'far/raw').process(({ value }, step) => step.write(readings, value), {
      until: 'tail',
    })
    for (const seconds of [10, 100]) await goTo(seconds).then(() => count())
    await goTo(1000)
    await broker.restart()
    deepStrictEqual((await group.lag()).problems, [])
    await expectLag(broker.server, 0)
  }),
)

test(
  'delays: the status names a long grace with its end',
  watched(async ({ secured, store, goTo, write, status, at }) => {
    const stop = startCounting(store, { graceMs: 2 * MINUTE })
    await write('a', 0)
    await goTo(50)
    strictEqual(await status(), HEALTHY)
    await goTo(65)
    match((await status())!, new RegExp(`^waits for the grace, until ${at(180).slice(0, -5)}`))
    await expectLag(secured.server, 0)
    await goTo(185)
    strictEqual(await status(), HEALTHY)
    await stop()
  }),
)

test(
  'delays: the status names a quota, and the lag rises meanwhile',
  watched(async ({ secured, store, goTo, write, status }) => {
    await write('a', 0)
    const stop = startCounting(store)
    await store.stream('iot/ballast').write('x'.repeat(2_000_000))
    await store.scope('iot').update({ quota: { bytes: 1_000_000, graceMs: 0 } })
    await goTo(50)
    await rejects(write('a', 50), { code: 'quota-exceeded' })
    await goTo(120)
    match((await status())!, /^waits for writers to recover from a quota, at least until 20\S+Z$/)
    await expectLag(secured.server, 50)
    await stop()
  }),
)

test(
  'delays: windows that a full quota holds are a problem, until the quota is raised',
  watched(async ({ secured, store, readings, group, goTo, reading, write, count }) => {
    let closed = 0
    const onClose = (): void => void closed++
    await readings.writeAll(range(0, 20).map((nth) => reading(`${nth}`, 0)))
    await count({ onClose })
    await store.stream('iot/ballast').write('x'.repeat(200_000))
    await goTo(10)
    await store.scope('iot').update({ quota: { bytes: 100_000, graceMs: 0 } })
    await goTo(360)
    await rejects(write('a', 360), { code: 'quota-exceeded' })
    deepStrictEqual((await group.lag()).problems, [])
    await goTo(380)
    await count({ onClose })
    const { problems } = await group.lag()
    match(
      problems.join(),
      /^windows-held: .* iot\/count .* a quota keeps out\. Raise the quota of the scope iot,/,
    )
    deepStrictEqual([closed, await seriesOf(secured.server, 'group_problem')], [0, { 'windows-held': 1 }])
    const activity = await secured.controllerFor('ada').getActivity({})
    ok(activity.problems.map(showProblem).includes(problems[0]!))
    await store.scope('iot').update({ quota: { bytes: 1e9 } })
    await goTo(480)
    await count({ onClose })
    deepStrictEqual([closed, (await group.lag()).problems], [20, []])
  }),
)

test(
  'delays: the status names an open Kafka transaction, and the lag rises although the topic is busy',
  withBroker(async (broker) => {
    const { store, world, server } = broker
    const { goTo, reading } = await appOf(world, store)
    const client = await broker.connect()
    const topic = store.stream<Reading>('default/t', READINGS)
    await topic.create({ partitions: 2 })
    const group = topic.group('count')
    const stop = startCounting(store, {}, group)
    const asked = { transactionalId: 'slow', transactionTimeoutMs: 600_000 }
    const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
    const producer = { transactionalId: 'slow', producerId, producerEpoch }
    const records = [{ value: JSON.stringify(reading('held', 0)) }]
    succeeded(
      await client.produce(
        't',
        batchOf(records, { ...producer, baseSequence: 0, isTransactional: true }),
        producer,
      ),
    )
    for (const seconds of range(0, 13).map((nth) => 10 * nth)) {
      await goTo(seconds)
      const value = JSON.stringify(reading('a', seconds))
      succeeded(await client.produce({ topic: 't', partition: 1 }, batchOf([{ value }])))
    }
    strictEqual((await group.lag()).watermarkStatus, 'waits for the Kafka transaction "slow"')
    await expectLag(server, 50)
    succeeded(await client.request('EndTxn', 5, { ...producer, committed: true }))
    await goTo(128)
    strictEqual((await group.lag()).watermarkStatus, HEALTHY)
    await stop()
  }),
)

test(
  'delays: a local day is overdue from its midnight',
  watched(async ({ secured, startMs, goTo, write, count }) => {
    await write('a', 0)
    await count({ sizeMs: undefined, per: 'day', timeZone: 'Atlantic/Azores', graceMs: 0 })
    const midnight = DAY_S - ((startMs / 1000 - 3600) % DAY_S)
    await goTo(midnight - 10)
    await expectLag(secured.server, 0)
    await goTo(midnight + 100)
    await expectLag(secured.server, 100)
  }),
)

test(
  'delays: a finished period has no lag and no problem, although its stream goes on',
  watched(async ({ secured, group, startMs, goTo, write, count, status }) => {
    await write('a', -100)
    await goTo(20)
    await count({ until: undefined, period: { start: dateOf(startMs - 2 * MINUTE), end: dateOf(startMs) } })
    await write('a', 20)
    await goTo(500)
    const { events, ms, problems } = await group.lag()
    deepStrictEqual([await status(), events, ms, problems], ['has finished its period', 0, 0, []])
    await expectLag(secured.server, 0)
    deepStrictEqual(await seriesOf(secured.server, 'group_lag_seconds'), { '': 0 })
    deepStrictEqual((await secured.controllerFor('ada').getActivity({})).problems, [])
  }),
)
