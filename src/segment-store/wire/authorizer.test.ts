import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { memoryNetwork } from '../../base/memory-network.ts'
import { nodeHost } from '../../base/node/host.ts'
import { partitionPartsOf, partitionSegmentName } from '../../protocol/kafka/topics.ts'
import {
  type AnyMessage,
  type CommandKind,
  COMMANDS,
  LONG_MIN,
  SAMPLE_TOKEN,
} from '../../protocol/wire/commands.ts'
import { encodeMessage } from '../../protocol/wire/codec.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import { WireClient } from '../../test-support/harness/wire-client.ts'
import { memoryStore } from '../../test-support/stores/memory-store.ts'
import type { Claim, TokenCheck } from '../../protocol/access/claims.ts'
import type { Permission } from '../../protocol/access/resources.ts'
import { appendTo } from '../../test-support/stores/segments.ts'
import type { SegmentStore } from '../segment-store.ts'
import { Authorizer } from './authorizer.ts'
import { startSegmentServer } from './segment-server.ts'

const TABLE = '_system/_tables/scopes'
const OUTSIDE = { host: 'outside', port: 1 }
const INSIDE = { host: 'inside', port: 1 }

async function serve(
  t: TestContext,
  tokens?: TokenCheck,
): Promise<Record<'inside' | 'outside', WireClient> & { store: SegmentStore }> {
  const real = nodeHost()
  const network = memoryNetwork(real.clock)
  const host = { ...real, network }
  const parts = memoryStore(host)
  const server = await startSegmentServer({ host, ...parts, inside: INSIDE })
  t.after(() => server.close())
  await network.listen(OUTSIDE, (connection) => server.take(connection, { tokens }))
  return {
    store: parts.store,
    inside: await WireClient.connect(network, INSIDE),
    outside: await WireClient.connect(network, OUTSIDE),
  }
}

const EXAMPLES = {
  requestId: requestIdOf(1),
  writerId: 'writer-1-1-1-1-1',
  attributeId: 'attribute-1-1-1-',
  delegationToken: '',
  segment: TABLE,
  parentSegment: TABLE,
  mustBeEmpty: false,
  sortedDeprecated: false,
  entries: [{ key: Buffer.from('shop'), value: Buffer.from('gone'), version: LONG_MIN }],
  keys: [{ key: Buffer.from('shop'), version: LONG_MIN }],
  args: { continuationToken: Buffer.alloc(0), fromKey: Buffer.alloc(0), toKey: Buffer.alloc(0) },
  attributeUpdates: [],
  tiering: undefined,
  marks: undefined,
  parts: '',
  lengths: [],
  eventCounts: [],
  arrivedMs: [],
  data: Buffer.alloc(0),
}

/** A request of this kind that names the table; `fields` are added or replace others. */
function request(kind: CommandKind, fields: object = {}): AnyMessage {
  const numbers = COMMANDS[kind].fields.map(([name]) => [name, 0])
  return { ...Object.fromEntries(numbers), ...EXAMPLES, ...fields, kind } as unknown as AnyMessage
}

const requests = (Object.keys(COMMANDS) as CommandKind[]).filter((kind) => {
  const names: readonly string[] = COMMANDS[kind].fields.map(([name]) => name)
  return names.includes('delegationToken') && kind !== 'flush-to-storage'
})

test('authorizer: no request from outside the process reaches a table of the controller', async (t) => {
  const { inside, outside } = await serve(t)
  await inside.call(request('create-table-segment'), 'segment-created')
  await inside.call(request('update-table-entries'), 'table-entries-updated')
  const other = 'shop/orders/0.#epoch.0'
  await outside.call(request('create-segment', { segment: other }), 'segment-created')
  for (const kind of requests) {
    const pairs = kind.startsWith('merge')
      ? [
          { target: other, source: TABLE, sources: [other, TABLE] },
          { target: TABLE, source: other, sources: [other] },
        ]
      : [{}]
    for (const names of pairs) {
      const { requestId, errorCode } = await outside.call(request(kind, names), 'auth-token-check-failed')
      deepStrictEqual({ requestId, errorCode }, { requestId: EXAMPLES.requestId, errorCode: 0 }, kind)
    }
  }
  const { entryCount } = await inside.call(request('get-table-segment-info'), 'table-segment-info')
  strictEqual(entryCount, 1)
  // It would count as the server's own, which no limit stops.
  await outside.call(request('create-table-segment', { segment: '_system' }), 'auth-token-check-failed')
})

