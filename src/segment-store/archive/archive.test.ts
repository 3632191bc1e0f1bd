import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { sleep } from '../../base/concurrency/waiting.ts'
import type { Host } from '../../base/host.ts'
import { ObjectStoreError } from '../../base/object-store.ts'
import { MemoryLostError } from '../../base/offload.ts'
import { createStore } from '../../client/store.ts'
import { startServer } from '../../server/server.ts'
import { onObjects } from '../../test-support/archive/archive-checks.ts'
import { positionOfBlock } from '../../test-support/archive/direct-reader.ts'
import { failsWith } from '../../test-support/harness/client.ts'
import { range } from '../../test-support/harness/values.ts'
import {
  chunksIn,
  copyDirectory,
  eventOf,
  HOUR,
  KIB,
  LOG_BYTES_MAX,
  play,
  reasonOf,
  start,
  URL,
} from '../../test-support/stores/archived-store.ts'
import type { ArchiveParts } from './archive.ts'
import { waitingBytes } from './tails.ts'

test('archive: serves more history than the log holds, also after a power cut and without the option', () =>
  play(async (world) => {
    const first = await start(world)
    await first.write(0, 500)
    const transaction = await first.orders.transaction()
    await transaction.writeAll(range(500, 600).map(eventOf))
    await transaction.commit()
    await first.write(600, 800)
    await world.sleep(30_000)
    ok(first.server.store.stats().log.fileBytes <= LOG_BYTES_MAX)
    ok([...first.segment().chunks!].some(({ continues }) => continues))
    deepStrictEqual(await first.read(), range(0, 800))
    world.node('a').crash({ power: true })
    const second = await start(world, { url: undefined })
    await second.write(800, 900)
    deepStrictEqual(await second.read(), range(0, 900))
    await second.close()
  }))

test('archive: a slow stream keeps one small chunk, and the one that it replaces goes an hour later', () =>
  play(async (world, bucket) => {
    const running = await start(world, { chunkBytes: 1024 * KIB })
    for (const n of [0, 1]) {
      await running.write(n, n + 1)
      await world.sleep(HOUR - 10_000)
      strictEqual(chunksIn(bucket).length, n)
      await world.sleep(20_000)
    }
    deepStrictEqual([chunksIn(bucket).length, running.segment().chunks!.length], [2, 1])
    await world.sleep(HOUR)
    match(chunksIn(bucket).join(), /^streams\/shop\/orders\/0{10}-0{10}-\d{16}\/0{16}-0+20000-0+1$/)
    await running.close()
  }))

test('archive: truncation and deletion remove chunks, even if the server stops in between', () =>
  play(async (world, bucket) => {
    const first = await start(world)
    await first.write(0, 200)
    const cut = await first.orders.cut('tail')
    await first.write(200, 300)
    const before = chunksIn(bucket)
    await first.orders.truncate(cut)
    await world.sleep(HOUR - 10_000)
    ok(bucket.objects.has(before[0]!))
    await world.sleep(20_000)
    ok(!bucket.objects.has(before[0]!) && bucket.objects.has(before.at(-1)!))
    deepStrictEqual(await first.read(), range(200, 300))
    await first.orders.delete()
    await first.close()
    await world.sleep(24 * HOUR)
    const second = await start(world)
    await world.sleep(10_000)
    deepStrictEqual([...bucket.objects.keys()], ['store', 'rosters/0000000001', 'rosters/0000000002'])
    await second.close()
  }))

test('archive: while it is down, writes go on and reads of history wait', () =>
  play(async (world, bucket) => {
    const first = await start(world)
    await first.write(0, 200)
    await first.close()
    bucket.conditions.refusal = new ObjectStoreError('unavailable', 'down')
    const running = await start(world)
    const reading = running.read()
    await running.write(200, 500)
    strictEqual(await Promise.race([reading, world.sleep(60_000)]), undefined)
    ok(running.server.store.archive!.stats().waitingBytes >= 3_000_000)
    bucket.conditions.refusal = undefined
    deepStrictEqual((await reading).slice(0, 200), range(0, 200))
    await world.sleep(60_000)
    ok(running.server.store.stats().log.fileBytes <= LOG_BYTES_MAX)
    deepStrictEqual(await running.read(), range(0, 500))
    const kinds = running.events.flatMap((one) => (one.kind === 'archive' ? [one.event.kind] : [one.kind]))
    deepStrictEqual(
      kinds.filter((kind) => kind !== 'recovered' && kind !== 'replaying'),
      ['failing'],
    )
    await running.close()
  }))

