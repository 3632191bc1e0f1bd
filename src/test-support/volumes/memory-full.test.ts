import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { isMillraceError } from '../../client/errors.ts'
import type { Transaction } from '../../client/transaction/transaction.ts'
import { isSegmentError } from '../../client/wire/segment-calls.ts'
import { connectLocalController } from '../../client/wire/local-controller.ts'
import { createSegmentCalls } from '../../client/segment-client.ts'
import { type Server, startServer } from '../../server/server.ts'
import { MERGE_COPY_BYTES_MAX } from '../../segment-store/limits.ts'
import { UpdateType } from '../../segment-store/state/attributes.ts'
import { GroupRetention, ScaleType, type StreamConfig } from '../../protocol/controller/messages.ts'
import { type AnyMessage, LONG_MIN } from '../../protocol/wire/commands.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import { groupConfig } from '../harness/controller.ts'
import { WireClient } from '../harness/wire-client.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { SimNode } from '../../testing/sim/world.ts'
import { connect, CONTROLLER, SEGMENT_STORE } from '../product/crashing-server.ts'
import { slowTest } from '../size.ts'

const STATE_BYTES_MAX = 2 * 1024 * 1024

function serve({ host }: SimNode, stateBytesMax = STATE_BYTES_MAX): Promise<Server> {
  const listen = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const
  return startServer({ host, data: 'data', containers: 1, stateBytesMax, listen })
}

function isFull(error: unknown): boolean {
  return String(error).includes('scope greedy has 1.')
}

/** Repeats it until it fails, and resolves with the error. */
async function failureOf(repeated: (number: number) => Promise<unknown>): Promise<unknown> {
  for (let number = 0; ; number++)
    try {
      await repeated(number)
    } catch (error) {
      return error
    }
}

test('state memory: a scope that fills its limit leaves some for others, keeps its data, and can free it', async () => {
  await simulate('memory full', async (world) => {
    const node = world.node('server')
    let server = await serve(node)
    const { host } = world.node('client')
    const store = connect(host)
    const segments = createSegmentCalls({ host, locate: async () => SEGMENT_STORE })
    const streamOf = (name: string) => store.stream<string>(name, { key: null })
    const orders = streamOf('greedy/orders')
    await orders.write('first')
    await segments.createTable('greedy/table')
    const put = (number: number): Promise<unknown> =>
      segments.updateTable('greedy/table', [
        { key: Buffer.from(`${number}`), value: Buffer.alloc(50_000), condition: 'any' },
      ])
    const full = await failureOf(put)
    ok(isSegmentError(full, 'memory-full'), String(full))
    const taken = server.store.stateMemory.bytes
    ok(taken > 0.7 * STATE_BYTES_MAX && taken < 0.85 * STATE_BYTES_MAX, `${taken} bytes`)

    const isFull = (error: unknown): boolean =>
      isMillraceError(error) &&
      error.code === 'memory-full' &&
      error.message.startsWith('scope greedy has 1.')
    await rejects(streamOf('greedy/more').create(), isFull)
    await rejects(orders.transaction(), isFull)
    await orders.write('second')
    await streamOf('modest/orders').write('another tenant')

    await server.close()
    server = await serve(node)
    strictEqual(server.store.stateMemory.bytes >= taken, true)
    await rejects(put(0), { code: 'memory-full' })
    await segments.deleteTable('greedy/table')
    await streamOf('greedy/more').write('third')
    ok(server.store.stateMemory.bytes < 0.1 * STATE_BYTES_MAX)
    await segments.close()
    await store.close()
    await server.close()
  })
})

