/**
 * Two sites that use every stored format: the cluster `eu`, and the server `us` with an archive. `npm run fixture` saves their
 * buckets, directories and backups. A feature that stores something belongs in `writeDeployment`, and in `useDeployment`.
 */
import { rejects } from 'node:assert/strict'
import { hashPassword } from '../../access/password-hash.ts'
import { newScramVerifier, scramPasswordHash } from '../../access/scram.ts'
import { digestOfToken, newToken, showTokenKey } from '../../access/tokens.ts'
import { parseUsers } from '../../access/users.ts'
import type { Stream } from '../../client/stream.ts'
import { beginStoreEra } from '../../maintenance/repair/rolled-back.ts'
import { permissionOn } from '../../protocol/access/access-list.ts'
import { longsOfUuid, parseUuid } from '../../protocol/uuid.ts'
import { VERSION, VERSION_MIN } from '../../segment-store/identity.ts'
import { CLEANING_MS, DAY_MS } from '../combined/run.ts'
import { SCOPE, scoped, Site } from '../combined/site.ts'
import { copyRows, stored } from '../harness/relays.ts'
import { untagged } from '../harness/values.ts'
import { countReadings, READINGS, type Reading, totalsOf, uncountedOf } from '../harness/windows.ts'
import type { Value } from '../kafka/history.ts'
import { Producer } from '../kafka/producer.ts'
import { checkedWatermarks } from '../mirrors/watermarks.ts'
import { readAsPravega } from '../streams/foreign-reader.ts'
import type { World } from '../../testing/sim/world.ts'
import { storedFields } from './fields.ts'
import {
  useAdditions,
  useDirect,
  useErasure,
  usePipeline,
  useSeen,
  useSharedKeys,
  useSkipped,
  writeAdditions,
  writeDirect,
  writeErasure,
  writePipeline,
  writeSeen,
  writeSharedKeys,
  writeSkipped,
} from './format-12.ts'
import type { Places } from './snapshot.ts'

export const PLACES: Places = {
  buckets: ['s3://eu', 's3://us', 's3://backup', 'backup'],
  machine: 'us',
  directories: ['data'],
}

const LEASE_MS = 600_000
const ARCHIVED = { archiveAfterMs: 0, keepLocalMs: 0 }
const PRICES = { topic: 'prices', partition: 0 }
const CLICKS = { topic: 'clicks', partition: 0 }
const SUM = { initial: 0, apply: (sum: number, more: number): number => sum + more }

function values(...ids: number[]): Value[] {
  return ids.map((id) => ({ id, key: `key ${id % 3}`, note: '' }))
}

async function startSites(world: World, migrates = false): Promise<[eu: Site, us: Site]> {
  world.network.conditions.rechunkChance = 0
  const site = (name: string, isCluster: boolean): Site =>
    new Site(world, name, { isCluster, hasUsers: isCluster, hasArchive: true, containers: 2, migrates })
  const sites: [Site, Site] = [site('eu', true), site('us', false)]
  for (const one of sites) await one.start()
  return sites
}