test('archive: under a write limit, uploads overlap only if the log is short of space', async () => {
  for (const [localBytesMax, expected] of [
    [65_536 * KIB, 1],
    [1024 * KIB, 3],
  ] as const)
    await play(async (world) => {
      const uploads = { now: 0, most: 0 }
      const host = (own: Host): Host =>
        onObjects(own, (objects) => ({
          async create(name, pieces, wait) {
            if (name.startsWith('streams/')) {
              uploads.most = Math.max(uploads.most, ++uploads.now)
              await sleep(own.clock, 3000)
              uploads.now--
            }
            return objects.create(name, pieces, wait)
          },
        }))
      const options: Partial<ArchiveParts> = { localBytesMax, uploadLimit: () => 1 }
      const { store, close } = await start(world, options, { host })
      for (const name of ['a', 'b', 'c'])
        await store.stream(name, { key: () => '' }).writeAll(range(0, 120).map(eventOf))
      await world.sleep(60_000)
      strictEqual(uploads.most, expected)
      await close()
    })
})

test('archive: later chunks do not reuse the memory of an upload that has timed out', () =>
  play(async (world, bucket) => {
    let late: { name: string; pieces: readonly Uint8Array[] } | undefined
    const host = (own: Host): Host =>
      onObjects(own, (objects) => ({
        async create(name, pieces, wait) {
          if (late !== undefined || !name.startsWith('streams/')) return objects.create(name, pieces, wait)
          // A real request may go on reading its pieces. The simulated bucket would copy them at once.
          late = { name, pieces }
          throw new ObjectStoreError('unavailable', 'It did not answer in time')
        },
      }))
    const running = await start(world, {}, { host })
    await running.write(0, 100)
    ok(chunksIn(bucket).length >= 3)
    ok(Buffer.concat(late!.pieces).equals(bucket.objects.get(late!.name)!), 'The request sends other bytes')
    await running.close()
  }))

test('archive: an altered, misplaced or missing chunk is data loss until it is put back', () =>
  play(async (world, bucket) => {
    const running = await start(world)
    await running.write(0, 200)
    const [name, other] = chunksIn(bucket) as [string, string]
    const intact = bucket.objects.get(name)!
    const altered = Buffer.from(intact)
    altered[positionOfBlock(intact, 1)]! ^= 1
    for (const content of [undefined, altered, bucket.objects.get(other), intact.subarray(0, 100)]) {
      if (content === undefined) bucket.objects.delete(name)
      else bucket.objects.set(name, content)
      await rejects(
        running.read(),
        failsWith('data-loss', content === undefined ? /is missing from/ : /is corrupt/),
      )
    }
    bucket.objects.set(name, intact)
    deepStrictEqual(await running.read(), range(0, 200))
    await running.close()
  }))

test('archive: the first start refuses storage that is denied, foreign or without conditional writes', () =>
  play(async (world, bucket) => {
    bucket.conditions.refusal = new ObjectStoreError('denied', 'wrong credentials')
    await rejects(start(world), /wrong credentials/)
    Object.assign(bucket.conditions, { refusal: undefined, ignoresConditions: true })
    await rejects(start(world), /ignores conditional writes/)
    strictEqual(bucket.objects.size, 0)
    bucket.conditions.ignoresConditions = false
    await (await start(world)).close()
    await rejects(start(world, {}, { node: 'b' }), /archive of another store/)
    await rejects(start(world, { url: 's3://empty' }), /copy all its objects first/)
  }))

test('archive: an old copy of the directory only reads, until it takes over', () =>
  play(async (world, bucket) => {
    const first = await start(world)
    await first.write(0, 200)
    await world.sleep(60_000)
    const { disk } = world.node('a').host
    await copyDirectory({ disk, directory: 'data' }, { disk, directory: 'copy' })
    await first.write(200, 400)

    const copy = await start(world, {}, { data: 'copy' })
    await copy.write(200, 500)
    await world.sleep(2 * HOUR)
    match(reasonOf(copy), /old copy: it lacks the events of streams/)
    strictEqual(reasonOf(first), '')
    strictEqual(bucket.objects.has('rosters/0000000002'), false)
    deepStrictEqual(await first.read(), range(0, 400))
    await copy.close()

    const owner = await start(world, { takeOver: true }, { data: 'copy' })
    await world.sleep(2 * HOUR)
    strictEqual(reasonOf(owner), '')
    strictEqual(chunksIn(bucket).length, owner.segment().chunks!.length)
    deepStrictEqual(await owner.read(), range(0, 500))
    const { localFrom } = first.segment()
    await first.write(400, 600)
    match(reasonOf(first), /has taken the archive over/)
    strictEqual(first.segment().localFrom, localFrom)
    await Promise.all([first.close(), owner.close()])
  }))

