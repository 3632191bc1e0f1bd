/**
 * The connection of one client. Its requests are carried out in the order in which they arrive, except that a writer may have to wait
 * for its segment while others go on. They are answered when everything that the answers depend on is durable. A client that breaks the protocol loses its connection; others are not affected.
 *
 * The server stops taking requests from a client that does not take its replies, and while too much memory is in requests of this
 * client, or of all clients, that are not durable yet.
 */
import type { ConnectionMemory } from '../../base/sharing/connection-memory.ts'
import type { Connection, Timer } from '../../base/host.ts'
import { addressPrefix } from '../../base/address-prefix.ts'
import { totalLength } from '../../base/received-bytes.ts'
import { needsToken, segmentsOf } from '../../protocol/access/rights.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { type Append, decodeAppend, withOwnData } from '../../protocol/wire/append.ts'
import { decodeHead, decodeMessage, type WireFrame } from '../../protocol/wire/codec.ts'
import {
  type AnyMessage,
  type Message,
  WIRE_VERSION,
  WIRE_VERSION_OLDEST,
} from '../../protocol/wire/commands.ts'
import { FrameReader } from '../../protocol/wire/frame-reader.ts'
import type { Container } from '../container/container.ts'
import {
  CONNECTION_BYTES_MAX,
  ITEM_BYTES,
  OPERATION_BYTES,
  TRANSIENTS_MAX,
  WRITER_SESSION_BYTES,
} from '../limits.ts'
import type { SegmentStore } from '../segment-store.ts'
import type { Authorizer } from './authorizer.ts'
import { Appends, type SharedByWriters } from './appends.ts'
import type { ClientConnection } from './client-connection.ts'
import { ANYBODY, BYTES_PER_MESSAGE, ConnectionTurn, type LoopShares, STRANGERS } from './loop-shares.ts'
import { Outbox } from './outbox.ts'
import { type PausedConnections, SHOW_LIFE_MS } from './paused-connections.ts'
import { Reads, type SharedByReads } from './reads.ts'
import { damageReply, fullReply, itemsOf, keyBytesOf, memoryFullReply, unsupportedReply } from './replies.ts'
import { addsToMemory, waitsForDiskSpace, isDiskFull } from './disk-full.ts'
import { answerSegmentRequest, finalAnswer } from './segment-requests.ts'
import { answerTableRequest } from './table-requests.ts'
import type { UnfinishedFrames } from './unfinished-frames.ts'

const LARGE_REQUEST_BYTES = 16 * 1024
/** The name of a transient segment stays with its connection for a while, and takes as much memory as so many writers. */
const WRITERS_PER_TRANSIENT = 2
const HELLO_MS_MAX = 30_000
const STRANGER_MS_MAX = 30_000
const LAST_REPLIES_MS_MAX = 10_000
const ANSWER_MS = 1000
const UNTAKEN_MS_MAX = 60_000
/** What Pravega's Rust client says hello with. It sends no keep-alives, and takes one for the answer to its request (pravega.md 88). */
const RUST_VERSION = 15

/** What the connections of a server share. */
export interface ConnectionGroup extends SharedByWriters, SharedByReads {
  readonly store: SegmentStore
  readonly paused: PausedConnections
  readonly shares: LoopShares
  /** See `Outbox`. */
  readonly replyShares: LoopShares
  readonly unfinished: UnfinishedFrames
  /** Memory of requests that are not answered yet, also those of connections that have closed. */
  readonly requests: { bytes: number }
  /** Memory of writers that are set up. */
  readonly writerMemory: ConnectionMemory<ServerConnection>
  /** Memory of replies that clients have not taken, except those to reads. */
  readonly replyMemory: ConnectionMemory<ServerConnection>
  readonly groupWriters: GroupWriters | undefined
  readonly onClosed: (connection: ServerConnection, reason: Error | undefined) => void
}

/** Hears who writes to the states of reader groups, except for clients in this process. */
export interface GroupWriters {
  wrote(connection: WriterConnection, write: GroupWrite): void
  closed(connection: WriterConnection, by: ClosedBy): void
}