/** Ends with a crash of both sites, so that logs and journals are left to replay. Resolves with the stored fields. */
export async function writeDeployment(world: World): Promise<string[]> {
  const [eu, us] = await startSites(world)
  await writeStreams(eu)
  await writeTopic(world, eu)
  await writeWork(eu)
  await writeUsers(world, eu)
  await eu.store.site('us').add({ uri: us.uri })
  await us.store.site('eu').add({ uri: eu.uri })
  for (const name of ['orders', 'prices', 'logs']) await us.mirror(name).create({ from: 'eu' })
  await writeNamed(eu)
  await writeKinds(eu)
  await eu.stream('claimed').create({ partitions: 2, compact: true })
  await eu.stream('claimed').writeAll(values(1))
  await writeOrderedQueue(world, eu)
  await us.stream('forked').create({ tiering: ARCHIVED })
  await us.stream('forked').writeAll(values(1))
  await eu.mirror('forked').create({ from: 'us' })
  await world.sleep(2 * CLEANING_MS)
  await eu.mirror('forked').promote({ force: true })
  await writeEras(world, eu, us)
  await writeRelays(world, eu)
  await writeWindows(world, eu)
  await writeInbox(world, eu)
  await writeAdditions(world, eu)
  await writeErasure(eu)
  await writePipeline(world, eu)
  await writeSkipped(eu)
  await writeSeen(eu)
  await writeSharedKeys(eu)
  // A stop saves checkpoints.
  await us.server.close()
  await beginStoreEra(world.node(PLACES.machine).host, 'data')
  await us.crash()
  await us.stream('after-restore').create()
  await writeDirect(us)
  await eu.crash()
  await eu.stream('orders').writeAll(values(7))
  await untilCopied(world, [eu, us], 'orders')
  for (const site of [eu, us]) await site.backUp('backup')
  const fields = storedFields(
    [...eu.servers, us.server],
    PLACES.buckets.map((url) => world.bucket(url)),
  )
  for (const node of world.nodes) node.crash()
  world.node(PLACES.machine).restart()
  return fields
}

async function writeStreams(eu: Site): Promise<void> {
  const { store, controller } = eu
  const orders = eu.stream('orders')
  await orders.create({
    metadata: false,
    scaling: { segments: 1 },
    retention: { bytes: 1e9 },
    tags: { team: 'shop' },
    tiering: ARCHIVED,
  })
  await store.scope(SCOPE).update({ quota: { streams: 50, retentionBytesMax: 2 ** 30 }, weight: 2 })
  await orders.writeAll(values(1))
  await orders.truncate('tail')
  await orders.writeAll(values(2, 3))
  await orders.group('readers', { keeps: 'unread' }).consume(() => undefined, { until: 'tail' })
  await orders.scale(2)
  await orders.writeAll(values(4), { idempotencyKey: 'once' })
  for (const [state, id] of [
    ['committed', 5],
    ['open', 6],
  ] as const) {
    const transaction = await orders.transaction({ leaseMs: LEASE_MS })
    await transaction.writeAll(values(id))
    await (state === 'open' ? transaction.flush() : transaction.commit())
    await store.table('notes').put(state, transaction.id)
  }
  const streamInfo = { scope: SCOPE, stream: 'orders' }
  const { high: highBits, low: lowBits } = longsOfUuid(parseUuid(await noted(eu, 'open')))
  const txnId = { highBits, lowBits }
  await controller.pingTransaction({ streamInfo, txnId, lease: BigInt(LEASE_MS), prepare: true })
  const config = await controller.getStreamConfiguration(streamInfo)
  await controller.updateStream({ ...config, timestampAggregationTimeout: BigInt(LEASE_MS) })
  await controller.noteTimestampFromWriter({
    writer: 'slow',
    timestamp: 42n,
    position: { streamInfo, cut: new Map() },
  })

  for (const name of ['log-1', 'next', 'deleted']) await eu.stream(name).create({ expireAfterMs: DAY_MS })
  await eu.stream('deleted').delete()
  await eu.stream('log-1').scale(2)
  await eu.stream('log-1').truncate('tail')
  await store.set('logs').create({ prefix: 'log-', bytesMax: 1e9, policy: { retention: { bytes: 1e8 } } })
  await store.alias('current').point('log-1')
  await eu.stream('current').writeAll(values(1))
  await store.alias('current').switch('next')
  await eu.stream('current').writeAll(values(2))
  await store.subject('next-value').add({ schemaType: 'JSON', schema: '{"type":"object"}' })
  await using sum = store.state('sum', SUM)
  await sum.change(() => [20, 22])
}