test('state memory: streams beyond the limit leave nothing behind, and a full store restarts and deletes', async () => {
  await simulate('one stream too many', async (world) => {
    const node = world.node('server')
    await serve(node, 200_000)
    const store = connect(world.node('client').host)
    const streamOf = (name: string) => store.stream<string>(`chats/${name}`, { key: null })
    await streamOf('first').write('kept')
    const created: string[] = []
    const createUntilFull = (client: string): Promise<unknown> =>
      failureOf(async (number) => {
        await streamOf(`${client}${number}`).create()
        created.push(`${client}${number}`)
      })
    for (const error of await Promise.all(['a', 'b', 'c', 'd'].map(createUntilFull)))
      ok(isMillraceError(error) && error.code === 'memory-full', String(error))

    node.crash()
    node.restart()
    // The limit may even be below what is stored.
    const server = await serve(node, 150_000)
    await rejects(streamOf('late').write('refused'), { code: 'memory-full' })
    const expected = [...created, 'first'].toSorted()
    const segments = server.store.containers[0]!.segmentsIn('chats')
    deepStrictEqual(segments.map((name) => name.split('/')[1]!).toSorted(), expected)
    strictEqual((await Array.fromAsync(store.streams({ scope: 'chats' }))).length, expected.length)
    deepStrictEqual(await Array.fromAsync(streamOf('first').read({ until: 'tail' }), ({ value }) => value), [
      'kept',
    ])
    for (const name of created) {
      await streamOf(name).seal()
      await streamOf(name).delete()
    }
    await streamOf('late').write('accepted')
    await store.close()
    await server.close()
  })
})

test('state memory: a recursive scope deletion removes tables unknown to the controller', async () => {
  await simulate('unknown tables', async (world) => {
    const server = await serve(world.node('server'))
    const { host } = world.node('client')
    const segments = createSegmentCalls({ host, locate: async () => SEGMENT_STORE })
    const controller = connectLocalController(host, CONTROLLER)
    await controller.createScope({ scope: 'shop' })
    const tables = ['shop/group_kvtable/0', 'shop/orders/table', 'shop-2/group_kvtable/0']
    for (const table of tables) await segments.createTable(table)
    await controller.deleteScopeRecursive({ scope: 'shop' })
    const left = server.store.containers.flatMap((container) => container.describe())
    const names = left.map(({ name }) => name).filter((name) => name.startsWith('shop'))
    deepStrictEqual(names, ['shop-2/group_kvtable/0'])
    await controller.close()
    await segments.close()
    await server.close()
  })
})

test('state memory: the tables of a scope are deleted in batches', async () => {
  await simulate('many tables', async (world) => {
    const server = await startServer({ host: world.node('server').host, data: 'data', containers: 1 })
    const [container] = server.store.containers
    for (let nth = 0; nth < 3000; nth++)
      container!.submit({ kind: 'create', name: `shop/${nth}`, type: 'table', attributes: [] })
    await world.sleep(1000)
    const deleting = server.store.deleteAllIn('shop')
    strictEqual(container!.segmentsIn('shop').length, 2000)
    await deleting
    deepStrictEqual(container!.segmentsIn('shop'), [])
    await server.close()
  })
})

test('state memory: when low, refuses merges that set attributes or pass on parts, but not those of large events', async () => {
  await simulate('attributes', async (world) => {
    const server = await serve(world.node('server'))
    const client = await WireClient.connect(world.node('client').host.network, SEGMENT_STORE)
    const head = { requestId: requestIdOf(1), delegationToken: '' }
    const create = (segment: string): Promise<unknown> =>
      client.call(
        { kind: 'create-segment', ...head, segment, targetRate: 0, scaleType: 0, rolloverBytes: 0 },
        'segment-created',
      )
    const merge = (number: number, attributes: number): AnyMessage => ({
      kind: 'merge-segments',
      ...head,
      target: `greedy/${number}/target`,
      source: `greedy/${number}/source`,
      attributeUpdates: Array.from({ length: attributes }, (_, nth) => ({
        attributeId: `${nth}`.padStart(16),
        updateType: UpdateType.replace,
        newValue: nth,
        oldValue: 0,
      })),
    })
    for (let number = 0; number < 10; number++)
      for (const name of ['source', 'target']) await create(`greedy/${number}/${name}`)
    const writer = { ...head, writerId: '1'.padStart(16) }
    await client.call({ kind: 'setup-append', ...writer, segment: 'greedy/9/source' }, 'append-setup')
    // Too much to be copied.
    const data = Buffer.alloc(MERGE_COPY_BYTES_MAX + 1)
    const events = { sizeOfWholeEvents: data.length, data, eventCount: 1, lastEventNumber: 1 }
    await client.call({ kind: 'append-block-end', ...writer, ...events }, 'data-appended')
    await client.call(merge(9, 0), 'segments-merged')
    // Each of them counts three times, so the fourth merge crosses the limit of the scope.
    for (let number = 0; number < 4; number++) await client.call(merge(number, 1650), 'segments-merged')
    const { message } = await client.call(merge(4, 1650), 'error-message')
    ok(message.includes('scope greedy has 1.'), message)
    await client.call(merge(4, 2), 'error-message')
    await client.call(merge(4, 1), 'segments-merged')
    const [target, source] = ['greedy/5/target', 'greedy/9/target']
    for (const passesOn of [
      { kind: 'merge-segments', ...head, target, source, attributeUpdates: [] },
      { kind: 'merge-segments-batch', ...head, target, sources: [source] },
    ] satisfies AnyMessage[])
      ok(isFull((await client.call(passesOn, 'error-message')).message))
    client.connection.destroy()
    await server.close()
  })
})

