import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { nodeHost } from '../../base/node/host.ts'
import type { AnyMessage } from '../../protocol/wire/commands.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import { LoopShares } from './loop-shares.ts'
import { Outbox } from './outbox.ts'

const MIB = 1024 ** 2
const LARGE: AnyMessage = {
  kind: 'table-read',
  requestId: requestIdOf(1),
  segment: 'shop/table/0',
  entries: [{ key: Buffer.from('key'), version: 1, value: Buffer.alloc(4 * MIB) }],
}

const nextLoopIteration = (): Promise<void> => new Promise((resolve) => void setImmediate(resolve))

class Client {
  readonly outbox: Outbox
  readonly lengths: number[] = []
  hasRoom = true
  countedBytes = 0

  constructor() {
    const { clock } = nodeHost()
    const write = (piece: Uint8Array, release?: () => void): boolean => {
      this.lengths.push(piece.length)
      release?.()
      return this.hasRoom
    }
    this.outbox = new Outbox({
      clock,
      socket: { write, sentBytes: 0 },
      shares: new LoopShares(clock),
      whose: () => 'eve',
      count: (bytes) => (this.countedBytes += bytes),
      onCongested: () => undefined,
      onFree: () => undefined,
      onFailure: (error) => {
        throw error
      },
    })
  }
}

test('large replies that have waited for the socket take their share of the event loop, too, and keep their order', async () => {
  const client = new Client()
  const { outbox, lengths } = client
  client.hasRoom = false
  outbox.send(Buffer.alloc(1))
  for (let nth = 0; nth < 20; nth++) outbox.send(LARGE)
  outbox.send(Buffer.alloc(2))
  ok(client.countedBytes > 80 * MIB)
  client.hasRoom = true
  outbox.drain()
  for (let before = 1; before < 22; await nextLoopIteration()) {
    ok(lengths.length - before <= 6, `${lengths.length - before} replies at once`)
    before = lengths.length
  }
  deepStrictEqual([lengths[0], lengths.at(-1), client.countedBytes, outbox.isCongested], [1, 2, 0, false])
})

test('a closed outbox keeps nothing and sends nothing', async () => {
  const client = new Client()
  const { outbox, lengths } = client
  for (let nth = 0; nth < 20; nth++) outbox.send(LARGE)
  outbox.sendLater(LARGE, 1)
  const sent = lengths.length
  outbox.close()
  outbox.send(LARGE)
  await nextLoopIteration()
  strictEqual(client.countedBytes, 0)
  strictEqual(lengths.length, sent)
})