async function producerAt(
  world: World,
  { kafka: router }: Site,
  transactionalId = 'pricing',
): Promise<Producer> {
  const options = { transactionalId, timeoutMs: LEASE_MS, isVersion2: true }
  const producer = new Producer({ world, router, history: { place: () => undefined } }, options)
  await producer.init()
  return producer
}

/** A compacted topic with a committed, an aborted and an open transaction, and a group. */
async function writeTopic(world: World, eu: Site): Promise<void> {
  await eu.kafka.createTopic('prices', 1, { 'cleanup.policy': 'compact', 'segment.ms': 1000 })
  const producer = await producerAt(world, eu)
  await producer.send(PRICES, [values(1, 2, 3), values(4, 5)])
  await producer.end(true)
  await eu.kafka.consume('consumers', 'prices', 4)
  await producer.send(PRICES, [values(6)])
  await producer.end(false)
  await eu.stream('prices').writeAll(values(9), { headers: { by: 'hand' } })
  await world.sleep(1500)
  await producer.send(PRICES, [values(10)])
}

/** An auto-scaling stream whose inbox has a committed, an aborted and an open transaction. Its first event is older than its partitions. */
async function writeInbox(world: World, eu: Site): Promise<void> {
  await eu.stream('clicks').create()
  await eu.stream('clicks').writeAll(values(1))
  const producer = await producerAt(world, eu, 'clicking')
  await producer.send(CLICKS, [values(2, 3, 4)])
  await producer.end(true)
  await producer.send(CLICKS, [values(5)])
  await producer.end(false)
  await producer.send(CLICKS, [values(6)])
}

async function useInbox(world: World, eu: Site): Promise<object> {
  const producer = await producerAt(world, eu, 'clicking')
  await producer.send(CLICKS, [values(7)])
  await producer.end(true)
  const stored = await idsIn(eu.stream('clicks'))
  const records = await eu.kafka.readAll('clicks')
  return { stored, records: records.map(({ id, offset }) => `${id} at ${offset}`).toSorted() }
}

/** A queue with a finished, a failed, a delayed and a retried job, and a `process()` that has read them all. */
async function writeWork(eu: Site): Promise<void> {
  const jobs = eu.stream('jobs')
  await jobs.create({ metadata: true })
  await jobs.writeAll(values(1, 2, 3, 4), { headers: { trace: 'abc' }, time: new Date(42) })
  const queue = jobs.queue('workers', { attempts: 7 })
  for (let left = 4; left > 0;)
    for (const job of await queue.receive({ limit: left })) {
      const { id } = job.value
      await (id === 1
        ? job.ack()
        : id === 2
          ? job.reject({ error: 'invalid' })
          : job.retry({ delayMs: id === 3 ? DAY_MS : 1000 }))
      left--
    }
  await eu.stream('copies').create()
  await countJobs(eu)
}

/** Escaped names, exact members, a scheduled job, and a `process()` that began after an event. */
async function writeNamed(eu: Site): Promise<void> {
  for (const name of ['a_1', 'a.2']) await eu.stream(name).create({ metadata: true })
  await eu.store.set('my_set').create({ prefix: 'a_' })
  await eu.stream('shared').create({ sites: ['eu', 'us'], retention: { bytes: 1e9 } })
  const stream = eu.stream('a_1')
  await stream.writeAll(values(1), { notBefore: new Date(Date.UTC(2100, 0)) })
  await stream.queue('reminders').receive({ waitMs: 0 })
  await stream
    .group('my_group', { from: 'tail' })
    .process(() => undefined, { table: eu.store.table('my_table'), until: 'tail' })
  await eu.store.table('my_table').put('key', 1)
  await tally(eu, 'tally')
}

function tally(eu: Site, group: string): Promise<void> {
  return eu
    .stream('a_1')
    .group(group)
    .process((_, step) => step.put('seen', 1), { table: eu.store.table('tally'), until: 'tail' })
}

