/** The part of the deployment that stores what format 12 has gained since its first fixture. */
import type { MillraceError } from '../../client/errors.ts'
import type { Store } from '../../client/store.ts'
import { showUuid, uuidOfLongs } from '../../protocol/uuid.ts'
import type { World } from '../../testing/sim/world.ts'
import { DAY_MS } from '../combined/run.ts'
import { SCOPE, scoped, type Site } from '../combined/site.ts'
import { purge } from '../harness/purges.ts'
import { readAll } from '../harness/values.ts'
import { batchOf } from '../kafka/batches.ts'
import { succeeded } from '../kafka/client.ts'
import { countReadings, type Overrides, READINGS, type Reading } from '../harness/windows.ts'

/** The first has the digits that `2 ** 60` prints. */
const IDS = [1152921504606847000n, 1234567890123456789n]
const TOMBSTONE_MS = 2000
const ERASED = 'erased'
const PIPELINE = 'pipeline'
const SEEN = 'seen'
const DIRECT = 'direct'
const SKIPPED = 'skipped'
const DAYS = { sizeMs: undefined, per: 'day', timeZone: 'Europe/Berlin' } as const
const FIRST_DAY = { start: new Date(0), end: new Date(DAY_MS) }
const NOTE = 'before the tombstone'

export async function writeAdditions(world: World, eu: Site): Promise<void> {
  const { store } = eu
  const ids = store.stream<bigint>(scoped('ids'), { key: null })
  await ids.create({ idempotencyMs: 2 * DAY_MS, allowKafkaStreams: true })
  await ids.writeAll(IDS, { idempotencyKey: 'once' })
  await eu.stream('routed').create({ metadata: false, keysOnlyRoute: true })

  const configs = { 'cleanup.policy': 'compact', 'segment.ms': 1, 'min.cleanable.dirty.ratio': 0 }
  await eu.kafka.createTopic('people', 1, { ...configs, 'delete.retention.ms': TOMBSTONE_MS })
  const people = store.stream<string>(scoped('people'), { key: String })
  await people.writeAll(['ada', 'bob'])
  await store.table('notes').put(NOTE, await people.cut('tail'))
  await people.group('behind').consume(() => undefined, { until: 'tail' })
  await people.remove('ada')
  await people.write('eve')
  for (let left = 2; left > 0; left--) {
    await world.sleep(TOMBSTONE_MS + 1000)
    for (const server of eu.servers) await (await server.broker()).partitions.clean()
  }
  // It begins after the tombstone is gone, and stops before its offset.
  for await (const event of people.group('rebuilding').reader({ until: 'tail' }))
    if (event.key === 'bob') break
}

/** Returns nothing for a fixture that lacks this part. */
export async function useAdditions({ store }: Site): Promise<object> {
  const from = (await store.table<string>('notes').get(NOTE))?.value
  if (from === undefined) return {}
  const ids = store.stream<bigint>(scoped('ids'), { key: null })
  await ids.writeAll(IDS, { idempotencyKey: 'once' })
  const { idempotencyMs, allowKafkaStreams } = (await ids.info()).policy
  const { keysOnlyRoute } = (await store.stream(scoped('routed')).info()).policy
  const people = store.stream<string>(scoped('people'))
  const readers = [
    () => people.read({ from, until: 'tail' }),
    () => people.group('behind').reader({ until: 'tail' }),
    () => people.group('rebuilding').reader({ until: 'tail' }),
  ]
  const resumed: unknown[] = []
  for (const reader of readers)
    resumed.push(
      await Array.fromAsync(reader(), ({ value }) => value).catch(({ code }: MillraceError) => code),
    )
  const stored = (await readAll(ids)).map((id) => `${typeof id} ${id}`)
  return { additions: { stored, idempotencyMs, allowKafkaStreams, keysOnlyRoute, resumed } }
}