/** It is not known yet whether it is accepted. */
export interface GroupWrite {
  readonly segment: string
  /** Only good during the call. */
  readonly events: readonly Uint8Array[]
  /** It will be refused, because others have written since its author last read the state. */
  readonly isOvertaken: boolean
}

export type WriterConnection = Pick<Connection, 'isAnswered'> & { readonly user: string | undefined }

/** The system of a client that has died ends its connections, as the client would. */
export type ClosedBy = 'client' | 'network' | 'server'

export class ServerConnection implements ClientConnection {
  readonly store: SegmentStore
  readonly #group: ConnectionGroup
  readonly #connection: Connection
  /** Absent if the client is in this process, as the controller is: then it may do everything. */
  readonly #authorizer: Authorizer | undefined
  readonly #frames = new FrameReader({ beforeHello: true })
  readonly #turn: ConnectionTurn
  readonly #outbox: Outbox
  readonly #reads: Reads
  readonly #appends: Appends
  /** Segments that are deleted when the connection is closed. */
  readonly #transients = new Set<string>()
  /** A message of a writer whose segment is still being created, or one for which there may be no room. It is handled next. */
  #early: { readonly message: () => AnyMessage | Append; readonly mustWait: () => boolean } | undefined
  #toAcknowledge: { flush(): void }[] = []
  #bytesOpen = 0
  #requestBytes = 0
  /** Set while the connection waits until others have finished their frames. */
  #crowded = false
  /** Since when a request has been arriving, or since the last sign of life meanwhile. */
  #receivingSinceMs: number | undefined
  #receivedMs = 0
  #isRust = false
  #closed = false
  /** Set when the connection will close after its last replies. Further requests are ignored. */
  #ending = false
  #reason: Error | undefined
  /** Since when it is known that the client has shown no token where it has to. */
  #inDoubtSinceMs: number | undefined
  /** Closes the connection unless the client says hello, or takes its last replies, in time. */
  #deadline: Timer | undefined

