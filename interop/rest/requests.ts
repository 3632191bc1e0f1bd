/** The requests that both servers get, in order. */
import type { Store } from 'millrace'

export interface Request {
  /** The method and the path. */
  readonly line: string
  /** Sent as JSON, or as it is if it is a string. */
  readonly body?: unknown
  readonly type?: string
  readonly differs?: Difference
}

/** A deliberate difference. The run fails if the servers do not differ in just this way. */
export interface Difference {
  readonly why: string
  /** The status of Pravega, then that of Millrace. */
  readonly statuses?: readonly [number, number]
  /** The bodies are equal, except in properties with these names. */
  readonly properties?: readonly string[]
}

export interface Server {
  readonly store: Store
  /** Resolves with the body as it came. */
  readonly send: (line: string, body?: unknown, more?: Pick<Request, 'type' | 'differs'>) => Promise<unknown>
}

const crashes = (status: number): { differs: Difference } => ({
  differs: { why: "Pravega answers a client's mistake with 500", statuses: [500, status] },
})
const differs = (why: string, how: Omit<Difference, 'why'>): { differs: Difference } => ({
  differs: { why, ...how },
})

const SHOP = '/v1/scopes/shop'
const STREAMS = `${SHOP}/streams`
const FIXED = { type: 'FIXED_NUM_SEGMENTS', minSegments: 2 }
const BY_EVENTS = { type: 'BY_RATE_IN_EVENTS_PER_SEC', targetRate: 100, scaleFactor: 3, minSegments: 1 }
const SEALED = { streamState: 'SEALED' }

export async function sendAll(server: Server): Promise<void> {
  for (const part of [scopes, creation, badStreams, listing, updates, scaling, groups, deletion, health])
    await part(server)
}

async function scopes({ send }: Server): Promise<void> {
  await send('POST /v1/scopes', { scopeName: 'shop' })
  await send('POST /v1/scopes', { scopeName: 'shop' })
  await send('POST /v1/scopes/', { scopeName: 'empty.1-A', unknown: 1 })
  for (const scopeName of ['snake_case', '_internal', 'a/b', '', 'x'.repeat(256), null, undefined])
    await send('POST /v1/scopes', { scopeName })
  await send('POST /v1/scopes', '{"scopeName":')
  await send('POST /v1/scopes', '', crashes(400))
  await send('POST /v1/scopes', 'scopeName=shop', { type: 'application/x-www-form-urlencoded' })
  await send('GET /v1/scopes')
  await send('GET /v1/scopes/')
  for (const scope of ['shop', 'shop/', '_system', 'missing', 'snake_case'])
    await send(`GET /v1/scopes/${scope}`)
  await send(`PUT ${SHOP}`, {})
  await send('GET /v1/nothing')
}

async function creation({ send }: Server): Promise<void> {
  const create = async (streamName: string, settings: object, more = {}): Promise<void> => {
    await send(`POST ${STREAMS}`, { streamName, scalingPolicy: FIXED, ...settings }, more)
    await send(`GET ${STREAMS}/${streamName}`, undefined, more)
  }
  await create('orders', {})
  await create('tagged', {
    scalingPolicy: BY_EVENTS,
    streamTags: ['red', 'team=a', 'red'],
    timestampAggregationTimeout: 5000,
    rolloverSizeBytes: 4096,
  })
  await create('nulls', {
    scalingPolicy: { ...FIXED, targetRate: null, scaleFactor: 0 },
    retentionPolicy: null,
    streamTags: null,
    rolloverSizeBytes: null,
    tags: ['ignored'],
  })
  await create('sized', {
    scalingPolicy: { ...BY_EVENTS, type: 'BY_RATE_IN_KBYTES_PER_SEC' },
    retentionPolicy: { type: 'LIMITED_SIZE_MB', value: 5000 },
  })
  const timeBasedRetention = { days: 1, hours: 26, minutes: 3 }
  await create('days', { retentionPolicy: { type: 'LIMITED_DAYS', value: 7, timeBasedRetention } })
  await create('hours', { retentionPolicy: { type: 'LIMITED_DAYS', value: 0, timeBasedRetention } })
  await create(
    'bounded',
    { retentionPolicy: { type: 'LIMITED_DAYS', value: 1, maxValue: 2 } },
    differs('Pravega stores the maximum of a retention policy, but does not show it', {
      properties: ['maxValue', 'maxTimeBasedRetention'],
    }),
  )
  await send(`PUT ${STREAMS}/bounded`, {
    scalingPolicy: FIXED,
    retentionPolicy: { type: 'LIMITED_DAYS', value: 1 },
  })
}

