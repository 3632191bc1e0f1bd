/**
 * Uploads the bytes of segments as chunks, and evicts them from the local log. Bytes are evicted only after the archive
 * has answered for their chunk, and the operation that records the chunk precedes the eviction in the log.
 */
import type { Clock } from '../../base/host.ts'
import type { ByteRange } from '../../base/object-store.ts'
import { visitInSlices } from '../../base/concurrency/slices.ts'
import { nextLoopIteration, pause, sleep } from '../../base/concurrency/waiting.ts'
import type { Tasks } from '../../base/concurrency/tasks.ts'
import type { Offload } from '../../base/offload.ts'
import { owningStreamOf } from '../../protocol/kafka/topics.ts'
import { KEEP_LOCAL } from '../../protocol/segment/segment-attributes.ts'
import type { Container } from '../container/container.ts'
import { type DurableLog, LogError } from '../log/durable-log.ts'
import { isComputed, type Segment } from '../state/segment.ts'
import type { StoreTime } from '../store-time.ts'
import type { ChunkFormat } from './chunk-format.ts'
import { archiveAround } from './lost-bytes.ts'
import type { Objects } from './objects.ts'
import type { Claim } from './ownership.ts'
import { archiveAfterMsOf, isNeverArchived, TailSizes, waitedMs, waitingBytes } from './tails.ts'
import {
  archivedTo,
  ChunkBuffers,
  fillChunk,
  nextChunk,
  type PlannedChunk,
  rewritableBytes,
} from './upload.ts'
import { UploadSlots } from './upload-slots.ts'

/**
 * Memory for uploads, in full chunks. Small chunks are filled many at a time, because they then share their passes over
 * the log. So uploads start in waves, when half of the memory is free.
 */
const MEMORY = { max: 4, toStart: 2, perUploadMin: 1 / 64 }
/** Segments are visited this often, and less often if there are very many, unless the log needs space. */
const VISIT_MS = 1000
const VISITS_PER_MS = 10
/** While events arrive, the size of the log is checked this often. A small log can fill up between two visits. */
const CHECK_MS = 100
/** A segment whose bytes could not be read, or whose chunk was refused, is tried again after this long. */
const RETRY_MS = 60_000

/**
 * Fractions of the local size. The log frees only whole files, and a few seconds late, so its events get less than all
 * of it. Evicting less than `least` at a time would only make small chunks.
 */
const SHARE = { high: 0.6, low: 0.5, least: 0.05 }
/**
 * Bytes of log per byte of events. Compaction frees files with more. The estimate grows slowly with each visit, because
 * the true ratio is too high between an eviction and the removal of its files.
 */
const OVERHEAD = { max: 4, growth: 1.05 }
/**
 * When the log needs space, tails up to this fraction of a chunk stay, and compaction carries them forward. Together they may
 * take this share of the local size. Their files then take at most `OVERHEAD.max` times as much.
 */
const SMALL_TAILS = { chunks: 1 / 16, share: 1 / 16 }
/** Above this fraction of the local size, uploads run at full speed, because a full log would refuse all writes. */
const PACED_SHARE_MAX = 0.8
/** A range of the sparse index is evicted only when all of it is before the cutoff. That can be a third of a small log. */
const RANGE_MS = 1000
const FLUSH_MS = Number.MAX_SAFE_INTEGER
/** The log can overshoot its limit for a few seconds, and the volume must have space for that. */
const AVAILABLE_SHARE_MAX = 0.75

export interface ArchiverParts {
  readonly clock: Clock
  readonly offload: Offload
  readonly time: StoreTime
  readonly log: Pick<DurableLog, 'stats' | 'freeBytes'>
  readonly objects: Objects
  readonly ownership: Claim
  readonly closing: AbortSignal
  readonly chunkBytes: number
  /** Default: half of the space that the log has and could get. */
  readonly localBytesMax: number | undefined
  /**
   * Whether a lifecycle rule may delete the chunks. Their bytes then stay in the log, whatever the policies and `localBytesMax`
   * say. Only a volume that is filling up still evicts them, because it would otherwise refuse all writes.
   */
  mayExpire(): boolean
  /** See `ArchiveParts`. */
  readonly uploadLimit?: (() => number | undefined) | undefined
  formatOf(container: Container, segment: Segment): ChunkFormat
  readonly tasks: Tasks
  /** Called when a chunk was uploaded. `isUsed` is false if its bytes were deleted meanwhile. */
  onUploaded(name: string, isUsed: boolean): void
}