  constructor(group: ConnectionGroup, connection: Connection, authorizer?: Authorizer) {
    this.#group = group
    this.#authorizer = authorizer
    this.store = group.store
    this.#reads = new Reads(this, group)
    this.#appends = new Appends(this, group)
    this.#connection = connection
    const { clock } = this.store.host
    this.#turn = new ConnectionTurn(group.shares, clock, () => this.regulate())
    this.#outbox = new Outbox({
      clock,
      socket: connection,
      shares: group.replyShares,
      whose: () => this.#whose,
      count: (bytes) => this.#countReply(bytes),
      onCongested: () => this.regulate(),
      onFree: () => this.#onRepliesSent(),
      onFailure: (error) => this.fail(error),
    })
    this.#deadline = clock.setTimer(
      HELLO_MS_MAX,
      () => this.fail(new Error(`No hello within ${HELLO_MS_MAX} ms`)),
      { weak: true },
    )
    connection.setKeepsAlive(false)
    connection.start({
      data: (chunk) => this.#onData(chunk),
      drain: () => this.#outbox.drain(),
      closed: (error) => this.#onClosed(error),
    })
  }

  get remote(): string {
    return `${this.#connection.remote.host}:${this.#connection.remote.port}`
  }

  /** Bytes on their way to a machine far away look as if it did not answer. But then something has come from it just now. */
  async isAnswered(): Promise<boolean> {
    const silentMs = this.store.host.clock.monotonicMs() - this.#receivedMs
    return silentMs < ANSWER_MS || (await this.#connection.isAnswered())
  }

  /**
   * Closes the connection if a client relies on a token that has ended. It connects again, with another one. Strangers lose theirs after a while:
   * they could take all that there are. So do those whose rights have `changed`, unless they show another token.
   */
  checkToken(changed: ReadonlySet<string>): void {
    if (this.#ending) return
    if (this.#appends.needToken || this.#reads.needToken) return this.dismiss()
    if (this.#authorizer === undefined) return
    if (!this.#authorizer.isInDoubt) this.#inDoubtSinceMs = undefined
    this.#authorizer.review(changed)
    if (!this.#authorizer.isInDoubt) return
    const nowMs = this.store.host.clock.monotonicMs()
    this.#inDoubtSinceMs ??= nowMs
    if (nowMs - this.#inDoubtSinceMs < STRANGER_MS_MAX) return
    if (this.#authorizer.isOfStranger) this.fail(new Error(`No valid token within ${STRANGER_MS_MAX} ms`))
    else this.dismiss()
  }

  /** Closes the connection once all replies are sent, or when the client does not take them. */
  close(): void {
    this.#ending = true
    if (this.#outbox.isEmpty) this.#connection.end()
    else this.#destroySoon()
  }

  /** For a client that has no right to stay. It could do so by not taking what the socket holds. */
  dismiss(): void {
    this.close()
    this.#destroySoon()
  }

  #destroySoon(): void {
    if (this.#closed) return
    const destroy = (): void => this.#connection.destroy(this.#reason)
    this.#deadline?.cancel()
    this.#deadline = this.store.host.clock.setTimer(LAST_REPLIES_MS_MAX, destroy, { weak: true })
  }

  // What sessions, requests and reads need.

  stillAuthorized(token: string): () => boolean {
    return this.#authorizer?.stillAuthorized(token) ?? always
  }

  get isRust(): boolean {
    return this.#isRust
  }

  get user(): string | undefined {
    return this.#authorizer?.user
  }

  get strangerFrom(): string | undefined {
    return this.#authorizer?.isOfStranger === true ? addressPrefix(this.#connection.remote) : undefined
  }

  get isInside(): boolean {
    return this.#authorizer === undefined
  }

  get congested(): boolean {
    return this.#outbox.isCongested
  }

  reply(reply: Buffer | AnyMessage): void {
    this.#outbox.send(reply)
  }

  replyLater(reply: AnyMessage, delayMs: number): void {
    this.#outbox.sendLater(reply, delayMs)
  }

  sendPiece(piece: Uint8Array, release?: () => void): void {
    this.#outbox.sendPiece(piece, release)
  }

  answer(container: Container, message: AnyMessage, pauseMs = 0): void {
    const bytes = this.#requestBytes + OPERATION_BYTES + itemsOf(message) * ITEM_BYTES + keyBytesOf(message)
    this.charge(bytes)
    container.whenDurable({
      settle: (failure) => {
        // Before any pause: all clients wait while too many requests are open.
        this.charge(-bytes)
        if (failure !== undefined) this.fail(failure)
        else if (pauseMs === 0) this.reply(message)
        else this.replyLater(message, pauseMs)
      },
    })
  }

  noteGroupWrite(segment: string, events: readonly Uint8Array[], outcome: { isOvertaken: boolean }): void {
    if (!this.isInside) this.#group.groupWriters?.wrote(this, { segment, events, ...outcome })
  }

  noteTransient(name: string): boolean {
    // Most earlier ones are merged by now. Checking two of them for each new one keeps the set small.
    let checks = 2
    for (const earlier of this.#transients) {
      if (checks-- === 0) break
      this.#transients.delete(earlier)
      if (this.store.containerOf(earlier).find(earlier) !== undefined) this.#transients.add(earlier)
      else this.countWriters(-WRITERS_PER_TRANSIENT)
    }
    if (this.#transients.size >= TRANSIENTS_MAX) return false
    if (this.#transients.has(name)) return true
    this.#transients.add(name)
    this.countWriters(WRITERS_PER_TRANSIENT)
    return true
  }

  acknowledgeSoon(session: { flush(): void }): void {
    // Not queueMicrotask, which libraries that fake timers replace, too.
    if (this.#toAcknowledge.length === 0) void Promise.resolve().then(() => this.#acknowledge())
    this.#toAcknowledge.push(session)
  }

  charge(bytes: number): void {
    this.#bytesOpen += bytes
    this.#group.requests.bytes += bytes
    if (bytes < 0) this.#group.paused.regulateSoon()
  }

  countWriters(change: number): void {
    this.#group.writerMemory.add(this, change * WRITER_SESSION_BYTES)
  }

  fail(error: Error): void {
    if (this.#closed) return
    this.#ending = true
    // At once: much more may be handled before the connection is closed.
    this.#outbox.close()
    this.#connection.destroy(error)
  }

  failAfterReply(error: Error): void {
    this.#reason ??= error
    this.dismiss()
  }

  /** Makes the connection wait while too many frames are incomplete. */
  setCrowded(crowded: boolean): void {
    this.#crowded = crowded
    this.regulate()
  }

  regulate(): void {
    const { paused } = this.#group
    const mustWait = this.#mustWait && !this.#closed
    if (mustWait === paused.has(this)) return
    if (mustWait) {
      paused.add(this)
      this.#connection.pause()
      return
    }
    paused.delete(this)
    this.#connection.resume()
    // Later, since this may be called while a container settles its answers.
    void Promise.resolve().then(() => this.#handleFrames())
  }

  /** On a slow link, the keep-alives of the client have to wait until its large request has arrived. */
  #showLifeWhile(isReceiving: boolean): void {
    if (!isReceiving) {
      this.#receivingSinceMs = undefined
      return
    }
    const nowMs = this.store.host.clock.monotonicMs()
    this.#receivingSinceMs ??= nowMs
    if (nowMs - this.#receivingSinceMs < SHOW_LIFE_MS) return
    this.#receivingSinceMs = nowMs
    this.showLife()
  }

  showLife(): void {
    this.#endIfStuck()
    const isGreeted = this.#deadline === undefined
    if (isGreeted && !this.#isRust && !this.congested) this.reply({ kind: 'keep-alive' })
  }

  /** Ends the connection if its client takes nothing for long, and so keeps memory from clients that read. */
  #endIfStuck(): void {
    const { store } = this
    const othersWait = store.replies.bytes > store.replyBytesMax || this.#reads.areCrowded
    if (this.#outbox.untakenMs() >= UNTAKEN_MS_MAX && othersWait)
      this.fail(new Error(`It has taken no reply for ${UNTAKEN_MS_MAX} ms, while others waited for memory`))
  }

  get #mustWait(): boolean {
    return this.#turn.isWaiting || this.congested || this.#crowded || this.#reads.areMany || this.awaitsDisk
  }

  get awaitsDisk(): boolean {
    const { store } = this
    // The controller goes on whatever others have open: they may wait for it.
    const open = this.isInside ? 0 : this.#group.requests.bytes
    return (
      this.#early?.mustWait() === true ||
      this.#bytesOpen > CONNECTION_BYTES_MAX ||
      this.#appends.awaitDisk ||
      (this.#bytesOpen > 0 && Math.max(open, store.inFlightBytes) > store.inFlightBytesMax) ||
      // Clients that have nothing open share some more.
      open > store.inFlightBytesMax + CONNECTION_BYTES_MAX
    )
  }

  /** These replies cannot be shortened like those to reads. */
  #countReply(bytes: number): void {
    this.store.replies.bytes += bytes
    // The controller must not lose its connection because of others.
    if (!this.isInside) this.#group.replyMemory.add(this, bytes)
  }

  #onData(chunk: Buffer): void {
    this.#receivedMs = this.store.host.clock.monotonicMs()
    if (this.#ending) return
    try {
      this.#frames.push(chunk)
    } catch (error) {
      return this.#protocolFailed(error)
    }
    const whose = this.#whose
    if (whose !== undefined) this.#turn.noteArrival(whose)
    this.#handleFrames()
  }

  /** Whose share of the event loop its requests take. Undefined for the controller. */
  get #whose(): string | undefined {
    const authorizer = this.#authorizer
    if (authorizer === undefined) return undefined
    return authorizer.isOfStranger ? STRANGERS : (authorizer.user ?? ANYBODY)
  }

  /** Handles the frames that have come, until the client has to wait. */
  #handleFrames(): void {
    const { clock } = this.store.host
    const startMs = clock.monotonicMs()
    let whose = this.#whose
    try {
      while (!this.#closed && !this.#ending && !this.#mustWait) {
        if (this.#appends.submitHeld()) continue
        const message = this.#early?.message() ?? this.#nextMessage()
        if (message === undefined) break
        this.#early = undefined
        this.#handle(message)
        if (whose === STRANGERS) whose = this.#whose
        if (whose === undefined) continue
        this.#turn.noteHandled(whose, this.#requestBytes, startMs)
        if (message.kind !== 'append' && message.kind !== 'read-segment')
          this.#turn.waitIfOverTime(whose, startMs)
      }
    } catch (error) {
      this.#protocolFailed(error)
    }
    this.#frames.keep()
    const heldBytes = this.#appends.heldBytes + (this.#early === undefined ? 0 : this.#requestBytes)
    const { bufferedBytes, missingBytes } = this.#frames
    if (!this.#closed && !this.#ending)
      this.#group.unfinished.note(this, bufferedBytes + heldBytes, missingBytes)
    // At once: thousands more may be read before the connection is closed.
    if (this.#ending) this.#frames.discard()
    if (whose !== undefined) this.#group.shares.use(whose, clock.monotonicMs() - startMs)
    this.#showLifeWhile(missingBytes > 0)
    this.regulate()
  }

  #nextMessage(): AnyMessage | Append | undefined {
    const frame = this.#frames.next()
    if (frame === undefined) return undefined
    this.#requestBytes = totalLength(frame.payload) + totalLength(frame.block ?? [])
    const append = decodeAppend(frame)
    if (append !== undefined) return append
    const refused = this.#refusedHead(frame)
    if (refused !== undefined) return refused
    this.#meetStranger(frame)
    const { kind } = frame
    const requested = { bytes: this.#requestBytes, from: this.#from }
    const mustWait = (): boolean => waitsForDiskSpace(this.store, kind, requested)
    if (!this.#turn.waitsAsNew(this.user) && !mustWait()) return decodeMessage(frame)
    // Decoded, it may take ten times the memory.
    const own = { ...frame, payload: [Buffer.concat(frame.payload)] }
    this.#early = { message: () => decodeMessage(own), mustWait }
    return undefined
  }

  /** Looks at the token before the rest is decoded, so that a request waits for the share of its user as it came. Short ones are not worth it. */
  #meetStranger(frame: WireFrame): void {
    if (this.#authorizer?.isOfStranger !== true || this.#requestBytes <= BYTES_PER_MESSAGE) return
    const head = decodeHead(frame)
    if (head !== undefined) this.#authorizer.admits(head)
  }

  /** The first fields of a large request that is not allowed. Strangers could make the server decode thousands of entries, and find room for them. */
  #refusedHead(frame: WireFrame): AnyMessage | undefined {
    if (this.#authorizer === undefined || this.#requestBytes <= LARGE_REQUEST_BYTES) return undefined
    const head = decodeHead(frame)
    const { isOfStranger } = this.#authorizer
    if (head === undefined && isOfStranger)
      throw new ProtocolError('malformed', `${frame.kind} is no request`)
    // Whoever merges many segments shows the token behind their names, but has shown one before.
    const isWhole = frame.kind !== 'merge-segments-batch'
    return head !== undefined && (isWhole || isOfStranger) && !this.#authorizer.admits(head)
      ? head
      : undefined
  }

  #protocolFailed(error: unknown): void {
    if (!(error instanceof ProtocolError)) throw error
    this.fail(error)
  }

  #handle(message: AnyMessage | Append): void {
    if (this.#closed || this.#ending) return
    if ('writerId' in message && this.#appends.isCreatingFor(message.writerId)) {
      const { writerId } = message
      const early = message.kind === 'append' ? withOwnData(message) : message
      this.#early = { message: () => early, mustWait: () => this.#appends.isCreatingFor(writerId) }
      return
    }
    if (message.kind === 'append') return this.#appends.append(message)
    const refusal = this.#authorizer?.refusalOf(message)
    const mustWait = this.#turn.waitsAsNew(this.user)
    if (refusal !== undefined) return this.reply(refusal)
    if (mustWait) return void (this.#early = { message: () => message, mustWait: () => false })
    switch (message.kind) {
      case 'hello':
        return this.#hello(message)
      case 'keep-alive':
        return this.reply(message)
      case 'setup-append':
        return this.#appends.setUp(message)
      case 'read-segment':
        return this.#reads.read(message)
      default:
        return this.#request(message)
    }
  }

  #hello(message: Message<'hello'>): void {
    this.#deadline?.cancel()
    this.#deadline = undefined
    this.#isRust = message.highVersion === RUST_VERSION
    this.reply({ kind: 'hello', highVersion: WIRE_VERSION, lowVersion: WIRE_VERSION_OLDEST })
    if (message.lowVersion <= WIRE_VERSION && message.highVersion >= WIRE_VERSION_OLDEST) return
    this.#connection.end()
  }

  /** See `StateMemory`. The controller decides itself, and what it has begun must come to an end. */
  memoryShortage(segment: string): string | undefined {
    return this.isInside ? undefined : this.store.stateMemory.shortage(segment)
  }

  refuseShut(container: Container, requestId: string, segment: string): boolean {
    const { failure } = container
    if (failure === undefined) return false
    if (failure.code === 'damaged')
      this.reply(damageReply(failure, requestId, segment, container.intactPart(segment)))
    else this.fail(failure)
    return true
  }

  get #from(): 'inside' | 'outside' {
    return this.isInside ? 'inside' : 'outside'
  }

  #request(message: AnyMessage): void {
    if (!('requestId' in message)) return this.fail(new Error(`${message.kind} is no request`))
    const { requestId } = message
    // Replies name segments, too, and nobody has looked at the rights for them.
    const [segment] = needsToken(message) ? segmentsOf(message) : []
    if (segment !== undefined) {
      const container = this.store.containerOf(segment)
      const final = finalAnswer(container, message)
      if (final !== undefined) return this.reply(final)
      if (this.refuseShut(container, requestId, segment)) return
      if (isDiskFull(this.store, message, { bytes: this.#requestBytes, from: this.#from }))
        return this.reply(fullReply(requestId, segment))
      const shortage = addsToMemory(container, message) ? this.memoryShortage(segment) : undefined
      if (shortage !== undefined) return this.reply(memoryFullReply(requestId, segment, shortage))
      const answer =
        answerSegmentRequest(this, container, message) ?? answerTableRequest(this, container, message)
      if (answer !== undefined) {
        this.#authorizer?.noteAnswer(message, answer)
        return this.answer(container, answer)
      }
    }
    this.reply(unsupportedReply(requestId, message.kind))
  }

  #acknowledge(): void {
    const sessions = this.#toAcknowledge
    this.#toAcknowledge = []
    for (const session of sessions) session.flush()
  }

  #onRepliesSent(): void {
    if (this.#ending) return this.#connection.end()
    this.#reads.resume()
    this.regulate()
  }

  #onClosed(error: Error | undefined): void {
    this.#closed = true
    this.#deadline?.cancel()
    this.#outbox.close()
    this.#reads.cancel()
    this.#group.unfinished.note(this, 0)
    this.#group.paused.delete(this)
    this.#turn.close()
    this.#appends.close()
    this.#dropTransients()
    const by = error === undefined ? 'client' : 'network'
    this.#group.groupWriters?.closed(this, this.#ending ? 'server' : by)
    this.#group.onClosed(this, error ?? this.#reason)
  }

  /** Somebody may close hundreds of connections at once, each with a thousand of them. */
  #dropTransients(): void {
    if (this.#transients.size === 0) return
    this.countWriters(-WRITERS_PER_TRANSIENT * this.#transients.size)
    const drop = (): void => {
      for (const name of this.#transients) {
        const container = this.store.containerOf(name)
        if (container.failure !== undefined || this.store.closed) continue
        if (container.find(name)?.type === 'transient')
          container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
      }
    }
    const whose = this.#whose
    if (whose === undefined) drop()
    else this.#group.shares.run(whose, drop)
  }
}

const always = (): boolean => true
