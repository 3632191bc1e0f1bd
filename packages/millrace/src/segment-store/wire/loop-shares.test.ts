import { match, ok, strictEqual } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { memoryNetwork } from '../../base/memory-network.ts'
import { nodeHost } from '../../base/node/host.ts'
import type { TokenCheck } from '../../protocol/access/claims.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import { WireClient } from '../../testing/harness/wire-client.ts'
import { memoryStore } from '../../testing/stores/memory-store.ts'
import { RUNS_OF_SOURCE_MAX } from '../limits.ts'
import type { SegmentStore } from '../segment-store.ts'
import { LoopShares } from './loop-shares.ts'
import { startSegmentServer } from './segment-server.ts'

const OUTSIDE = { host: 'outside', port: 1 }
const CHECK_MS = 0.2

const request = { kind: 'get-stream-segment-info', segment: 'a/b/0', delegationToken: 'forged' } as const
const nextLoopIteration = (): Promise<void> => new Promise((resolve) => void setImmediate(resolve))

function work(): void {
  const endMs = performance.now() + CHECK_MS
  while (performance.now() < endMs);
}

/** Resolves with a function that connects. */
async function serve(
  t: TestContext,
  tokens: TokenCheck,
  prepare?: (store: SegmentStore) => void,
): Promise<() => Promise<WireClient>> {
  const real = nodeHost()
  const network = memoryNetwork(real.clock)
  const host = { ...real, network }
  const { store } = memoryStore(host)
  prepare?.(store)
  const server = await startSegmentServer({
    host,
    store,
    inside: { host: 'inside', port: 1 },
  })
  t.after(() => server.close())
  await network.listen(OUTSIDE, (connection) => server.take(connection, tokens))
  return () => WireClient.connect(network, OUTSIDE)
}

test('strangers with many requests on many connections leave time to others in each turn of the event loop', async (t) => {
  let checks = 0
  const tokens: TokenCheck = {
    areNeeded: true,
    check() {
      checks++
      work()
      return 'refused'
    },
  }
  const connect = await serve(t, tokens)
  const clients = await Promise.all(Array.from({ length: 40 }, connect))
  const send = (count: number): void => {
    for (const client of clients)
      client.send(...Array.from({ length: count }, (_, id) => ({ ...request, requestId: requestIdOf(id) })))
  }
  send(16)
  while (checks < 16 * clients.length) await nextLoopIteration()
  checks = 0
  send(50)
  const newcomer = await connect()
  await newcomer.call({ ...request, requestId: requestIdOf(0) }, 'auth-token-check-failed')
  ok(checks < 50, 'Whoever comes does not wait for them')
  let most = 0
  for (let before = 0; checks < 2001; before = checks) {
    await nextLoopIteration()
    most = Math.max(most, checks - before)
  }
  ok(most * CHECK_MS < 30, `${most} requests in one turn`)
})

test('where nobody is asked who they are, all clients together leave time to the rest of the server, however long their requests', async (t) => {
  const tokens: TokenCheck = {
    get areNeeded() {
      work()
      return false
    },
    check: () => 'refused',
  }
  const connect = await serve(t, tokens)
  const clients = await Promise.all(Array.from({ length: 100 }, connect))
  const long = { ...request, segment: 'a'.repeat(16_000), requestId: requestIdOf(1) }
  for (const client of clients) client.send(long, long, long, long, long)
  // Those that wait for long also get keep-alives.
  const answered = (): number =>
    clients.flatMap(({ pending }) => pending).filter(({ kind }) => kind === 'no-such-segment').length
  let most = 0
  for (let before = 0; before < 500; before = answered()) {
    await nextLoopIteration()
    most = Math.max(most, answered() - before)
  }
  ok(most < 200, `${most} requests in one turn`)
})

test('the first requests of many new connections take the share of the user whose token they show', async (t) => {
  const claim = {
    name: 'eve',
    resource: 'prn::/scope:a/stream:b',
    permission: 'read',
    isGood: () => true,
  } as const
  const tokens: TokenCheck = { areNeeded: true, check: () => claim }
  let handled = 0
  const connect = await serve(t, tokens, (store) => {
    const containerOf = store.containerOf.bind(store)
    store.containerOf = (name) => {
      handled++
      for (let count = 0; count < 5; count++) work()
      return containerOf(name)
    }
  })
  const clients = await Promise.all(Array.from({ length: 200 }, connect))
  for (const client of clients)
    client.send({ ...request, segment: 'a/b/0.#epoch.0', requestId: requestIdOf(1) })
  let most = 0
  for (let before = 0; before < 200; before = handled) {
    await nextLoopIteration()
    most = Math.max(most, handled - before)
  }
  ok(most < 100, `${most} requests in one turn`)
})

