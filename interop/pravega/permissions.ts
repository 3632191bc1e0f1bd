/** Java's client with only the permissions that its work needs. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { codecs, connect, type Store, type Stream } from 'millrace'
import { userLine } from '../../packages/millrace/src/test-support/harness/users.ts'
import { readAll } from '../../packages/millrace/src/test-support/harness/values.ts'
import { namesOf, type SizedEvent, sizedStream } from '../numbered.ts'
import { JavaPeer } from '../peer.ts'
import { deploy } from '../deployment.ts'
import { withDirectory } from '../server.ts'
import type { Case } from '../suite.ts'

export const permissionCases: readonly Case[] = [
  {
    name: 'permissions: with write, Java appends, commits and sends large events through a scale, and nothing else',
    run: () => withShop(writesOnly),
  },
  {
    name: 'permissions: with write, the time that Java notes becomes the watermark',
    run: () => withShop(notesTime),
  },
  {
    name: 'permissions: with read, Java creates, reads and resets a group, but cannot delete it',
    run: () => withShop(readsOnly),
  },
  {
    name: 'permissions: Java clients with credentials keep working when authentication is turned on',
    run: () => withShop(survivesTurningOn),
  },
]

/** Each password equals the user's name. */
const USERS = {
  admin: 'prn::*,READ_UPDATE',
  till: 'prn::/scope:shop/stream:*,WRITE',
  clerk: 'prn::/scope:shop/stream:orders,READ;prn::/scope:shop/reader-group:team,READ',
}
const DENIED = /PERMISSION_DENIED|needs `/
const PATIENCE_MS = 60_000
const LARGE_BYTES = 9 * 1024 * 1024

interface Shop {
  readonly admin: Store
  /** `shop/orders`, as the administrator. */
  readonly orders: Stream<SizedEvent>
  java(user: keyof typeof USERS): JavaPeer
  /** Resolves when the server requires authentication. */
  lock(): Promise<void>
}

function withShop(scenario: (shop: Shop) => Promise<void>): Promise<void> {
  return withDirectory(async (directory) => {
    await using server = await deploy({ directory })
    await using peers = new AsyncDisposableStack()
    const { uri } = server
    await using admin = await connect(uri, { credentials: { user: 'admin', password: 'admin' } })
    const orders = sizedStream(admin, 'shop/orders')
    await orders.create({ scaling: { segments: 1 } })
    await scenario({
      admin,
      orders,
      java: (user) => peers.use(new JavaPeer(uri, { login: `${user}:${user}` })),
      async lock() {
        const lines = Object.entries(USERS).map(([name, access]) => userLine(name, name, access))
        writeFileSync(join(directory, 'users'), lines.join(''))
        await server.importUsers(join(directory, 'users'))
        const untilRefused = async (address: string): Promise<void> => {
          await using anonymous = await connect(address)
          for (const signal = AbortSignal.timeout(PATIENCE_MS); !signal.aborted; await sleep(100))
            await sizedStream(anonymous, 'shop/orders').info()
        }
        for (const { server: one } of server.servers())
          await assert.rejects(untilRefused(await one.ready), { code: 'unauthorized' })
      },
    })
  })
}

async function writesOnly(shop: Shop): Promise<void> {
  const { orders } = shop
  await shop.lock()
  const till = shop.java('till')
  const begin = (): Promise<string> => till.begin('shop', 'orders')
  const [committed, aborted] = [await begin(), await begin()]
  await till.command('add', committed, 1, 10, 5, 0)
  await till.command('add', aborted, 0, 10, 5, 0)
  await till.command('abort', aborted)
  const writing = till.events('write', 'shop', 'orders', 2, 10, 1000, 100, 3000)
  await Promise.race([firstEventOf(orders), writing])
  await orders.scale(3)
  const acked = [...(await writing), ...(await till.events('write', 'shop', 'orders', 3, 2, 2, LARGE_BYTES))]
  const length = Number((await till.ask('length', 'shop', 'orders')).split(' ')[1])
  assert.ok(length > 2 * LARGE_BYTES, `the open segments have ${length} bytes`)
  await till.command('commit', committed)
  await till.untilCommitted(committed)

  await assert.rejects(till.command('batch', 'shop', 'orders'), DENIED)
  await assert.rejects(till.command('group', 'shop', 'team', 'orders'), DENIED)
  await assert.rejects(till.command('stream', 'shop', 'carts', 1), DENIED)
  for (const change of ['truncate', 'update', 'seal', 'delete'])
    await assert.rejects(till.command(change, 'shop', 'orders'), DENIED, change)

  const stored = await readAll(orders)
  assert.equal(acked.length, 1002)
  assert.deepEqual(namesOf(stored.filter(({ writer }) => writer !== 1)), namesOf(acked))
  assert.equal(stored.length, acked.length + 50)
}

async function notesTime(shop: Shop): Promise<void> {
  await shop.lock()
  const times = shop.admin.stream('shop/times', { key: null, codec: codecs.bytes })
  await times.create()
  await shop.java('till').command('note', 'shop', 'times', 1000)
  await using reader = times.read()
  const reading = (async () => {
    for await (const _ of reader);
  })()
  const signal = AbortSignal.timeout(PATIENCE_MS)
  while (reader.timeWindow().from === undefined && !signal.aborted) await Promise.race([sleep(50), reading])
  assert.deepEqual(reader.timeWindow().from, new Date(1000))
}

async function readsOnly(shop: Shop): Promise<void> {
  await shop.lock()
  const [till, clerk] = [shop.java('till'), shop.java('clerk')]
  const acked = await till.events('write', 'shop', 'orders', 1, 10, 100, 100)
  await clerk.command('group', 'shop', 'team', 'orders')
  await assert.rejects(clerk.command('ungroup', 'shop', 'team'), DENIED)
  assert.deepEqual(namesOf(await clerk.events('read', 'shop', 'team', 'first', 100)), namesOf(acked))
  await clerk.command('reset', 'shop', 'team')
  await shop.orders.group('team').delete()
  await clerk.command('group', 'shop', 'team', 'orders')
  assert.deepEqual(namesOf(await clerk.events('read', 'shop', 'team', 'second', 100)), namesOf(acked))
}

async function survivesTurningOn(shop: Shop): Promise<void> {
  const [till, clerk] = [shop.java('till'), shop.java('clerk')]
  await clerk.command('group', 'shop', 'team', 'orders')
  const reading = clerk.events('read', 'shop', 'team', 'reader', 1000)
  const writing = till.events('write', 'shop', 'orders', 1, 10, 1000, 100, 10_000)
  const locking = firstEventOf(shop.orders).then(async () => {
    await shop.lock()
    return shop.orders.cut('tail')
  })
  const [read, acked, lockedAt] = await Promise.all([reading, writing, locking])
  assert.notEqual(lockedAt, await shop.orders.cut('tail'), 'Java was still writing')
  assert.equal(acked.length, 1000)
  assert.deepEqual(namesOf(read), namesOf(acked))
}

async function firstEventOf(stream: Stream<SizedEvent>): Promise<void> {
  for await (const _ of stream.read()) return
}
