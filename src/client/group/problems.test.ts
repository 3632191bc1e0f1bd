import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { showProblem } from '../../protocol/admin/activity.ts'
import type { GroupState } from '../../protocol/reader-group/group-state.ts'
import { groupHarness, type GroupHarness, numbered, type Order } from '../../test-support/harness/group.ts'
import type { Event } from '../read/events.ts'
import type { Group } from '../group-handle.ts'
import { StuckEvents, stuckNoteOf } from '../../protocol/reader-group/stuck-events.ts'
import { GroupSynchronizer } from './state/synchronizer.ts'

type Handler = (event: Event<Order>) => unknown
type Loop = (group: Group<Order>, handler: Handler, signal: AbortSignal) => Promise<void>

const LOOPS = {
  async reader(group, handler, signal) {
    for await (const event of group.reader({ signal })) await handler(event)
  },
  consume: (group, handler, signal) => group.consume(handler, { signal, attempts: Infinity }),
  process: (group, handler, signal) => group.process(handler, { signal, attempts: Infinity }),
} satisfies Record<string, Loop>

function start(harness: GroupHarness, client: string, loop: Loop, handler: Handler): () => Promise<void> {
  const stopping = new AbortController()
  const running = loop(harness.ordersOf(client).group('billing'), handler, stopping.signal).catch(
    (error: unknown) => strictEqual(error, stopping.signal.reason),
  )
  return () => {
    stopping.abort()
    return running
  }
}

/** Checks that the server finds the same problems as the API. */
async function problemsOf(harness: GroupHarness): Promise<readonly string[]> {
  const { problems } = await harness.ordersOf('operator').group('billing').lag()
  const activity = await harness.connectController().getActivity({})
  const ofServer = activity.problems.filter(({ code }) => !code.startsWith('group-'))
  deepStrictEqual(ofServer.map(showProblem), problems)
  if (problems.length > 0) strictEqual(activity.problems.length, problems.length)
  return problems
}

const codesOf = async (harness: GroupHarness): Promise<string[]> =>
  (await problemsOf(harness)).map((problem) => problem.split(':')[0]!)

const reportedBy = ({ diagnostics }: GroupHarness): unknown[] =>
  diagnostics.filter(({ kind }) => kind === 'handler-stuck')

/** A handler that waits on the order 7 until it is released. */
function hanging(): { handler: Handler; release(): void; pointer?: string } {
  const { promise, resolve } = Promise.withResolvers<void>()
  const hung: ReturnType<typeof hanging> = {
    release: resolve,
    handler({ value, pointer }) {
      if (value.id !== 7) return undefined
      hung.pointer = pointer
      return promise
    },
  }
  return hung
}

for (const [name, loop] of Object.entries(LOOPS))
  test(
    `group problems: ${name}() is stuck after a minute on one event, until it goes on`,
    groupHarness(2, async (harness) => {
      const { world, orders } = harness
      await orders.writeAll(numbered(0, 40))
      const hung = hanging()
      const stop = start(harness, 'one', loop, hung.handler)
      await world.sleep(55_000)
      deepStrictEqual([await problemsOf(harness), reportedBy(harness)], [[], []])
      await world.sleep(15_000)
      const [problem, ...others] = await problemsOf(harness)
      match(problem!, /^handler-stuck: The reader \S+ of the group shop\/billing/)
      ok(problem!.includes(`millrace group skip shop/billing '${hung.pointer}'`), problem)
      deepStrictEqual(others, [])
      await world.sleep(120_000)
      deepStrictEqual(reportedBy(harness), [
        { kind: 'handler-stuck', stream: 'shop/orders', group: 'shop/billing', pointer: hung.pointer },
      ])
      hung.release()
      await world.sleep(6000)
      deepStrictEqual(await problemsOf(harness), [])
      await stop()
    }),
  )

for (const name of ['consume', 'process'] as const)
  test(
    `group problems: the retries of ${name}() count as one event, and its skip ends the problem`,
    groupHarness(1, async (harness) => {
      await harness.orders.writeAll(numbered(0, 10))
      const stop = start(harness, 'one', LOOPS[name], ({ value }) => ok(value.id !== 7))
      await harness.world.sleep(70_000)
      const [problem] = await problemsOf(harness)
      await harness.orders.group('billing').skip(/'(.*)'/.exec(problem!)![1]!)
      await harness.world.sleep(3000)
      deepStrictEqual(await problemsOf(harness), [])
      await stop()
    }),
  )

