/**
 * One client connection of the segment store. Requests run in the order of arrival, except that one writer may wait for
 * its segment to be created. A reply is sent when everything that it depends on is durable. A protocol error closes only
 * this connection.
 *
 * The connection stops reading while its flow is blocked, while the client does not read its replies, or while a request
 * waits for disk space or for its tenant's turn.
 */
import type { AdmissionControl } from '../../admission/control.ts'
import { EVERYONE, type Flow, type FlowHandler } from '../../admission/flow.ts'
import type { Tenants } from '../../admission/tenants.ts'
import { type Connection, isSocketFile, showAddress, type Timer } from '../../base/host.ts'
import { MEMORY_CLIENT } from '../../base/memory-network.ts'
import { totalLength } from '../../base/parsing/received-bytes.ts'
import { needsToken, segmentsOf } from '../../protocol/access/rights.ts'
import { OLD_CLIENT } from '../../protocol/controller/store-identity.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { type Append, decodeAppend, plainAppend, withOwnData } from '../../protocol/wire/append.ts'
import { decodeHead, decodeMessage, type WireFrame } from '../../protocol/wire/codec.ts'
import {
  type AnyMessage,
  COMMANDS,
  type Message,
  WIRE_VERSION,
  WIRE_VERSION_OLDEST,
} from '../../protocol/wire/commands.ts'
import { FrameReader } from '../../protocol/wire/frame-reader.ts'
import { encodeHello, eraOfHello, storeIdOfHello } from '../../protocol/wire/hello.ts'
import type { Container } from '../container/container.ts'
import { ITEM_BYTES, OPERATION_BYTES, TRANSIENTS_MAX, WRITER_SESSION_BYTES } from '../limits.ts'
import type { SegmentStore } from '../segment-store.ts'
import { Acknowledgements } from './acknowledgements.ts'
import type { Access, Authorizer } from './authorizer.ts'
import { Appends, type SharedByWriters } from './appends.ts'
import type { ClientConnection } from './client-connection.ts'
import { readOnlyReply } from './copies.ts'
import { commitToTopic } from './leaders.ts'
import { chargeEntries, quotaReply } from './quotas.ts'
import { answerKeyedAppend, type KeyedAppendParts } from './keyed-appends.ts'
import { Outbox } from './outbox.ts'
import { type PausedConnections, KEEP_ALIVE_MS } from './paused-connections.ts'
import { Reads } from './reads.ts'
import {
  corruptionReply,
  errorMessage,
  fullReply,
  itemsOf,
  memoryFullReply,
  payloadOf,
  unsupportedReply,
  wrongHostReply,
} from './replies.ts'
import { addsToMemory, waitsForDiskSpace, isDiskFull, windowsShortage } from './disk-full.ts'
import { answerSegmentRequest, finalAnswer, isDurableAnswer } from './segment-requests.ts'
import { serverOwnedReply } from './server-owned.ts'
import { answerSlowQuery } from './slow-queries.ts'
import { answerTableRequest } from './table-requests.ts'

/** The token of a longer request is checked before the rest is decoded. */
const LARGE_REQUEST_BYTES = 16 * 1024
/** A connection keeps the name of each transient segment for a while. */
const TRANSIENT_BYTES = 2 * WRITER_SESSION_BYTES
/** How long a client may stay without a new token after its login has ended. */
const UNVERIFIED_MS_MAX = 30_000
/** How long a closing connection waits for the client to read its last replies. */
const LAST_REPLIES_MS_MAX = 10_000
const ANSWER_MS = 1000
/** How long a client may read nothing while the `reply` pool is exhausted. */
const UNREAD_MS_MAX = 60_000
/** The version in the hello of Pravega's Rust client. It would mistake a keep-alive for a reply (pravega.md 88). */
const RUST_VERSION = 15

/** What the connections of a server share. */
export interface ConnectionGroup extends SharedByWriters, KeyedAppendParts {
  readonly store: SegmentStore
  readonly admission: AdmissionControl
  readonly paused: PausedConnections
  readonly groupWriters: GroupWriters | undefined
  readonly onClosed: (connection: ServerConnection, reason: Error | undefined) => void
}

