/**
 * The replies of one connection on their way to its socket, in their order. They wait while the socket has no room, and large ones for a share of the
 * event loop: a short question may have an answer of megabytes. Whatever waits counts as memory, and is encoded only when it is sent.
 */
import type { Clock, Connection, Timer } from '../../base/host.ts'
import { Fifo } from '../../base/queues.ts'
import { encodeMessage } from '../../protocol/wire/codec.ts'
import type { AnyMessage } from '../../protocol/wire/commands.ts'
import { ITEM_BYTES } from '../limits.ts'
import type { LoopShares } from './loop-shares.ts'
import { heldBy, payloadOf } from './replies.ts'

const LARGE_BYTES = 64 * 1024
const ENCODED_BYTES_PER_MS = 1024 * 1024

/** Acknowledgements come encoded. */
type Reply = Buffer | AnyMessage

export interface OutboxParts {
  readonly clock: Clock
  readonly socket: Pick<Connection, 'write' | 'sentBytes'>
  /** For encoding large replies. They have their own, or they would pile up behind requests that make further ones. */
  readonly shares: LoopShares
  /** Whose share that takes. Undefined: nobody's. */
  whose(): string | undefined
  /** Replies take so much memory more, or less. May close this connection or another one. */
  count(bytes: number): void
  /** Replies have to wait from now on. */
  onCongested(): void
  /** All that have waited are sent, and further ones need not. */
  onFree(): void
  /** No frame can hold a reply. */
  onFailure(error: Error): void
}

export class Outbox {
  readonly #parts: OutboxParts
  readonly #waiting = new Fifo<Reply>()
  /** Replies that are sent after a pause, with their memory. */
  readonly #delayed = new Map<Timer, number>()
  #isSocketFull = false
  #waitsForShareOf: string | undefined
  /** How much the client had taken when it took something last, and since when that is. */
  #untaken: { readonly sentBytes: number; readonly sinceMs: number } | undefined
  #closed = false

  constructor(parts: OutboxParts) {
    this.#parts = parts
  }

  /** Whether replies have to wait. */
  get isCongested(): boolean {
    return this.#isSocketFull || this.#waitsForShareOf !== undefined
  }

  get isEmpty(): boolean {
    return this.#waiting.length === 0
  }

  send(reply: Reply): void {
    if (this.#closed) return
    if (!this.isCongested && this.#takeShare(reply)) return this.#encode(reply)
    this.#waiting.push(reply)
    this.#parts.count(heldBy(reply))
  }

  sendLater(reply: AnyMessage, delayMs: number): void {
    if (this.#closed) return
    const timer = this.#parts.clock.setTimer(delayMs, () => {
      this.#forgetDelayed(timer)
      this.send(reply)
    })
    const bytes = heldBy(reply)
    this.#delayed.set(timer, bytes)
    this.#parts.count(bytes)
  }

  /** Does not wait, and does not count. */
  sendPiece(piece: Uint8Array, release?: () => void): void {
    if (this.#parts.socket.write(piece, release) || this.#isSocketFull) return
    this.#isSocketFull = true
    this.#parts.onCongested()
  }

  /** The socket has room again. */
  drain(): void {
    this.#isSocketFull = false
    this.#sendWaiting({ isItsTurn: false })
  }

  /** It has waited for its share. */
  goOn(): void {
    this.#waitsForShareOf = undefined
    this.#sendWaiting({ isItsTurn: true })
  }

  /** For how long the client has taken nothing although replies wait, as far as earlier calls tell. */
  untakenMs(): number {
    const { sentBytes } = this.#parts.socket
    const nowMs = this.#parts.clock.monotonicMs()
    if (!this.#isSocketFull || sentBytes !== this.#untaken?.sentBytes)
      this.#untaken = { sentBytes, sinceMs: nowMs }
    return nowMs - this.#untaken.sinceMs
  }

  /** Drops what waits, and whatever comes. */
  close(): void {
    this.#closed = true
    while (!this.isEmpty) this.#shift()
    for (const timer of this.#delayed.keys()) this.#forgetDelayed(timer)
    if (this.#waitsForShareOf !== undefined) this.#parts.shares.leave(this.#waitsForShareOf, this)
  }

  #sendWaiting({ isItsTurn }: { readonly isItsTurn: boolean }): void {
    for (let isFirst = true; !this.isEmpty && !this.isCongested; isFirst = false)
      if (this.#takeShare(this.#waiting.next!, isItsTurn && isFirst)) this.#encode(this.#shift())
    if (!this.isCongested && !this.#closed) this.#parts.onFree()
  }

  /** False if the reply has to wait for one. */
  #takeShare(reply: Reply, isItsTurn = false): boolean {
    const bytes = Buffer.isBuffer(reply) ? 0 : payloadOf(reply)
    const whose = bytes > LARGE_BYTES ? this.#parts.whose() : undefined
    if (whose === undefined) return true
    const { shares } = this.#parts
    if (isItsTurn || !shares.isUsedUp(whose)) {
      shares.use(whose, bytes / ENCODED_BYTES_PER_MS)
      return true
    }
    this.#waitsForShareOf = whose
    shares.wait(whose, this)
    this.#parts.onCongested()
    return false
  }

  #encode(reply: Reply): void {
    // Acknowledgements do not count, so that they are fast. They are short, and each has cost the client an append.
    if (Buffer.isBuffer(reply)) return this.sendPiece(reply)
    let frame: Buffer
    try {
      frame = encodeMessage(reply)
    } catch (error) {
      return this.#parts.onFailure(error as Error)
    }
    const bytes = frame.length + ITEM_BYTES
    this.#parts.count(bytes)
    this.sendPiece(frame, () => this.#parts.count(-bytes))
  }

  #shift(): Reply {
    const reply = this.#waiting.shift()!
    this.#parts.count(-heldBy(reply))
    return reply
  }

  #forgetDelayed(timer: Timer): void {
    timer.cancel()
    this.#parts.count(-this.#delayed.get(timer)!)
    this.#delayed.delete(timer)
  }
}