test('group problems: a stuck event is named again after a snapshot, whichever process writes it', (t) =>
  groupHarness(1, async (harness) => {
    const { world, orders } = harness
    await orders.writeAll(numbered(0, 10))
    const hung = hanging()
    const stop = start(harness, 'one', LOOPS.consume, hung.handler)
    await world.sleep(70_000)
    const byReader = async (): Promise<void> => {
      const { mock } = t.mock.method(GroupSynchronizer.prototype, 'compactIfNeeded')
      mock.mockImplementationOnce(GroupSynchronizer.prototype.compact)
      while (mock.callCount() === 0) await world.sleep(100)
    }
    const byOther = async (): Promise<void> => (await harness.stateOf('shop/billing')).compact()
    for (const compact of [byOther, byReader]) {
      await compact()
      await world.sleep(4000)
      deepStrictEqual(await codesOf(harness), ['handler-stuck'])
    }
    strictEqual(reportedBy(harness).length, 1)
    hung.release()
    await stop()
  })())

test(
  'group problems: a stuck reader that dies takes its problem with it',
  groupHarness(1, async (harness) => {
    await harness.orders.writeAll(numbered(0, 10))
    start(harness, 'worker', LOOPS.reader, hanging().handler)
    await harness.world.sleep(70_000)
    deepStrictEqual(await codesOf(harness), ['handler-stuck'])
    harness.client('worker').node.crash()
    await harness.world.sleep(20_000)
    deepStrictEqual(await problemsOf(harness), [])
  }),
)

test(
  'group problems: an acknowledged event and a batch name no event to skip',
  groupHarness(1, async (harness) => {
    await harness.orders.writeAll(numbered(0, 10))
    const group = harness.orders.group('billing')
    for (const isBatch of [false, true]) {
      await using reader = group.reader()
      if (isBatch) await reader.batches()[Symbol.asyncIterator]().next()
      else ((await reader[Symbol.asyncIterator]().next()).value as Event<Order>).ack()
      await harness.world.sleep(90_000)
      deepStrictEqual([await problemsOf(harness), reportedBy(harness)], [[], []])
    }
  }),
)

for (const [name, loop] of Object.entries(LOOPS))
  test(
    `group problems: an outage of the server is no stuck handler of ${name}()`,
    groupHarness(1, async (harness) => {
      const { world, orders, server } = harness
      await orders.writeAll(numbered(0, 100))
      const stop = start(harness, 'one', loop, () => world.sleep(400))
      await world.sleep(10_000)
      server.crash()
      await world.sleep(90_000)
      await server.start()
      await world.sleep(60_000)
      deepStrictEqual(reportedBy(harness), [])
      await stop()
    }),
  )

test(
  'group problems: a note that names no event of its reader is ignored',
  groupHarness(1, async (harness) => {
    await harness.orders.writeAll(numbered(0, 10))
    const stop = start(harness, 'one', LOOPS.reader, () => undefined)
    await harness.world.sleep(6000)
    const group = await harness.stateOf('shop/billing')
    const [reader] = group.state.readers as [string]
    const segment = 'shop/orders/0.#epoch.0'
    await group.write(() => [
      stuckNoteOf({ reader, segment, offset: 9999, pointer: `${segment}:0-9'; rm -r ~` }),
      stuckNoteOf({ reader: 'absent', segment, offset: 9999, pointer: `${segment}:0-9` }),
    ])
    deepStrictEqual(await problemsOf(harness), [])
    await stop()
  }),
)

test('group problems: a segment whose name would end the quotes of the command is never named', () => {
  const named = ['shop/orders', "shop/x';id;'"].map((stream) => {
    const [stuck, segment] = [new StuckEvents(), `${stream}/0.#epoch.0`]
    const state = { segmentsOf: () => new Map([[segment, 0]]) } as unknown as GroupState
    stuck.apply(stuckNoteOf({ reader: 'r', segment, offset: 0, pointer: `${segment}:0-9` }), state)
    return stuck.current(state).length
  })
  deepStrictEqual(named, [1, 0])
})