/** A stream of the default kind, which refuses Pravega's readers, and one that exposes its envelopes. */
async function writeKinds(eu: Site): Promise<void> {
  await eu.stream('hidden').create()
  await eu.stream('exposed').create({ exposeEnvelopes: true })
  for (const name of ['hidden', 'exposed']) await eu.stream(name).writeAll(values(1))
}

async function useKinds(world: World, eu: Site): Promise<object> {
  const use = async (name: string): Promise<object> => {
    const { metadata, exposeEnvelopes } = (await eu.stream(name).info()).policy
    return {
      metadata,
      exposeEnvelopes,
      isRefused: typeof (await readAsPravega(world, eu, scoped(name))) === 'string',
    }
  }
  return { hidden: await use('hidden'), exposed: await use('exposed') }
}

/** A paused queue on a topic that has grown. It has a completed, a failed and a cancelled job, and one with an expired lease. */
async function writeOrderedQueue(world: World, eu: Site): Promise<void> {
  const stream = eu.stream('grown')
  await stream.create({ partitions: 1 })
  const queue = stream.queue('ordered', { ordered: true, leaseMs: 5000, jobsPerSecond: 100 })
  await queue.create()
  await stream.writeAll(values(1, 2, 3))
  await stream.update({ partitions: 2 })
  await stream.writeAll(values(4, 5))
  await queue.reset('head')
  const [first, second] = await queue.receive({ limit: 3 })
  await first!.ack()
  await second!.reject({
    error: Object.assign(new Error('invalid'), { stack: 'Error: invalid\n    at handler' }),
  })
  await world.sleep(6000)
  await queue.pause()
  await queue.cancel('key 1')
}

async function useOrderedQueue(eu: Site): Promise<object> {
  const queue = eu.stream('grown').queue('ordered')
  const { paused, completed } = await queue.info()
  const stacks = (await Array.fromAsync(queue.jobs({ status: 'failed' }))).map(({ stack }) => stack)
  const ran: string[] = []
  await queue.retry()
  await queue.resume()
  await queue.consume(({ value, attempt }) => ran.push(`${value.id} in attempt ${attempt}`), {
    until: 'tail',
  })
  return { paused, completed, stacks, ran }
}

/** A segment that both sites have written, with a queue that is dormant at the first. */
async function writeEras(world: World, eu: Site, us: Site): Promise<void> {
  await eu.stream('moved').create({ metadata: true })
  await eu.stream('moved').writeAll(values(1), { idempotencyKey: 'once' })
  await eu.stream('moved').queue('movers').create()
  await us.mirror('moved').create({ from: 'eu' })
  await untilCopied(world, [eu, us], 'moved')
  await us.mirror('moved').promote()
  await us.stream('moved').writeAll(values(2))
  await eu.store.table('notes').put('position', (await us.stream('moved').info()).tail)
  await world.sleep(15_000)
}

async function useEras(eu: Site, us: Site): Promise<object> {
  const stream = eu.stream('moved')
  await us.stream('moved').writeAll(values(1), { idempotencyKey: 'once' })
  await eu.mirror('moved').promote()
  const jobs = await stream.queue('movers').receive({ limit: 10 })
  await stream.writeAll(values(3))
  const later = await Array.fromAsync(stream.read({ from: await noted(eu, 'position'), until: 'tail' }))
  return { jobIds: jobs.map(({ id }) => id), later: later.map(({ value }) => value.id) }
}

/** A cursor with a conflict that stands, and with a second output that is deleted later. Also a schedule. */
async function writeRelays(world: World, { store }: Site): Promise<void> {
  await copyRows(store, 1, { to: () => ['shop/out', 'shop/kept', 'shop/gone'] })
  await store.stream('shop/out').delete()
  await rejects(copyRows(store, 2), { code: 'conflict' })
  await store.stream('shop/gone').delete()
  await tickFor(world, store)
  await writeTicks(world, store)
}

