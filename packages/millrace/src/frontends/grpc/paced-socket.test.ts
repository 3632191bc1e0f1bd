import { ok, strictEqual } from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { type AddressInfo, createConnection, createServer, type Socket } from 'node:net'
import { test, type TestContext } from 'node:test'
import { setImmediate as nextLoop } from 'node:timers/promises'
import { PacedSocket } from './paced-socket.ts'

const PREFACE = Buffer.alloc(24)

function frame(payload: Buffer, { type = 0, flags = 0 } = {}): Buffer {
  const header = Buffer.from([0, 0, 0, type, flags, 0, 0, 0, 1])
  header.writeUIntBE(payload.length, 0, 3)
  return Buffer.concat([header, payload])
}

async function connected(t: TestContext, turn: () => Promise<void> = nextLoop) {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const client = createConnection({ port: (server.address() as AddressInfo).port, noDelay: true })
  const [socket] = (await once(server, 'connection')) as [Socket]
  const seen = { takenBytes: 0, bytes: 0, pieces: [] as Buffer[] }
  const paced = new PacedSocket(socket, { turn: () => turn(), take: (bytes) => (seen.takenBytes += bytes) })
  paced.on('data', (piece: Buffer) => {
    seen.pieces.push(piece)
    seen.bytes += piece.length
  })
  t.after(() => {
    client.destroy()
    paced.destroy()
    server.close()
    strictEqual(seen.takenBytes, 0)
  })
  const send = async (bytes: Buffer): Promise<void> => {
    const end = seen.bytes + bytes.length
    client.write(bytes)
    while (seen.bytes < end) await nextLoop()
  }
  return { client, socket, seen, send }
}

test('all bytes arrive in their order, at most four frames at a time, however fast they come', async (t) => {
  const { seen, send } = await connected(t)
  const sent = Buffer.concat([PREFACE, ...Array.from({ length: 5000 }, () => frame(randomBytes(291)))])
  await send(sent)
  ok(Buffer.concat(seen.pieces).equals(sent))
  strictEqual(Math.max(...seen.pieces.map(({ length }) => length)), 4 * 300)
  strictEqual(seen.takenBytes, 0)
})

test('a list of headers counts until it has ended', async (t) => {
  const { seen, send } = await connected(t)
  const part = Buffer.alloc(16_000)
  await send(Buffer.concat([PREFACE, frame(part, { type: 1 }), frame(part, { type: 9 })]))
  ok(seen.takenBytes >= 2 * part.length)
  const last = frame(part, { type: 9, flags: 4 })
  await send(last.subarray(0, -1))
  ok(seen.takenBytes >= 3 * part.length)
  await send(last.subarray(-1))
  strictEqual(seen.takenBytes, 0)
})

test('while a client waits for its turn, bytes that it sends one by one are soon not read any more', async (t) => {
  const { client, socket } = await connected(t, () => new Promise(() => undefined))
  for (let count = 0; count < 2000; count++) await nextLoop(client.write('x'))
  ok(socket.bytesRead < 1000, `${socket.bytesRead} bytes were read`)
})
