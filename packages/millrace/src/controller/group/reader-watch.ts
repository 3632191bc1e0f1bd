/**
 * Removes readers from their groups when their processes are gone, and keeps those that are merely busy. A server sees more than other
 * readers do: each reader writes to the state of its group through a connection, which the system closes when the process dies, and which stays open as
 * long as the process lives, whatever it does.
 *
 * - Its connection was closed, and its process on this machine is gone: the reader is removed.
 * - The client has ended the connection, or the network did, and nothing can be said about the process. A proxy may have done it, and the
 *   client writes through another connection soon: this client's readers at once, one after the other, and Java's when their program asks for
 *   an event, each within a second more than there are readers.
 * - The server has ended the connection, since the client did not take its replies: the program computes, and gets 5 minutes. So does one of
 *   Java's readers after a failure of the network, because Java's write nothing while their program works on an event.
 * - The connection is open, and nothing comes: the program computes. Other readers would take it for dead (client/group/reader/heartbeats.ts), so
 *   this writes a heartbeat for it, for 5 minutes at most, since a process that hangs looks the same. One that was stopped on this machine
 *   gets none, and neither does one whose machine does not answer: the connection of a machine without power stays open for long. Only
 *   Linux tells whether one answers. A proxy answers for the machines behind it.
 * - The group is large: this writes for all of its readers every second, so that their own writes are few. They would be in each other's way,
 *   above all if the readers are far away. There is a limit to these writes (heartbeat-round.ts).
 * - The group has more readers than any real one, or something else in its state, or takes the most memory when there is too little: this
 *   ignores it for 5 minutes. Its readers depend on each other then, as with Pravega's server. So do those of further groups in a scope that
 *   has thousands in use.
 * - One of Java's readers has not written since the server started, or since a group is in use again: it also gets 5 minutes. Only other readers
 *   see whether one of this client's has died then.
 */
import { ByteBudget } from '../../base/byte-budget.ts'
import { ConnectionMemory } from '../../base/sharing/connection-memory.ts'
import { FairShare } from '../../base/fair-share.ts'
import type { Connection, Host, Timer } from '../../base/host.ts'
import { MUTE_MS_MAX, removalOf, SILENT_MS, SMALL_GROUP } from '../../client/group/reader/heartbeats.ts'
import { GroupLog } from '../../client/group/state/log.ts'
import { isMarked, runOf } from '../../client/group/reader/reader-id.ts'
import type { Locations } from '../../client/wire/locations.ts'
import { segmentCalls } from '../../client/wire/segment-client.ts'
import { StorePool } from '../../client/wire/store-pool.ts'
import { type Author, newAuthor } from '../../client/write/conditional-writer.ts'
import { isMillraceError } from '../../client/errors.ts'
import { parseSegmentName } from '../../protocol/names.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { openGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { type GroupReaders, readerOf } from '../../protocol/reader-group/group-readers.ts'
import type { GroupUpdate, OpenUpdate } from '../../protocol/reader-group/group-updates.ts'
import { chosenInRound } from './heartbeat-round.ts'
import { GroupMembers } from './members.ts'

/** By then a process that has lost its connection because it died is seen to be gone. */
const GONE_MS = 500
/** After this time without a heartbeat a reader gets one. Others wait for longer. */
const BUSY_MS = 3000
const ROUND_MS = 1000
/** A group whose state fails so often in a row is ignored. Its clients can make that so for good. */
const FAILURES_MAX = 5
/** So many readers are watched for each connection. */
const READERS_MAX = 1000
/** So many events of one write are looked at, and so many updates. A client writes for one of its readers at a time. */
const UPDATES_MAX = 1000
/** Also those that are ignored, or were left lately. One scope gets a share of them. */
const GROUPS_MAX = 4096
/** For all groups. Beyond it, the largest one of the scope that takes the most is ignored. */
const BYTES_MAX = 32 * 1024 * 1024
const READER_BYTES = 500
/** A connection to the segment store, at both of its ends. */
const ACCESS_BYTES = 16 * 1024
/** For changes of all groups that have been read and not been applied yet. Scopes take turns: a heartbeat has to read its group first. */
const CHANGE_BYTES_MAX = 16 * 1024 * 1024
const EVENT_HEADER_BYTES = 8