/** A skipped and a failed tick, and a cancellation for a queue that does not exist. */
async function writeTicks(world: World, store: Site['store']): Promise<void> {
  const stop = new AbortController()
  const stream = store.stream('shop/seconds')
  await Promise.all([
    stream.schedule('each', { cron: '* * * * * *', value: Number, signal: stop.signal }),
    world.sleep(3500).then(() => stop.abort()),
  ])
  await stream.queue('ticking').consume(({ reject }) => reject(), { until: 'tail' })
  await stream.queue('future').cancel('each')
}

async function tickFor(world: World, store: Site['store']): Promise<void> {
  const stop = new AbortController()
  const options = { cron: '0 0 1 1 *', value: Number, signal: stop.signal }
  await Promise.all([
    store.stream('shop/years').schedule('new', options),
    world.sleep(3000).then(() => stop.abort()),
  ])
}

async function useRelays(world: World, { store }: Site): Promise<object> {
  const copy = (count: number, ...to: string[]): Promise<string> =>
    copyRows(store, count, { to: () => to }).then(
      () => 'copied',
      ({ code }: { code: string }) => code,
    )
  const outcomes = [await copy(2, 'shop/kept')]
  await store.table('shop/cursors').update('rows', (row) => row)
  outcomes.push(await copy(2, 'shop/out', 'shop/kept'), await copy(3, 'shop/gone'))
  await tickFor(world, store)
  const schedules = (await Array.fromAsync(store.table('shop/schedules').entries())).map(({ key, value }) => [
    key,
    value,
  ])
  return { outcomes, kept: await stored(store, 'shop/kept'), schedules }
}

async function useTicks({ store }: Site): Promise<number[]> {
  const seconds = store.stream('shop/seconds')
  const { skippedTicks, failed } = await seconds.queue('ticking').info()
  const cancelled = await seconds.queue('future').receive({ waitMs: 0 })
  return [skippedTicks, failed, cancelled.length]
}

/** Old readings, of which the first day's window is closed, and those of the third day are open. */
async function writeWindows(world: World, { store }: Site): Promise<void> {
  await store.stream<Reading>('iot/readings', READINGS).writeAll([
    { device: 'a', at: 0 },
    { device: 'a', at: 2 * DAY_MS },
    { device: 'b', at: 2 * DAY_MS },
  ])
  await world.sleep(7000)
  await countReadings(store, { graceMs: DAY_MS, until: 'tail' })
}

async function useWindows({ store }: Site): Promise<object> {
  const readings = store.stream<Reading>('iot/readings', READINGS)
  const { watermark } = await readings.group('count').lag()
  const before = await totalsOf(store, 0)
  await readings.writeAll([0, 2 * DAY_MS].map((at) => ({ device: 'a', at })))
  await readings.seal()
  const resized = await countReadings(store, { sizeMs: 1000 }).catch(({ code }: { code: string }) => code)
  await countReadings(store, { graceMs: DAY_MS })
  return { watermark, before, resized, totals: await totalsOf(store, 0), uncounted: await uncountedOf(store) }
}

async function useNamed(eu: Site): Promise<object> {
  const { store } = eu
  const stream = eu.stream('a_1')
  const processed: number[] = []
  await stream.writeAll(values(2))
  await stream
    .group('my_group')
    .process(({ value }) => processed.push(value.id), { table: store.table('my_table'), until: 'tail' })
  return {
    processed,
    recount: await tally(eu, 'recount').catch(({ code }: { code: string }) => code),
    selected: await store.set('my_set').streams(),
    members: (await store.set('shared').info()).members,
    dates: (await Array.fromAsync(stream.queue('reminders').jobs({ status: 'delayed' }))).map(({ due }) =>
      Math.round(Number(due) / 1000),
    ),
  }
}