test('the transient segments of many connections that close at once are deleted in turns', async (t) => {
  let deleted = 0
  const connect = await serve(t, { areNeeded: false, check: () => 'refused' }, (store) => {
    const parent = 'a/b/0.#epoch.0'
    store.containerOf(parent).submit({ kind: 'create', name: parent, type: 'stream', attributes: [] })
    for (const container of store.containers) {
      const submit = container.submit.bind(container)
      t.mock.method(container, 'submit', (...how: Parameters<typeof submit>) => {
        if (how[0].kind === 'delete') {
          deleted++
          for (let count = 0; count < 5; count++) work()
        }
        return submit(...how)
      })
    }
  })
  const clients = await Promise.all(Array.from({ length: 200 }, connect))
  const begin = { requestId: requestIdOf(1), writerId: 'w'.repeat(16), parentSegment: 'a/b/0.#epoch.0' }
  for (const client of clients)
    await client.call({ kind: 'create-transient-segment', ...begin, delegationToken: '' }, 'segment-created')
  for (const { connection } of clients) connection.destroy()
  let most = 0
  for (let before = 0; before < 200; before = deleted) {
    await nextLoopIteration()
    most = Math.max(most, deleted - before)
  }
  ok(most < 100, `${most} segments in one turn`)
})

test('short requests that take long, on several connections, leave time to the rest of the server', async (t) => {
  let handled = 0
  const connect = await serve(t, { areNeeded: false, check: () => 'refused' }, (store) => {
    const container = store.containerOf('a/b/0')
    const submit = container.submit.bind(container)
    t.mock.method(container, 'submit', (...how: Parameters<typeof submit>) => {
      handled++
      for (let count = 0; count < 50; count++) work()
      return submit(...how)
    })
  })
  const clients = await Promise.all(Array.from({ length: 10 }, connect))
  const truncate = {
    ...request,
    kind: 'truncate-segment',
    truncationOffset: 1,
    requestId: requestIdOf(1),
  } as const
  for (const client of clients) client.send(...Array.from({ length: 8 }, () => truncate))
  const perTurn: number[] = []
  for (let before = 0; before < 80; before = handled) {
    await nextLoopIteration()
    perTurn.push(handled - before)
  }
  // At first it is not known what they take.
  const [first, ...later] = perTurn.toSorted((one, other) => other - one)
  ok(first! <= 15 && later.every((count) => count <= 4), `${perTurn.join()} requests in the turns`)
})

test('one request cannot merge segments that have very many merged parts together', async (t) => {
  const target = 'a/b/0.#epoch.0'
  const sources = Array.from({ length: 101 }, (_, number) => `${target}#transient.${number}`)
  const connect = await serve(t, { areNeeded: false, check: () => 'refused' }, (store) => {
    const container = store.containerOf(target)
    for (const name of [target, ...sources])
      container.submit({ kind: 'create', name, type: 'stream', attributes: [] })
    const run = { start: 0, length: 0, extent: 0, extentOffset: 0 }
    for (const name of sources)
      container.find(name)!.runs = Array.from({ length: RUNS_OF_SOURCE_MAX }, () => run)
  })
  const client = await connect()
  const batch = {
    kind: 'merge-segments-batch',
    requestId: requestIdOf(1),
    target,
    delegationToken: '',
  } as const
  match((await client.call({ ...batch, sources }, 'error-message')).message, /at most 10000 merged parts/)
  await client.call({ ...batch, sources: sources.slice(1) }, 'segments-batch-merged')
})

test('short requests in turns of their own never use up a share, and seldom renew it', () => {
  const deferred: (() => void)[] = []
  const shares = new LoopShares({ ...nodeHost().clock, defer: (callback) => void deferred.push(callback) })
  let renewals = 0
  for (let turn = 0; turn < 1000; turn++) {
    shares.use('ann', 0.125)
    ok(!shares.isUsedUp('ann'))
    renewals += deferred.length
    for (const callback of deferred.splice(0)) callback()
  }
  strictEqual(renewals, 50)
})
