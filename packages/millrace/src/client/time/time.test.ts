/** Event time from writers to readers, on a simulated server. */
import { deepStrictEqual, ok, rejects, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { callByName, serviceOf } from '../../protocol/controller/service.ts'
import { failsWith } from '../../test-support/harness/client.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
import { CrashingServer, connect } from '../../test-support/product/crashing-server.ts'
import { closeAll } from '../../test-support/product/leak-check.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { sized } from '../../test-support/size.ts'
import type { StreamPolicy } from '../metadata/policy.ts'
import type { Reader } from '../read/reader.ts'
import type { Store } from '../store.ts'
import type { Stream, StreamOptions } from '../stream.ts'

interface Click {
  readonly key: string
  readonly at: number
}

const UNTIMED: StreamOptions<Click> = { key: ({ key }) => key, create: { scaling: { segments: 2 } } }
const TIMED: StreamOptions<Click> = { ...UNTIMED, time: ({ at }) => new Date(at) }

const click = (at: number): Click => ({ key: `key ${at % 7}`, at })
const fromOf = (reader: Reader<Click>): number | undefined => reader.timeWindow().from?.getTime()

async function countOf(reader: Reader<Click>): Promise<number> {
  let count = 0
  for await (const _ of reader) count++
  return count
}

interface Scene {
  readonly world: World
  readonly server: CrashingServer
  /** The controller calls of all clients. */
  readonly calls: readonly string[]
  /** Delays the next controller call of a kind, in milliseconds. */
  readonly delays: Map<string, number>
  /** Opens the stream from another machine. */
  on(machine: string, options?: StreamOptions<Click>): Stream<Click> & { readonly store: Store }
  /** Reads in the background, and checks that no event arrives after the watermark has passed it. */
  follow(reader: Reader<Click>): Reader<Click>
}

async function play(seed: number, scenario: (scene: Scene) => Promise<void>): Promise<void> {
  await simulate(seed, async (world) => {
    const server = new CrashingServer(world)
    await server.start()
    const stores = new Map<string, Store>()
    const loops = new Map<Reader<Click>, Promise<void>>()
    const calls: string[] = []
    const delays = new Map<string, number>()
    await scenario({
      world,
      server,
      calls,
      delays,
      on(machine, options = TIMED) {
        const store = connect(world.node(machine).host, {
          controller: (real) => ({
            close: () => real.close(),
            ...serviceOf(async (rpc, request, context) => {
              const delayMs = delays.get(rpc)
              if (delays.delete(rpc)) await world.sleep(delayMs!)
              calls.push(`${rpc} ${'stream' in request ? String(request.stream) : ''}`.trim())
              return callByName(real, { rpc, request, context })
            }),
          }),
        })
        stores.set(machine, store)
        return Object.assign(store.stream('web/clicks', options), { store })
      },
      follow(reader) {
        const loop = async (): Promise<void> => {
          for await (const { value } of reader)
            ok(value.at >= (fromOf(reader) ?? 0), `Event ${value.at} is late`)
        }
        loops.set(reader, loop())
        loops.get(reader)!.catch(() => undefined)
        return reader
      },
    })
    for (const [reader, loop] of loops) await Promise.all([reader.close(), loop])
    await closeAll(
      world,
      [...stores].flatMap(([machine, store]) => (world.node(machine).running ? [store] : [])),
    )
    await server.stopAndCheckLeaks()
  })
}

test('event time: readers get the time of the slowest writer, until it closes or dies', () =>
  play(1, async ({ world, on, follow }) => {
    const [closing, dying, fast] = [
      on('closing').writer(),
      on('dying').writer(),
      on('fast', UNTIMED).writer(),
    ]
    await closing.push(click(100))
    await dying.push(click(200))
    await fast.push(click(300))
    fast.noteTime(new Date(300))
    const clicks = on('reader')
    const readers = [clicks.read(), clicks.group('g').reader(), on('peer', UNTIMED).group('g').reader()].map(
      follow,
    )
    // The third reader has no `time` option, so it starts to fetch watermarks at its first call.
    const expect = async (afterMs: number, from: number): Promise<void> => {
      await world.sleep(afterMs - 1000)
      readers.forEach(fromOf)
      await world.sleep(1000)
      deepStrictEqual(readers.map(fromOf), [from, from, from])
    }
    await expect(15_000, 100)
    await expect(60_000, 100)
    closing.noteTime(new Date(150))
    await expect(6000, 150)
    await closing.close()
    await expect(6000, 200)
    world.node('dying').crash()
    await expect(20_000, 300)
  }))

test('event time: a replay has the window of its position, and a reset group goes back', () =>
  play(1, async ({ world, on, follow }) => {
    const clicks = on('one', { ...TIMED, key: () => 'same' })
    for (const at of [100, 200, 300]) {
      await clicks.write(click(at))
      await world.sleep(5000)
    }
    const reader = clicks.read({ until: 'tail' })
    deepStrictEqual(reader.timeWindow(), { from: undefined, to: undefined })
    const windows = []
    for await (const _ of reader) windows.push([fromOf(reader), reader.timeWindow().to?.getTime()])
    deepStrictEqual(windows, [
      [undefined, 100],
      [100, 200],
      [200, 300],
    ])
    deepStrictEqual(reader.timeWindow(), { from: new Date(300), to: undefined })
    const member = follow(clicks.group('g').reader())
    await world.sleep(5000)
    strictEqual(fromOf(member), 300)
    // `follow` fails if the events are redelivered under the old watermark.
    await clicks.group('g').reset('head')
    await world.sleep(15_000)
    strictEqual(fromOf(member), 300)
  }))

test('event time: the window of a group waits for its slowest reader', () =>
  play(1, async ({ world, on, follow }) => {
    const clicks = on('one')
    const fast = follow(clicks.group('g').reader())
    const slow = on('two').group('g').reader()
    const events = slow[Symbol.asyncIterator]()
    const first = events.next()
    await world.sleep(30_000)
    await clicks.writeAll(Array.from({ length: 20 }, (_, at) => click(at)))
    await first
    await world.sleep(30_000)
    deepStrictEqual([fromOf(fast), fromOf(slow)], [undefined, undefined])
    await slow.close()
    await world.sleep(15_000)
    strictEqual(fromOf(fast), 19)
  }))

test('event time: a time is noted only when the events before it are durable', () =>
  play(1, async ({ world, on, follow, delays }) => {
    const reader = follow(on('reader').read())
    await world.sleep(1000)
    const writer = on('writer').writer()
    writer.noteTime(new Date(100))
    const other = on('other').writer()
    await other.push(click(900))
    await world.sleep(10_000)
    // The writer's first event waits for the stream's segments.
    delays.set('getCurrentSegments', 31_000)
    await writer.push(click(200))
    writer.noteTime(new Date(300))
    await world.sleep(30_000)
    strictEqual(fromOf(reader), 100)
    await world.sleep(10_000)
    strictEqual(fromOf(reader), 300)
  }))

test('event time: an open transaction holds the time back, and only a commit advances it', () =>
  play(1, async ({ world, on, follow }) => {
    const clicks = on('one')
    const reader = follow(clicks.read())
    await clicks.write(click(100))
    await world.sleep(5000)
    const [committed, aborted] = [await clicks.transaction(), await clicks.transaction()]
    await committed.writeAll([click(200), click(400)])
    await aborted.write(click(900))
    await clicks.write(click(300))
    await world.sleep(30_000)
    strictEqual(fromOf(reader), 100)
    await aborted.abort()
    await committed.commit()
    await world.sleep(10_000)
    strictEqual(fromOf(reader), 400)
  }))

test('event time: the transaction of a new or an idle writer holds the time back', async () => {
  for (const idleMs of [undefined, 8000, 20_000])
    await play(1, async ({ world, on, follow }) => {
      const clicks = on('one')
      await clicks.create(UNTIMED.create as StreamPolicy)
      const reader = follow(clicks.read())
      if (idleMs !== undefined) await clicks.write(click(100)).then(() => world.sleep(idleMs))
      const transaction = await clicks.transaction()
      await transaction.write(click(200))
      await on('other').write(click(900))
      await world.sleep(20_000)
      await transaction.commit()
      await world.sleep(30_000)
      strictEqual(fromOf(reader), 900)
    })
})

test('event time: a recreated stream starts its time over', async () => {
  for (const deleter of ['one', 'other'])
    await play(1, async ({ world, on, follow }) => {
      const clicks = on('one')
      await clicks.write(click(9000))
      if (deleter === 'one') await clicks.delete()
      else await world.sleep(20_000).then(() => on(deleter).delete())
      await clicks.write(click(100))
      const reader = follow(clicks.read())
      await world.sleep(10_000)
      strictEqual(fromOf(reader), 100)
    })
})

test('event time: closing the store notes the last time', () =>
  play(1, async ({ world, on, follow }) => {
    const clicks = on('writer')
    await clicks.write(click(100))
    await clicks.write(click(200))
    await clicks.store.close()
    const reader = follow(on('reader').read())
    await world.sleep(8000)
    strictEqual(fromOf(reader), 200)
  }))

test('event time: a bad time is a typed error, and a late event is stored', () =>
  play(1, async ({ on }) => {
    const clicks = on('one')
    const writer = clicks.writer()
    await writer.push(click(2000))
    await writer.push(click(1000))
    const isInvalid = (message: RegExp) => failsWith('invalid-argument', message)
    throws(() => writer.noteTime(new Date(1500)), isInvalid(/already reached 1970-01-01T00:00:02.000Z/))
    throws(() => writer.noteTime(3000 as never), isInvalid(/must be a valid Date, not number/))
    throws(
      () => writer.push(click(Number.NaN)),
      isInvalid(/time function of web\/clicks must be a valid Date/),
    )
    await rejects(clicks.write(null as never), failsWith('invalid-argument'))
    throws(() => clicks.store.stream('s', { key: null, time: 'at' as never }), isInvalid(/`time` option/))
    writer.noteTime(new Date(2000))
    await writer.close()
    throws(() => writer.noteTime(new Date(3000)), failsWith('closed'))
    strictEqual(await countOf(clicks.read({ until: 'tail' })), 2)
  }))

test('event time: a stream without it makes no call for watermarks', () =>
  play(1, async ({ world, on, calls }) => {
    const isUsed = (): boolean => calls.some((call) => /Writer|_MARK/.test(call))
    const clicks = on('one', UNTIMED)
    await using writer = clicks.writer()
    await writer.push(click(1))
    await clicks.write(click(2))
    await countOf(clicks.read({ until: 'tail' }))
    await countOf(clicks.group('g').reader({ until: 'tail' }))
    await world.sleep(10_000)
    strictEqual(isUsed(), false)
    await countOf(on('two').read({ until: 'tail' }))
    strictEqual(isUsed(), true)
  }))

test('event time: noting a time needs the write permission, and a window only the read permission', async () => {
  await simulate(1, async (world) => {
    const secured = await securedServer(world, {
      admin: 'prn::*,READ_UPDATE',
      producer: 'prn::/scope:web/stream:clicks,WRITE',
      consumer: 'prn::/scope:web/stream:clicks,READ',
    })
    await secured.connect('admin').stream('web/clicks', TIMED).create()
    const open = (user: string): Stream<Click> =>
      secured.connect(user).stream('web/clicks', { ...TIMED, create: false })
    const [producer, consumer] = [open('producer'), open('consumer')]
    consumer.writer().noteTime(new Date(50))
    await producer.write(click(100))
    await world.sleep(5000)
    const reader = consumer.read({ until: 'tail' })
    await countOf(reader)
    strictEqual(fromOf(reader), 100)
    ok(secured.audit.some((line) => line.startsWith('consumer noteTimestampFromWriter')))
    await secured.close()
  })
})

test('event time: no event is late through scales and crashes, and the watermark reaches the last time', async () => {
  for (let seed = 0; seed < sized(1, 30); seed++)
    await play(seed, async ({ world, server, on, follow }) => {
      const { random } = world
      const admin = on('admin')
      await admin.create()
      const readers = [
        on('plain').read(),
        on('first').group('g').reader(),
        on('second').group('g').reader(),
      ].map(follow)
      const LAST = 60
      const write = async (machine: string, pauseMs: number): Promise<void> => {
        await using writer = on(machine).writer()
        for (let at = 0; at <= LAST; at++) {
          await writer.push(click(at))
          await world.sleep(random.integer(pauseMs))
        }
      }
      let isWriting = true
      const writing = Promise.all([write('fast', 300), write('slow', 2000)]).finally(() => {
        isWriting = false
      })
      await world.sleep(1000)
      const seen = new Set<number | undefined>()
      while (isWriting) {
        await (random.chance(0.3) ? server.crash() : admin.scale(random.between(2, 5)))
        await world.sleep(random.integer(8000))
        seen.add(fromOf(readers[0]!))
      }
      await writing
      await world.sleep(30_000)
      ok(seen.size > 3, 'The watermark advances while the writers run')
      deepStrictEqual(readers.map(fromOf), [LAST, LAST, LAST])
    })
})