/** Observes writes to the state of reader groups. */
export interface GroupWriters {
  wrote(connection: WriterConnection, write: GroupWrite): void
  closed(connection: WriterConnection, by: ClosedBy): void
}

/** A write that has not been accepted or refused yet. */
export interface GroupWrite {
  readonly segment: string
  /** Valid only during the call. */
  readonly events: readonly Uint8Array[]
  /** The write will be refused, because the state has changed since its author read it. */
  readonly isOvertaken: boolean
}

export type WriterConnection = Pick<Connection, 'isAnswered'> & {
  readonly user: string | undefined
  readonly remoteHost: string
  readonly isInside: boolean
}

/** The kernel closes the connections of a process that has died, which counts as `client`. */
export type ClosedBy = 'client' | 'network' | 'server'

export class ServerConnection implements ClientConnection {
  readonly store: SegmentStore
  readonly flow: Flow
  readonly acknowledgements: Acknowledgements = new Acknowledgements((frames) => this.reply(frames))
  readonly #group: ConnectionGroup
  readonly #connection: Connection
  /** Absent for a client inside the process, such as the controller, which has all rights. */
  readonly #authorizer: Authorizer | undefined
  readonly #frames = new FrameReader({ beforeHello: true })
  readonly #outbox: Outbox
  readonly #reads: Reads
  readonly #appends: Appends
  /** Segments that are deleted when the connection is closed. */
  readonly #transients = new Set<string>()
  /** A message that waits for disk space, or for its writer's segment to be created. It is handled next. */
  #held: { readonly message: () => AnyMessage | Append; readonly mustWait: () => boolean } | undefined
  /** The length of the latest request. */
  #requestBytes = 0
  /** Input that is charged to the `session` pool. */
  #bufferedBytes = 0
  /** When the request that is arriving began, or when the last keep-alive was sent since. */
  #receivingSinceMs: number | undefined
  #receivedMs = 0
  /** Whether only our client can reach the store this way. Over the network, it identifies itself in its hello. */
  readonly #isOurs: boolean
  #isGreeted = false
  #isRust = false
  #wantsStoreId = false
  /** Only the clients of format 10 have an era in their hello. They have other stored names, and their mirrors would misread order logs. */
  #isOfFormat10 = false
  #closed = false
  /** Set when the connection will close after its last replies. Further requests are ignored. */
  #ending = false
  #reason: Error | undefined
  #unverifiedSinceMs: number | undefined
  #lastRepliesTimer: Timer | undefined