interface Waiting {
  bytes: number
  ms: number
}

export class Archiver {
  /** The names of the chunks that are being uploaded. */
  readonly uploading: Set<string> = new Set()
  /** The size of all uploaded chunks, before and after compression. */
  readonly uploaded: { contentBytes: number; objectBytes: number } = { contentBytes: 0, objectBytes: 0 }
  readonly #parts: ArchiverParts
  /** The segments of user streams that have bytes in the log. */
  readonly #local = new Map<Segment, Container>()
  /** Segments that wait for an upload, in order. The queues take turns, so that a flood of small tails cannot stop eviction. */
  readonly #due = { large: new Set<Segment>(), small: new Set<Segment>() }
  readonly #busy = new Set<Segment>()
  readonly #uploads = new Set<Promise<unknown>>()
  #busyChunks = 0
  readonly #buffers: ChunkBuffers
  readonly #slots: UploadSlots
  /** Chunks that the archive has refused. They are tried again under the same name. */
  readonly #refused = new WeakMap<Segment, PlannedChunk>()
  readonly #failedAtMs = new WeakMap<Segment, number>()
  /** To make space, all bytes that arrived before this time are archived and evicted, whatever their policy. */
  #cutoffMs = 0
  /** Tails up to this size are exempt from the cutoff. */
  #smallBytesMax = 0
  /** With many segments, what the last visit has found. */
  #waiting: Waiting | undefined
  #overhead = OVERHEAD.max
  #isShortOfSpace = false
  #isStarted = false
  #isVisiting = false
  /** Between two visits: the size of the log at which the next one begins early. */
  #pause: { readonly urgentBytes: number; readonly ended: AbortController; checkedMs: number } | undefined