test('state memory: a full scope allocates nothing for writers set up earlier, or for a policy', async () => {
  await simulate('in advance', async (world) => {
    const server = await serve(world.node('server'))
    const { host } = world.node('client')
    const client = await WireClient.connect(host.network, SEGMENT_STORE)
    const head = { requestId: requestIdOf(1), delegationToken: '' }
    const policy = { segment: 'greedy/0', targetRate: 0, scaleType: 0 }
    const create = (number: number): Promise<unknown> =>
      client.call(
        { kind: 'create-segment', ...head, ...policy, segment: `greedy/${number}`, rolloverBytes: 0 },
        'segment-created',
      )
    const appendOf = (writerId: string, lastEventNumber: number): AnyMessage => {
      const events = { sizeOfWholeEvents: 8, data: Buffer.alloc(8), eventCount: 1, lastEventNumber }
      return { kind: 'append-block-end', ...head, writerId, ...events }
    }
    await create(0)
    const [known, ...idle] = Array.from({ length: 100 }, (_, nth) => `${nth}`.padStart(16))
    for (const writerId of [known!, ...idle])
      await client.call({ kind: 'setup-append', ...head, segment: policy.segment, writerId }, 'append-setup')
    await client.call(appendOf(known!, 1), 'data-appended')
    ok(isFull(await failureOf((number) => create(1 + number))))
    // The first refusal begins an outage, which the container records once, with the next event.
    await client.call(appendOf(idle.pop()!, 1), 'wrong-host')
    await client.call(appendOf(known!, 2), 'data-appended')
    const { bytes } = server.store.stateMemory
    for (const id of idle) await client.call(appendOf(id, 1), 'wrong-host')
    for (const request of [
      { kind: 'setup-append', ...head, segment: policy.segment, writerId: idle[0]! } as const,
      { kind: 'update-segment-policy', ...head, ...policy } as const,
    ])
      ok(isFull((await client.call(request, 'error-message')).message))
    await client.call(appendOf(known!, 3), 'data-appended')
    strictEqual(server.store.stateMemory.bytes, bytes)
    client.connection.destroy()
    await server.close()
  })
})

test('state memory: the server uses one writer id per group, however many dead readers it removes', async () => {
  await simulate('dead readers', async (world) => {
    const server = await serve(world.node('server'))
    await connect(world.node('writer').host).stream('greedy/orders', { key: null }).write('first')
    const readers = 5
    for (let nth = 0; nth < readers; nth++) {
      const node = world.node(`reader ${nth}`)
      const group = connect(node.host).stream('greedy/orders', { key: null }).group('billing')
      await group.reader()[Symbol.asyncIterator]().next()
      node.crash()
      await world.sleep(20_000)
    }
    const name = 'greedy/_RGbilling/0.#epoch.0'
    strictEqual(server.store.containerOf(name).find(name)?.writers.size, readers + 1)
    await server.close()
  })
})

