import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { test, type TestContext } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from '../../client/connect.ts'
import type { Diagnostic } from '../../client/diagnostics.ts'
import type { Store } from '../../client/store.ts'
import { Failover } from '../../mirrors/failover.ts'
import { GroupCopies } from '../../mirrors/groups/group-copies.ts'
import { Streams } from '../../controller/stream/streams.ts'
import { Cleaner } from '../../broker/cleaner/cleaner.ts'
import { Source } from '../../broker/partition/source.ts'
import { open } from '../../open.ts'
import type { Activity } from '../../protocol/admin/activity.ts'
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'
import { withThreeNodes } from '../../test-support/cluster/failovers.ts'
import { withServer } from '../../test-support/harness/command-line.ts'
import { inDirectory } from '../../test-support/harness/directories.ts'
import { answer, serveHttp } from '../../test-support/harness/http.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { type SimSite, SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { simulate } from '../../testing/sim/simulate.ts'

const NAME = 'shop/orders'
const broken = (): Promise<never> => Promise.reject(new Error('broken'))

/** Returns a function that repairs it. */
async function breakRetention(t: TestContext, store: Store): Promise<() => void> {
  const { mock } = t.mock.method(Streams.prototype, 'truncate', broken)
  const orders = store.stream(NAME, { key: null })
  await orders.write(1)
  await orders.update({ retention: { ageMs: 1 } })
  return () => mock.restore()
}

async function problemsOf(controller: ControllerService): Promise<string[]> {
  return (await controller.getActivity({})).problems.map(({ summary }) => summary)
}

/** `us` mirrors `eu`. */
async function withMirror(
  scenario: (sites: SimSites, eu: SimSite, us: SimSite) => Promise<void>,
): Promise<void> {
  await simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu', 'us'])
    const [eu, us] = [sites.at('eu'), sites.at('us')]
    await eu.store.site('us').add({ uri: us.uri })
    await us.store.site('eu').add({ uri: eu.uri })
    await eu.store.stream(NAME, { key: null }).write(1)
    await us.store.mirror(NAME).create({ from: 'eu', groups: true })
    await sites.until(() => us.server.mirrors()[0]?.state === 'following')
    await scenario(sites, eu, us)
    await sites.close()
  })
}

test('failing tasks: every node shows them, until the work succeeds or its stream is deleted', (t) =>
  withThreeNodes(async ({ world, cluster, store, controllerFor }) => {
    const elsewhere = controllerFor()
    const shown = async (): Promise<string[]> => {
      // Retention may truncate 10 s after an event has expired.
      await world.sleep(12_000)
      return [...(await problemsOf(elsewhere)), ...(await elsewhere.describeCluster({})).status!.problems]
    }
    const text = `${cluster.controllerNode} cannot apply retention for ${NAME}: broken`
    for (const end of ['repair', 'delete']) {
      const repair = await breakRetention(t, store)
      deepStrictEqual(await shown(), [`The node ${text}.`, text])
      if (end === 'repair') repair()
      else await store.stream(NAME, { key: null }).delete()
      deepStrictEqual(await shown(), [])
    }
    cluster.events.length = 0
  }))

test('failing tasks: users see only their own, the metric counts them, and the probes pass', async (t) => {
  const reader = (stream: string): string => `prn::/scope:shop/stream:${stream},READ`
  const users = { admin: 'prn::*,READ_UPDATE', owner: reader('orders'), other: reader('returns') }
  const { server, store, call, events } = await serveHttp(t, { users })
  const repair = await breakRetention(t, store)
  while (server.failingTasks().length === 0) await sleep(20)
  const seenBy = async (as: string): Promise<string[]> =>
    (await answer<Activity>(call('/api/activity', { as }))).problems.flatMap(({ task, summary }) =>
      task ? summary : [],
    )
  deepStrictEqual(await seenBy('admin'), [`The server cannot apply retention for ${NAME}: broken.`])
  deepStrictEqual(await seenBy('owner'), [`The server cannot apply retention for ${NAME}.`])
  deepStrictEqual(await seenBy('other'), [])
  match(
    await (await call('/metrics', { as: 'admin' })).text(),
    /^millrace_failing_tasks\{task="retention"\} 1$/m,
  )
  const paths = ['status', 'status/retentionService', 'status/GRPCServer', 'liveness', 'readiness']
  deepStrictEqual(await Promise.all(paths.map((path) => answer(call(`/v1/health/${path}`)))), [
    'DOWN',
    'DOWN',
    'UP',
    true,
    true,
  ])
  for (const probe of ['/healthz', '/readyz']) strictEqual((await call(probe)).status, 200)
  repair()
  events.length = 0
})

test('failing tasks: stream describe promises no deletion while retention fails', (t) =>
  withServer(async (run, uri) => {
    await using store = await connect(uri)
    await breakRetention(t, store)
    let shown = ''
    for (; !shown.includes('failing'); await sleep(200))
      shown = (await run(['stream', 'describe', NAME])).stdout
    match(shown, /failing +cannot apply retention for shop\/orders, .*: broken/)
    ok(!shown.includes('deletes'), shown)
  })())