  constructor(parts: ArchiverParts) {
    this.#parts = parts
    this.#buffers = new ChunkBuffers(parts)
    this.#slots = new UploadSlots(parts)
    parts.closing.addEventListener('abort', () => this.#pause?.ended.abort(), { once: true })
  }

  /** The bytes that are not archived yet, and the longest `waitedMs`. Streams that are never archived do not count. */
  waiting(): Readonly<Waiting> {
    if (this.#isVisiting && this.#waiting !== undefined) return this.#waiting
    const waiting = { bytes: 0, ms: 0 }
    for (const segment of this.#local.keys()) this.#count(segment, waiting)
    return waiting
  }

  #count(segment: Segment, waiting: Waiting): void {
    const bytes = waitingBytes(segment)
    waiting.bytes += bytes
    if (bytes > 0) waiting.ms = Math.max(waiting.ms, waitedMs(segment, this.#parts))
  }

  /** Call for every segment at the start, and whenever one has new durable bytes, or is sealed or deleted. */
  onChanged(container: Container, segment: Segment): void {
    if (segment.deleted) return void this.#local.delete(segment)
    if (!this.#local.has(segment)) {
      if (segment.type !== 'stream' || isComputed(segment) || segment.localFrom >= segment.length) return
      if (owningStreamOf(segment.name) === undefined) return
      this.#local.set(segment, container)
      this.#resume()
    }
    this.#enqueueIfComplete(segment)
    const nowMs = this.#parts.clock.monotonicMs()
    if (this.#pause === undefined || nowMs - this.#pause.checkedMs < CHECK_MS) return
    this.#pause.checkedMs = nowMs
    if (this.#parts.log.stats.fileBytes > this.#pause.urgentBytes) this.#pause.ended.abort()
  }

  /** Call when the directory is the owner, and the archive has the chunks whose bytes are still in the log. */
  start(): void {
    this.#isStarted = true
    this.#resume()
  }

  /** From now on, archives and evicts all bytes without delay. */
  flush(): void {
    this.#cutoffMs = FLUSH_MS
  }

  /** Waits for the uploads that have begun. No later one has bytes that are dead now, so it gives up refused chunks with those. */
  async settle(isDead: (name: string) => boolean): Promise<void> {
    const dead = [...this.uploading].filter(isDead)
    await Promise.all(this.#uploads)
    for (const name of dead) this.uploading.delete(name)
  }

  /** See `archiveAround`. */
  async giveUp(container: Container, segment: Segment, holes: readonly ByteRange[]): Promise<string[]> {
    const { clock, closing, tasks } = this.#parts
    while (this.#busy.has(segment)) await sleep(clock, VISIT_MS, closing)
    this.#busy.add(segment)
    for (const planned of [this.#due.large, this.#due.small, this.#refused]) planned.delete(segment)
    try {
      const lost = await archiveAround(
        { ...this.#parts, uploading: this.uploading },
        container,
        segment,
        holes,
      )
      tasks.clear({ name: 'archive', subject: owningStreamOf(segment.name), part: segment.name })
      return lost
    } finally {
      this.#busy.delete(segment)
    }
  }

  #resume(): void {
    if (!this.#isStarted || this.#isVisiting || this.#local.size === 0 || !this.#parts.ownership.isOwner)
      return
    this.#isVisiting = true
    const isObsolete = (): boolean => this.#isVisiting
    void this.#parts.tasks.run({ name: 'archive', part: 'eviction', isObsolete }, () =>
      this.#visitAll().finally(() => {
        this.#isVisiting = false
      }),
    )
  }

  async #visitAll(): Promise<void> {
    const { clock, closing, ownership, log } = this.#parts
    while (this.#local.size > 0 && ownership.isOwner && !closing.aborted) {
      const urgentBytes = await this.#makeSpace()
      const waiting = { bytes: 0, ms: 0 }
      const toEvict: Segment[] = []
      await visitInSlices(clock, this.#local.keys(), (segment) => {
        if (segment.localFrom >= segment.length) return void this.#local.delete(segment)
        this.#count(segment, waiting)
        this.#enqueueIfDue(segment)
        if (this.#evictableTo(segment) > segment.localFrom) toEvict.push(segment)
      })
      const pauses = Math.max(1, Math.ceil(this.#local.size / VISITS_PER_MS / VISIT_MS))
      this.#waiting = pauses > 1 ? waiting : undefined
      // Segments may have become due before this directory was the owner.
      this.#startUploads()
      await this.#evict(toEvict)
      const ended = new AbortController()
      // A visit of very many segments is not repeated more often than once a second.
      this.#pause = {
        urgentBytes: pauses > 1 ? Infinity : urgentBytes,
        ended,
        checkedMs: clock.monotonicMs(),
      }
      for (let left = pauses; left > 0 && !closing.aborted; left--) {
        await pause(clock, VISIT_MS, ended.signal, { weak: true })
        if (ended.signal.aborted || log.stats.fileBytes > urgentBytes) break
      }
      this.#pause = undefined
    }
  }

  #isDue(segment: Segment): boolean {
    const { clock, chunkBytes } = this.#parts
    const bytes = waitingBytes(segment)
    if (bytes === 0 || this.#local.get(segment)?.failure !== undefined) return false
    if (clock.monotonicMs() - (this.#failedAtMs.get(segment) ?? -Infinity) < RETRY_MS) return false
    if (bytes >= chunkBytes || segment.durablySealed) return true
    if (!this.#isExempt(bytes) && offsetAt(segment, this.#cutoffMs) > archivedTo(segment)) return true
    return waitedMs(segment, this.#parts) >= archiveAfterMsOf(segment)
  }

  #isExempt(tailBytes: number): boolean {
    return tailBytes <= this.#smallBytesMax && this.#cutoffMs < FLUSH_MS
  }

  /** Smaller chunks wait for the next visit. Otherwise a policy without delay would upload in a tight loop. */
  #enqueueIfComplete(segment: Segment): void {
    if (segment.durablySealed || waitingBytes(segment) >= this.#parts.chunkBytes) this.#enqueueIfDue(segment)
  }

  #enqueueIfDue(segment: Segment): void {
    const { large, small } = this.#due
    if (this.#busy.has(segment) || large.has(segment) || !this.#isDue(segment)) return
    if (waitingBytes(segment) <= SMALL_TAILS.chunks * this.#parts.chunkBytes) small.add(segment)
    else {
      small.delete(segment)
      large.add(segment)
    }
    this.#startUploads()
  }

  #startUploads(): void {
    const { ownership, closing, tasks, chunkBytes } = this.#parts
    if (!this.#isStarted || this.#busyChunks > MEMORY.toStart) return
    const { large, small } = this.#due
    for (const segment of inTurns(large.values(), small.values())) {
      if (this.#busyChunks >= MEMORY.max || !ownership.isOwner || closing.aborted) return
      if (!large.delete(segment)) small.delete(segment)
      const container = this.#local.get(segment)
      if (container === undefined || waitingBytes(segment) === 0) continue
      const bytes = Math.min(chunkBytes, waitingBytes(segment) + rewritableBytes(segment, chunkBytes))
      const chunks = Math.ceil(bytes / chunkBytes / MEMORY.perUploadMin) * MEMORY.perUploadMin
      this.#busy.add(segment)
      this.#busyChunks += chunks
      const isObsolete = (): boolean => container.failure?.code === 'moved' || !this.#local.has(segment)
      const subject = owningStreamOf(segment.name)
      const upload = tasks.run({ name: 'archive', subject, part: segment.name, isObsolete }, async () => {
        try {
          await this.#upload(container, segment)
          await this.#evict([segment])
        } catch (error) {
          this.#failedAtMs.set(segment, this.#parts.clock.monotonicMs())
          throw error
        } finally {
          this.#busy.delete(segment)
          this.#busyChunks -= chunks
          this.#enqueueIfComplete(segment)
          this.#startUploads()
        }
      })
      this.#uploads.add(upload)
      void upload.then(() => this.#uploads.delete(upload))
    }
  }

  async #upload(container: Container, segment: Segment): Promise<void> {
    const { objects, ownership, chunkBytes, offload } = this.#parts
    // Direct readers would mix the chunks of a fenced copy with those of the owner.
    if (!(await ownership.confirm()) || waitingBytes(segment) === 0) return
    const format = this.#parts.formatOf(container, segment)
    // The last failure may have been in the chunk that would be written again. A full log cannot wait for its download.
    const mayRewrite = !this.#failedAtMs.delete(segment) && !this.#isShortOfSpace
    const refused = this.#refused.get(segment)
    this.#refused.delete(segment)
    const chunk = refused ?? nextChunk(segment, { term: ownership.file.term, chunkBytes, mayRewrite })
    const isTruncated = (): boolean => segment.deleted || segment.startOffset > chunk.from
    const errorsBefore = objects.errors
    const object = await fillChunk(offload, container, segment, chunk, format, this.#buffers).catch(
      (error: unknown) => {
        // The small chunk that it would replace is lost. The next attempt leaves that alone, and need not wait.
        if (error instanceof LogError && error.lost !== undefined) this.#failedAtMs.set(segment, -Infinity)
        else if (!(error instanceof LogError) || !isTruncated()) throw error
      },
    )
    if (object === undefined || isTruncated() || waitingBytes(segment) === 0) return
    const name = format.nameOf(chunk)
    this.uploading.add(name)
    const rate = this.#isShortOfSpace ? undefined : this.#parts.uploadLimit?.()
    // Only this process uses this term for the segment, so an object that exists is from an attempt whose answer was lost.
    if (await this.#slots.run(object.length, rate, () => objects.tryCreate(name, object))) {
      const outcome = container.submit({
        kind: 'archived',
        segment,
        chunk: { ...chunk, bytes: object.length },
      })
      this.uploaded.contentBytes += chunk.to - chunk.from
      this.uploaded.objectBytes += object.length
      // An attempt that has timed out, or that has found the object, may still be reading the memory.
      if (objects.errors === errorsBefore && refused === undefined) this.#buffers.release(object)
      this.uploading.delete(name)
      this.#parts.onUploaded(name, 'operation' in outcome)
    } else {
      // It still counts as uploading, because an unanswered attempt may yet create it.
      this.#refused.set(segment, chunk)
      this.#failedAtMs.set(segment, this.#parts.clock.monotonicMs())
    }
  }

  #evictableTo(segment: Segment): number {
    if (!this.#isShortOfSpace && this.#parts.mayExpire()) return 0
    const keepMs = segment.attributes.get(KEEP_LOCAL)
    const beforeMs = Math.max(
      this.#cutoffMs + (this.#isShortOfSpace ? RANGE_MS : 0),
      keepMs === undefined ? 0 : this.#parts.time.before(Number(keepMs)),
    )
    return Math.min(offsetAt(segment, beforeMs), archivedTo(segment))
  }

  async #evict(segments: readonly Segment[]): Promise<void> {
    const isEvictable = (segment: Segment): boolean => this.#evictableTo(segment) > segment.localFrom
    if (!segments.some(isEvictable) || !(await this.#parts.ownership.confirm())) return
    await visitInSlices(this.#parts.clock, segments, (segment) => {
      if (isEvictable(segment) && this.#parts.ownership.isOwner)
        this.#local.get(segment)?.submit({ kind: 'evict', segment, offset: this.#evictableTo(segment) })
    })
  }

  /** Decides what must leave the log. Resolves with the size of the log at which that must be decided again. */
  async #makeSpace(): Promise<number> {
    const { clock, log, localBytesMax, chunkBytes } = this.#parts
    const { fileBytes } = log.stats
    const available = fileBytes + (await log.freeBytes())
    // A limit that the volume cannot reach would leave it full of bytes that are archived.
    const wanted = this.#parts.mayExpire() ? Infinity : (localBytesMax ?? available / 2)
    const limit = Math.min(wanted, AVAILABLE_SHARE_MAX * available)
    this.#isShortOfSpace = fileBytes > PACED_SHARE_MAX * limit
    if (fileBytes <= SHARE.high * limit) return SHARE.high * limit
    const sizes = new TailSizes()
    await visitInSlices(clock, this.#local.keys(), (segment) => sizes.add(waitingBytes(segment)))
    // Above the limit, compaction may be unable to free the files that the tails hold.
    const budget = fileBytes > limit ? 0 : SMALL_TAILS.share * limit
    this.#smallBytesMax = Math.min(SMALL_TAILS.chunks * chunkBytes, sizes.largestWithin(budget))
    await this.#moveCutoff(fileBytes, limit)
    return fileBytes + SHARE.least * limit
  }

  /**
   * Advances the cutoff if the log is too large. It evicts by age, because a log file holds the bytes of all segments
   * from one period, and is freed only when all of them are gone.
   */
  async #moveCutoff(fileBytes: number, limit: number): Promise<void> {
    const { clock, time } = this.#parts
    const evictable: { segment: Segment; end: number }[] = []
    /** The local bytes that no cutoff can evict. */
    let pinned = 0
    await visitInSlices(clock, this.#local.keys(), (segment) => {
      const stays = isNeverArchived(segment) || this.#isExempt(waitingBytes(segment))
      const end = stays ? archivedTo(segment) : segment.length
      pinned += segment.length - end
      if (end > segment.localFrom) evictable.push({ segment, end })
    })
    const keptAfter = async (cutoffMs: number): Promise<number> => {
      let bytes = 0
      await visitInSlices(clock, evictable, ({ segment, end }) => {
        bytes += Math.max(0, end - Math.max(segment.localFrom, offsetAt(segment, cutoffMs)))
      })
      return bytes
    }
    const kept = await keptAfter(this.#cutoffMs)
    const ratio = fileBytes / ((await keptAfter(0)) + pinned)
    this.#overhead = Math.max(1, Math.min(ratio, this.#overhead * OVERHEAD.growth, OVERHEAD.max))
    const room = limit / this.#overhead
    const wanted = Math.max(0, SHARE.low * room - pinned)
    if (kept + pinned <= SHARE.high * room || kept - wanted < SHARE.least * room) return
    let [earlyMs, lateMs] = [this.#cutoffMs, time.now() + 1]
    while (lateMs - earlyMs > Math.max(1, (time.now() - lateMs) / 100)) {
      const middleMs = Math.floor((earlyMs + lateMs) / 2)
      if ((await keptAfter(middleMs)) > wanted) earlyMs = middleMs
      else lateMs = middleMs
      await nextLoopIteration(clock)
    }
    this.#cutoffMs = Math.max(this.#cutoffMs, lateMs)
  }
}

function* inTurns<T>(...queues: Iterator<T>[]): Generator<T> {
  for (let queue = queues.shift(); queue !== undefined; queue = queues.shift()) {
    const next = queue.next()
    if (next.done === true) continue
    queues.push(queue)
    yield next.value
  }
}

/** All bytes before this offset arrived before the time. */
function offsetAt({ sparseIndex, length }: Segment, ms: number): number {
  return sparseIndex.since(ms)?.offset ?? length
}