function countJobs(eu: Site): Promise<void> {
  const copies = eu.stream('copies')
  return eu
    .stream('jobs')
    .group('counter')
    .process(
      async ({ value }, step) => {
        await step.update('jobs', (count = 0) => count + 1)
        step.write(copies, value)
      },
      { table: eu.store.table<number>('counts'), until: 'tail' },
    )
}

async function writeUsers(world: World, eu: Site): Promise<void> {
  const { host } = world.node('operator')
  const token = newToken(host.random)
  const hash = await host.whileLoading!(hashPassword('secret', host.random))
  const scram = newScramVerifier({ name: 'ada', password: 'secret' }, { iterations: 4096 }, host.random)
  const lines = [
    `ada:${hash}:prn::/scope:shop,READ;prn::scram=${scram.text}`,
    `ada/app:${showTokenKey({ digest: digestOfToken(token)!, untilMs: Date.UTC(2100, 0) })}:prn::*,READ`,
    'bob:$certificate:prn::/scope:shop=WRITE;prn::acl=shop/ALLOW/READ/TOPIC/PREFIXED/orders.',
    'CN=app,O=Corp:$certificate:prn::/scope:shop,READ;prn::acl=shop/ALLOW/DELETE/TOPIC/PREFIXED/app-',
    '@billing:$group:prn::/scope:shop,READ_UPDATE',
    String.raw`#escaped @acme\u003asupport:$group:prn::/scope:shop=VIEW`,
  ]
  await eu.server.node!.users.update(() => `${lines.join('\n')}\n`)
  await eu.store.table('notes').put('token', token)
}

async function idsIn(stream: Stream<Value>): Promise<string> {
  const events = await Array.fromAsync(stream.read({ until: 'tail' }))
  return events
    .map(({ value }) => value.id)
    .toSorted((one, other) => one - other)
    .join()
}

async function untilCopied(world: World, [from, to]: readonly [Site, Site], name: string): Promise<void> {
  const ids = await idsIn(from.stream(name))
  while ((await idsIn(to.stream(name))) !== ids) await world.sleep(500)
}

/**
 * Starts the sites on a snapshot, continues their work, and restores their backups. Resolves with all that it has seen. A snapshot of an
 * earlier `format` lacks the later features, and its cluster must be migrated.
 */
export async function useDeployment(world: World, format: number = VERSION): Promise<unknown> {
  const sites = await startSites(world, format < VERSION_MIN)
  const [eu, us] = sites
  const seen = {
    stored: [await eventsAt(eu), await eventsAt(us)],
    streams: await useStreams(eu),
    topic: await useTopic(world, eu),
    work: await useWork(eu),
    users: await useUsers(world, eu),
    ...(format >= 10 && {
      named: await useNamed(eu),
      kinds: await useKinds(world, eu),
      orderedQueue: await useOrderedQueue(eu),
      relays: { ...(await useRelays(world, eu)), ...(format >= 11 && { ticks: await useTicks(eu) }) },
    }),
    ...(format >= 11 && { windows: await useWindows(eu), inbox: await useInbox(world, eu) }),
    ...(format >= 10 && { eras: await useEras(eu, us) }),
    mirrors: await useMirrors(world, eu, us),
    ...(format >= 12 && {
      ...(await useAdditions(eu)),
      ...(await useErasure(eu)),
      ...(await usePipeline(eu)),
      ...(await useSkipped(eu)),
      ...(await useSeen(eu)),
      ...(await useDirect(us)),
      ...(await useSharedKeys(eu)),
    }),
  }
  for (const site of sites) await site.restore('backup')
  const restored = [await eventsAt(eu), await eventsAt(us), eu.usersOfNodes[0]]
  return JSON.parse(JSON.stringify({ ...seen, restored }))
}

async function eventsAt(site: Site): Promise<string[]> {
  const lines: string[] = []
  for (const name of ['orders', 'prices', 'forked', 'logs'])
    for (const { id, position, metadata } of await site.read(name, 'stream'))
      lines.push(`${name} ${id} at ${position} ${JSON.stringify(metadata)}`)
  return lines.toSorted()
}