/** A batch that DeleteRecords has cut, one that it has only hidden, and a mark whose pass is still to come. */
export async function writeErasure(eu: Site): Promise<void> {
  const { store } = eu
  for (const topic of ['cut', 'hidden-start']) {
    await eu.kafka.createTopic(topic, 1, {})
    await store.stream(scoped(topic), { key: null }).writeAll(['deleted', 'kept'])
    await eu.kafka.deleteRecords({ topic, partition: 0 }, 1)
    if (topic === 'cut') await purge(eu.controller, 'fixture')
  }
  await store.table('notes').put(ERASED, 'yes')
}

/** Returns nothing for a fixture that lacks this part. */
export async function useErasure({ store, controller }: Site): Promise<object> {
  if ((await store.table('notes').get(ERASED)) === undefined) return {}
  const read = (): Promise<unknown[]> =>
    Promise.all(['cut', 'hidden-start'].map((topic) => readAll(store.stream(scoped(topic)))))
  const before = await read()
  await purge(controller, 'continued')
  return { erasure: { before, after: await read() } }
}

function enrich(store: Store): Promise<void> {
  const enriched = store.stream<Reading>('iot/enriched', READINGS)
  const group = store.stream<Reading>('iot/raw', READINGS).group('enrich')
  return group.process(({ value }, step) => step.write(enriched, value), { until: 'tail' })
}

function total(store: Store, group: string, overrides: Overrides): Promise<void> {
  const output = store.stream<string>('iot/days')
  const own: Overrides = {
    onClose: ({ start, value }, step) => step.write(output, `${group} ${start.toISOString()} ${value}`),
    onUncounted: (_, step, reason) => step.write(output, `${group} ${reason}`),
  }
  return countReadings(
    store,
    { ...own, ...overrides },
    store.stream<Reading>('iot/enriched', READINGS).group(group),
  )
}

/** A feeder that is reset with an event left, an open local day, an uncounted event, and a finished period. */
export async function writePipeline(world: World, { store }: Site): Promise<void> {
  const raw = store.stream<Reading>('iot/raw', READINGS)
  await raw.write({ device: 'a', at: 0 })
  await enrich(store)
  await store.stream('iot/enriched').write({ device: 'a', at: null })
  await world.sleep(1000)
  await total(store, 'first', { sizeMs: DAY_MS, period: FIRST_DAY })
  await raw.write({ device: 'a', at: 1 })
  await raw.group('enrich').reset(await raw.group('enrich').checkpoint())
  await total(store, 'local', { ...DAYS, until: 'tail' })
  await store.table('notes').put(PIPELINE, 'yes')
}

/** Returns nothing for a fixture that lacks this part. */
export async function usePipeline({ store }: Site): Promise<object> {
  if ((await store.table('notes').get(PIPELINE)) === undefined) return {}
  const codeOf = ({ code }: MillraceError): string => code
  const otherZone = await total(store, 'local', { ...DAYS, timeZone: 'UTC', until: 'tail' }).catch(codeOf)
  const noPeriod = await total(store, 'first', { sizeMs: DAY_MS, until: 'tail' }).catch(codeOf)
  await enrich(store)
  await store.stream('iot/enriched').seal()
  await total(store, 'local', DAYS)
  await total(store, 'first', { sizeMs: DAY_MS, period: FIRST_DAY })
  return { pipeline: { otherZone, noPeriod, days: await readAll(store.stream('iot/days')) } }
}

/** A stream that a monitor has only asked about. */
export async function writeSeen({ store, kafka }: Site): Promise<void> {
  await store.stream<string>(scoped(SEEN), { key: String }).writeAll(['a', 'b', 'c'])
  await kafka.offsetAt({ topic: SEEN, partition: 0 }, -1)
  await store.table('notes').put(SEEN, 'yes')
}