  constructor(
    group: ConnectionGroup,
    connection: Connection,
    authorizer?: Authorizer,
    {
      isFrontend = false,
      isLocal = false,
    }: { isFrontend?: boolean | undefined; isLocal?: boolean | undefined } = {},
  ) {
    this.#isOurs = authorizer === undefined || isFrontend || isLocal
    this.#group = group
    this.#authorizer = authorizer
    this.store = group.store
    this.#reads = new Reads(this)
    this.#appends = new Appends(this, group)
    this.#connection = connection
    const handler: FlowHandler = {
      resume: () => this.#handleFrames(),
      evict: (reason) => this.fail(reason),
      isWaitingForServer: () => this.#waitsForDisk,
    }
    this.flow =
      this.isInside || isFrontend ? group.admission.openSystem(handler) : group.admission.open(handler)
    this.#outbox = new Outbox({
      clock: this.store.host.clock,
      socket: connection,
      count: (bytes) => this.flow.charge('session', bytes),
      onCongested: () => this.regulate(),
      onFree: () => this.#onRepliesSent(),
      onFailure: (error) => this.fail(error),
    })
    connection.setKeepsAlive(false)
    connection.start({
      data: (chunk) => this.#onData(chunk),
      drain: () => this.#outbox.drain(),
      closed: (error) => this.#onClosed(error),
    })
  }

  get remote(): string {
    return showAddress(this.#connection.remote)
  }

  get remoteHost(): string {
    const { remote } = this.#connection
    return isSocketFile(remote) || remote.host === MEMORY_CLIENT ? 'localhost' : remote.host
  }

  get receivedMs(): number {
    return this.#receivedMs
  }

  get pendingReads(): number {
    return this.#reads.pending
  }

  /** Whether the client's machine is reachable. On a slow link bytes are always unacknowledged, so recent input counts too. */
  async isAnswered(): Promise<boolean> {
    const silentMs = this.store.host.clock.monotonicMs() - this.#receivedMs
    return silentMs < ANSWER_MS || (await this.#connection.isAnswered())
  }

  /**
   * Closes the connection if a writer or a read relies on an expired token, or a writer on a revoked right. The client reconnects with a new
   * token. A principal whose login has ended must present one soon, or it would keep its share of the connections.
   */
  checkToken(changed: ReadonlySet<string>): void {
    if (this.#ending || this.#authorizer === undefined) return
    if (this.#appends.needToken || !this.#reads.review()) return this.dismiss()
    if (!this.#authorizer.isUnverified) this.#unverifiedSinceMs = undefined
    this.#authorizer.review(changed)
    if (!this.#authorizer.isUnverified) return
    const nowMs = this.store.host.clock.monotonicMs()
    this.#unverifiedSinceMs ??= nowMs
    if (nowMs - this.#unverifiedSinceMs >= UNVERIFIED_MS_MAX) this.dismiss()
  }

  /** Closes the connection once all replies are handed to the socket, or after a timeout. */
  close(): void {
    this.#ending = true
    if (this.#outbox.isEmpty) this.#connection.end()
    else this.#destroySoon()
  }

  /** Like `close`, but the client cannot keep the connection by leaving the socket's buffer unread. */
  dismiss(): void {
    this.close()
    this.#destroySoon()
  }

  #destroySoon(): void {
    if (this.#closed) return
    const destroy = (): void => this.#connection.destroy(this.#reason)
    this.#lastRepliesTimer ??= this.store.host.clock.setTimer(LAST_REPLIES_MS_MAX, destroy, { weak: true })
  }

  watchAccess(token: string, segment: string, use: 'read' | 'write'): () => Access {
    return this.#authorizer?.watchAccess(token, segment, use) ?? always
  }

  get isRust(): boolean {
    return this.#isRust
  }

  get tenants(): Tenants {
    return this.#group.admission.tenants
  }

  get isJava(): boolean {
    return this.isForeign && !this.#isRust
  }

  get isForeign(): boolean {
    return !this.#isOurs && !this.#wantsStoreId
  }

  get user(): string | undefined {
    return this.#authorizer?.user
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
    const bytes = this.#requestBytes + OPERATION_BYTES + itemsOf(message) * ITEM_BYTES + payloadOf(message)
    this.charge(bytes)
    container.whenDurable({
      settle: (failure) => {
        // Released before any pause, because other clients may be waiting for the memory.
        this.charge(-bytes)
        if (failure !== undefined) this.fail(failure)
        else if (pauseMs === 0) this.reply(message)
        else this.replyLater(message, pauseMs)
      },
    })
  }

  reportGroupWrite(segment: string, events: readonly Uint8Array[], outcome: { isOvertaken: boolean }): void {
    this.#group.groupWriters?.wrote(this, { segment, events, ...outcome })
  }

  trackTransient(name: string): boolean {
    // Most earlier ones are merged by now. Checking two of them for each new one keeps the set small.
    let checks = 2
    for (const earlier of this.#transients) {
      if (checks-- === 0) break
      this.#transients.delete(earlier)
      if (this.store.containerOf(earlier).find(earlier) !== undefined) this.#transients.add(earlier)
      else this.flow.charge('session', -TRANSIENT_BYTES)
    }
    if (this.#transients.size >= TRANSIENTS_MAX) return false
    if (this.#transients.has(name)) return true
    this.#transients.add(name)
    this.flow.charge('session', TRANSIENT_BYTES)
    return true
  }

  charge(bytes: number): void {
    this.flow.charge('inFlight', bytes)
    // Bytes that became durable can also change the answer of `diskSpace`.
    if (bytes < 0) this.#group.paused.regulateSoon()
  }

  fail(error: Error): void {
    if (this.#closed) return
    this.#ending = true
    // Frees the replies now: many more requests may be handled before the `closed` event.
    this.#outbox.close()
    this.#connection.destroy(error)
  }

  failAfterReply(error: Error): void {
    this.#reason ??= error
    this.dismiss()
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
    // Deferred, because this can be called while a container is completing requests.
    void Promise.resolve().then(() => this.#handleFrames())
  }

  proceed(): void {
    if (!this.#closed) this.#handleFrames()
  }

  /** On a slow link, the client's own keep-alives are stuck behind its large request. */
  #keepAliveWhile(isReceiving: boolean): void {
    if (!isReceiving) {
      this.#receivingSinceMs = undefined
      return
    }
    const nowMs = this.store.host.clock.monotonicMs()
    this.#receivingSinceMs ??= nowMs
    if (nowMs - this.#receivingSinceMs < KEEP_ALIVE_MS) return
    this.#receivingSinceMs = nowMs
    this.sendKeepAlive()
  }

  sendKeepAlive(): void {
    const isHoarding = this.#outbox.unreadMs() >= UNREAD_MS_MAX && !this.flow.hasCapacity('reply')
    if (isHoarding)
      this.fail(
        new Error(
          `Slow consumer: it has read no reply for ${UNREAD_MS_MAX / 1000} s, and reply memory is exhausted`,
        ),
      )
    else if (this.#isGreeted && !this.#isRust && !this.congested) this.reply({ kind: 'keep-alive' })
  }

  get #mustWait(): boolean {
    return this.flow.isBlocked || this.congested || this.#waitsForDisk
  }

  get #waitsForDisk(): boolean {
    return (
      this.#held?.mustWait() === true ||
      this.#appends.awaitDisk ||
      this.#appends.awaitTurn ||
      this.#appends.awaitLeader ||
      this.#reads.areMany ||
      this.store.isStalled
    )
  }

  #onData(chunk: Buffer): void {
    this.#receivedMs = this.store.host.clock.monotonicMs()
    if (this.#ending) return
    if (!this.isInside) this.store.outages.noteClient()
    try {
      this.#frames.push(chunk)
    } catch (error) {
      return this.#protocolFailed(error)
    }
    this.#handleFrames()
  }

  /** Handles the frames that have arrived, until the connection has to wait. */
  #handleFrames(): void {
    const frames = this.#frames
    try {
      this.flow.run(this.#handleNext)
    } catch (error) {
      this.#protocolFailed(error)
    }
    frames.keep()
    // Frees the input now: thousands of other sockets may be read before the `closed` event.
    if (this.#ending) frames.discard()
    const { bufferedBytes, missingBytes } = frames
    if (missingBytes > 0 && !this.#ending) this.flow.expect(bufferedBytes + missingBytes, bufferedBytes)
    const chargedBefore = this.#bufferedBytes
    this.#bufferedBytes = Math.max(0, bufferedBytes + this.#heldBytes - this.flow.reservedBytes)
    this.flow.charge('session', this.#bufferedBytes - chargedBefore)
    this.#keepAliveWhile(missingBytes > 0)
    this.regulate()
  }

  /** Returns false if there is nothing to handle now. */
  readonly #handleNext = (): boolean => {
    if (this.#closed || this.#ending || this.#mustWait) return false
    if (!this.#appends.submitHeld()) {
      const message = this.#held?.message() ?? this.#nextMessage()
      if (message === undefined) return false
      this.#held = undefined
      this.#handle(message)
    }
    // A request that is held keeps its reservation.
    if (this.#heldBytes === 0) this.flow.expect(0)
    return true
  }

  get #heldBytes(): number {
    return this.#held === undefined ? this.#appends.heldBytes : this.#requestBytes
  }

  #nextMessage(): AnyMessage | Append | undefined {
    const plain = this.#frames.nextInPlace(COMMANDS['append-block-end'].id, plainAppend)
    if (plain === undefined) return this.#decodeNext()
    this.#requestBytes = totalLength(plain.data)
    return plain
  }

  #decodeNext(): AnyMessage | Append | undefined {
    const frame = this.#frames.next()
    if (frame === undefined) return undefined
    this.#requestBytes = totalLength(frame.payload) + totalLength(frame.block ?? [])
    const append = decodeAppend(frame)
    if (append !== undefined) return append
    if (frame.kind === 'hello') this.#wantsStoreId = storeIdOfHello(frame) !== undefined
    if (frame.kind === 'hello') this.#isOfFormat10 = eraOfHello(frame) !== undefined
    const refused = this.#refusedHead(frame)
    if (refused !== undefined) return refused
    const { kind } = frame
    const requested = { bytes: this.#requestBytes, from: this.#from }
    const mustWait = (): boolean => waitsForDiskSpace(this.store, kind, requested)
    const waits = mustWait()
    if (!waits && this.store.moving.size === 0) return decodeMessage(frame)
    const own = { ...frame, payload: [Buffer.concat(frame.payload)] }
    if (!waits) return decodeMessage(own)
    // Held in encoded form: decoded, it can take ten times the memory.
    this.#held = { message: () => decodeMessage(own), mustWait }
    return undefined
  }

  /** The leading fields of a large request that will be refused. This spares decoding thousands of entries for an anonymous client. */
  #refusedHead(frame: WireFrame): AnyMessage | undefined {
    if (this.#authorizer === undefined || this.#requestBytes <= LARGE_REQUEST_BYTES) return undefined
    const head = decodeHead(frame)
    const { isAnonymous } = this.#authorizer
    if (head === undefined && isAnonymous)
      throw new ProtocolError('malformed', `${frame.kind} is not a request`)
    // A batch merge has its token after the segment names, so only authenticated clients may send a large one.
    const isWhole = frame.kind !== 'merge-segments-batch'
    return head !== undefined && (isWhole || isAnonymous) && !this.#authorizer.admits(head) ? head : undefined
  }

  #protocolFailed(error: unknown): void {
    if (!(error instanceof ProtocolError)) throw error
    this.fail(error)
  }

  #handle(message: AnyMessage | Append): void {
    if (this.#closed || this.#ending) return
    if (message.kind === 'append' && !this.#appends.isCreating && this.store.moving.size === 0)
      return this.#appends.append(message)
    if ('writerId' in message && this.#appends.isCreatingFor(message.writerId)) {
      const { writerId } = message
      const own = message.kind === 'append' ? withOwnData(message) : message
      this.#held = { message: () => own, mustWait: () => this.#appends.isCreatingFor(writerId) }
      return
    }
    // The answer to a set-up must cover the writer's earlier appends.
    if (message.kind === 'setup-append' && this.#appends.awaitCheck) {
      this.#held = { message: () => message, mustWait: () => this.#appends.awaitCheck }
      return
    }
    if (this.store.moving.size > 0 && this.#holdIfMoving(message)) return
    if (message.kind === 'append') return this.#appends.append(message)
    if (this.#isOfFormat10 && 'requestId' in message)
      return this.reply(errorMessage(message.requestId, '', OLD_CLIENT))
    const refusal = this.#authorizer?.refusalOf(message)
    if (this.flow.isAnonymous && this.#authorizer?.isAnonymous === false) {
      const tooMany = this.flow.assign(this.user ?? EVERYONE)
      if (tooMany !== undefined) return this.fail(tooMany)
    }
    if (refusal !== undefined) return this.reply(refusal)
    switch (message.kind) {
      case 'hello':
        return this.#hello(message)
      case 'keep-alive':
        return this.reply(message)
      case 'setup-append':
        return this.#appends.setUp(message, { visitor: this.#authorizer?.visitorOf(message) })
      case 'keyed-append':
        return void answerKeyedAppend(this, this.#group, message)
      case 'end-append':
        return this.#appends.end(message.writerId)
      case 'read-segment':
      case 'read-records':
        return this.#reads.read(message)
      default:
        return this.#request(message)
    }
  }

  /** Each refusal makes a Java client pause ten times longer, so a request waits until its container has arrived or left. */
  #holdIfMoving(message: AnyMessage | Append): boolean {
    const { store } = this
    const [segment] =
      message.kind === 'append'
        ? [this.#appends.segmentOf(message.writerId)]
        : needsToken(message)
          ? segmentsOf(message)
          : []
    const id = segment === undefined ? -1 : store.containerOf(segment).id
    if (!store.moving.has(id)) return false
    const own = message.kind === 'append' ? withOwnData(message) : message
    this.#held = { message: () => own, mustWait: () => store.moving.has(id) }
    return true
  }

  #hello(message: Message<'hello'>): void {
    this.#isGreeted = true
    this.#isRust = message.highVersion === RUST_VERSION
    const storeId = this.#wantsStoreId || this.#isOurs ? this.store.publicId : undefined
    this.reply(encodeHello(storeId, this.store.era))
    if (message.lowVersion <= WIRE_VERSION && message.highVersion >= WIRE_VERSION_OLDEST) return
    this.#connection.end()
  }

  /** See `StateMemory`. The controller does its own check, and must be able to finish what it has started. */
  memoryShortage(segment: string): string | undefined {
    return this.isInside ? undefined : this.store.stateMemory.shortage(segment)
  }

  refuseIfFailed(container: Container, requestId: string, segment: string): boolean {
    const { failure } = container
    if (failure === undefined) return false
    if (failure.code === 'damaged')
      this.reply(corruptionReply(failure, requestId, segment, container.intactPart(segment)))
    else if (failure.code === 'moved') this.reply(wrongHostReply(requestId, segment))
    else this.fail(failure)
    return true
  }

  get #from(): 'inside' | 'outside' {
    return this.isInside ? 'inside' : 'outside'
  }

  #request(message: AnyMessage): void {
    if (!('requestId' in message)) return this.fail(new Error(`${message.kind} is not a request`))
    const { requestId } = message
    // A client may send a reply as if it were a request. That names a segment too, but was not authorized.
    const [segment] = needsToken(message) ? segmentsOf(message) : []
    if (segment !== undefined) {
      const container = this.store.containerOf(segment)
      const final = finalAnswer(this, container, message)
      if (final !== undefined) return this.reply(final)
      if (this.refuseIfFailed(container, requestId, segment)) return
      const forbidden = this.isInside
        ? undefined
        : (readOnlyReply(container, message) ?? serverOwnedReply(container, message))
      const refusal = forbidden ?? quotaReply(this, container, message)
      if (refusal !== undefined) return this.reply(refusal)
      if (isDiskFull(this.store, message, { bytes: this.#requestBytes, from: this.#from }))
        return this.reply(fullReply(this.store, requestId, segment))
      const shortage = addsToMemory(container, message)
        ? (windowsShortage(this.store, container, message) ?? this.memoryShortage(segment))
        : undefined
      if (shortage !== undefined) return this.reply(memoryFullReply(requestId, segment, shortage))
      if (
        message.kind === 'merge-segments-batch' &&
        commitToTopic(this, this.#group.leaders, container, message)
      )
        return
      if (message.kind === 'get-segment-attribute' && answerSlowQuery(this, container, message)) return
      const answer =
        answerSegmentRequest(this, container, message) ?? answerTableRequest(this, container, message)
      if (answer !== undefined) {
        this.#authorizer?.auditChange(message, answer)
        const pauseMs = chargeEntries(this, message, answer)
        if (pauseMs === 0 && isDurableAnswer(container, message, answer)) return this.reply(answer)
        return this.answer(container, answer, pauseMs)
      }
    }
    this.reply(unsupportedReply(requestId, message.kind))
  }

  #onRepliesSent(): void {
    if (this.#ending) return this.#connection.end()
    this.#reads.resume()
    this.regulate()
  }

  #onClosed(error: Error | undefined): void {
    this.#closed = true
    this.#lastRepliesTimer?.cancel()
    this.flow.close()
    this.#outbox.close()
    this.#reads.cancel()
    this.#group.paused.delete(this)
    this.#appends.close()
    this.#dropTransients()
    const by = error === undefined ? 'client' : 'network'
    this.#group.groupWriters?.closed(this, this.#ending ? 'server' : by)
    this.#group.onClosed(this, error ?? this.#reason)
  }

  #dropTransients(): void {
    for (const name of this.#transients) {
      const container = this.store.containerOf(name)
      if (container.failure !== undefined || this.store.closed) continue
      if (container.find(name)?.type === 'transient')
        container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
    }
  }
}

const always = (): Access => 'granted'