for (const [scaling, advice] of [
  [{ segments: 1 }, /is fixed at fewer segments than the group has readers.*ordered queue/],
  [{ eventsPerSecond: 1000 }, /a split divides only later events.*ordered queue/],
] as const)
  test(
    `group problems: a backlog in one segment is undivided until it is read, with ${Object.keys(scaling)[0]}`,
    groupHarness(1, async (harness) => {
      const { world, orders } = harness
      await orders.create({ scaling })
      await orders.writeAll(numbered(0, 120))
      const stops = [start(harness, 'one', LOOPS.consume, () => world.sleep(1000))]
      await world.sleep(70_000)
      deepStrictEqual(await problemsOf(harness), [], 'No reader is idle')
      stops.push(start(harness, 'two', LOOPS.consume, () => world.sleep(1000)))
      await world.sleep(5000)
      const [problem] = await problemsOf(harness)
      match(problem!, /^backlog-undivided: .* segment shop\/orders\/0, while 1 of its 2 readers/)
      match(problem!, advice)
      await world.sleep(55_000)
      deepStrictEqual(await problemsOf(harness), [])
      for (const stop of stops) await stop()
    }),
  )

test(
  'group problems: a backlog that a hand-over will divide is none',
  groupHarness(2, async (harness) => {
    const { world, orders } = harness
    await orders.writeAll(numbered(0, 400))
    const stops = [start(harness, 'one', LOOPS.consume, () => world.sleep(1000))]
    await world.sleep(70_000)
    const group = await harness.stateOf('shop/billing')
    await group.write(() => [{ kind: 'add-reader', reader: 'java' }])
    const { readers, problems } = await orders.group('billing').lag()
    deepStrictEqual([readers.map(({ events }) => events > 0), problems], [[true, false], []])
    for (const stop of stops) await stop()
  }),
)

test(
  'group problems: segments that wait for a stuck predecessor get no advice about queues',
  groupHarness(2, async (harness) => {
    const { world, orders } = harness
    await orders.writeAll(numbered(0, 10))
    const hung = hanging()
    const stops = ['one', 'two'].map((client) => start(harness, client, LOOPS.consume, hung.handler))
    await world.sleep(70_000)
    deepStrictEqual(await codesOf(harness), ['handler-stuck'])
    await orders.update({ scaling: { segments: 1 } })
    await orders.writeAll(numbered(10, 20))
    await world.sleep(10_000)
    match((await problemsOf(harness))[1]!, /^backlog-undivided: .* Later segments wait for its stuck event/)
    hung.release()
    await world.sleep(10_000)
    deepStrictEqual(await problemsOf(harness), [])
    for (const stop of stops) await stop()
  }),
)

for (const way of ['consume', 'process'] as const)
  test(
    `group problems: an event at which each ${way}() fails within a minute is stuck, until it is skipped`,
    groupHarness(1, async (harness) => {
      const { world, orders } = harness
      await orders.writeAll(numbered(0, 10))
      const group = orders.group('billing')
      const { handler } = hanging()
      const options = { timeoutMs: 5000, attempts: 1 }
      const run = (): Promise<void> =>
        way === 'consume' ? group.consume(handler, options) : group.process(handler, options)
      await rejects(run(), { code: 'handler-stuck' })
      deepStrictEqual(await problemsOf(harness), [])
      while (world.nowMs < 70_000) await rejects(run(), { code: 'handler-stuck' })
      const [problem] = await problemsOf(harness)
      match(problem!, /^handler-stuck: .* has failed on an event/)
      await group.skip(/'(.*)'/.exec(problem!)![1]!)
      await world.sleep(5000)
      deepStrictEqual(await problemsOf(harness), [])
    }),
  )

test(
  'group problems: an undivided backlog names its reader, if each reader has a segment',
  groupHarness(2, async (harness) => {
    const { world, orders } = harness
    await orders.writeAll(numbered(0, 100).map(({ id }) => ({ id, customer: 'ada' })))
    const stops = ['one', 'two'].map((name) => start(harness, name, LOOPS.consume, () => world.sleep(1000)))
    await world.sleep(70_000)
    const { id } = (await orders.group('billing').lag()).readers.find(({ events }) => events > 0)!
    ok((await problemsOf(harness))[0]!.includes(`Only the reader ${id} has that segment`))
    for (const stop of stops) await stop()
  }),
)