test('state memory: when low, an attribute does not become a writer', async () => {
  await simulate('attribute as a writer', async (world) => {
    const server = await serve(world.node('server'))
    const { host } = world.node('client')
    const store = connect(host)
    const client = await WireClient.connect(host.network, SEGMENT_STORE)
    const head = { requestId: requestIdOf(1), delegationToken: '', segment: 'greedy/orders/0.#epoch.0' }
    const id = '1'.padStart(16)
    await store.stream('greedy/orders', { key: null }).create()
    await client.call(
      { kind: 'update-segment-attribute', ...head, attributeId: id, newValue: 0, expectedValue: LONG_MIN },
      'segment-attribute-updated',
    )
    const segments = createSegmentCalls({ host, locate: async () => SEGMENT_STORE })
    await segments.createTable('greedy/table')
    const put = (number: number): Promise<unknown> =>
      segments.updateTable('greedy/table', [
        { key: Buffer.from(`${number}`), value: Buffer.alloc(50_000), condition: 'any' },
      ])
    ok(isFull(await failureOf(put)))
    const { message } = await client.call({ kind: 'setup-append', ...head, writerId: id }, 'error-message')
    ok(isFull(message), message)
    client.connection.destroy()
    await segments.close()
    await store.close()
    await server.close()
  })
})

slowTest("state memory: concurrently created groups cannot exceed their scope's limit", async () => {
  await simulate('groups', async (world) => {
    const server = await serve(world.node('server'))
    const { host } = world.node('client')
    const store = connect(host)
    const streams = Array.from({ length: 20 }, (_, number) => `greedy/s${number}`)
    for (const name of streams) await store.stream(name, { key: null }).create()
    const controller = connectLocalController(host, CONTROLLER)
    const groups = Array.from({ length: 200 }, (_, number) =>
      groupConfig(`greedy/${`${number}`.padEnd(200, 'x')}`, streams, {
        retentionType: GroupRetention.MANUAL,
      }),
    )
    const outcomes = await Promise.allSettled(groups.map((group) => controller.createReaderGroup(group)))
    ok(outcomes.some(({ status }) => status === 'fulfilled'))
    const taken = server.store.stateMemory.bytes
    ok(taken < 0.8 * STATE_BYTES_MAX, `${taken} bytes`)
    await controller.close()
    await store.close()
    await server.close()
  })
})

test("state memory: controller metadata counts towards its scope's limit", async () => {
  await simulate('records', async (world) => {
    const server = await serve(world.node('server'))
    const { host } = world.node('client')
    const store = connect(host)
    const orders = store.stream<string>('greedy/orders', { key: null })
    await orders.create()
    const controller = connectLocalController(host, CONTROLLER)
    const streamInfo = { scope: 'greedy', stream: 'orders' }
    const config = { ...(await controller.getStreamConfiguration(streamInfo)), tags: { tag: ['long'] } }
    await controller.updateStream(config)
    const cut = new Map(Array.from({ length: 2000 }, (_, number) => [BigInt(number), number]))
    const createGroup = (number: number): Promise<unknown> =>
      controller.createReaderGroup({
        scope: 'greedy',
        readerGroupName: `group-${number}`,
        groupRefreshTimeMillis: 1n,
        automaticCheckpointIntervalMillis: 1n,
        maxOutstandingCheckpointRequest: 1,
        retentionType: GroupRetention.NONE,
        generation: 0n,
        readerGroupId: '',
        rolloverSizeBytes: 0n,
        startingStreamCuts: [{ streamInfo, cut }],
        endingStreamCuts: [],
      })
    ok(isFull(await failureOf(createGroup)))
    const taken = server.store.stateMemory.bytes
    ok(taken < 0.85 * STATE_BYTES_MAX, `${taken} bytes`)

    for (const tag of ['longer', '€€€€', '\u0001'])
      await rejects(controller.updateStream({ ...config, tags: { tag: [tag] } }), isFull)
    strictEqual((await controller.updateStream({ ...config, timestampAggregationTimeout: 1n })).status, 0)
    await rejects(orders.scale(2), isFull)
    await store.stream<string>('modest/orders', { key: null }).write('another tenant')
    await controller.close()
    await store.close()
    await server.close()
  })
})

slowTest(
  'state memory: subscribers cannot fill it with wide cuts, and can keep reporting their positions',
  async () => {
    await simulate('wide cuts', async (world) => {
      const server = await serve(world.node('server'))
      const store = connect(world.node('client').host)
      const orders = store.stream<string>('greedy/orders', { key: null })
      await orders.create({ scaling: { segments: 400 } })
      const groups = Array.from({ length: 2 }, (_, nth) => orders.group(`g${nth}`, { keeps: 'unreleased' }))
      for (const group of groups) await group.create()
      await groups[0]!.release('tail')
      ok(isFull(await failureOf((nth) => store.stream(`greedy/s${nth}`, { key: null }).create())))
      await rejects(groups[1]!.release('tail'), isFull)
      await groups[0]!.release('tail')
      await store.close()
      await server.close()
    })
  },
)