test("authorizer: from outside the process, Kafka's order logs can only be read, and its other segments not at all", async (t) => {
  const { outside } = await serve(t)
  const home = 'shop/orders/0.#epoch.0'
  const hidden = [
    ...[...partitionPartsOf('topic'), ...partitionPartsOf(undefined)].map((which) =>
      partitionSegmentName({ scope: 'shop', stream: 'orders' }, 0, which),
    ),
    'shop/#kafka.groups.3',
    'shop/#kafka.transactions.3',
  ]
  for (const segment of hidden)
    for (const kind of requests) {
      const isRead = ['read-segment', 'read-arrivals', 'get-segment-attribute'].includes(kind)
      if (isRead && segment.startsWith(home)) continue
      const uses = kind.startsWith('merge')
        ? [
            { target: home, source: segment, sources: [segment] },
            { target: segment, source: home, sources: [home] },
          ]
        : [{ segment, parentSegment: segment }]
      for (const names of uses) await outside.call(request(kind, names), 'auth-token-check-failed')
    }
})

const CLAIMS: Readonly<Record<string, Claim>> = {
  reader: claim('shop/stream:orders', 'read'),
  writer: claim('shop/stream:orders', 'update'),
  producer: claim('shop/stream:orders', 'write'),
  observer: claim('shop/stream:orders', 'describe'),
  other: claim('shop/stream:returns', 'update'),
  lookalike: claim('shop/stream:order', 'update'),
  'other scope': claim('evil/stream:orders', 'update'),
}

test("authorizer: only the server's own reads can be samples, which are not counted", async (t) => {
  const { inside, outside, store } = await serve(t)
  const segment = 'shop/orders/0.#epoch.0'
  await inside.call(request('create-segment', { segment }), 'segment-created')
  appendTo(store.containerOf(segment), segment, { eventNumber: 1, data: Buffer.alloc(10), eventCount: 1 })
  const read = request('read-segment', { segment, suggestedLength: 10, delegationToken: SAMPLE_TOKEN })
  for (const client of [inside, outside]) await client.call(read, 'segment-read')
  strictEqual(store.loads.traffic.of('shop/orders')?.readBytes, 10)
})

function claim(name: string, permission: Permission): Claim {
  return { name, resource: `prn::/scope:${name}`, permission, isGood: () => true }
}

/** The name of a claim is the token for it. */
const tokens: TokenCheck = {
  areNeeded: true,
  check: (token) => (token === 'late' ? 'ended' : (CLAIMS[token] ?? 'refused')),
}

function codeOf(reply: AnyMessage | undefined): number | undefined {
  return reply?.kind === 'auth-token-check-failed' ? reply.errorCode : undefined
}

test('authorizer: each request needs a token for what it does with the stream', () => {
  const authorizer = new Authorizer(tokens)
  const segment = 'shop/orders/0.#epoch.0'
  const names = { segment, parentSegment: segment, target: segment, source: segment, sources: [segment] }
  for (const kind of requests) {
    const admitted = ['', 'forged', 'late', ...Object.keys(CLAIMS)].filter((delegationToken) => {
      const reply = authorizer.refusalOf(request(kind, { ...names, delegationToken }))
      if (delegationToken === 'late') strictEqual(codeOf(reply), 1)
      return reply === undefined
    })
    const reader = /^(get|read)-/.test(kind) ? ['reader'] : []
    const produces =
      /^(get-|setup-append|keyed-append|create-transient|update-table|remove-table|change-table)/.test(kind)
    const lesser = [...(produces ? ['producer'] : []), ...(kind.startsWith('get-') ? ['observer'] : [])]
    const writes = ['create-segment', 'create-table-segment', 'copy-segment'].includes(kind) ? [] : ['writer']
    deepStrictEqual(admitted, [...reader, ...writes, ...lesser], kind)
  }
  for (const sources of [['shop/returns/0.#epoch.0'], [segment, 'evil/orders/0.#epoch.0']]) {
    const { requestId } = EXAMPLES
    const merge = { kind: 'merge-segments-batch', requestId, target: segment, sources } as const
    strictEqual(codeOf(authorizer.refusalOf({ ...merge, delegationToken: 'writer' })), 0)
  }
})