/** Returns nothing for a fixture that lacks this part. */
export async function useSeen({ store, kafka }: Site): Promise<object> {
  if ((await store.table('notes').get(SEEN)) === undefined) return {}
  await store.stream<string>(scoped(SEEN), { key: String }).write('d')
  return { seen: (await kafka.readAll(SEEN)).length }
}

function copyFromTail(store: Store): Promise<void> {
  const output = store.stream<Reading>('iot/copied', READINGS)
  const group = store.stream<Reading>('iot/early', READINGS).group('copy', { from: 'tail' })
  return group.process(({ value }, step) => step.write(output, value), { until: 'tail' })
}

/** A `process()` that has started behind an event. */
export async function writeSkipped({ store }: Site): Promise<void> {
  const early = store.stream<Reading>('iot/early', READINGS)
  await early.write({ device: 'a', at: 0 })
  await copyFromTail(store)
  await early.write({ device: 'a', at: 1 })
  await copyFromTail(store)
  await store.table('notes').put(SKIPPED, 'yes')
}

/** Returns nothing for a fixture that lacks this part. */
export async function useSkipped({ store }: Site): Promise<object> {
  if ((await store.table('notes').get(SKIPPED)) === undefined) return {}
  const copied = store.stream<Reading>('iot/copied', READINGS)
  const group = copied.group('total')
  let totals = 0
  await copied.seal()
  await countReadings(store, { onClose: () => void totals++ }, group)
  return { totalsBehindGap: totals }
}

async function produceDirect({ kafka }: Site, baseSequence: number): Promise<void> {
  const where = { topic: DIRECT, partition: 0 }
  const records = ['a', 'b', 'c'].map((key) => ({ key, value: `"${key}${baseSequence}"` }))
  const batch = batchOf(records, { producerId: 7, producerEpoch: 0, baseSequence })
  succeeded(await kafka.call(where, (client) => client.produce(where, batch)))
}

/** A single server delivers the first batch, and writes the second one directly, in linked frames. */
export async function writeDirect(server: Site): Promise<void> {
  await server.stream(DIRECT).create()
  for (const baseSequence of [0, 3]) await produceDirect(server, baseSequence)
  await server.store.table('notes').put(DIRECT, 'yes')
}

/** Returns nothing for a fixture that lacks this part. */
export async function useDirect(server: Site): Promise<object> {
  if ((await server.store.table('notes').get(DIRECT)) === undefined) return {}
  for (const baseSequence of [3, 6]) await produceDirect(server, baseSequence)
  return { direct: (await readAll(server.store.stream<string>(scoped(DIRECT)))).toSorted() }
}

const SHARED = { streamInfo: { scope: SCOPE, stream: 'shared-keys' }, lease: 600_000n, scaleGracePeriod: 0n }
const FIRST_KEY = { key: 'first', digest: '01' }
const SECOND_KEY = { key: 'second', digest: '02' }

/** An unfinished transaction with two idempotency keys. */
export async function writeSharedKeys(eu: Site): Promise<void> {
  const { controller, store } = eu
  await eu.stream(SHARED.streamInfo.stream).create()
  const { txnId } = await controller.createTransaction({
    ...SHARED,
    idempotency: FIRST_KEY,
    moreKeys: [SECOND_KEY],
  })
  await controller.pingTransaction({ ...SHARED, txnId, prepare: true })
  await store
    .table('notes')
    .put(SHARED.streamInfo.stream, showUuid(uuidOfLongs(txnId.highBits, txnId.lowBits)))
}

/** Returns nothing for a fixture that lacks this part. */
export async function useSharedKeys(eu: Site): Promise<object> {
  const id = (await eu.store.table<string>('notes').get(SHARED.streamInfo.stream))?.value
  if (id === undefined) return {}
  await (await eu.stream(SHARED.streamInfo.stream).openTransaction(id)).commit()
  return {
    secondKey: (await eu.controller.createTransaction({ ...SHARED, idempotency: SECOND_KEY })).keyState,
  }
}