slowTest(
  'state memory: a cross-scope subscriber is charged to its own scope, even after a restart',
  async () => {
    await simulate('foreign subscribers', async (world) => {
      const node = world.node('server')
      let server = await serve(node)
      const { host } = world.node('client')
      const store = connect(host)
      const controller = connectLocalController(host, CONTROLLER)
      const streams = Array.from({ length: 20 }, (_, nth) => ({ scope: 'modest', stream: `s${nth}` }))
      for (const { stream } of streams) await store.stream(`modest/${stream}`, { key: null }).create()
      const own = store.stream('greedy/own', { key: null })
      await own.create()
      await own.group('model', { keeps: 'unreleased' }).create()
      const { config } = await controller.getReaderGroupConfig({
        scope: 'greedy',
        readerGroup: 'model',
        readerGroupId: '',
        generation: 0n,
      })
      const startingStreamCuts = streams.map((streamInfo) => ({ streamInfo, cut: new Map() }))
      const subscribe = (nth: number): Promise<unknown> =>
        controller.createReaderGroup({
          ...config!,
          readerGroupName: `g${nth}`,
          startingStreamCuts,
          endingStreamCuts: [],
        })
      ok(isFull(await failureOf(subscribe)))
      for (const name of ['before', 'after']) {
        await store.stream<string>(`modest/${name}`, { key: null }).write('event')
        await rejects(subscribe(-1), isFull)
        await server.close()
        node.crash()
        node.restart()
        server = await serve(node)
      }
      await controller.deleteScopeRecursive({ scope: 'modest' })
      await store.stream<string>('greedy/again', { key: null }).write('event')
      await controller.close()
      await store.close()
      await server.close()
    })
  },
)

test('state memory: concurrent stream changes use no more than sequential ones', async () => {
  await simulate('wide streams', async (world) => {
    const server = await serve(world.node('server'))
    const { host } = world.node('client')
    const store = connect(host)
    const controller = connectLocalController(host, CONTROLLER)
    const orders = store.stream<string>('greedy/orders', { key: null })
    await orders.create()
    const config = await controller.getStreamConfiguration({ scope: 'greedy', stream: 'orders' })
    const withSegments = (minNumSegments: number, stream = 'orders'): StreamConfig => ({
      ...config,
      streamInfo: { scope: 'greedy', stream },
      scalingPolicy: { ...config.scalingPolicy, scaleType: ScaleType.FIXED_NUM_SEGMENTS, minNumSegments },
    })

    const names = Array.from({ length: 20 }, (_, number) => `wide-${number}`)
    const creating = names.map((name) => controller.createStream(withSegments(100, name)))
    const refused = (await Promise.allSettled(creating)).filter((outcome) => outcome.status === 'rejected')
    ok(refused.length > 10 && refused.length < 18, `${refused.length} were refused`)
    ok(refused.every(({ reason }) => isFull(reason)))
    await controller.deleteScopeRecursive({ scope: 'greedy' })

    await orders.create()
    ok(isFull(await failureOf((number) => controller.updateStream(withSegments(33 + (number % 2))))))
    const { bytes } = server.store.stateMemory
    ok(bytes < 0.9 * STATE_BYTES_MAX, `${bytes} bytes`)
    await controller.close()
    await store.close()
    await server.close()
  })
})

test('state memory: creating a wide stream leaves memory for other streams', async () => {
  await simulate('a wide stream', async (world) => {
    const server = await serve(world.node('server'))
    const store = connect(world.node('client').host)
    const creating = store.stream('greedy/orders', { key: null }).create({ scaling: { segments: 500 } })
    let isDone = false
    void creating.then(() => {
      isDone = true
    })
    for (let number = 0; !isDone; number++) await store.stream(`modest/${number}`, { key: null }).create()
    await creating
    await store.close()
    await server.close()
  })
})

