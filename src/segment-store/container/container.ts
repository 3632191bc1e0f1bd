/**
 * One container: the state of its segments, their bytes, and its frames in the log. Requests are decided synchronously,
 * in arrival order, and logged. Their responses wait, in the same order, until everything they depend on is fsynced. So
 * no acknowledgement, error or query result reveals state that a crash could roll back.
 *
 * Invariants:
 * 1. Frames become durable in operation order, and responses are sent in request order.
 * 2. Readers see only bytes below `durableLength`.
 * 3. Bytes stay readable until the operation that deletes them is durable.
 * 4. A failed container rejects all requests. A quarantined one still serves reads of what was durable.
 */
import { assert } from '../../base/assert.ts'
import { Fifo } from '../../base/concurrency/queues.ts'
import { type Era, NO_ERA } from '../../protocol/era.ts'
import type { Long } from '../../protocol/wire/commands.ts'
import type { IntactPart } from '../../protocol/wire/coded-message.ts'
import { type Background, runInline, type WorkKind } from '../background.ts'
import type { BlockCache } from './block-cache.ts'
import { decodeInSteps, encodedBytes, encodeState } from './checkpoint.ts'
import type { TopicHooks } from './computed.ts'
import { FrameBuilder, readFrame, replayFrame, rangeOfMove } from './frame.ts'
import { type ReadMove, readMoves } from './moves.ts'
import { OwnTable, TIME_TABLE } from './own-table.ts'
import { type ArchivedPiece, ContainerReader, type ReadAnswer, type ReadRequest } from './reader.ts'
import { TailReads } from './tail-reads.ts'
import type { Chunk } from '../state/chunks.ts'
import { ContainerState } from '../state/state.ts'
import { accept, type Outcome, type Refusal, type Request } from '../state/requests.ts'
import { type Release, rangesOfReleases } from '../state/merged-runs.ts'
import { isComputed, type Segment } from '../state/segment.ts'
import type { ExtentRange } from './extent.ts'
import { Extents } from './extents.ts'
import {
  LINKED_PER_CHECKPOINT,
  MERGE_COPY_BYTES_MAX,
  MERGE_COPY_FRAMES_MAX,
  OPERATION_BYTES,
  RANGES_PER_RELEASE,
  RELEASED_PER_STEP,
} from '../limits.ts'
import {
  type Block,
  type ContainerLog,
  type ContainerRecovery,
  type DurableLog,
  type FileNumber,
  type Frame,
  type FrameSource,
  LogError,
  type RecoveredFrame,
} from '../log/durable-log.ts'
import { isUrgent, PendingChanges, type Revealed } from './pending.ts'
import { deletesTableData } from '../state/deletions.ts'
import type { SegmentLoads } from '../load/segment-loads.ts'
import { OutageHistory } from '../outages/history.ts'
import type { Outages } from '../outages/outages.ts'
import { markAfter } from '../state/marks.ts'
import type { StateMemory } from '../state/state-memory.ts'
import type { StoredTime, StoreTime } from '../store-time.ts'
import type { Merge, Move, Operation } from '../state/operation.ts'

/** Notified once every operation accepted before it started waiting is durable. */
export interface Waiting {
  /** `failure` is set if the operations never will be durable. */
  settle(failure: LogError | undefined): void
}

const TIME_KEY = Buffer.from('time')
/** The mark for erasure. Its value is the store time of the oldest deletion that may not be erased. */
const ERASURE_KEY = Buffer.from('erase')

export function markedMsOf(state: ContainerState): number | undefined {
  const value = state.find(TIME_TABLE)?.table?.get(ERASURE_KEY)?.value
  return value && Number(value.toString())
}

type CheckpointInProgress = ReturnType<ContainerLog['beginCheckpoint']>

/** A read of stored bytes that failed because they are corrupt or lost. */
export interface CorruptRead {
  readonly error: LogError
  /** Absent if compaction made the read. */
  readonly at?: { readonly segment: string; readonly offset: number }
}

/** `persists` repeats the read without reporting it, and resolves with whether it still finds corruption. */
export type OnCorruptRead = (read: CorruptRead, persists: () => Promise<boolean>) => void

/** See `Archive`. */
export interface ContainerArchive {
  read(
    container: Container,
    segment: Segment,
    offset: number,
    options: { readsAhead: boolean },
  ): Promise<ArchivedPiece>
  /** The segment has new durable bytes, or is sealed or deleted. */
  onChanged(container: Container, segment: Segment): void
  /** The operation that dropped these chunks is durable. */
  onDropped(container: Container, segment: Segment, chunks: Iterable<Chunk>): void
}

