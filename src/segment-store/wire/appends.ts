/**
 * The writers of one connection and their appends. An append is held while the log cannot tell yet whether the disk has
 * space for it, until it is its tenant's turn, or until its topic's leader is ready. The connection then stops reading.
 * While a transaction segment is created, only its writer waits. While appends are validated, the connection reads on, and
 * later appends queue behind them.
 */
import type { Turn } from '../../admission/tenants.ts'
import { Fifo } from '../../base/concurrency/queues.ts'
import { cut, totalLength } from '../../base/parsing/received-bytes.ts'
import type { Era } from '../../protocol/era.ts'
import { isTransactionSegment, userStreamOf } from '../../protocol/names.ts'
import type { InvalidEvent, Validator } from '../../protocol/admin/schemas.ts'
import { isOwnAttribute, READ_ONLY, VALIDATE } from '../../protocol/segment/segment-attributes.ts'
import { readOnlyText } from '../../protocol/segment/segment-copy.ts'
import { type Append, withOwnData } from '../../protocol/wire/append.ts'
import { LONG_MIN, type Long, type Message, NEVER_APPENDED } from '../../protocol/wire/commands.ts'
import { poolingAdvice } from '../../protocol/wire/pooling-advice.ts'
import { isOfLine } from '../state/marks.ts'
import { sourceOfStream } from '../state/read-only.ts'
import { attributeOf, deletedSegment, isFenced, type Segment } from '../state/segment.ts'
import { APPEND_BYTES_MAX, CREATION_BYTES, OPERATION_BYTES, WRITER_SESSION_BYTES } from '../limits.ts'
import type { Container } from '../container/container.ts'
import type { DiskSpace } from '../log/durable-log.ts'
import type { SegmentStore } from '../segment-store.ts'
import type { RefusalCheck, RefusedWriters, WriteRefusal } from './refused-writers.ts'
import {
  codedReply,
  errorMessage,
  fullReply,
  memoryFullReply,
  notCreatedReply,
  refusalReply,
  whyFull,
  wrongHostReply,
} from './replies.ts'
import { hasExpired, restartExpiry } from './confirmation.ts'
import { isFullFor, weightIn } from './disk-full.ts'
import type { Leaders } from './leaders.ts'
import { isExempt, quotaRefusal } from './quotas.ts'
import { bytesOfFirst, validationOf } from './validation.ts'
import type { Visitor } from './authorizer.ts'
import type { ClientConnection } from './client-connection.ts'
import { type SessionAppend, WriterSession } from './writer-session.ts'

/**
 * Decides on an append to the state of a reader group. Only those of Java's client are refused. After `overtaken`, the client reads the state and decides
 * again. `stale` is answered as if the segment were sealed, because the client retries almost all other errors.
 */
export type CheckGroupAppend = (append: SessionAppend, isJava: boolean) => 'overtaken' | 'stale' | undefined

/** With more writers than this, the connection drops those of deleted segments. Each transaction leaves some behind. */
const SESSIONS_MAX_FIRST = 1024

/** Concurrent creations of transaction segments for one connection. */
const CREATIONS_MAX = 32

/**
 * Delay before telling Pravega's Rust client that a writer's segment does not exist. It retries immediately for as long as
 * the writer exists, so a few old transactions would take most of a CPU after a server restart (pravega.md 87).
 */
const MISSING_PAUSE_MS = 1000

/** What the writers of all connections share. */
export interface SharedByWriters {
  /** By segment and writer. When a writer is set up again, its earlier session takes no more appends. */
  readonly writers: Map<string, WriterSession>
  readonly refusedWriters: RefusedWriters
  readonly validator: Validator
  readonly leaders: Leaders
  readonly checkGroupAppend: CheckGroupAppend | undefined
  /** See `SegmentServerOptions`. */
  readonly prepareSegment: (segment: string, write?: { isEvents: boolean; issuer?: string }) => Promise<void>
  /** The era in which `prepareSegment` has last resolved for a segment of a stream. */
  readonly writableEras: WeakMap<Segment, Era>
}