async function noted({ store }: Site, key: string): Promise<string> {
  return (await store.table<string>('notes').get(key))!.value
}

async function useStreams(eu: Site): Promise<object> {
  const { store, controller } = eu
  const orders = eu.stream('orders')
  const { transactions } = await controller.listUnfinishedTransactions({ scope: SCOPE, stream: 'orders' })
  await (await orders.openTransaction(await noted(eu, 'open'))).commit()
  await orders.writeAll(values(4), { idempotencyKey: 'once' })
  const unread: number[] = []
  await orders.group('readers').consume(({ value }) => unread.push(value.id), { until: 'tail' })
  await eu.stream('deleted').create()
  await eu.stream('deleted').writeAll(values(1))
  await using sum = store.state('sum', SUM)
  return {
    unread: unread.toSorted((one, other) => one - other).join(),
    prepared: transactions.map(({ prepared }) => prepared),
    transaction: await orders.transactionStatus(await noted(eu, 'committed')),
    watermarks: await checkedWatermarks(store, scoped('orders')),
    recreated: untagged((await eu.read('deleted', 'stream'))[0]!.position),
    alias: await idsIn(eu.stream('current')),
    schemas: (await store.subject('next-value').list()).map(({ id, version, schema }) =>
      [id, version, schema].join(),
    ),
    state: await sum.change(() => []),
  }
}

async function useTopic(world: World, eu: Site): Promise<object> {
  // This aborts the open transaction, which would hold the next one back.
  const producer = await producerAt(world, eu)
  const records = await eu.kafka.readAll('prices')
  const unread = await eu.kafka.consume('consumers', 'prices', Infinity)
  await producer.send(PRICES, [values(11)])
  await producer.end(true)
  while (unread.at(-1)?.id !== 11) unread.push(...(await eu.kafka.consume('consumers', 'prices', Infinity)))
  return [records, unread].map((some) => some.map(({ id, offset }) => `${id} at ${offset}`).join())
}

async function useWork(eu: Site): Promise<object> {
  const queue = eu.stream('jobs').queue('workers')
  const jobs = await queue.receive({ limit: 10 })
  const { delayed, failed } = await queue.info()
  await eu.stream('jobs').writeAll(values(5))
  await countJobs(eu)
  return {
    jobs: jobs.map(({ value, attempt, key, headers, time }) => ({
      id: value.id,
      attempt,
      key,
      headers,
      time,
    })),
    delayed,
    failed,
    count: (await eu.store.table('counts').get('jobs'))?.value,
    copies: await idsIn(eu.stream('copies')),
  }
}

async function useUsers(world: World, eu: Site): Promise<object> {
  const { byName, tokens, groups } = parseUsers(eu.usersOfNodes[0]!, 'users')
  const { password, scram } = byName.get('ada')!
  const checks = [password, scramPasswordHash('ada', scram!)].map((hash) => hash.matches('secret'))
  return {
    passwords: await world.node('operator').host.whileLoading!(Promise.all(checks)),
    tokenUntilMs: tokens.get(digestOfToken(await noted(eu, 'token'))!)?.key.untilMs,
    permissions: [...byName.values(), ...groups.values()].map(({ access }) =>
      permissionOn(access, 'prn::/scope:shop'),
    ),
    acls: ['bob', 'CN=app,O=Corp'].flatMap((name) => byName.get(name)?.acls ?? []),
  }
}

async function useMirrors(world: World, eu: Site, us: Site): Promise<object> {
  const { state, term } = (await us.mirror('forked').status())[0]!
  await us.mirror('forked').rejoin()
  await eu.stream('forked').writeAll(values(2))
  await untilCopied(world, [eu, us], 'forked')
  await us.mirror('orders').promote()
  return { fenced: { state, term }, promoted: await idsIn(us.stream('orders')) }
}