test('archive: a chunk that is gone or cut short is uploaded again while its bytes are local, and else reported', () =>
  play(async (world, bucket) => {
    const running = await start(world, { localBytesMax: 1024 * 1024 * KIB })
    await running.write(0, 100)
    const before = new Map(bucket.objects)
    const [gone, short] = chunksIn(bucket) as [string, string]
    bucket.objects.delete(gone)
    bucket.objects.set(short, before.get(short)!.subarray(0, -1))
    await world.sleep(25 * HOUR)
    for (const name of [gone, short])
      deepStrictEqual(bucket.objects.get(name)?.subarray(64), before.get(name)!.subarray(64))
    await running.orders.update({ tiering: { keepLocalMs: 0 } })
    await world.sleep(10_000)
    await running.close()
    bucket.objects.delete(gone)
    const next = await start(world)
    await world.sleep(10_000)
    const errors = next.events.flatMap((one) =>
      one.kind === 'task-failed' && one.name === 'archive' ? [one.error] : [],
    )
    match(String(errors), /Chunks are missing from .*: 1, such as streams/)
    await next.close()
  }))

test('archive: after a move, the old place is refused', () =>
  play(async (world, bucket) => {
    const run = async (url?: string): Promise<void> => {
      const running = await start(world, url === undefined ? {} : { url })
      await running.write(0, 20)
      await running.close()
    }
    await run()
    for (const [name, bytes] of bucket.objects) world.bucket('s3://new').objects.set(name, bytes)
    await run('s3://new')
    await rejects(run(), /outdated or incomplete copy/)
  }))

test('archive: a stream whose objects are denied holds up neither uploads nor removals of others', () =>
  play(async (world, bucket) => {
    const running = await start(world)
    const denied = running.store.stream<string>('shop/denied', {
      key: String,
      create: { scaling: { segments: 6 } },
    })
    await denied.writeAll(range(0, 60).map(eventOf))
    bucket.conditions.deniedPrefix = 'streams/shop/denied/'
    await denied.seal()
    await running.write(0, 200)
    ok(running.segment().localFrom > 0)
    bucket.conditions.deniedPrefix = undefined
    await world.sleep(120_000)
    strictEqual((await denied.info()).tiers?.waiting, 0)
    bucket.conditions.deniedPrefix = 'streams/shop/denied/'
    await denied.delete()
    await running.orders.delete()
    await world.sleep(HOUR + 60_000)
    ok(chunksIn(bucket).length > 0 && chunksIn(bucket).every((name) => name.includes('denied')))
    bucket.conditions.deniedPrefix = undefined
    await world.sleep(HOUR + 60_000)
    deepStrictEqual(chunksIn(bucket), [])
    await running.close()
  }))

test('archive: jobs whose thread dies lose nothing, and fail no upload and no read', () =>
  play(async (world) => {
    const counts = new Map<string, number>()
    const dying = (host: Host): Host => ({
      ...host,
      async offload(job, input, memories) {
        counts.set(job.name, (counts.get(job.name) ?? 0) + 1)
        if (counts.get(job.name)! % 7 !== 2) return host.offload(job, input, memories)
        for (const memory of memories) memory.take()
        throw new MemoryLostError('planted')
      },
    })
    const running = await start(world, {}, { host: dying })
    await running.write(0, 300)
    ok(waitingBytes(running.segment()) < 256 * KIB)
    deepStrictEqual(await running.read(), range(0, 300))
    for (const name of ['read-blocks', 'compress', 'decode']) ok(counts.get(name)! > 2, name)
    await running.close()
  }))

test('archive: a log that takes only three seconds of events from many segments keeps its size', () =>
  play(async (world) => {
    const localBytesMax = 8192 * KIB
    const server = await startServer({
      host: world.node('a').host,
      data: 'data',
      containers: 2,
      log: { fileBytesFirst: 256 * KIB, fileBytesMax: 256 * KIB },
      archive: { url: URL, chunkBytes: 1024 * KIB, localBytesMax },
    })
    const store = createStore({ host: server.host, controller: server.connectController() })
    let [written, peakBytes] = [0, 0]
    const key = (): string => String(written++)
    const orders = store.stream<string>('shop/orders', { key, create: { scaling: { segments: 64 } } })
    const writes = [orders.writeAll([eventOf(0)])]
    await writes[0]
    for (let step = 0; step < 350; step++) {
      writes.push(orders.writeAll(range(0, 10).map(() => eventOf(step).slice(0, 5000))))
      await world.sleep(20)
      peakBytes = Math.max(peakBytes, server.store.stats().log.fileBytes)
    }
    await Promise.all(writes)
    ok(peakBytes <= localBytesMax, `${peakBytes / localBytesMax} times the limit`)
    await store.close()
    await server.close()
  }))
