/**
 * Makes TLS cheaper. Node passes on each record by itself, none of which has more than 16 KiB, in memory that is new each time. But large
 * requests cost time when they arrive in many pieces, and so does the collection of that memory. So records are joined, and
 * sockets that have very many short ones take turns.
 */
import * as net from 'node:net'
import { Readable } from 'node:stream'
import type { TLSSocket } from 'node:tls'
import { nodeClock } from './clock.ts'

const RECORD_BYTES = 16 * 1024
const JOINED_BYTES_MAX = 256 * 1024
/** A record of one byte takes about as long as a short request, and whoever shares out the time sees only the byte. */
const SHORT = { bytesMax: RECORD_BYTES / 4, perTurn: 64 }

/** Each record comes into this memory first. */
const arrived: Buffer = Buffer.allocUnsafeSlow(RECORD_BYTES)
/** For all sockets: what is in it is passed on in the same turn, or before there is something from another socket. */
const joined: Buffer = Buffer.allocUnsafeSlow(JOINED_BYTES_MAX)
let length = 0
/** The socket that is being read, from its first record until the end of the turn. */
let reading: net.Socket | undefined
let endsTurn = false
/** Counted anew in each turn of the event loop. */
const shortRecords = new Map<net.Socket, number>()
/** Those that have had too many of them. One goes on in each turn. */
const resting = new Set<net.Socket>()

function passOn(): void {
  const socket = reading
  const bytes = length
  reading = undefined
  length = 0
  if (socket !== undefined && bytes > 0) give(socket, joined.subarray(0, bytes))
}

function endTurnSoon(): void {
  if (!endsTurn) nodeClock.defer(endTurn)
  endsTurn = true
}

function endTurn(): void {
  endsTurn = false
  passOn()
  shortRecords.clear()
  const [next] = resting
  if (next === undefined) return
  resting.delete(next)
  if (!next.isPaused()) next.resume()
  if (resting.size > 0) endTurnSoon()
}

/** False if the socket has had its share of this turn. What was read of it already still comes. */
function mayGoOn(socket: net.Socket, bytes: number): boolean {
  if (bytes > SHORT.bytesMax) return true
  const count = (shortRecords.get(socket) ?? 0) + 1
  shortRecords.set(socket, count)
  if (count > SHORT.perTurn) resting.add(socket)
  return count <= SHORT.perTurn
}

function give(socket: net.Socket, chunk: Buffer): void {
  // While it is paused, the socket keeps what had come already.
  if (socket.readableFlowing === true && socket.readableLength === 0) socket.emit('data', chunk)
  else socket.push(Buffer.from(chunk))
}

function take(socket: net.Socket, record: Buffer): void {
  const isFirst = reading !== socket
  if (isFirst || length + record.length > JOINED_BYTES_MAX) passOn()
  reading = socket
  endTurnSoon()
  // Most likely the only one, and somebody waits for it.
  if (isFirst && record.length < RECORD_BYTES) return give(socket, record)
  record.copy(joined, length)
  length += record.length
}

interface TlsHandle {
  readonly useUserBuffer?: unknown
  onhandshakedone: () => void
}

/**
 * Returns a paused socket for `NodeConnection`. The handshake must be over, and nobody may have read from the given one. It gives its handle to a
 * new socket, as in `network.ts`. Where the parts are not as expected, it stays in use, which is slower and lacks the turns.
 */
export function tuneTls(secure: TLSSocket, carrier: net.Socket): net.Socket {
  const { _handle: handle } = secure as unknown as { readonly _handle?: TlsHandle | null }
  if (typeof handle?.useUserBuffer !== 'function' || secure.readableLength > 0) return secure.pause()
  const onread = {
    buffer: arrived,
    callback: (bytes: number): boolean => {
      take(socket, arrived.subarray(0, bytes))
      return mayGoOn(socket, bytes)
    },
  }
  const options: object = { handle, allowHalfOpen: true, onread }
  const socket = new net.Socket(options)
  // New keys during the connection are nothing that the new socket would have to know.
  handle.onhandshakedone = () => undefined
  secure.on('error', (error) => socket.destroy(error))
  carrier.once('close', () => socket.destroy())
  socket.once('close', () => resting.delete(socket))
  // Otherwise a record that comes just after a pause has Node read again, and nothing would stop it. `resume` starts the reading itself.
  Object.assign(socket, { read: Readable.prototype.read.bind(socket), _read: () => undefined })
  const push = socket.push.bind(socket)
  socket.push = (chunk: Buffer | null): boolean => {
    // The end comes last.
    if (chunk === null) passOn()
    return push(chunk)
  }
  // Without it, a socket writes one buffer after the other. `NodeConnection` has joined the small ones.
  Object.defineProperty(socket, '_writev', { value: undefined })
  return socket.pause()
}