/** A connection of a client. */
type Line = Pick<Connection, 'isAnswered'> & { readonly user?: string | undefined }
/** The system of a client that has died ends its connections, as the client would. */
type ClosedBy = 'client' | 'network' | 'server'

/** Events that somebody wants to append to the state of a group. They are only good during the call. */
interface GroupWrite {
  readonly segment: string
  readonly events: readonly Uint8Array[]
  /** They will be refused, because others have written since their author last read the state. */
  readonly isOvertaken: boolean
}

interface Present {
  readonly group: WatchedGroup
  readonly reader: string
  /** The connection through which it has written; undefined once that is closed. */
  line: Line | undefined
  /** When it last wrote, or tried to. */
  spokeMs: number
  /** When it last wrote something that others can read. */
  heardMs: number
  /** When this last wrote for it. */
  helpedMs: number
  /** When it last had its turn for that, also if it has given no sign of life. */
  turnMs: number
  /** When it is taken for dead, if it has no connection until then. */
  lostMs: number
}

interface WatchedGroup {
  readonly segment: string
  readonly scope: string
  readonly readers: Map<string, Present>
  /** Since when it has several readers of this client. Before, they had nobody to write for. */
  sharedMs: number | undefined
  /** Heartbeats are being written. On a disk that hangs they would pile up. */
  isHelped: boolean
  /** When the last checkpoint began, for which others wait for each reader, also one that is alone. */
  checkpointMs: number
  /** Set while the readers in the state of the group are known here. */
  access: Access | undefined
  /** Since when it is watched, or ignored. Without readers it is kept for a while, or its state could be read again and again. */
  sinceMs: number
  isIgnored: boolean
  /** Since its state was last read well. */
  failures: number
  /** Memory that its readers take here. */
  bytes: number
  /** When to look for lost readers, and what cancels that. */
  wakeMs: number
  sleepOn: () => void
}

interface Access {
  readonly pool: StorePool
  readonly roster: GroupMembers
}

export class ReaderWatch {
  readonly #host: Host
  readonly #locations: Locations
  /** By the segment that holds their state. */
  readonly #groups = new Map<string, WatchedGroup>()
  readonly #groupsOfScopes = new FairShare<string>(GROUPS_MAX)
  readonly #lines = new Map<Line, Set<Present>>()
  readonly #memory: ConnectionMemory<WatchedGroup>
  readonly #changes = new ByteBudget({ bytesMax: CHANGE_BYTES_MAX })
  readonly #fewChanges = new ByteBudget({ bytesMax: CHANGE_BYTES_MAX / 4 })
  readonly #timers = new Set<Timer>()
  /** Always the same: no limit of memory refuses the server's writers, and readers can make it open their group again and again. */
  #author: Author | undefined
  #isWaiting = false
  #isClosed = false