export interface ContainerOptions {
  readonly id: number
  readonly time: StoreTime
  readonly outages?: Outages
  readonly cache: BlockCache
  /** Memory held by operations that are not yet durable, summed over all containers. */
  readonly inFlight: { bytes: number }
  /** The era of new bytes, for all containers. */
  readonly marking?: { readonly era: Era }
  /** Called when `inFlight` has decreased. */
  readonly onMemoryReleased?: () => void
  /** Accounts for the memory of the state, summed over all containers. */
  readonly stateMemory?: StateMemory
  /** Measures appends and merges as they are accepted. */
  readonly loads?: SegmentLoads
  /** Called when an internal error has stopped the container. */
  readonly onBroken?: (error: LogError) => void
  readonly onCorruptRead?: OnCorruptRead | undefined
  /** Called after a checkpoint, which may have freed log files. */
  readonly onCheckpoint?: () => void
  /** Called when a deletion or truncation is durable. Compaction may then free files, or a checkpoint may shrink. */
  readonly onReleased?: () => void
  /** Called when the mark for erasure was set. */
  readonly onMarked?: () => void
  readonly topics?: () => TopicHooks | undefined
  /** Merges copy segments up to this size instead of linking them. */
  readonly mergeCopyBytesMax?: number | undefined
  /** Whether the log is guaranteed to have space for `bytes` more. */
  readonly hasSpace?: (bytes: number) => boolean
  /** Runs long work in time slices, so that requests are served in between. */
  readonly background?: Background
  /** Calls back in the next event loop iteration. */
  readonly defer?: (callback: () => void) => void
}

export class Container implements FrameSource {
  readonly id: number
  readonly time: StoreTime
  readonly outages: OutageHistory
  /** Set before the first request, if the store has an archive. */
  archive: ContainerArchive | undefined
  /** The deletions for which the other containers may have no mark yet. A node of a cluster counts them down. */
  localDeletions = 0
  readonly #cache: BlockCache
  readonly #inFlight: { bytes: number }
  readonly #marking: { readonly era: Era }
  readonly #onMemoryReleased: () => void
  readonly #onBroken: (error: LogError) => void
  readonly #onCorruptRead: ContainerOptions['onCorruptRead']
  readonly #topics: ContainerOptions['topics']
  readonly #loads: SegmentLoads | undefined
  readonly #onCheckpoint: () => void
  readonly #onReleased: () => void
  readonly #onMarked: ContainerOptions['onMarked']
  readonly #mergeCopyBytesMax: number
  readonly #hasSpace: (bytes: number) => boolean
  readonly #background: Background
  readonly #state: ContainerState
  readonly #own: OwnTable
  readonly #extents: Extents
  readonly #reader: ContainerReader
  readonly #tailReads: TailReads
  #log: ContainerLog | undefined
  #blocks: Pick<DurableLog, 'read' | 'sweep'> | undefined
  #failure: LogError | undefined
  /** Numbers of the last accepted and the last durable operation. Operations are numbered from 1. */
  #accepted = 0
  #durable = 0
  #checkpointing = false
  #isHandedOver = false
  /** Runs linked by merges since the last checkpoint began. Recovery would have to link them again. */
  #linked = 0
  /** Size of the state as of the last durable frame. */
  #stateBytesBefore = Number.POSITIVE_INFINITY
  /** The last time record that was stored. */
  #timeRecord: Buffer | undefined
  /** Counts the calls of `markForErasure`. */
  #deletions = 0
  /** Frames that the log has not taken yet. */
  readonly #frames: FrameBuilder[] = []
  readonly #pending = new PendingChanges()
  /** Set during `inOneFrame`. */
  #sharedFrame: FrameBuilder | undefined
  readonly #waiting = new Fifo<{ readonly operation: number; readonly waiter: Waiting }>()