interface CheckedAppend {
  readonly session: WriterSession
  readonly append: SessionAppend
  /** Undefined until the check has ended. Empty if all events are valid. */
  invalid: readonly InvalidEvent[] | undefined
}

export class Appends {
  readonly #connection: ClientConnection
  readonly #shared: SharedByWriters
  readonly #sessions = new Map<string, WriterSession>()
  #sessionsMax = SESSIONS_MAX_FIRST
  /** An append that waits until the log knows whether the disk has space for it, or for its leader. */
  #held: { readonly session: WriterSession; readonly append: SessionAppend } | undefined
  /** An append that waits for its turn. */
  #queued: { readonly turn: Turn; readonly append: SessionAppend } | undefined
  /** Appends that are being validated, and those that arrived after them. */
  #checked = new Fifo<CheckedAppend>()
  /** Ids of writers for which the segment of a transaction is being created. */
  readonly #creating = new Set<string>()
  #awaitLeader = false
  #closed = false

  constructor(connection: ClientConnection, shared: SharedByWriters) {
    this.#connection = connection
    this.#shared = shared
  }

  get isCreating(): boolean {
    return this.#creating.size > 0
  }

  /** Whether further messages of this writer have to wait until its segment is created. */
  isCreatingFor(writerId: string): boolean {
    return this.#creating.has(writerId)
  }

  segmentOf(writerId: string): string | undefined {
    return this.#sessions.get(writerId)?.segment.name
  }