test('authorizer: an attempt on the system scope is reported like any refusal', () => {
  const outcomes: string[] = []
  const authorizer = new Authorizer(tokens, ({ call, resource, outcome }) =>
    outcomes.push(`${call} ${resource} ${outcome}`),
  )
  authorizer.refusalOf(request('delete-segment', { segment: TABLE }))
  deepStrictEqual(outcomes, ['delete-segment prn::/scope:_system refused'])
})

test('authorizer: writers and parked reads stop when their token expires, or when authentication is enabled', () => {
  let isGood = true
  const state = { areNeeded: false }
  const authorizer = new Authorizer({
    get areNeeded() {
      return state.areNeeded
    },
    check: () => ({ ...claim('shop/stream:orders', 'read'), isGood: () => isGood }),
  })
  const segment = 'shop/orders/0.#epoch.0'
  const early = authorizer.watchAccess('', segment, 'read')
  strictEqual(early(), 'granted')
  state.areNeeded = true
  const late = authorizer.watchAccess('any', segment, 'read')
  deepStrictEqual([early(), late()], ['ended', 'granted'])
  isGood = false
  strictEqual(late(), 'ended')
  strictEqual(new Authorizer(undefined).watchAccess('', segment, 'read')(), 'granted')
})

test('authorizer: a large request is refused without reading more of it than its names and its token', async (t) => {
  const { inside, outside } = await serve(t, tokens)
  const segment = 'shop/prices/0.#epoch.0'
  await inside.call(request('create-table-segment', { segment }), 'segment-created')
  const key = Buffer.alloc(100, 1)
  const entries = Array.from({ length: 1000 }, () => ({ key, value: key, version: LONG_MIN }))
  const wrong = encodeMessage(
    request('update-table-entries', { segment, entries, delegationToken: 'reader' }),
  )
  // The number of entries, which only a decoder of the rest would find wrong.
  wrong.fill(0xff, wrong.length - 100_000)
  outside.connection.write(wrong)
  const { errorCode } = await outside.receive('auth-token-check-failed')
  strictEqual(errorCode, 0)
})

test('authorizer: a large batch merge is decoded only for an authenticated client', async (t) => {
  const { outside } = await serve(t, tokens)
  const segment = 'shop/orders/0.#epoch.0'
  const sources = Array.from({ length: 1000 }, () => segment)
  const merge = request('merge-segments-batch', { target: segment, sources, delegationToken: 'writer' })
  const broken = encodeMessage(merge)
  // The number of names, which only a decoder of them would find wrong.
  broken.fill(0xff, broken.indexOf(segment) + segment.length)
  outside.connection.write(broken)
  const { requestId, errorCode } = await outside.receive('auth-token-check-failed')
  deepStrictEqual({ requestId, errorCode }, { requestId: EXAMPLES.requestId, errorCode: 0 })

  const ask = request('get-stream-segment-info', { segment, delegationToken: 'writer' })
  await outside.call(ask, 'no-such-segment')
  await outside.call(merge, 'no-such-segment')
})

test('authorizer: an anonymous client that sends a large reply as a request is disconnected before it is decoded', async (t) => {
  const { outside } = await serve(t, tokens)
  const merges = Array.from({ length: 1000 }, () => ({ source: 'shop/orders/0', newTargetWriteOffset: 0 }))
  outside.send(request('segments-batch-merged', { target: 'shop/orders/0', merges }))
  await outside.closed
})

test('authorizer: a token for a table and a stream of one name keeps their permissions apart', () => {
  const claim: Claim = {
    name: 'ann',
    resource: 'prn::/scope:shop/key-value-table:prices',
    permission: 'update',
    also: { resource: 'prn::/scope:shop/stream:prices', permission: 'read' },
    isGood: () => true,
  }
  const authorizer = new Authorizer({ areNeeded: true, check: () => claim })
  const admits = (kind: CommandKind, name: string): boolean =>
    authorizer.admits(request(kind, { segment: `shop/${name}/1.#epoch.0` }))
  strictEqual(admits('update-table-entries', 'prices_kvtable'), true)
  strictEqual(admits('read-segment', 'prices'), true)
  strictEqual(admits('setup-append', 'prices'), false)
  strictEqual(admits('read-segment', 'orders'), false)
})