  constructor(host: Host, locations: Locations, bytesMax: number = BYTES_MAX) {
    this.#host = host
    this.#locations = locations
    this.#memory = new ConnectionMemory({
      bytesMax,
      userOf: ({ scope }) => scope,
      disconnect: (group) => this.#ignore(group),
    })
  }

  wrote(line: Line, { segment, events, isOvertaken }: GroupWrite): void {
    if (this.#isClosed) return
    try {
      let left = UPDATES_MAX
      for (const update of updatesIn(events)) {
        if (left-- === 0 || this.#groups.get(segment)?.isIgnored === true) return
        const { kind } = update
        const reader = readerOf(update)
        if (kind === 'create-checkpoint') this.#noteCheckpoint(segment)
        if (reader === undefined) continue
        if (kind !== 'remove-reader') this.#hear(line, { segment, reader, isOvertaken })
        else {
          // Whoever removes a reader need not be that reader.
          const present = this.#groups.get(segment)?.readers.get(reader)
          if (present?.line === line) this.#forget(present)
        }
      }
    } catch {
      // Most likely the events are not those of a group: then its readers will say so. Whatever it is, it must not harm anybody else.
      this.#ignore(this.#groups.get(segment))
    }
  }

  #noteCheckpoint(segment: string): void {
    const group = this.#groups.get(segment)
    if (group === undefined) return
    group.checkpointMs = this.#host.clock.monotonicMs()
    this.#lookSoon()
  }

  closed(line: Line, by: ClosedBy): void {
    const ofLine = this.#lines.get(line) ?? new Set()
    this.#lines.delete(line)
    const nowMs = this.#host.clock.monotonicMs()
    for (const present of ofLine) {
      const { reader, group } = present
      const returnMs = SILENT_MS + ROUND_MS * Math.max(ofLine.size, group.readers.size)
      const mayBeSlow = by === 'server' || (by === 'network' && !isMarked(reader))
      present.line = undefined
      this.#giveUntil(present, nowMs + (mayBeSlow ? MUTE_MS_MAX : returnMs))
    }
    if (ofLine.size === 0) return
    this.#after(GONE_MS, () => {
      for (const present of ofLine)
        if (this.#isLost(present) && this.#stateOf(present.reader) === 'gone') this.#giveUntil(present, 0)
    })
  }

  close(): void {
    this.#isClosed = true
    for (const timer of this.#timers) timer.cancel()
    for (const group of this.#groups.values()) this.#leave(group)
    this.#groups.clear()
    this.#lines.clear()
  }

  #hear(
    line: Line,
    { segment, reader, isOvertaken }: Pick<GroupWrite, 'segment' | 'isOvertaken'> & { reader: string },
  ): void {
    const known = this.#groups.get(segment)
    const group = known ?? newGroup(segment, this.#host.clock.monotonicMs())
    if (known === undefined && !this.#groupsOfScopes.mayTakeMore(group.scope)) return
    const before = group.readers.get(reader)
    // One that has come back is another one for whoever wants to remove it.
    const present = before?.line === undefined ? newPresent(group, reader) : before
    const ofLine = this.#lines.get(line) ?? new Set()
    if (!ofLine.has(present) && ofLine.size >= READERS_MAX)
      return before === undefined ? undefined : this.#forget(before)
    if (known === undefined) this.#groupsOfScopes.take(group.scope, 1)
    this.#groups.set(segment, group)
    group.readers.set(reader, present)
    if (present.line !== line && present.line !== undefined) this.#lines.get(present.line)?.delete(present)
    this.#lines.set(line, ofLine.add(present))
    present.line = line
    present.spokeMs = this.#host.clock.monotonicMs()
    if (!isOvertaken) present.heardMs = present.spokeMs
    if (known === undefined) void this.#findSilent(group)
    if (group.readers.size > 1) this.#lookSoon()
    this.#count(group)
  }

  /** Java's readers that have not written since this began to watch the group may be dead. */
  async #findSilent(group: WatchedGroup): Promise<void> {
    const isRead = await this.#update(group, (readers) => {
      const lostMs = this.#host.clock.monotonicMs() + MUTE_MS_MAX
      for (const reader of readers.names) {
        if (isMarked(reader) || group.readers.has(reader)) continue
        const present = newPresent(group, reader)
        group.readers.set(reader, present)
        this.#giveUntil(present, lostMs)
      }
      return []
    })
    if (group.readers.size < 2) this.#leave(group)
    if (!isRead && this.#isWatched(group)) this.#after(ROUND_MS, () => this.#findSilent(group))
  }

  #forget(present: Present): void {
    const { group, reader, line } = present
    group.readers.delete(reader)
    if (line !== undefined) this.#lines.get(line)?.delete(present)
    if (group.readers.size > 0) return this.#count(group)
    this.#leave(group)
    this.#wake(group, group.sinceMs + MUTE_MS_MAX)
  }

  #leave(group: WatchedGroup): void {
    group.access?.pool.close()
    group.access = undefined
    this.#count(group)
  }

  #count(group: WatchedGroup): void {
    const before = group.bytes
    const { readers, access } = group
    group.bytes =
      readers.size * READER_BYTES +
      (access === undefined ? 0 : ACCESS_BYTES + access.roster.size * READER_BYTES)
    this.#memory.add(group, group.bytes - before)
  }

  #ignore(group: WatchedGroup | undefined): void {
    if (group === undefined) return
    group.isIgnored = true
    group.sinceMs = this.#host.clock.monotonicMs()
    for (const present of group.readers.values()) this.#forget(present)
  }

  #isWatched(group: WatchedGroup): boolean {
    return this.#groups.get(group.segment) === group && !group.isIgnored
  }

  #isLost(present: Present): boolean {
    return present.line === undefined && present.group.readers.get(present.reader) === present
  }

  #giveUntil(present: Present, lostMs: number): void {
    present.lostMs = lostMs
    this.#wake(present.group, lostMs)
  }

  /** Has one timer for each group, however many readers that has. */
  #wake(group: WatchedGroup, atMs: number): void {
    if (atMs >= group.wakeMs) return
    group.sleepOn()
    group.wakeMs = atMs
    group.sleepOn = this.#after(atMs - this.#host.clock.monotonicMs(), () => {
      group.wakeMs = Number.POSITIVE_INFINITY
      return this.#removeLost(group)
    })
  }

  /** Removes all readers at once that have not come back. */
  async #removeLost(group: WatchedGroup): Promise<void> {
    const nowMs = this.#host.clock.monotonicMs()
    const lost: Present[] = []
    for (const present of group.readers.values()) {
      if (!this.#isLost(present)) continue
      if (present.lostMs <= nowMs) lost.push(present)
      else this.#wake(group, present.lostMs)
    }
    if (group.readers.size === 0) {
      if (nowMs < group.sinceMs + MUTE_MS_MAX) this.#wake(group, group.sinceMs + MUTE_MS_MAX)
      else if (this.#groups.delete(group.segment)) this.#groupsOfScopes.take(group.scope, -1)
    }
    if (lost.length === 0) return
    const areRemoved = await this.#update(group, (readers) =>
      lost
        .filter((present) => this.#isLost(present) && readers.isOnline(present.reader))
        .map(({ reader }) => removalOf(reader)),
    )
    for (const present of lost) {
      if (!this.#isLost(present)) continue
      if (areRemoved) this.#forget(present)
      else this.#giveUntil(present, this.#host.clock.monotonicMs() + ROUND_MS)
    }
  }

  /** Returns what cancels it. */
  #after(delayMs: number, step: () => unknown): () => void {
    if (this.#isClosed) return () => undefined
    const onTime = (): void => {
      this.#timers.delete(timer)
      step()
    }
    const timer = this.#host.clock.setTimer(Math.max(0, delayMs), onTime, { weak: true })
    this.#timers.add(timer)
    return () => {
      timer.cancel()
      this.#timers.delete(timer)
    }
  }

  #lookSoon(): void {
    if (this.#isWaiting) return
    this.#isWaiting = true
    const look = (): void => {
      this.#isWaiting = false
      const silent = [...this.#groups.values()].flatMap((group) => this.#silentIn(group))
      for (const [group, helped] of Map.groupBy(chosenInRound(silent), (present) => present.group)) {
        group.isHelped = true
        void this.#speakFor(group, helped).finally(() => (group.isHelped = false))
      }
    }
    this.#after(ROUND_MS, look)
  }

  /** Those that need a heartbeat now. Asks for another round as long as somebody waits for heartbeats in the group. */
  #silentIn(group: WatchedGroup): readonly Present[] {
    const ours = [...group.readers.values()].filter(({ reader }) => isMarked(reader))
    const nowMs = this.#host.clock.monotonicMs()
    // Nobody waits for the heartbeats of a reader that is alone, unless there is a checkpoint.
    const isAwaited = ours.length > 1 || ours.some(({ spokeMs }) => spokeMs < group.checkpointMs)
    group.sharedMs = isAwaited ? (group.sharedMs ?? nowMs) : undefined
    if (group.sharedMs === undefined) return []
    this.#lookSoon()
    if (group.isHelped) return []
    const sharedMs = group.sharedMs
    const isLarge = ours.length > SMALL_GROUP
    return ours.filter(({ line, spokeMs, heardMs, helpedMs }) => {
      const isUnheard = isLarge || nowMs - Math.max(heardMs, helpedMs) >= BUSY_MS
      return line !== undefined && isUnheard && nowMs - Math.max(spokeMs, sharedMs) < MUTE_MS_MAX
    })
  }

  /** For all of them at once: each write is in the way of those who want to write themselves. */
  async #speakFor(group: WatchedGroup, silent: readonly Present[]): Promise<void> {
    const nowMs = this.#host.clock.monotonicMs()
    for (const present of silent) present.turnMs = nowMs
    const alive = await Promise.all(silent.map((present) => this.#mayCompute(present)))
    const helped = silent.filter((_, index) => alive[index])
    if (helped.length === 0) return
    for (const present of helped) present.helpedMs = nowMs
    let left: readonly Present[] = []
    await this.#update(group, (readers) => {
      left = helped.filter(({ reader }) => readers.distanceToTail(reader) === undefined)
      // They change nothing: each reader must find its own last heartbeat (`isMember` in client/group/reader/decisions.ts).
      return helped.flatMap(({ reader }) => {
        const distanceMs = readers.distanceToTail(reader)
        if (distanceMs === undefined) return []
        return [{ kind: 'update-distance-to-tail', reader, distanceMs, lastRead: new Map() }]
      })
    })
    for (const present of left) this.#forget(present)
  }

  /** Of a process that is not on this machine, only its system can tell something. */
  async #mayCompute({ reader, line }: Present): Promise<boolean> {
    const state = this.#stateOf(reader)
    return state === undefined ? (await line?.isAnswered()) === true : state === 'living'
  }

  #stateOf(reader: string): ReturnType<Host['processes']['stateOf']> {
    const run = runOf(reader)
    return run === undefined ? undefined : this.#host.processes.stateOf(run)
  }

  /** Resolves with false if the state could not be read or changed. */
  async #update(
    group: WatchedGroup,
    decide: (readers: GroupReaders) => readonly GroupUpdate[],
  ): Promise<boolean> {
    if (!this.#isWatched(group)) return false
    try {
      group.access ??= this.#open(group.segment)
      await group.access.roster.update((readers) => (this.#isWatched(group) ? decide(readers) : []))
      group.failures = 0
      this.#count(group)
      return true
    } catch (error) {
      this.#leave(group)
      const code = isMillraceError(error) ? error.code : undefined
      const isHopeless =
        code !== 'disk-full' && code !== 'group-not-found' && ++group.failures >= FAILURES_MAX
      if (error instanceof ProtocolError || code === 'decode' || isHopeless) this.#ignore(group)
      return code === 'group-not-found'
    }
  }

  #open(segment: string): Access {
    const pool = new StorePool(this.#host)
    const connections = { host: this.#host, locations: this.#locations, pool }
    const { scope, stream } = parseSegmentName(segment)
    const author = (this.#author ??= newAuthor(this.#host))
    const parts = {
      ...connections,
      segments: segmentCalls(connections),
      changes: this.#changes.of(scope),
      fewChanges: this.#fewChanges.of(scope),
      author,
    }
    const log = new GroupLog(parts, { group: `${scope}/${stream}`, segment })
    return { pool, roster: new GroupMembers(this.#host, log) }
  }
}

function newPresent(group: WatchedGroup, reader: string): Present {
  return { group, reader, line: undefined, spokeMs: 0, heardMs: 0, helpedMs: 0, turnMs: 0, lostMs: 0 }
}

function newGroup(segment: string, nowMs: number): WatchedGroup {
  return {
    segment,
    scope: parseSegmentName(segment).scope,
    readers: new Map(),
    sharedMs: undefined,
    isHelped: false,
    checkpointMs: 0,
    access: undefined,
    sinceMs: nowMs,
    isIgnored: false,
    failures: 0,
    bytes: 0,
    wakeMs: Number.POSITIVE_INFINITY,
    sleepOn: () => undefined,
  }
}

function* updatesIn(events: readonly Uint8Array[]): Generator<OpenUpdate> {
  const data = Buffer.concat(events)
  for (let at = 0, left = UPDATES_MAX; left > 0 && at + EVENT_HEADER_BYTES <= data.length; left--) {
    const start = at + EVENT_HEADER_BYTES
    at = start + data.readUInt32BE(at + 4)
    yield* openGroupChange(data.subarray(start, at))
  }
}
