/** Clients that ask for new keys on and on. Node's own would not, so these make their records themselves. */
import { createCipheriv, createHmac } from 'node:crypto'
import { once } from 'node:events'
import * as net from 'node:net'
import { Duplex } from 'node:stream'
import { test, type TestContext } from 'node:test'
import * as tls from 'node:tls'
import { AUTHORITY, serverCertificate } from '../../testing/harness/certificates.ts'
import { deferred } from '../deferred.ts'
import { nodeNetwork } from './network.ts'

const REQUESTS = 200
const HANDSHAKE = 22
const APPLICATION = 23

interface Handshake {
  /** By their names in a log of keys. */
  readonly secrets: ReadonlyMap<string, Buffer>
  readonly clientRandom: Buffer
  readonly serverRandom: Buffer
}

test('a client of TLS 1.2 that begins another handshake is disconnected', (t) =>
  sendAfterHandshake(
    t,
    { maxVersion: 'TLSv1.2', ciphers: 'ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-RSA-AES128-GCM-SHA256' },
    ({ secrets, clientRandom, serverRandom }) => {
      // RFC 5246, 6.3
      const secret = secrets.get('CLIENT_RANDOM')!
      const seed = Buffer.concat([Buffer.from('key expansion'), serverRandom, clientRandom])
      const first = hmac(secret, seed)
      const [keys, salts] = [hmac(secret, first, seed), hmac(secret, hmac(secret, first), seed)]
      // The start of a hello of 64 KiB.
      const hello = Buffer.of(1, 1, 0, 0)
      const sequence = Buffer.of(0, 0, 0, 0, 0, 0, 0, 1)
      const sealed = seal(hello, {
        key: keys.subarray(0, 16),
        nonce: Buffer.concat([salts.subarray(0, 4), sequence]),
        covers: Buffer.concat([sequence, headOf(HANDSHAKE, hello.length)]),
      })
      return [headOf(HANDSHAKE, sequence.length + sealed.length), sequence, sealed]
    },
  ))

test('a client of TLS 1.3 that updates its keys again and again is disconnected', (t) =>
  sendAfterHandshake(t, { ciphers: 'TLS_AES_128_GCM_SHA256' }, ({ secrets }) => {
    // RFC 8446, 7.1 to 7.3
    let secret = secrets.get('CLIENT_TRAFFIC_SECRET_0')!
    const derive = (label: string, bytes: number): Buffer => {
      const name = Buffer.from(`tls13 ${label}`)
      return hmac(secret, Buffer.of(0, bytes, name.length), name, Buffer.of(0, 1)).subarray(0, bytes)
    }
    const update = Buffer.of(24, 0, 0, 1, 0, HANDSHAKE)
    const head = headOf(APPLICATION, update.length + 16)
    return Array.from({ length: REQUESTS }).flatMap(() => {
      const sealed = seal(update, { key: derive('key', 16), nonce: derive('iv', 12), covers: head })
      secret = derive('traffic upd', 32)
      return [head, sealed]
    })
  }))

/** Resolves when the server has closed the connection, and rejects if that was because it could not read the records. */
async function sendAfterHandshake(
  t: TestContext,
  options: tls.ConnectionOptions,
  recordsFor: (handshake: Handshake) => readonly Buffer[],
): Promise<void> {
  const certificate = serverCertificate()
  const [accepted, closed] = [deferred<void>(), deferred<Error | undefined>()]
  const listener = await nodeNetwork.listen(
    { host: '127.0.0.1', port: 0 },
    (connection) => {
      connection.start({ data: () => undefined, closed: closed.resolve })
      accepted.resolve()
    },
    { tls: () => certificate },
  )
  const socket = net.connect(listener.address).on('error', () => undefined)
  t.after(() => listener.close().finally(() => socket.destroy()))
  const [sent, received]: [Buffer[], Buffer[]] = [[], []]
  const tap = new Duplex({
    read: () => undefined,
    write(chunk: Buffer, _, done) {
      sent.push(Buffer.from(chunk))
      socket.write(chunk, done)
    },
  })
  socket.on('data', (chunk: Buffer) => {
    received.push(chunk)
    tap.push(chunk)
  })
  const secrets = new Map<string, Buffer>()
  const client = tls.connect({ ...options, socket: tap, ca: AUTHORITY.cert, host: '127.0.0.1' })
  client.on('keylog', (line) => {
    const [name, , hex] = String(line).trim().split(' ')
    secrets.set(name!, Buffer.from(hex!, 'hex'))
  })
  await Promise.all([once(client, 'secureConnect'), accepted.promise])
  socket.removeAllListeners('data')
  const randomIn = (hello: readonly Buffer[]): Buffer => Buffer.concat(hello).subarray(11, 43)
  socket.write(
    Buffer.concat(recordsFor({ secrets, clientRandom: randomIn(sent), serverRandom: randomIn(received) })),
  )
  const error = await closed.promise
  if (error !== undefined) throw error
}

function hmac(key: Buffer, ...parts: readonly Buffer[]): Buffer {
  return createHmac('sha256', key).update(Buffer.concat(parts)).digest()
}

function seal(plain: Buffer, { key, nonce, covers }: Record<'key' | 'nonce' | 'covers', Buffer>): Buffer {
  const cipher = createCipheriv('aes-128-gcm', key, nonce).setAAD(covers)
  return Buffer.concat([cipher.update(plain), cipher.final(), cipher.getAuthTag()])
}

function headOf(type: number, length: number): Buffer {
  return Buffer.of(type, 3, 3, length >> 8, length & 255)
}
