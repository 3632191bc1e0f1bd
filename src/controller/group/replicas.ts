/**
 * The server's copies of reader group states, shared by the liveness check (reader-watch.ts) and the lag metrics.
 *
 * Any member of a group can write arbitrary bytes to its log. A replica therefore drops a state that is invalid or too
 * large, and has none until the next snapshot in the log.
 */
import { ByteBudget } from '../../base/concurrency/byte-budget.ts'
import type { Host } from '../../base/host.ts'
import { Mutex } from '../../base/concurrency/mutex.ts'
import { Backoff } from '../../base/concurrency/waiting.ts'
import { GroupLog } from '../../client/group/state/log.ts'
import { StuckEvents } from '../../protocol/reader-group/stuck-events.ts'
import type { Locations } from '../../client/wire/locations.ts'
import { segmentCalls } from '../../client/segment-client.ts'
import { StorePool } from '../../client/wire/store-pool.ts'
import { type Author, newAuthor } from '../../client/write/conditional-writer.ts'
import { groupOfSegment } from '../../protocol/names.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { decodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { GroupCheckpoints } from '../../protocol/reader-group/group-checkpoints.ts'
import { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { GroupUpdate } from '../../protocol/reader-group/group-updates.ts'

/** Limits the estimated heap size of one state, and the size of one change in its log. */
const STATE_BYTES_MAX = 4 * 1024 * 1024
const TOTAL_BYTES_MAX = 32 * 1024 * 1024
/** Both ends of a replica's connection to the segment store. */
const CONNECTION_BYTES = 16 * 1024

export class GroupReplicas {
  readonly #host: Host
  readonly #locations: Locations
  readonly #memory: ByteBudget
  /** Changes that have been read but not yet applied. */
  readonly #changes = new ByteBudget({ bytesMax: STATE_BYTES_MAX })
  readonly #open = new Map<string, { replica: GroupReplica; pool: StorePool; references: number }>()
  /** One writer id for all replicas. The store remembers every id, and clients can cause any number of reopens. */
  #author: Author | undefined

  constructor(host: Host, locations: Locations, bytesMax: number = TOTAL_BYTES_MAX) {
    this.#host = host
    this.#locations = locations
    this.#memory = new ByteBudget({ bytesMax })
  }

  /** Returns the replica of the group whose log is `segment`. Pair each call with one `release`. */
  acquire(segment: string): GroupReplica {
    let entry = this.#open.get(segment)
    if (entry === undefined) {
      const pool = new StorePool(this.#host)
      const connections = { host: this.#host, locations: this.#locations, pool }
      this.#author ??= newAuthor(this.#host)
      const author = this.#author
      const parts = { ...connections, segments: segmentCalls(connections), changes: this.#changes, author }
      const log = new GroupLog(parts, { group: groupOfSegment(segment) ?? segment, segment })
      entry = { replica: new GroupReplica(this.#host, log, this.#memory), pool, references: 0 }
      this.#open.set(segment, entry)
    }
    entry.references++
    return entry.replica
  }

  release(segment: string): void {
    const entry = this.#open.get(segment)!
    if (--entry.references > 0) return
    this.#open.delete(segment)
    entry.pool.close()
    entry.replica.close()
  }
}

export class GroupReplica {
  /** It has at most one entry for each reader in the state. */
  readonly stuck: StuckEvents = new StuckEvents()
  readonly #host: Host
  readonly #log: GroupLog
  readonly #memory: ByteBudget
  readonly #mutex = new Mutex()
  /** The log takes one append at a time. */
  readonly #appending = new Mutex()
  #state: GroupState | undefined
  /** Log offset of the next change to apply. */
  #end = 0
  /** Charged to `#memory`. */
  #bytes = 0
  /** Size of the updates since the state was last measured, which bounds its growth. */
  #unmeasuredBytes = 0
  #isClosed = false

  constructor(host: Host, log: GroupLog, memory: ByteBudget) {
    this.#host = host
    this.#log = log
    this.#memory = memory
  }

  /** As of the last fetch. */
  get state(): GroupState | undefined {
    return this.#state
  }

  /** Appends updates that are valid whatever others have written. It does not wait for a fetch. */
  appendAnywhere(updates: readonly GroupUpdate[]): Promise<void> {
    return this.#appending.run(() => this.#log.appendAnywhere({ kind: 'updates', updates }))
  }

  /** Catches up with the log. Rejects with a `ProtocolError` if there is no usable state. */
  fetch(): Promise<GroupState> {
    return this.#mutex.run(() => this.#fetch())
  }

  /** Appends the updates that `decide` returns. Calls it again if another writer appended first. */
  update(decide: (state: GroupState) => readonly GroupUpdate[]): Promise<void> {
    return this.#mutex.run(async () => {
      const backoff = new Backoff(this.#host)
      let state = await this.#fetch()
      for (;;) {
        const updates = decide(state)
        if (updates.length === 0) return
        const end = this.#end
        // The next fetch applies these updates.
        const stored = await this.#appending.run(() => this.#log.append({ kind: 'updates', updates }, end))
        if (stored !== undefined) return
        state = await this.#fetch()
        // The conflicting append is not readable until it is durable.
        if (this.#end === end) await backoff.wait()
      }
    })
  }

  close(): void {
    this.#isClosed = true
    this.#drop()
  }

  async #fetch(): Promise<GroupState> {
    for (let isTruncated = false; ; isTruncated = true) {
      // Each request can wait for a write of the log, so a replica that has a state just reads on.
      const snapshot = this.#state === undefined || isTruncated ? await this.#log.start() : this.#end
      if (snapshot > this.#end || isTruncated) this.#drop()
      if (snapshot > this.#end) this.#end = snapshot
      else if (isTruncated) break
      const outcome = await this.#log.read(this.#end, (payload, { end }) => {
        this.#end = end
        if (!this.#isClosed) this.#apply(payload)
      })
      if (outcome !== 'truncated') break
    }
    if (this.#state !== undefined) return this.#state
    if (this.#isClosed) throw new Error(`The replica of ${this.#log.group} is closed`)
    throw new ProtocolError('malformed', `The state of ${this.#log.group} is missing, invalid or too large`)
  }

  #apply(payload: Buffer): void {
    try {
      const change = decodeGroupChange(payload)
      for (const update of change.kind === 'init' ? [change.init] : change.updates) this.#applyUpdate(update)
      this.#unmeasuredBytes += heapBytesOf(change)
      if (change.kind === 'init' || this.#unmeasuredBytes > this.#bytes / 4) this.#measure()
    } catch {
      // The group's own readers report the invalid change.
      this.#drop()
    }
  }

  /** Leaves out checkpoints. The server does not need them, and each one copies all positions of the group. */
  #applyUpdate(update: GroupUpdate): void {
    if (this.#state === undefined) this.stuck.clear()
    else this.stuck.apply(update, this.#state)
    if (update.kind === 'start') this.#state = new GroupState(update)
    else if (update.kind === 'compact')
      this.#state = new GroupState({ ...update, checkpoints: new GroupCheckpoints().record() })
    else if (update.kind !== 'create-checkpoint') this.#state?.apply(update)
  }

  #measure(): void {
    const state = this.#state
    this.#drop()
    if (state === undefined) return
    const bytes = CONNECTION_BYTES + heapBytesOf(state.compact())
    if (bytes > STATE_BYTES_MAX || !this.#memory.tryAcquire(bytes)) return
    this.#state = state
    this.#bytes = bytes
  }

  #drop(): void {
    this.#memory.release(this.#bytes)
    this.#state = undefined
    this.#bytes = 0
    this.#unmeasuredBytes = 0
  }
}

/** A rough estimate. The serialized size would not do: an empty map takes one byte there and 200 on the heap. */
function heapBytesOf(value: unknown): number {
  if (typeof value === 'string') return 32 + value.length
  // `GroupState` keeps an index entry for each segment id.
  if (typeof value === 'bigint') return 128
  if (typeof value !== 'object' || value === null) return 16
  let bytes = value instanceof Map ? 200 : 16
  if (value instanceof Map) for (const [key, item] of value) bytes += heapBytesOf(key) + heapBytesOf(item)
  else for (const item of Object.values(value)) bytes += heapBytesOf(item)
  return bytes
}