  /** Whether appends must wait for disk space, or for segments to be created. */
  get awaitDisk(): boolean {
    return (
      this.#creating.size >= CREATIONS_MAX ||
      (this.#sessions.size > 0 && this.#connection.store.diskSpace(0) === 'wait') ||
      (this.#held !== undefined && diskSpaceFor(this.#connection.store, this.#held.append) === 'wait')
    )
  }

  get awaitLeader(): boolean {
    return this.#awaitLeader
  }

  get awaitTurn(): boolean {
    return this.#queued !== undefined
  }

  /** Whether the next append is still being validated. */
  get awaitCheck(): boolean {
    return this.#checked.length > 0 && this.#checked.next!.invalid === undefined
  }

  /** Whether the token of a writer has expired, or has lost its right. */
  get needToken(): boolean {
    for (const session of this.#sessions.values()) if (session.access() !== 'granted') return true
    return false
  }

  /** Size of the append that waits. */
  get heldBytes(): number {
    return (this.#held ?? this.#queued)?.append.length ?? 0
  }

  /** Submits the append that has waited. False if there is none. */
  submitHeld(): boolean {
    const held = this.#held
    if (held === undefined) return this.#checked.length > 0 && this.#submitChecked()
    this.#held = undefined
    this.#submit(held.session, held.append)
    return true
  }

  /** Ends all sessions, since the connection is closed. */
  close(): void {
    this.#closed = true
    this.#queued?.turn.end()
    this.#queued = undefined
    this.#held = undefined
    this.#checked = new Fifo()
    for (const session of this.#sessions.values()) this.#forget(session)
  }

  setUp(
    message: Message<'setup-append'>,
    { mayCreate = true, visitor }: { mayCreate?: boolean; visitor?: Visitor | undefined } = {},
  ): void {
    const { requestId, writerId, segment: name } = message
    const container = this.#connection.store.containerOf(name)
    if (this.#connection.refuseIfFailed(container, requestId, name)) return
    // A writer's id is also the id of an attribute, which the writer would control without the right to `update`.
    if (isOwnAttribute(writerId))
      return this.#connection.reply(
        errorMessage(requestId, name, 'This writer id is reserved. Use a random UUID'),
      )
    const doubted = this.#connection.store.mayHaveLostWrites ? this.#doubtedFor(container, name) : undefined
    if (doubted !== undefined) return void this.#createAndSetUp(message, { doubted })
    const earlier = this.#sessions.get(writerId)
    if (earlier !== undefined) this.#forget(earlier)
    const found = container.find(name)
    const last = found === undefined ? container.lastInDeleted(name, writerId) : attributeOf(found, writerId)
    const confirms = last !== undefined && last > (message.settledEventNumber ?? LONG_MIN)
    if (confirms && found !== undefined && isFenced(found))
      return this.#connection.answer(container, wrongHostReply(requestId, name))
    const isTooLate = confirms && hasExpired(container, name)
    const segment = found ?? (last === undefined || isTooLate ? undefined : deletedSegment(name))
    let shortage: string | undefined
    if (found !== undefined) shortage = this.#shortageFor(found, writerId)
    else if (last === undefined) shortage = this.#connection.memoryShortage(name)
    if (shortage !== undefined) {
      if (userStreamOf(name) !== undefined) this.#connection.store.watchFullMemory(name)
      return this.#connection.reply(memoryFullReply(requestId, name, shortage))
    }
    if (found?.sealed === false) {
      const refusal = this.#shared.refusedWriters.refusalOf(
        writerKey({ container, segment: found, writerId }),
      )
      if (refusal !== undefined) return this.#connection.reply(codedReply(requestId, name, refusal))
    }
    if ((segment === undefined || visitor !== undefined) && mayCreate && isTransactionSegment(name))
      return segment === undefined && isFullFor(this.#connection.store.diskSpace(0), weightIn(name, 0))
        ? this.#connection.reply(fullReply(this.#connection.store, requestId, name))
        : void this.#createAndSetUp(message, { visitor })
    if (segment === undefined) {
      // A node may have been replaced without knowing it, and its successor may have created the segment. A write finds out.
      if (this.#connection.store.isNode) container.touch()
      const serverStackTrace = container.remembersDeleted(name) && !isTooLate ? NEVER_APPENDED : ''
      const reply = {
        kind: 'no-such-segment',
        requestId,
        segment: name,
        serverStackTrace,
        offset: -1,
      } as const
      return this.#connection.answer(container, reply, this.#connection.isRust ? MISSING_PAUSE_MS : 0)
    }
    if (confirms && found !== undefined && this.#connection.store.takesSmallChanges && mayExpire(name))
      restartExpiry(container, found)
    this.#begin(message, { container, segment, last, earlier })
  }

  #begin(
    message: Message<'setup-append'>,
    {
      container,
      segment,
      last,
      earlier,
    }: Pick<WriterSession, 'container' | 'segment'> & {
      last: Long | undefined
      earlier: WriterSession | undefined
    },
  ): void {
    const { requestId, writerId, segment: name } = message
    const lastEventNumber = last ?? LONG_MIN
    const access = this.#connection.watchAccess(message.delegationToken, name, 'write')
    const readAccess = this.#connection.watchAccess(message.delegationToken, name, 'read')
    const continues = earlier !== undefined && userStreamOf(earlier.segment.name) === userStreamOf(name)
    const counts = continues ? earlier.counts : undefined
    const options = { writerId, segment, container, lastEventNumber, access, readAccess, counts }
    const session = new WriterSession(this.#connection, options)
    // It has appended before, on another connection, and now resends whatever was not stored.
    if (last !== undefined && earlier === undefined) session.countRetry()
    this.#sessions.set(writerId, session)
    if (this.#sessions.size > this.#sessionsMax) this.#forgetSessions()
    const key = writerKey(session)
    this.#shared.writers.get(key)?.replace()
    this.#shared.writers.set(key, session)
    this.#connection.flow.charge('session', bytesOf(session))
    this.#advise(session)
    const reply = { kind: 'append-setup', requestId, segment: name, writerId, lastEventNumber } as const
    // The answers to the appends of an earlier session must come first.
    if (earlier === undefined && !segment.deleted && container.isDurable(segment))
      this.#connection.reply(reply)
    else this.#connection.answer(container, reply)
  }

  /** Frees the writer's session. The segment still remembers its last event. */
  end(writerId: string): void {
    const session = this.#sessions.get(writerId)
    if (session !== undefined) this.#forget(session)
  }

  /** The segment of a stream that gets this writer's events, if it may have had others at the same offsets before a restore. */
  #doubtedFor(container: Container, name: string): Segment | undefined {
    const { era } = this.#connection.store
    const target = name.split('#transient.')[0]!
    const segment = userStreamOf(target) === undefined ? undefined : container.find(target)
    if (segment?.sealed !== false || segment.attributes.has(READ_ONLY)) return undefined
    // An empty one may come from a scale that has repeated one of the lost history.
    const isNew = segment.length > 0 && isOfLine(segment.marks, 0, era)
    return isNew || this.#shared.writableEras.get(segment) === era ? undefined : segment
  }

  /** Creates the segment of a transaction, which must be the `visitor`'s own, or lets the controller decide whether `doubted` stays open. */
  async #createAndSetUp(
    message: Message<'setup-append'>,
    { doubted, visitor }: { doubted?: Segment; visitor?: Visitor | undefined },
  ): Promise<void> {
    const { requestId, segment, writerId } = message
    const { store, isForeign } = this.#connection
    const { era } = store
    this.#creating.add(writerId)
    this.#connection.charge(CREATION_BYTES)
    try {
      const write = doubted ? { isEvents: !isForeign } : visitor && { isEvents: true, issuer: visitor.issuer }
      await this.#shared.prepareSegment(doubted?.name ?? segment, write)
      if (doubted !== undefined) this.#shared.writableEras.set(doubted, era)
      if (!this.#closed) this.setUp(message, { mayCreate: false })
    } catch (error) {
      const isDenied = (error as { code?: unknown }).code === 'permission-denied'
      const reply = isDenied ? visitor?.refuse() : notCreatedReply(store, error, requestId, segment)
      if (reply !== undefined) this.#connection.reply(reply)
      // The client connects again and repeats its request.
      else this.#connection.fail(error as Error)
    }
    this.#creating.delete(writerId)
    this.#connection.charge(-CREATION_BYTES)
    this.#connection.regulate()
  }

  append({ writerId, requestId, eventNumber, eventCount, expectedOffset, tolerates, data }: Append): void {
    if (eventCount < 1) return this.#connection.fail(new Error(`An append of ${eventCount} events`))
    const session = this.#sessions.get(writerId)
    if (session === undefined)
      return this.#connection.fail(new Error('An append of a writer that was not set up on this connection'))
    if (session.container.failure?.code === 'moved') return session.redirect(requestId)
    const { segment } = session
    const length = totalLength(data)
    if (length > APPEND_BYTES_MAX) {
      const problem = `An append has ${length} bytes, but the limit is ${APPEND_BYTES_MAX}`
      this.#connection.reply(errorMessage(requestId, segment.name, problem))
      return this.#connection.failAfterReply(new Error(problem))
    }
    if (session.isOfGroup) {
      const isOvertaken = expectedOffset >= 0 && expectedOffset !== segment.length
      this.#connection.reportGroupWrite(segment.name, data, { isOvertaken })
    }
    const append: SessionAppend = {
      kind: 'append',
      segment,
      writerId: session.writerId,
      requestId,
      eventNumber,
      eventCount,
      expectedOffset,
      tolerates,
      data,
      length,
    }
    const problem = session.isOfGroup && this.#shared.checkGroupAppend?.(append, this.#connection.isJava)
    if (problem === 'stale')
      session.refuse(append, refusalReply({ code: 'sealed', segment: segment.name }, requestId, eventNumber))
    else this.#validate(session, problem ? { ...append, expectedOffset: Infinity } : append)
  }

  #validate(session: WriterSession, append: SessionAppend): void {
    const { validator } = this.#shared
    // Appends of a sealed segment or an ended session are not stored anyway.
    const check = session.hasEnded || append.segment.sealed ? undefined : validationOf(session.policySegment)
    const isValid = check === undefined || validator.accepts({ ...check, data: append.data })
    if (isValid && this.#checked.length === 0) return this.#schedule(session, append)
    const connection = this.#connection
    const checked: CheckedAppend = { session, append: withOwnData(append), invalid: undefined }
    const bytes = append.length + OPERATION_BYTES
    // A blocked flow submits nothing, so an append that only waits to be submitted must not count towards blocking it.
    const settle = (invalid: readonly InvalidEvent[]): void => {
      checked.invalid = invalid
      connection.flow.charge('session', bytes)
    }
    this.#checked.push(checked)
    if (isValid) return settle([])
    connection.charge(bytes)
    validator.check({ ...check, data: checked.append.data }, 1).then(
      (invalid) => {
        connection.charge(-bytes)
        settle(invalid)
        connection.proceed()
      },
      (error: unknown) => {
        connection.charge(-bytes)
        // The client connects again and resends the append.
        connection.fail(error as Error)
      },
    )
  }

  #submitChecked(): boolean {
    const checked = this.#checked.next!
    const { session, append, invalid } = checked
    if (invalid === undefined) return false
    const { flow, store } = this.#connection
    const [first] = invalid
    if (session.container.failure?.code === 'moved') session.redirect(append.requestId)
    else if (first === undefined) this.#schedule(session, append)
    else {
      const { valid, refusal } = divide(this.#connection, append, first)
      if (valid !== undefined) {
        checked.invalid = [{ ...first, index: 0 }]
        this.#schedule(session, valid)
        return true
      }
      if (this.#refuse(session, append, refusal, whileValidated(session.policySegment, refusal)))
        store.invalidEvents++
    }
    this.#checked.shift()
    flow.charge('session', -append.length - OPERATION_BYTES)
    return true
  }

  #schedule(session: WriterSession, append: SessionAppend): void {
    const { tenants } = this.#connection
    const { segment, length } = append
    if (!tenants.isActive || session.hasEnded || segment.sealed || isExempt(this.#connection, segment.name))
      return this.#submit(session, append)
    const submit = (own: SessionAppend): void => {
      this.#submit(session, own)
      if (turn !== undefined) session.container.whenDurable({ settle: turn.end })
    }
    // It submits even if the connection is blocked: a client that reads no replies must not occupy the log's window.
    const turn = tenants.enter(segment.name, length, () => {
      const queued = this.#queued!
      this.#queued = undefined
      if (session.container.failure?.code === 'moved') {
        session.redirect(queued.append.requestId)
        queued.turn.end()
      } else submit(queued.append)
      // The append has kept its reservation of memory while it waited.
      this.#connection.flow.expect(0)
      this.#connection.regulate()
    })
    this.#advise(session)
    this.#connection.flow.backlog = turn?.backlog
    if (turn?.isWaiting === true) this.#queued = { turn, append: withOwnData(append) }
    else submit(append)
  }

  /** Tells our client which connection to use for the writer. */
  #advise(session: WriterSession): void {
    const { tenants, isJava, isRust } = this.#connection
    const key = isJava || isRust ? undefined : tenants.connectionKeyOf(session.segment.name)
    if (key === undefined || key === session.connectionKey) return
    session.connectionKey = key
    this.#connection.reply(poolingAdvice(session.segment.name, key))
  }

  #submit(session: WriterSession, append: SessionAppend): void {
    const connection = this.#connection
    // The container refuses these itself, and its answer sends the writer on to the successors.
    if (append.segment.sealed || append.segment.deleted) return session.append(append)
    // The container would refuse it too, but in a way that Java's writers miss.
    const readOnly = readOnlyRefusal(session.container, append.segment)
    if (readOnly !== undefined) return void this.#refuse(session, append, readOnly, whileReadOnly(session))
    const diskSpace = diskSpaceFor(connection.store, append)
    const refusal = storageRefusal(connection, append, diskSpace)
    if (refusal !== undefined) {
      if (refusal.code === 'memory-full') connection.store.watchFullMemory(append.segment.name)
      if (refusal.code === 'disk-full') connection.store.watchFullDisk(append.length)
      if (this.#refuse(session, append, refusal, storageCheck(connection, append)))
        connection.store.rejectedAppends++
    } else if (diskSpace !== 'open') this.#held = { session, append: withOwnData(append) }
    else if (session.isOfTopic && !session.hasEnded) this.#submitToLeader(session, append)
    else session.append(append)
  }

  #submitToLeader(session: WriterSession, pieces: SessionAppend): void {
    const leader = this.#shared.leaders.find(pieces.segment)
    if (leader === undefined) return void this.#holdForLeader(session, withOwnData(pieces))
    const append = pieces.data.length === 1 ? pieces : withOwnData(pieces)
    const invalid = leader.check(append.data[0]!)
    if (invalid === undefined) return session.append(append, leader)
    if (invalid === 'unclaimed')
      return void this.#holdForLeader(session, withOwnData(append), { claimsKeys: true })
    const { valid, refusal } = divide(this.#connection, append, invalid)
    if (valid !== undefined) session.append(valid, leader)
    if (this.#refuse(session, append, refusal, always(refusal))) this.#connection.store.invalidEvents++
  }

  async #holdForLeader(
    session: WriterSession,
    append: SessionAppend,
    options?: { claimsKeys: boolean },
  ): Promise<void> {
    const { segment, requestId } = append
    this.#held = { session, append }
    this.#awaitLeader = true
    try {
      const refusal = await this.#shared.leaders.prepare(segment, options)
      if (this.#closed) return
      // Each of these ends the session, which then ignores the append that is held.
      if (session.container.failure?.code === 'moved') session.redirect(requestId)
      else if (refusal === 'retry') session.refuse(append, wrongHostReply(requestId, segment.name))
      else if (refusal?.code === 'read-only') this.#refuse(session, append, refusal, whileReadOnly(session))
      else if (refusal !== undefined) this.#refuse(session, append, refusal, always(refusal))
    } catch (error) {
      // The client connects again and resends the append.
      this.#connection.fail(error as Error)
    }
    this.#awaitLeader = false
    this.#connection.regulate()
  }

  /** The one way to refuse an append with a code and a message. `check` tells later whether the refusal still holds. False if the append is ignored. */
  #refuse(
    session: WriterSession,
    append: SessionAppend,
    refusal: WriteRefusal,
    check: RefusalCheck,
  ): boolean {
    const { requestId, segment, expectedOffset } = append
    // Java's conditional writers do report an error message.
    const missesErrors = this.#connection.isJava && expectedOffset < 0
    if (!missesErrors) return session.refuse(append, codedReply(requestId, segment.name, refusal))
    const isRefused = session.refuse(append, wrongHostReply(requestId, segment.name))
    if (isRefused) this.#shared.refusedWriters.add(writerKey(session), check)
    return isRefused
  }

  /** Why the segment cannot get a new writer, if state memory is full. A plain attribute with the writer's id does not count as one. */
  #shortageFor({ name, writers }: Segment, writerId: string): string | undefined {
    return writers.get(writerId) === undefined ? this.#connection.memoryShortage(name) : undefined
  }

  /** Drops writers whose segment was already deleted at the previous call. The delay lets late appends get a reply. */
  #forgetSessions(): void {
    for (const session of this.#sessions.values()) if (session.markIfDeleted()) this.#forget(session)
    this.#sessionsMax = Math.max(SESSIONS_MAX_FIRST, 2 * this.#sessions.size)
  }

  #forget(session: WriterSession): void {
    session.end()
    this.#sessions.delete(session.writerId)
    this.#connection.flow.charge('session', -bytesOf(session))
    const key = writerKey(session)
    if (this.#shared.writers.get(key) === session) this.#shared.writers.delete(key)
  }
}

/** Includes the segment name, which only the session keeps in memory once the segment is deleted. */
function bytesOf({ segment }: WriterSession): number {
  return WRITER_SESSION_BYTES + 2 * segment.name.length
}

function mayExpire(segment: string): boolean {
  return userStreamOf(segment) !== undefined && !isTransactionSegment(segment)
}

function writerKey({
  container,
  segment,
  writerId,
}: Pick<WriterSession, 'container' | 'segment' | 'writerId'>): string {
  return `${container.id} ${segment.id} ${writerId}`
}

function diskSpaceFor(
  store: SegmentStore,
  { segment, length }: Pick<SessionAppend, 'segment' | 'length'>,
): DiskSpace {
  const diskSpace = store.diskSpace(length)
  if (diskSpace === 'open' || diskSpace === 'wait') return diskSpace
  return isFullFor(diskSpace, weightIn(segment.name, length)) ? diskSpace : 'open'
}

type AppendSize = Pick<SessionAppend, 'segment' | 'writerId' | 'length'>

/** Why there is no room for an append, if there is none. */
function storageRefusal(
  { store, tenants, isInside }: Pick<ClientConnection, 'store' | 'tenants' | 'isInside'>,
  { segment, writerId, length }: AppendSize,
  diskSpace: DiskSpace,
): WriteRefusal | undefined {
  const overQuota = quotaRefusal({ tenants, isInside }, segment, length)
  if (overQuota !== undefined) return overQuota
  // Memory is checked again: thousands of writers may have passed the check at set-up without appending yet.
  const isNew = !isInside && segment.writers.get(writerId) === undefined
  const shortage = isNew ? store.stateMemory.shortage(segment.name) : undefined
  if (shortage !== undefined) return { code: 'memory-full', text: shortage }
  return diskSpace === 'open' || diskSpace === 'wait'
    ? undefined
    : { code: 'disk-full', text: whyFull(store) }
}

/** Copies what it needs, so that it keeps neither the connection nor the data in memory. */
function storageCheck(
  { store, tenants, isInside }: ClientConnection,
  { segment, writerId, length }: AppendSize,
): RefusalCheck {
  const append = { segment, writerId, length }
  return () => storageRefusal({ store, tenants, isInside }, append, diskSpaceFor(store, append))
}

/** Our client learns which event is invalid from the acknowledgement of the `valid` ones before it. Other appends are atomic. */
function divide(
  { isJava, isRust }: ClientConnection,
  append: SessionAppend,
  { index, reason }: InvalidEvent,
): { readonly valid?: SessionAppend; readonly refusal: WriteRefusal } {
  const { eventNumber, eventCount, expectedOffset, data } = append
  if (isJava || isRust || expectedOffset >= 0 || index === undefined || index >= eventCount) {
    const which = index === undefined ? 'An event' : `Event ${index + 1} of ${eventCount}`
    return { refusal: { code: 'invalid-batch', text: `${eventCount === 1 ? 'The event' : which} ${reason}` } }
  }
  const refusal = { code: 'invalid-value', text: `The event ${reason}` } as const
  if (index === 0 || typeof eventNumber !== 'number') return { refusal }
  const length = bytesOfFirst(index, data[0]!)
  const last = eventNumber - eventCount + index
  return {
    refusal,
    valid: { ...append, eventNumber: last, eventCount: index, data: cut(data, 0, length), length },
  }
}

function always(refusal: WriteRefusal): RefusalCheck {
  return () => refusal
}

function whileValidated(segment: Segment, refusal: WriteRefusal): RefusalCheck {
  const before = segment.attributes.get(VALIDATE)
  return () => (segment.attributes.get(VALIDATE) === before ? refusal : undefined)
}

function readOnlyRefusal(container: WriterSession['container'], segment: Segment): WriteRefusal | undefined {
  const source = sourceOfStream(container, segment)
  return source === undefined ? undefined : { code: 'read-only', text: readOnlyText(source) }
}

function whileReadOnly({ container, segment }: WriterSession): RefusalCheck {
  return () => readOnlyRefusal(container, segment)
}