  constructor(options: ContainerOptions) {
    this.id = options.id
    this.time = options.time
    this.#state = new ContainerState(options.stateMemory)
    this.#own = new OwnTable(this.#state, (request) => this.submit(request))
    this.outages = new OutageHistory(options.outages, this.#own)
    this.#cache = options.cache
    this.#inFlight = options.inFlight
    this.#marking = options.marking ?? { era: NO_ERA }
    this.#topics = options.topics
    this.#loads = options.loads
    this.#onCorruptRead = options.onCorruptRead
    this.#onBroken = options.onBroken ?? ((): void => undefined)
    this.#onMemoryReleased = options.onMemoryReleased ?? ((): void => undefined)
    this.#onCheckpoint = options.onCheckpoint ?? ((): void => undefined)
    this.#onReleased = options.onReleased ?? ((): void => undefined)
    this.#onMarked = options.onMarked
    this.#mergeCopyBytesMax = options.mergeCopyBytesMax ?? MERGE_COPY_BYTES_MAX
    this.#hasSpace = options.hasSpace ?? ((): boolean => true)
    this.#background = options.background ?? runInline
    this.#extents = new Extents((file) => this.#log?.unpin(file))
    const defer = options.defer ?? ((next): void => next())
    this.#tailReads = new TailReads(defer)
    this.#reader = new ContainerReader({
      defer,
      container: this.id,
      cache: this.#cache,
      extents: this.#extents,
      tailReads: this.#tailReads,
      readBlock: (address) => this.#blocks!.read(this.id, address),
      sweep: (range, sink) => this.#blocks!.sweep(this.id, range, sink),
      readArchived: (segment, offset, how) => this.archive!.read(this, segment, offset, how),
      decode: (read) => options.topics!()!.decode(read),
      failure: () => this.#failure,
    })
  }

  get failure(): LogError | undefined {
    return this.#failure
  }

  /** Excludes the internal time table. */
  get segmentCount(): number {
    return this.#state.size - (this.#state.find(TIME_TABLE) === undefined ? 0 : 1)
  }

  /** A quarantined container opens read-only. */
  open(log: Pick<DurableLog, 'openContainer' | 'read' | 'sweep'>): void {
    this.#blocks = log
    if (this.#failure !== undefined) return
    try {
      this.#log = log.openContainer(this.id, this)
    } catch (error) {
      // The log refuses a container without frames if lost frames may have been its own.
      if (!(error instanceof LogError) || error.code !== 'damaged') throw error
      this.fail(error)
    }
  }

  find(name: string): Segment | undefined {
    return this.#state.find(name)
  }

  byId(id: number): Segment | undefined {
    return this.#state.byId(id)
  }

  /** The id of the newest segment, which may be deleted. */
  get lastId(): number {
    return this.#state.lastId
  }

  /** See `ContainerState`. */
  lastInDeleted(name: string, writerId: string): Long | undefined {
    return this.#state.lastInDeleted(name, writerId)
  }

  /** Whether this deleted segment's writers are still remembered, so that `lastInDeleted` is authoritative. */
  remembersDeleted(name: string): boolean {
    return this.#state.deletedWriters.byName.has(name)
  }

  /** Safe to iterate while segments change. */
  get segments(): Iterable<Segment> {
    return this.#state.segments
  }

  /** See `ContainerState.sharedBytes`. */
  get sharedBytes(): ReadonlyMap<string, number> {
    return this.#state.sharedBytes
  }

  /** Rises with every change of the state. */
  get operationCount(): number {
    return this.#accepted
  }

  get tables(): Iterable<Segment> {
    return this.#state.tables
  }

  /** Lists the segments, except the internal time table. */
  describe(): Pick<Segment, 'name' | 'type' | 'startOffset' | 'length' | 'sealed'>[] {
    return [...this.#state.segments]
      .filter(({ name }) => name !== TIME_TABLE)
      .map(({ name, type, startOffset, length, sealed }) => ({ name, type, startOffset, length, sealed }))
  }

  /** Names of segments that belong to a connection, and are useless after a restart. */
  transientSegments(): string[] {
    return [...this.#state.segments].filter(({ type }) => type === 'transient').map(({ name }) => name)
  }

  /** Names of all segments in a scope, including those unknown to the controller. */
  segmentsIn(scope: string): string[] {
    return [...this.#state.segments].map(({ name }) => name).filter((name) => name.startsWith(`${scope}/`))
  }

  /** Call periodically to expire idle writers. */
  forgetWriters(): void {
    // A running checkpoint would capture the expiry only in part, and without its time.
    const rest = this.#checkpointing ? undefined : this.#state.forgetWriters(this.time)
    if (rest !== undefined) this.#doLater(rest, 'checkpoint')
  }

  get storedTime(): StoredTime {
    const record = this.#own.get(TIME_KEY)
    let lastMs = 0
    for (const segment of this.#state.segments) lastMs = Math.max(lastMs, segment.lastModifiedMs)
    return { record, lastMs }
  }

  /**
   * Logs the time record if it has changed. An operation must not become durable before the clock steps that its
   * timestamp depends on.
   */
  keepTime(): void {
    const { record } = this.time
    if (record === undefined || record === this.#timeRecord || this.#failure !== undefined) return
    this.#timeRecord = record
    this.#own.put(TIME_KEY, record)
  }

  /** Logs an operation that changes nothing. Once it is durable, no other node had taken the container over at this call. */
  touch(): void {
    this.#timeRecord = undefined
    this.keepTime()
  }

  /** See `ERASURE_KEY`. Undefined without a mark. */
  get markedMs(): number | undefined {
    return markedMsOf(this.#state)
  }

  /** Makes a pass of erasure due. The mark is durable no later than the next operation. */
  markForErasure({ isOfAll = false }: { isOfAll?: boolean } = {}): void {
    this.#deletions++
    if (!isOfAll) this.localDeletions++
    if (this.markedMs !== undefined) return
    this.#own.put(ERASURE_KEY, Buffer.from(String(this.time.now())))
    this.#onMarked?.()
  }

  /** Call when a pass begins, and the result if it is complete. Later deletions keep the mark. */
  beginErasure({ keepsMark }: { keepsMark: boolean }): () => void {
    const deletions = this.#deletions
    const began = Buffer.from(String(this.time.now()))
    return () => {
      if (keepsMark || this.#deletions !== deletions) this.#own.put(ERASURE_KEY, began)
      else this.#own.remove(ERASURE_KEY)
    }
  }

  /** Whether a frame of this container has keys or values of a table other than its own. */
  hasTableData(metadata: Buffer): boolean {
    const own = this.#state.find(TIME_TABLE)?.id
    return readFrame(metadata).some(
      ([, one]) => (one.kind === 'table-put' || one.kind === 'table-remove') && one.segment !== own,
    )
  }

  /** Resolves once all operations accepted so far are durable and their deleted bytes are released, or have failed. */
  async whenReleased(): Promise<void> {
    await new Promise((settle) => this.whenDurable({ settle }))
    await new Promise((resolve) => {
      this.#background({ next: () => ({ done: true, value: resolve(undefined) }) }, 'release')
    })
  }

  /** Settles `waiter` once all operations accepted so far are durable; synchronously if they already are. */
  whenDurable(waiter: Waiting): void {
    if (this.#failure !== undefined || this.#durable === this.#accepted) waiter.settle(this.#failure)
    else this.#waiting.push({ operation: this.#accepted, waiter })
  }

  /** Whether an answer that reveals only this need not wait for `whenDurable`. */
  isDurable(revealed: Revealed): boolean {
    return this.#failure === undefined && !this.#pending.affect(revealed)
  }

  /** Marks the operations that wait for the log as urgent. See `isUrgent`. */
  expedite(): void {
    if (this.#frames.length > 0) this.#log?.expedite?.()
  }

  #onceDurable(action: () => void): void {
    this.whenDurable({
      settle: (failure) => {
        if (failure === undefined) action()
      },
    })
  }

  /** Decides a request. Whatever the outcome, the response must wait for `whenDurable`. */
  submit(request: Request): Outcome {
    if (this.#failure !== undefined) return refusedBy(this.#failure)
    try {
      return this.#submit(request)
    } catch (error) {
      return refusedBy(this.#breakOff(error))
    }
  }

  /**
   * Logs requests for different segments in one frame, so that a crash keeps all or none. If one is refused, none is applied.
   * Together they may have at most `APPEND_BYTES_MAX`.
   */
  submitTogether(requests: readonly Request[]): Refusal | undefined {
    this.keepTime()
    for (const request of requests) {
      const refusal = this.refusalOf(request)
      if (refusal !== undefined) return refusal
    }
    this.inOneFrame(() => {
      for (const request of requests) this.submit(request)
    })
    return undefined
  }

  /** Why `submit` would refuse the request now. */
  refusalOf(request: Request): Refusal | undefined {
    const outcome = this.#failure === undefined ? accept(this.#state, request, 0) : refusedBy(this.#failure)
    return 'refused' in outcome ? outcome.refused : undefined
  }

  /** Logs all that `work` submits in one frame. If it throws, the container stops, so that no part becomes durable. */
  inOneFrame<T>(work: () => T): T {
    if (this.#sharedFrame !== undefined) return work()
    const frame = this.#openFrame()
    const acceptedBefore = this.#accepted
    this.#sharedFrame = frame
    try {
      return work()
    } catch (error) {
      throw this.#failure ?? this.#breakOff(error)
    } finally {
      this.#sharedFrame = undefined
      if (this.#accepted > acceptedBefore) this.#log?.wake()
      else if (frame.firstOperation > this.#accepted) this.#frames.pop()
    }
  }

  #submit(request: Request): Outcome {
    const nowMs = this.time.now()
    this.keepTime()
    if (request.kind === 'append') this.outages.beforeEvents(request.segment.name, nowMs)
    else if (request.kind === 'merge') this.outages.beforeEvents(request.target, nowMs)
    // Those writes may have failed the container. Recovery could not rebuild it if a frame followed the dropped ones.
    if (this.#failure !== undefined) return refusedBy(this.#failure)
    const outcome = accept(this.#state, request, nowMs)
    if ('refused' in outcome) return outcome
    let { operation } = outcome
    if (operation.kind !== 'append' && deletesTableData(this.#state, operation)) {
      this.markForErasure()
      if (this.failure !== undefined) return refusedBy(this.failure)
    }
    const frame = this.#sharedFrame ?? this.#openFrame()
    const costBefore = frame.cost
    if (isUrgent(request)) this.expedite()
    if (request.kind === 'append') {
      this.#addBytes(frame, { extent: request.segment.id, offset: request.segment.length }, request.data)
      this.#loads?.appended(request)
    } else if (operation.kind === 'merge') operation = this.#mergeBytes(frame, operation)
    this.#state.apply(operation, frame)
    this.#add(frame, operation)
    const { era } = this.#marking
    const mark = era === NO_ERA ? undefined : markAfter(this.#state, request, operation, era)
    // In the same frame, so that no crash separates bytes from their mark.
    if (mark !== undefined) {
      this.#state.apply(mark, frame)
      this.#add(frame, mark)
    }
    this.#inFlight.bytes += frame.cost - costBefore
    if (this.#sharedFrame === undefined) this.#log?.wake()
    if (operation.kind === 'create') this.#topics?.()?.onSegment(this.#state.byId(operation.id)!)
    return { operation }
  }

  /** Copies a small, cached source into the target. Larger sources are linked and stay in their extent. */
  #mergeBytes(frame: FrameBuilder, merge: Merge): Merge {
    const source = this.#state.byId(merge.source)!
    this.#loads?.merged({ target: this.#state.byId(merge.target)!, source })
    // On a full volume a merge must not block on disk space, because the next request may free some.
    const isSmall = source.length <= this.#mergeCopyBytesMax && this.#hasSpace(source.length)
    const mayCopy = isSmall && this.#frames.length < MERGE_COPY_FRAMES_MAX
    const blocks = mayCopy ? this.#reader.blocksInMemory(source) : undefined
    if (blocks === undefined) return merge
    // Pin the source blocks, so that allocating the target's blocks does not evict them.
    for (const block of blocks) this.#cache.pin(block)
    const data = blocks.map(({ buffer, length }) => buffer.subarray(0, length))
    this.#addBytes(frame, { extent: merge.target, offset: merge.targetOffset }, data)
    for (const block of blocks) this.#cache.unpin(block)
    return { ...merge, copied: true }
  }

  /** See `ContainerReader`. */
  async read(request: ReadRequest): Promise<ReadAnswer> {
    try {
      return await this.#reader.read(request)
    } catch (error) {
      this.#reportRead(error, request.segment, { from: request.offset, to: request.offset + 1 })
      const isTold = error instanceof LogError && error.code !== 'not-found'
      if (this.#failure?.code !== 'damaged' || isTold) throw error
      // Compaction may have moved the bytes after the last operation that was recovered.
      const message = `Container ${this.id} is quarantined and cannot locate these bytes`
      throw new LogError('damaged', message, { cause: error })
    }
  }

  /** See `ContainerReader`. */
  async gather(
    segment: Segment,
    range: { from: number; to: number },
    sink: Parameters<ContainerReader['gather']>[2],
  ): Promise<void> {
    try {
      await this.#reader.gather(segment, range, sink)
    } catch (error) {
      this.#reportRead(error, segment, range)
      throw error
    }
  }

  /** See `ContainerReader`. */
  peek(segment: Segment, from: number, to: number): Buffer | undefined {
    return this.#failure === undefined ? this.#reader.peek(segment, from, to) : undefined
  }

  /** See `ContainerReader`. */
  async preload(segment: Segment, range: { from: number; to: number }): Promise<void> {
    if (this.#failure === undefined) await this.#reader.preload(segment, range)
  }

  /** See `ContainerReader`. */
  isOnlyInLog(segment: Segment, offset: number): boolean {
    return this.#failure === undefined && this.#reader.isOnlyInLog(segment, offset)
  }

  #reportRead(error: unknown, segment: Segment, { from, to }: { from: number; to: number }): void {
    if (!this.#isCorruptData(error)) return
    const read = async (): Promise<void> => {
      // The read of its order log is reported too.
      if (isComputed(segment) || to <= segment.startOffset) return
      await this.#reader.gather(segment, { from: Math.max(from, segment.startOffset), to }, () => undefined)
    }
    this.#onCorruptRead?.({ error, at: { segment: segment.name, offset: from } }, () =>
      this.#findsCorruption(read),
    )
  }

  async #findsCorruption(read: () => Promise<unknown>): Promise<boolean> {
    return this.#failure === undefined && this.#isCorruptData(await read().catch((error: unknown) => error))
  }

  /** Excludes the container's own failure, which was reported when it was quarantined, and accepted losses. */
  #isCorruptData(error: unknown): error is LogError {
    return error instanceof LogError && error.code === 'damaged' && error !== this.#failure && !error.lost
  }

  /** The range of a segment that a quarantined container can still serve; empty for an unknown segment. */
  intactPart(name: string): IntactPart {
    const segment = this.#state.find(name)
    return { startOffset: segment?.startOffset ?? 0, writeOffset: segment?.durableLength ?? 0 }
  }

  // `FrameSource`, called by the log.

  take(): Frame | undefined {
    const frame = this.#frames.shift()
    if (frame === undefined) return undefined
    const { metadata, blocks } = frame.finish()
    return {
      metadata,
      blocks,
      durable: (file) => {
        this.#releaseMemory(frame)
        if (this.#failure !== undefined) return
        try {
          this.#onDurable(frame, file)
        } catch (error) {
          this.#breakOff(error)
        }
      },
      failed: (error) => {
        this.#releaseMemory(frame)
        this.fail(error)
      },
    }
  }

  get stateBytes(): number {
    return encodedBytes({ state: this.#state, extents: this.#extents })
  }

  checkpointDue(): void {
    const log = this.#log
    // One checkpoint at a time. The log asks again when it rolls over to the next file.
    if (log === undefined || this.#failure !== undefined || this.#checkpointing || this.#isHandedOver) return
    this.#checkpointing = true
    this.#linked = 0
    const checkpoint = log.beginCheckpoint()
    // Recovery replays the frames taken from now on. The checkpoint must locate the bytes of all earlier frames, so it
    // waits for them. It may also include operations accepted meanwhile, so it is saved once those are durable.
    this.#onceDurable(() => this.#doLater(this.#makeCheckpoint(checkpoint), 'checkpoint'))
  }

  /** Runs background work. An exception stops only this container. */
  #doLater(work: Iterator<void>, kind: WorkKind): void {
    const next = (): IteratorResult<void> => {
      try {
        return this.#isHandedOver ? { done: true, value: undefined } : work.next()
      } catch (error) {
        this.#breakOff(error)
        return { done: true, value: undefined }
      }
    }
    this.#background({ next }, kind)
  }

  *#makeCheckpoint(checkpoint: CheckpointInProgress): Generator<void> {
    const { stateBytes } = this
    const state: Buffer[] = []
    for (const piece of this.#encodeState()) {
      state.push(piece)
      yield
    }
    this.#onceDurable(() => void this.#saveCheckpoint(checkpoint, state, stateBytes))
  }

  #encodeState(): Generator<Buffer> {
    return encodeState({ state: this.#state, extents: this.#extents, operations: this.#accepted })
  }

  async #saveCheckpoint(
    checkpoint: CheckpointInProgress,
    state: readonly Buffer[],
    bytesBefore: number,
  ): Promise<void> {
    try {
      await checkpoint.save(state)
    } catch (error) {
      // A failed log notifies its containers itself. After ENOSPC the log asks again when it rolls over.
      if (error instanceof LogError) return
      throw error
    } finally {
      this.#checkpointing = false
    }
    // The state may have shrunk meanwhile, and an idle store has no other trigger for a new checkpoint.
    if (this.stateBytes < bytesBefore) this.#onReleased()
    this.#onCheckpoint()
  }

  /** Restores the container from its checkpoint and frames. */
  recovery(): ContainerRecovery {
    return {
      checkpoint: (state) => this.#attemptAll(this.#restore(state)),
      frame: (frame) => this.#attempt(() => this.#replay(frame)),
      end: () =>
        this.#attempt(() => {
          this.#showAll()
          // The checkpoint and the frames it overlaps may still list bytes that were deleted.
          this.#extents.keepOnly(this.#state.liveRanges())
          this.#durable = this.#accepted
          return [...this.#extents.files]
        }),
      state: () => this.#attemptAll(this.#encodeState()),
      corrupt: (error) => {
        this.#showAll()
        this.fail(error)
      },
    }
  }

  #showAll(): void {
    for (const segment of this.#state.segments) {
      segment.durableLength = segment.length
      segment.durablySealed = segment.sealed
    }
  }

  /**
   * Waits until every accepted operation is durable. At that moment it passes the state to `onIdle`, which must keep later
   * operations out of the log. Rejects if the container fails.
   */
  async handOver(onIdle: (state: readonly Buffer[]) => void): Promise<void> {
    while (this.#durable !== this.#accepted && this.#failure === undefined)
      await new Promise((settle) => this.whenDurable({ settle }))
    if (this.#failure !== undefined) throw this.#failure
    this.#isHandedOver = true
    onIdle([...this.#encodeState()])
  }

  /** Stops the container and frees its memory, because another node has it. */
  unload(error: LogError): void {
    this.fail(error)
    this.#failure = error
    this.#isHandedOver = true
    const segments = [...this.#state.segments]
    this.#state.abandon()
    for (const segment of segments) this.archive?.onChanged(this, segment)
    for (const { id } of this.#extents.values()) this.#release({ extent: id, from: 0, to: Infinity })
  }

  /** Stops the container permanently. */
  fail(error: LogError): void {
    if (this.#failure !== undefined) return
    this.#failure = error
    for (const frame of this.#frames.splice(0)) this.#releaseMemory(frame)
    while (this.#waiting.length > 0) this.#waiting.shift()!.waiter.settle(error)
    this.#tailReads.wakeAll()
  }

  /** Confines an internal error to this container. Its log is intact, so a restart recovers it. */
  #breakOff(error: unknown): LogError {
    const reason = error instanceof Error ? error.message : String(error)
    const message = `Container ${this.id} stopped after an internal error. Stored data is safe: restart the server. ${reason}`
    const failure = new LogError('damaged', message, { cause: error })
    this.fail(failure)
    this.#log?.quarantine()
    this.#onBroken(failure)
    return failure
  }

  // Accepting.

  #openFrame(): FrameBuilder {
    const last = this.#frames.at(-1)
    if (last?.full === false) return last
    last?.close()
    const frame = new FrameBuilder(this.#accepted + 1, this.time.now())
    this.#frames.push(frame)
    return frame
  }

  #add(frame: FrameBuilder, operation: Operation): void {
    frame.add(operation)
    this.#pending.add(frame, operation)
    this.#accepted++
    this.outages.onAccepted(frame.openedMs)
  }

  /** Copies event bytes from network buffers into cache blocks, which the log and all readers share. */
  #addBytes(
    frame: FrameBuilder,
    end: { readonly extent: number; readonly offset: number },
    data: readonly Buffer[],
  ): void {
    let { offset } = end
    let left = 0
    for (const piece of data) left += piece.length
    if (left === 0) return
    const extent = this.#extents.ensure(end.extent)
    for (const piece of data) {
      let at = 0
      while (at < piece.length) {
        const block = this.#cache.tail(extent, offset, left)
        const count = Math.min(piece.length - at, block.buffer.length - block.length)
        block.buffer.set(
          at === 0 && count === piece.length ? piece : piece.subarray(at, at + count),
          block.length,
        )
        frame.addBytes(block, count)
        at += count
        offset += count
        left -= count
      }
    }
  }

  // Becoming durable.

  /** Releases a frame's cache pins and its in-flight memory. */
  #releaseMemory(frame: FrameBuilder): void {
    for (const { block } of frame.pieces) this.#cache.unpin(block)
    this.#inFlight.bytes -= frame.cost
    this.#onMemoryReleased()
    this.#pending.remove(frame)
  }

  #onDurable(frame: FrameBuilder, file: FileNumber): void {
    assert(frame.firstOperation === this.#durable + 1, 'Frames become durable in order')
    for (const { block, start, end } of frame.pieces)
      this.#extents.append(block.extent, block.offset + start, block.offset + end, file)
    for (const move of frame.moves) this.#extents.move(rangeOfMove(move), file)
    if (frame.released.length > 0) {
      const releasing = this.#releaseAll(frame.released)
      if (releasing.next().done !== true) this.#doLater(releasing, 'release')
    }
    const changed: Segment[] = []
    for (const { segment, length, sealed } of frame.shown) {
      // Wake tail reads only for new bytes, a seal or a delete. An attribute update would wake thousands of them for
      // nothing.
      const isNews = length !== segment.durableLength || sealed || segment.deleted
      segment.durableLength = length
      segment.durablySealed = sealed
      if (isNews) changed.push(segment)
    }
    this.#tailReads.wake(changed)
    if (this.archive !== undefined) {
      for (const segment of changed) this.archive.onChanged(this, segment)
      for (const { segment, chunks } of frame.dropped) this.archive.onDropped(this, segment, chunks)
    }
    // The log pins the file for every frame with blocks, even if they were moved for an extent that is now deleted.
    if (!this.#extents.holds(file)) this.#log?.unpin(file)
    const { stateBytes } = this
    if (stateBytes < this.#stateBytesBefore) this.#onReleased()
    this.#stateBytesBefore = stateBytes
    this.#durable = frame.lastOperation
    this.outages.onDurable(frame.openedMs, this.time.now(), { isLast: this.#durable === this.#accepted })
    while ((this.#waiting.next?.operation ?? Infinity) <= this.#durable)
      this.#waiting.shift()!.waiter.settle(undefined)
    this.#linked += frame.linked
    if (this.#linked > Math.max(LINKED_PER_CHECKPOINT, stateBytes)) this.checkpointDue()
  }

  /** Releases bytes in time slices. A segment may span hundreds of thousands of extents, each in many files. */
  *#releaseAll(released: readonly Release[]): Generator<void> {
    let left = RELEASED_PER_STEP
    for (const range of rangesOfReleases(released)) {
      let { from } = range
      do {
        if (left <= 0) {
          yield
          left = RELEASED_PER_STEP
        }
        if (this.#failure !== undefined) return
        const { to, ranges } = this.#extents.firstPart({ ...range, from }, left * RANGES_PER_RELEASE)
        this.#release({ extent: range.extent, from, to })
        left -= 1 + Math.floor(ranges / RANGES_PER_RELEASE)
        from = to
      } while (from < range.to)
    }
    this.#onReleased()
  }

  #release(range: ExtentRange): void {
    const extent = this.#extents.get(range.extent)
    if (extent !== undefined) this.#cache.release(extent, range.from, range.to)
    this.#extents.release(range)
  }

  /** See `CompactionQuery`. */
  compactedTo(segment: Segment): number | undefined {
    return isComputed(segment) ? this.#topics?.()?.compactedTo(segment) : undefined
  }

  // Compaction.

  /** The log files that hold its bytes. */
  get files(): FileNumber[] {
    return [...this.#extents.files]
  }

  /** Live bytes of this container in a log file. */
  liveBytes(file: FileNumber): number {
    return this.#extents.liveBytes(file)
  }

  /** See `Extents`. */
  copyBytes(file: FileNumber): number {
    return this.#extents.copyBytes(file)
  }

  /** See `Extents`. */
  rangesIn(file: FileNumber): number {
    return this.#extents.rangesIn(file)
  }

  /**
   * Copies a file's live bytes to the end of the log, so that the file can be removed once the copy is durable. Yields
   * the size of each chunk before writing it; stop iterating to cancel. Rejects with `LogError` if bytes are unreadable
   * or the container has failed.
   */
  async *evacuate(file: FileNumber, partBytes: () => number): AsyncGenerator<number, void> {
    for await (const moves of this.readToMove(file, partBytes)) {
      yield moves.reduce((sum, { move }) => sum + move.length + OPERATION_BYTES, 0)
      for (const { move, blocks } of moves) this.#move(move, blocks)
    }
  }

  /** The read half of `evacuate`. On its own, it finds corruption before any disk space is spent. */
  async *readToMove(file: FileNumber, partBytes: () => number): AsyncGenerator<readonly ReadMove[], void> {
    const parts = { container: this.id, extents: this.#extents, reader: this.#reader, log: this.#blocks! }
    for (const chunk of this.#extents.toMove(file, partBytes)) {
      const readAll = (): Promise<(ReadMove | undefined)[]> => readMoves(parts, chunk, file)
      const reading = readAll()
      reading.catch((error: unknown) => {
        if (this.#isCorruptData(error)) this.#onCorruptRead?.({ error }, () => this.#findsCorruption(readAll))
      })
      const read = await reading
      if (this.#failure !== undefined) throw this.#failure
      yield read.filter((one) => one !== undefined)
    }
  }

  #move(move: Move, blocks: readonly Block[]): void {
    if (this.#failure !== undefined) throw this.#failure
    const frame = this.#openFrame()
    const costBefore = frame.cost
    frame.addMove(move, blocks)
    this.#add(frame, move)
    this.#inFlight.bytes += frame.cost - costBefore
    this.#log?.wake()
  }

  // Recovering.

  /** Reports any exception as corruption, so that a bug quarantines only this container. */
  #attempt<T>(step: () => T): T {
    try {
      return step()
    } catch (error) {
      const reason = error instanceof Error ? error.message : String(error)
      throw new LogError('damaged', `Container ${this.id} cannot be rebuilt: ${reason}`, { cause: error })
    }
  }

  #attemptAll<T>(steps: Iterator<T>): Iterable<T> {
    return { [Symbol.iterator]: () => ({ next: () => this.#attempt(() => steps.next()) }) }
  }

  *#restore(bytes: Buffer): Generator<void> {
    this.#accepted = yield* decodeInSteps(bytes, { state: this.#state, extents: this.#extents })
  }

  #replay(frame: RecoveredFrame): void {
    const { last, linked } = replayFrame(
      frame,
      { state: this.#state, extents: this.#extents },
      this.#accepted,
    )
    this.#accepted = last
    this.#linked += linked
  }
}

/** A placeholder: the response waits for `whenDurable`, which reports the failure instead. */
function refusedBy(failure: LogError): Outcome {
  return { refused: { code: 'invalid', segment: '', reason: failure.message } }
}