async function badStreams({ send }: Server): Promise<void> {
  const create = (settings: object, more = {}): Promise<unknown> =>
    send(`POST ${STREAMS}`, { streamName: 'bad', scalingPolicy: FIXED, ...settings }, more)
  for (const streamName of ['orders', 'snake_case', '_RGx', 'x'.repeat(251), undefined])
    await create({ streamName })
  await send('POST /v1/scopes/missing/streams', { streamName: 'orders', scalingPolicy: FIXED })
  await create({ scalingPolicy: { ...FIXED, minSegments: 'many' } })
  await create({ streamTags: 'red' })
  for (const settings of [
    { scalingPolicy: undefined },
    { scalingPolicy: { ...FIXED, minSegments: 0 } },
    { scalingPolicy: { ...FIXED, type: 'SIDEWAYS' } },
    { scalingPolicy: { ...BY_EVENTS, targetRate: undefined } },
    { scalingPolicy: { ...BY_EVENTS, scaleFactor: 0 } },
    { retentionPolicy: { type: 'LIMITED_SIZE_MB' } },
    { retentionPolicy: { value: 1 } },
    { streamTags: ['x'.repeat(257)] },
    { rolloverSizeBytes: -1 },
  ])
    await create(settings, crashes(400))
  await send(`GET ${STREAMS}/bad`)
  await send(`GET ${STREAMS}/snake_case`)
  await send('GET /v1/scopes/missing/streams/orders')
}

async function listing({ send }: Server): Promise<void> {
  for (const query of [
    '',
    '/?filter_type=other',
    '?filter_type=tag',
    '?filter_type=tag&filter_value=team%3Da',
    '?filter_type=tag&filter_value=blue',
  ])
    await send(`GET ${STREAMS}${query}`)
  await send('GET /v1/scopes/empty.1-A/streams')
  await send('GET /v1/scopes/missing/streams')
  await send('GET /v1/scopes/missing/streams?filter_type=tag&filter_value=red')
}

async function updates({ send }: Server): Promise<void> {
  const retentionPolicy = { type: 'LIMITED_SIZE_MB', value: 10 }
  for (const settings of [{ retentionPolicy, streamTags: ['blue'], timestampAggregationTimeout: 1 }, {}]) {
    await send(`PUT ${STREAMS}/tagged`, { scalingPolicy: FIXED, ...settings })
    await send(`GET ${STREAMS}/tagged`)
    await send(`GET ${STREAMS}?filter_type=tag&filter_value=blue`)
  }
  await send(`PUT ${STREAMS}/hours`, await send(`GET ${STREAMS}/hours`))
  await send(`PUT ${STREAMS}/missing`, { scalingPolicy: FIXED })
  await send('PUT /v1/scopes/missing/streams/orders', { scalingPolicy: FIXED })
  await send(`PUT ${STREAMS}/tagged`, {}, crashes(400))
  for (const settings of [
    { scalingPolicy: { ...FIXED, minSegments: '2' } },
    { retentionPolicy: { ...retentionPolicy, value: -1 } },
    { retentionPolicy: { ...retentionPolicy, maxValue: 1 } },
  ]) {
    const why = 'Pravega accepts a number in a string, a negative limit, and a maximum below its minimum'
    await send(
      `PUT ${STREAMS}/tagged`,
      { scalingPolicy: FIXED, ...settings },
      differs(why, { statuses: [200, 400] }),
    )
  }
}