slowTest(
  'state memory: commits that copy segments wait for memory, without blocking deletion of the stream',
  async () => {
    await simulate('rolls', async (world) => {
      const server = await serve(world.node('server'))
      const { host } = world.node('client')
      const store = connect(host)
      const controller = connectLocalController(host, CONTROLLER)
      const orders = store.stream<string>('greedy/orders', { key: null })
      await orders.create({ scaling: { segments: 36 } })
      const open: Transaction<string>[] = []
      for (let number = 0; number < 8; number++) {
        const transaction = await orders.transaction()
        await transaction.write(`${number}`)
        open.push(transaction)
        // Plain splits and merges need no intermediate epoch, whose segments would take more memory.
        await orders.scale(number % 2 === 0 ? 72 : 36)
      }
      const committing = open.map((transaction) => transaction.commit())
      const committed = Promise.allSettled(committing)
      await world.sleep(10_000)
      const { bytes } = server.store.stateMemory
      ok(bytes > 0.6 * STATE_BYTES_MAX && bytes < STATE_BYTES_MAX, `${bytes} bytes`)
      await rejects(orders.seal(), isFull)
      await store.stream<string>('modest/orders', { key: null }).write('another tenant')
      strictEqual((await controller.deleteScopeRecursive({ scope: 'greedy' })).status, 0)
      ok(server.store.stateMemory.bytes < 0.1 * STATE_BYTES_MAX)
      await controller.close()
      await store.close()
      await committed
      await server.close()
    })
  },
)

test('state memory: open transactions are charged to their scope until they end', async () => {
  await simulate('transactions', async (world) => {
    const server = await serve(world.node('server'), 300_000)
    const store = connect(world.node('client').host)
    const [orders, others] = ['greedy/orders', 'modest/orders'].map((name) =>
      store.stream<string>(name, { key: null }),
    )
    for (const stream of [orders!, others!]) await stream.write('first')
    const { bytes } = server.store.stateMemory
    const open: Transaction<string>[] = []
    const full = await failureOf(async () => open.push(await orders!.transaction()))
    ok(isMillraceError(full) && full.code === 'memory-full', String(full))
    await (await others!.transaction()).commit()
    for (const transaction of open) await transaction.abort()
    await world.sleep(1000)
    ok(server.store.stateMemory.bytes < bytes + 50_000, `${server.store.stateMemory.bytes} bytes`)
    await orders!.transaction()
    await store.close()
    await server.close()
  })
})

test('state memory: opening a writer per request uses no more than a single writer', async () => {
  await simulate('many writers', async (world) => {
    const server = await serve(world.node('server'))
    const orders = connect(world.node('client').host).stream<number>('shop/orders', { key: null })
    const taken = new Set<number>()
    for (let request = 0; request < 50; request++) {
      await using writer = orders.writer()
      void writer.push(request)
      await writer.flush()
      taken.add(server.store.stateMemory.bytes)
    }
    strictEqual(taken.size, 1)
    let events = 0
    for await (const { value } of orders.read({ until: 'tail' })) strictEqual(value, events++)
    strictEqual(events, 50)
  })
})

for (const fillsAt of [0, 3000])
  slowTest(
    `state memory: a group reader continues when it is full after ${fillsAt} events, ${fillsAt > 0 ? 'and compacts' : 'before it first compacts'} its log`,
    async () => {
      await simulate('reading on', async (world) => {
        const server = await serve(world.node('server'))
        const { host } = world.node('client')
        const segments = createSegmentCalls({ host, locate: async () => SEGMENT_STORE })
        // Each commit has the name.
        const orders = connect(host).stream<number>(`greedy/${'o'.repeat(200)}`, { key: null })
        await orders.writeAll(Array.from({ length: fillsAt + 6000 }, (_, number) => number))
        await segments.createTable('greedy/table')
        const put = (number: number): Promise<unknown> =>
          segments.updateTable('greedy/table', [
            { key: Buffer.from(`${number}`), value: Buffer.alloc(50_000), condition: 'any' },
          ])
        const reader = orders.group('billing').reader({ until: 'tail' })
        for await (const event of reader) {
          if (event.value === fillsAt) ok(isFull(await failureOf(put)))
          event.ack()
          await reader.commit()
        }
        const log = server.store.containers[0]!.find('greedy/_RGbilling/0.#epoch.0')!
        strictEqual(log.startOffset > 0, fillsAt > 0)
      })
    },
  )
