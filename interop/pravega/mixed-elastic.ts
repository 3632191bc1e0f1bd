/** Scaling and transactions on a stream that programs in Java and TypeScript use together. */
import assert from 'node:assert/strict'
import { setTimeout as pause } from 'node:timers/promises'
import type { Case } from '../suite.ts'
import { type Order, read, scene, SCOPE, STREAM } from './mixed.ts'
import { assertComplete } from '../numbered.ts'
import { JavaPeer } from '../peer.ts'

export const mixedElasticCases: readonly Case[] = [
  { name: 'mixed: TypeScript scales a stream while programs in both languages use it', run: scaled },
  { name: 'mixed: transactions of both languages on one stream', run: transactions },
  { name: 'mixed: each language commits transactions of the other', run: handedOver },
]

const EVENTS = 6000
const WRITE_MS = 9000
const KEYS = 30

async function scaled(): Promise<void> {
  await scene(async ({ uri, orders, group, java, ledger }) => {
    await using peer = new JavaPeer(uri)
    await java.ask('create', '500')
    await java.ask('open', 'java-1')
    await java.ask('open', 'java-2')
    const reading = read(group.reader({ id: 'ts-1' }), 'ts-1', ledger)
    let isWritten = false
    const writing = peer.command('write', SCOPE, STREAM, 1, KEYS, EVENTS, 60, WRITE_MS).finally(() => {
      isWritten = true
    })
    const counts: number[] = []
    for (const to of [12, 20, 9, 16, 8, 24, 10, 8]) {
      if (isWritten) break
      const { segments } = await orders.scale(to)
      counts.push(segments.length)
      await pause(700)
    }
    assert.equal((await writing).length, EVENTS)
    assert(counts.length >= 4, `there were scales to ${counts.join(', ')} segments while Java wrote`)
    // Java readers need a checkpoint for each scale.
    await ledger.until(EVENTS)
    assert.deepEqual(ledger.repeated, [], 'no event is delivered twice')
    await reading.close()
    await java.ask('close', 'java-1')
    await java.ask('close', 'java-2')
  })
}

/** The events that the command `add` of `Peer.java` writes. */
function ordersOf(from: number, to: number, keys: number): Order[] {
  return Array.from({ length: to - from }, (_, index) => from + index).flatMap((sequence) =>
    Array.from({ length: keys }, (__, key) => ({ key, sequence })),
  )
}

/** Three transactions in each language are open during a scale, and are committed in turn. */
async function transactions(): Promise<void> {
  await scene(async ({ uri, orders }) => {
    await using peer = new JavaPeer(uri)
    const ids: string[] = []
    const ours: Awaited<ReturnType<typeof orders.transaction>>[] = []
    for (let turn = 0; turn < 3; turn++) {
      ours.push(await orders.transaction())
      ids.push(await peer.begin(SCOPE, STREAM))
    }
    for (let turn = 0; turn < 3; turn++) {
      await ours[turn]!.writeAll(ordersOf(turn * 10, turn * 10 + 5, KEYS))
      await peer.command('add', ids[turn]!, 1, KEYS, 5, turn * 10 + 5)
    }
    await orders.scale(11)
    assert.deepEqual(await peer.events('batch', SCOPE, STREAM), [], 'nothing is there before the commits')
    for (let turn = 0; turn < 3; turn++) {
      await ours[turn]!.commit()
      await peer.command('commit', ids[turn]!)
    }
    await peer.untilCommitted(ids.at(-1)!)
    assertComplete(await peer.events('batch', SCOPE, STREAM), [1], 30 * KEYS)
    for (const id of ids) assert.equal(await orders.transactionStatus(id), 'committed')
  })
}

async function handedOver(): Promise<void> {
  await scene(async ({ uri, orders }) => {
    await using peer = new JavaPeer(uri)
    const theirs = await peer.begin(SCOPE, STREAM)
    await peer.command('add', theirs, 1, KEYS, 5, 0)
    const taken = await orders.openTransaction(theirs)
    await taken.writeAll(ordersOf(5, 10, KEYS))
    await taken.commit()
    assert.equal(await peer.ask('status', theirs), 'status COMMITTED')

    const ours = await orders.transaction()
    await ours.writeAll(ordersOf(10, 15, KEYS))
    await ours.flush()
    assert.equal(await peer.ask('find', SCOPE, STREAM, ours.id), 'status OPEN')
    await peer.command('add', ours.id, 1, KEYS, 5, 15)
    await peer.command('commit', ours.id)
    await peer.untilCommitted(ours.id)
    // Already committed: a second commit does nothing.
    await ours.commit()

    const dropped = await peer.begin(SCOPE, STREAM)
    await peer.command('add', dropped, 1, KEYS, 1, 20)
    await (await orders.openTransaction(dropped)).abort()
    await assert.rejects(peer.command('commit', dropped), /TxnFailedException/)
    assertComplete(await peer.events('batch', SCOPE, STREAM), [1], 20 * KEYS)
  })
}