async function scaling({ send, store }: Server): Promise<void> {
  await send(`POST ${STREAMS}`, { streamName: 'scaled', scalingPolicy: { ...FIXED, minSegments: 1 } })
  const scaled = store.stream('shop/scaled', { key: null })
  await scaled.scale(2)
  await scaled.scale({
    seal: ['1.#epoch.1'],
    into: [
      { low: 0, high: 0.25 },
      { low: 0.25, high: 0.5 },
    ],
  })
  await scaled.scale({ seal: ['4.#epoch.2', '2.#epoch.1'], into: [{ low: 0.25, high: 1 }] })
  await send(`PUT ${STREAMS}/scaled`, { scalingPolicy: { ...FIXED, minSegments: 4 } })
  const events = `GET ${STREAMS}/scaled/scaling-events`
  const all = (await send(`${events}?from=0&to=9223372036854775807`)) as { timestamp: number }[]
  const at = (epoch: number): number => all[epoch]!.timestamp
  for (const [from, to] of [
    [at(2), at(3)],
    [at(3) - 1, at(4) - 1],
    [at(4) + 1, at(4) + 2],
    [0, at(0) - 1],
    [2, 1],
    [-1, 1],
  ])
    await send(`${events}?from=${from}&to=${to}`)
  await send(`${events}?from=0`)
  await send(
    `${events}?from=yesterday&to=1`,
    undefined,
    differs('Pravega answers a time that is not a number with 404', { statuses: [404, 400] }),
  )
  await send(`GET ${STREAMS}/missing/scaling-events?from=0&to=1`)
  await send(`PUT ${STREAMS}/scaled/state`, SEALED)
  await send(`${events}?from=${at(3)}&to=${at(4)}`)
}

async function groups({ send, store }: Server): Promise<void> {
  const GROUPS = `${SHOP}/readergroups`
  await send(`GET ${GROUPS}`)
  await send('GET /v1/scopes/missing/readergroups')
  const orders = store.stream('shop/orders', { key: null })
  await orders.write('one')
  await orders.group('audit').create()
  for await (const _ of orders.group('billing').reader({ id: 'first' })) {
    const why = "Pravega shows the suffix that Millrace's client adds to the id of a reader"
    await send(`GET ${GROUPS}/billing`, undefined, differs(why, { properties: ['onlineReaderIds'] }))
    break
  }
  await send(`GET ${GROUPS}`)
  await send(`GET ${GROUPS}/audit`)
  await send(`GET ${STREAMS}/_RGaudit`)
  await send(`GET ${STREAMS}?filter_type=showInternalStreams`)
  await send(`GET ${STREAMS}/_MARKorders`)
  for (const method of ['GET', 'DELETE']) await send(`${method} ${GROUPS}/missing`)
  await send('GET /v1/scopes/missing/readergroups/audit')
  await send('DELETE /v1/scopes/missing/readergroups/audit', undefined, crashes(404))
  for (const group of ['audit', 'billing']) await send(`DELETE ${GROUPS}/${group}`)
  await send(`GET ${GROUPS}/audit`)
  await send(`GET ${GROUPS}`)
}

async function deletion({ send }: Server): Promise<void> {
  const orders = `${STREAMS}/orders`
  await send(`DELETE ${orders}`)
  for (const body of [{ streamState: 'ACTIVE' }, {}, SEALED, SEALED]) await send(`PUT ${orders}/state`, body)
  await send(`GET ${orders}`)
  await send(`PUT ${orders}`, { scalingPolicy: FIXED }, crashes(409))
  await send(`DELETE ${orders}`)
  await send(`DELETE ${orders}`)
  await send(`GET ${orders}`)
  await send(`PUT ${orders}/state`, SEALED)
  await send('PUT /v1/scopes/missing/streams/orders/state', SEALED)
  await send('DELETE /v1/scopes/missing/streams/orders')
  for (const scope of ['shop', '_system', 'empty.1-A', 'empty.1-A']) await send(`DELETE /v1/scopes/${scope}`)
  await send('GET /v1/scopes')
}

async function health({ send }: Server): Promise<void> {
  await send('GET /ping')
  await send('HEAD /ping')
  for (const view of ['', '/status', '/readiness', '/liveness', '/details'])
    for (const id of ['', '/GRPCServer', '/missing']) await send(`GET /v1/health${view}${id}`)
}