test('failing tasks: an embedded store publishes a diagnostic', (t) =>
  inDirectory(async (directory) => {
    const published: unknown[] = []
    const onMessage = (message: unknown): void => {
      if ((message as Diagnostic).kind === 'task-failed') published.push(message)
    }
    subscribe('millrace', onMessage)
    t.after(() => unsubscribe('millrace', onMessage))
    await using store = await open(directory)
    await breakRetention(t, store)
    while (published.length === 0) await sleep(20)
    deepStrictEqual(published, [
      { kind: 'task-failed', task: 'retention', subject: NAME, error: new Error('broken') },
    ])
  }))

test("failing tasks: Kafka's cleaner and follower are reported, and clear on an idle topic", (t) =>
  withBroker(async ({ world, server, store, client, events }) => {
    const stream = store.stream('default/t', { key: null })
    await stream.write(1)
    await client.values('t')
    t.mock.method(Cleaner.prototype, 'run', broken)
    t.mock.method(Source.prototype, 'state', broken)
    await stream.write(2)
    await world.sleep(20_000)
    deepStrictEqual(
      server.failingTasks().map(({ name, subject }) => `${name} ${subject}`),
      ['kafka-partition default/t', 'kafka-cleaner default/t'],
    )
    t.mock.restoreAll()
    await world.sleep(20_000)
    deepStrictEqual(server.failingTasks(), [])
    events.length = 0
  })())

test('fencing: a refusal is in the result and among the problems, until the old source steps down', (t) =>
  withMirror(async (sites, eu, us) => {
    const refuse = (): Promise<never> => Promise.reject(new ControllerError('permission-denied', 'Denied'))
    const { mock } = t.mock.method(Failover.prototype, 'stepDown', refuse)
    for (const source of ['unchanged', undefined]) {
      const [promotion] = await us.store.mirror(NAME).promote({ force: true })
      deepStrictEqual([promotion!.source, promotion!.isFenced], [source, false])
      match(promotion!.unfencedReason!, /^Site eu .*Denied/)
    }
    await us.crash()
    await sites.until(
      async () => /cannot fence .*Denied/.test(String(await problemsOf(us.server.connectController()))),
      10_000,
    )
    mock.restore()
    await sites.until(() => us.server.failingTasks().length === 0, 10_000)
    strictEqual(eu.server.mirrors()[0]?.state, 'stopped')
  }))

test('fencing: a forced promotion says that a reachable source is fenced', () =>
  withMirror(async (_sites, _eu, us) => {
    const [promotion] = await us.store.mirror(NAME).promote({ force: true })
    deepStrictEqual([promotion!.source, promotion!.isFenced], ['read-only', true])
  }))

test('fencing: a source that is gone is reported until its site is removed', () =>
  withMirror(async (sites, _eu, us) => {
    sites.cut('eu', 'us')
    strictEqual((await us.store.mirror(NAME).promote({ force: true }))[0]!.isFenced, false)
    await sites.until(() => us.server.failingTasks().length === 2, 15_000)
    deepStrictEqual(
      us.server
        .failingTasks()
        .map(({ name }) => name)
        .toSorted(),
      ['fencing', 'mirror-release'],
    )
    await us.store.site('eu').remove()
    await sites.until(() => us.server.failingTasks().length === 0, 30_000)
    sites.heal()
  }))

test('fencing: a source that refuses and stays writable is not fenced', (t) =>
  withMirror(async (_sites, _eu, us) => {
    // oxlint-disable-next-line typescript/unbound-method
    const { stepDown } = Failover.prototype
    t.mock.method(
      Failover.prototype,
      'stepDown',
      function (this: Failover, request: Parameters<typeof stepDown>[0]) {
        return stepDown.call(this, { ...request, term: 0 })
      },
    )
    match((await us.store.mirror(NAME).promote({ force: true }))[0]!.unfencedReason!, /was promoted too/)
    strictEqual(us.server.failingTasks()[0]?.name, 'fencing')
  }))

test('failing tasks: a planned promotion logs no failure', (t) =>
  withMirror(async (sites, eu, us) => {
    t.mock.method(GroupCopies.prototype, 'copy', () => sites.world.sleep(2000))
    await us.store.mirror(NAME).promote()
    await sites.until(() => eu.server.mirrors()[0]?.state === 'following')
    deepStrictEqual(
      [...eu.events, ...us.events].filter(({ kind }) => kind === 'task-failed'),
      [],
    )
  }))

test('mirror status: is not following while the end of a promotion fails', (t) =>
  withMirror(async (sites, _eu, us) => {
    const { mock } = t.mock.method(
      GroupCopies.prototype,
      'copy',
      async (_: unknown, { isFinal }: { isFinal: boolean }) => (isFinal ? broken() : undefined),
    )
    await us.store
      .mirror(NAME)
      .promote()
      .catch(() => undefined)
    await sites.world.sleep(3000)
    const { state, reason } = us.server.mirrors()[0]!
    deepStrictEqual([state, reason], ['failing', 'Cannot finish the promotion: broken'])
    mock.restore()
    await sites.until(() => us.server.mirrors().length + us.server.failingTasks().length === 0, 10_000)
  }))

test('mirror status: is not following while the copying of groups hangs', (t) =>
  withMirror(async (sites, _eu, us) => {
    const answered = Promise.withResolvers<void>()
    t.mock.method(GroupCopies.prototype, 'periodic', () => answered.promise)
    await sites.until(() => us.server.mirrors()[0]!.state === 'failing', 40_000)
    answered.resolve()
    await sites.until(() => us.server.mirrors()[0]!.state === 'following', 1000)
  }))
