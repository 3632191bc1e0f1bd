/** Tiered storage: an object store behind the log. Loaded only for a store that has one. See docs/formats/chunks.md. */
import { assert } from '../../base/assert.ts'
import type { Host } from '../../base/host.ts'
import type { ByteRange, ObjectStore } from '../../base/object-store.ts'
import type { StreamName } from '../../protocol/names.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { type Task, Tasks } from '../../base/concurrency/tasks.ts'
import { sleep } from '../../base/concurrency/waiting.ts'
import type { Obstacle } from '../../protocol/admin/purge.ts'
import type { ArchivedChunk } from '../../protocol/segment/archived-chunk.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import type { Container, ContainerArchive } from '../container/container.ts'
import type { ArchivedPiece } from '../container/reader.ts'
import { publicIdOf, type StoreIdentity } from '../identity.ts'
import { type DurableLog, type HeldFile, LogError } from '../log/durable-log.ts'
import type { Chunk } from '../state/chunks.ts'
import type { Segment } from '../state/segment.ts'
import { Acls } from './acls.ts'
import {
  type ArchiveFile,
  heldArchiveFile,
  readOwnArchiveFile,
  termOfOldCopy,
  updateArchiveFile,
} from './archive-file.ts'
import { Archiver } from './archiver.ts'
import { ChunkFormat, foldCase, parseChunkName, prefixOfChunk } from './chunk-format.ts'
import { watchExpiry } from './lifecycle.ts'
import { listLosses, listLossesOf, lostName, readLoss } from './losses.ts'
import { FIRST_GRACE_MS, Objects, type ObjectsEvent } from './objects.ts'
import { attach, type Claim, Ownership, refuseCluster, STORE_NAME } from './ownership.ts'
import { isComplete, Pieces } from './pieces.ts'
import { recheckStorage } from './probe.ts'
import { type Had, isNamed, type MissingChunk, Removal, type Survey, SWEEP_MS } from './removal.ts'
import { followTrim, hasTruncatedChunk, trim } from './trimming.ts'
import { fillChunk } from './upload.ts'

const CHUNK_BYTES = 16 * 1024 * 1024
/** After an unexpected failure, such as one of the disk, the start is tried again this much later. */
const RETRY_MS = 60_000
const RETRIES = { delayMsMin: RETRY_MS, delayMsMax: RETRY_MS, growth: 1 }
const SWEEP: Task = { name: 'archive', part: 'sweep' }
const REPAIR: Task = { name: 'archive', part: 'repair' }
const LOST: Task = { name: 'archive', part: 'lost chunks' }
const LISTED_MAX = 100
const TRIMS_MAX = 4
const START_CHECK_MS = 50
const NOT_OWNER: Obstacle = {
  kind: 'archive',
  message:
    'The archive was left as it is, because this data directory is a restored backup or a copy. Purge the store that owns it',
}

/** Where a server keeps older events, and how much stays on its own disk. */
export interface ArchiveOptions {
  /** Checks a known archive again at the start, for up to 3 s. For servers, which start rarely. */
  readonly recheck?: boolean | undefined
  /** A URL as for `--archive`, such as `s3://bucket/prefix`. Default: the archive that the directory already has, if any. */
  readonly url?: string | undefined
  /** The most bytes that the local log should take. Default: half of the space that it has and could get. */
  readonly localBytesMax?: number | undefined
  /** How long an unused chunk stays, for programs that read the archive directly. Default: an hour. */
  readonly graceMs?: number | undefined
  /** Makes a restored backup or an old copy of the directory the owner of the archive. */
  readonly takeOver?: boolean | undefined
  /** For tests. */
  readonly chunkBytes?: number | undefined
}

export type ArchiveEvent =
  | ObjectsEvent
  /** The directory archives, evicts and removes nothing any more. It still reads. */
  | { readonly kind: 'read-only'; readonly reason: string }
  | { readonly kind: 'taken-over' }

export interface ArchiveStats {
  /** See `Archiver.waiting`. */
  readonly waitingBytes: number
  readonly waitingMs: number
  /** The size of the chunks that this process has uploaded, before and after compression. */
  readonly contentBytes: number
  readonly objectBytes: number
  /** Unused chunks that wait for their removal. */
  readonly unusedChunks: number
  /** Memory of the pieces that were read back. */
  readonly cacheBytes: number
  readonly isReadOnly: boolean
  readonly isFailing: boolean
}

interface EraseOptions {
  readonly signal: AbortSignal
  readonly skipsGrace: boolean
  /** Leaves the segments that the last call has trimmed, although retention may have moved their heads since. */
  readonly resumes?: boolean
}

/** An archive that is checked, but not in use yet. */
export interface OpenedArchive {
  readonly store: ObjectStore
  readonly file: ArchiveFile
}

/**
 * Waits for the archive only if the directory has not used it at this URL. Rejects with `ObjectStoreError` if it is
 * unusable then.
 */
export async function openArchive(
  host: Host,
  {
    directory,
    identity,
    hasFile,
    url,
    takeOver = false,
    recheck = false,
  }: { directory: string; identity: StoreIdentity; hasFile: boolean } & ArchiveOptions,
  onEvent: (event: ObjectsEvent) => void = () => undefined,
): Promise<OpenedArchive> {
  const known = hasFile ? await readOwnArchiveFile({ disk: host.disk, directory }) : undefined
  const given = url ?? known!.url
  const store = await host.objectStores.open(given, url === undefined ? known!.s3 : undefined)
  try {
    if (known?.url === given) {
      if (known.isOldCopy === true || takeOver) await refuseCluster(host, store)
      if (recheck && (known.isOldCopy !== true || takeOver)) await recheckStorage(host, store, STORE_NAME)
      const file = { ...known, s3: store.s3 }
      if (JSON.stringify(file.s3) !== JSON.stringify(known.s3))
        await updateArchiveFile({ disk: host.disk, directory }, file)
      return { store, file }
    }
    await refuseCluster(host, store)
    const objects = new Objects({
      host,
      store,
      closing: new AbortController().signal,
      failsFast: true,
      ...(recheck && { graceMs: FIRST_GRACE_MS, delayMsMax: 1000, onEvent }),
    })
    return {
      store,
      file: await attach({ host, directory, objects }, { url: given, storeId: publicIdOf(identity), known }),
    }
  } catch (error) {
    store.close()
    throw error
  }
}

export interface ArchiveParts extends ArchiveOptions {
  readonly store: ObjectStore
  /** The file `archive` of one machine, or the claim of a node in a cluster. */
  readonly file: ArchiveFile | ((objects: Objects) => Claim)
  readonly host: Host
  readonly directory: string
  readonly log: DurableLog
  readonly containers: readonly Container[]
  readonly cacheBytesMax: number
  /** While it returns a rate in bytes per second, chunks are uploaded concurrently only to reach that rate. */
  readonly uploadLimit?: (() => number | undefined) | undefined
  readonly tasks: Tasks | undefined
  readonly onEvent: (event: ArchiveEvent) => void
}

export class Archive implements ContainerArchive {
  readonly objects: Objects
  /** Undefined unless the object store has ACLs. */
  readonly acls: Acls | undefined
  /** Whether it has been checked against the state, and claimed if possible. */
  isStarted = false
  readonly #parts: ArchiveParts
  readonly #tasks: Tasks
  readonly #ownership: Claim
  readonly #pieces: Pieces
  readonly #archiver: Archiver
  readonly #removal: Removal
  readonly #had: Had
  #mayTakeOver: boolean
  /** Whether a survey will soon cover a container that is added now. */
  #isSurveyPlanned = true
  /** The chunks that the last survey has missed, until they are put back or their loss is accepted. */
  #lost: MissingChunk[] = []
  #trimmed = new WeakSet<Segment>()

  constructor(parts: ArchiveParts) {
    const { host, directory, store, containers, onEvent } = parts
    const { clock, offload } = host
    this.#tasks = parts.tasks?.child() ?? new Tasks(clock)
    const tasks = this.#tasks
    const closing = tasks.signal
    const objects = new Objects({ host, store, closing, onEvent })
    const onLost = (reason: string): void => {
      if (!this.#mayTakeOver) onEvent({ kind: 'read-only', reason })
    }
    const { file } = parts
    const ownership =
      typeof file === 'function' ? file(objects) : new Ownership({ host, directory, objects }, file, onLost)
    const shared = { clock, offload, objects, ownership, closing, tasks }
    this.#parts = parts
    this.#mayTakeOver = parts.takeOver === true
    this.objects = objects
    this.#ownership = ownership
    this.acls = store.setAcl && new Acls(shared)
    this.#pieces = new Pieces({
      ...shared,
      bytesMax: parts.cacheBytesMax,
      untilPresent: () => ownership.untilPresent(),
    })
    this.#archiver = new Archiver({
      ...shared,
      time: containers[0]!.time,
      log: parts.log,
      uploadLimit: parts.uploadLimit,
      chunkBytes: parts.chunkBytes ?? CHUNK_BYTES,
      localBytesMax: parts.localBytesMax,
      mayExpire: watchExpiry(objects, tasks),
      formatOf: (container, segment) => this.formatOf(container, segment),
      onUploaded: (name, isUsed) => {
        this.acls?.onUploaded(prefixOfChunk(name))
        if (!isUsed) this.#removal.schedule(name)
      },
    })
    this.#removal = new Removal({
      ...shared,
      containers,
      uploading: this.#archiver.uploading,
      graceMs: parts.graceMs,
      keptTerm: async () => (typeof file === 'function' ? -1 : termOfOldCopy({ disk: host.disk, directory })),
    })
    for (const container of containers) this.add(container)
    this.#had = lengthsNow(containers)
    void this.#run(this.#had)
  }

  add(container: Container): void {
    container.archive = this
    for (const segment of container.segments) this.onChanged(container, segment)
    if (container.failure === undefined && !this.#isSurveyPlanned) this.#sweepAdopted()
  }

  /** Aborted when the store closes. */
  get closing(): AbortSignal {
    return this.#tasks.signal
  }

  /** Whether this directory may change the archive. See `Ownership`. */
  get isOwner(): boolean {
    return this.#ownership.isOwner
  }

  /** See `listLossesOf`. */
  readonly recordedLosses = (name: StreamName): ReturnType<typeof listLossesOf> =>
    listLossesOf(this.objects, name)

  /** See `Archiver`. */
  flush(): void {
    this.#archiver.flush()
  }

  /** See `archiveAround`. `id` is the segment's. */
  async giveUp(container: Container, id: number, holes: readonly ByteRange[]): Promise<string[]> {
    const segment = container.byId(id)
    return segment === undefined ? [] : this.#archiver.giveUp(container, segment, holes)
  }

  stats(): ArchiveStats {
    const { bytes, ms } = this.#archiver.waiting()
    return {
      waitingBytes: bytes,
      waitingMs: ms,
      ...this.#archiver.uploaded,
      unusedChunks: this.#removal.waiting,
      cacheBytes: this.#pieces.bytes,
      isReadOnly: this.#isReadOnly,
      isFailing: this.objects.failure !== undefined,
    }
  }

  /** Why the archive frees no local space at the moment, as a sentence without its period. */
  get problem(): string | undefined {
    if (this.#isReadOnly)
      return 'Nothing is archived, because this data directory is a restored backup or a copy. If it is the one to keep, restart it with --take-over'
    const { failure } = this.objects
    return failure && `Requests to the archive fail: ${failure.message}`
  }

  get #isReadOnly(): boolean {
    return this.#ownership.file.isOldCopy === true && !this.#mayTakeOver
  }

  formatOf(container: Container, segment: Segment): ChunkFormat {
    return new ChunkFormat(this.#ownership.file.store, container.id, segment)
  }

  /** The file `archive`, for a backup. */
  heldFile(): HeldFile {
    assert(this.#ownership instanceof Ownership, 'Only one machine has backups')
    return heldArchiveFile(this.#ownership.file)
  }

  read(
    container: Container,
    segment: Segment,
    offset: number,
    options: { readsAhead: boolean },
  ): Promise<ArchivedPiece> {
    const format = (): ChunkFormat => this.formatOf(container, segment)
    return this.#pieces.get(segment, offset, format, options).catch(async (error: unknown) => {
      // If the head moves, the reader ignores the error.
      if (error instanceof LogError && error.code === 'damaged' && error.lost === undefined)
        await this.#followTrim(container, segment)
      throw error
    })
  }

  #followTrim(container: Container, segment: Segment): Promise<void> {
    return followTrim(
      { objects: this.objects, format: this.formatOf(container, segment) },
      container,
      segment,
    )
  }

  onChanged(container: Container, segment: Segment): void {
    this.#archiver.onChanged(container, segment)
  }

  /** The first few chunks of a segment that end after the offset, ascending. Throws `ControllerError`. */
  chunksOf(container: Container, name: string, after: number): ArchivedChunk[] {
    if (container.failure !== undefined)
      throw new ControllerError(
        'data-loss',
        `The chunks of ${name} are unknown: ${container.failure.message}`,
      )
    const segment = container.find(name)
    if (segment === undefined) return []
    const format = this.formatOf(container, segment)
    const listed: ArchivedChunk[] = []
    let chunk = segment.chunks?.after(after)
    for (; chunk !== undefined && listed.length < LISTED_MAX; chunk = segment.chunks?.after(chunk.to)) {
      const { from, to, continues, bytes } = chunk
      const head = segment.startOffset
      listed.push({ from, to, head, continues, name: format.nameOf(chunk), bytes })
    }
    return listed
  }

  /** Keeps the chunks that the state names now or later, until the returned function is called. */
  holdChunks(): () => void {
    return this.#removal.hold()
  }

  /**
   * Makes all chunks with dead bytes unused. They go after the grace period, or at once with `skipsGrace`. Resolves with what
   * has prevented that. The chunks that the copy from before a migration needs stay in any case.
   */
  erase(options: EraseOptions): Promise<Obstacle[]> {
    return this.objects.unlessFailing(this.#erase(options), options.signal)
  }

  async #erase({ signal, skipsGrace, resumes = false }: EraseOptions): Promise<Obstacle[]> {
    if (!resumes) this.#trimmed = new WeakSet()
    const trimmed = this.#trimmed
    const [ownership, removal] = [this.#ownership, this.#removal]
    if (ownership instanceof Ownership)
      while (!this.isStarted) await sleep(this.#parts.host.clock, START_CHECK_MS, this.closing, signal)
    if (!this.isOwner) return [NOT_OWNER]
    const untrimmed = await this.#trimAll(trimmed, signal)
    const obstacles = untrimmed.slice(0, 1).map((message): Obstacle => ({ kind: 'archive', message }))
    const survey = await removal.survey(this.#had)
    if (survey.unknown !== undefined) await this.#giveUpFor(survey.unknown)
    for (const name of survey.unused) removal.schedule(name)
    if (skipsGrace) obstacles.push(...(await removal.removeNow(survey, signal)))
    // A process that ends within the grace period leaves them to its next start.
    else if (survey.unused.length > 0) await ownership.update({ sweptMs: 0 })
    return ownership.isOwner ? obstacles : [NOT_OWNER]
  }

  async #trimAll(trimmed: WeakSet<Segment>, signal: AbortSignal): Promise<string[]> {
    const { host, containers } = this.#parts
    await this.#archiver.settle((name) => {
      const { container, id, from } = parseChunkName(name)!
      return from < (containers[container]!.byId(id)?.startOffset ?? Infinity)
    })
    const truncated = containers
      .filter(({ failure }) => failure === undefined)
      .flatMap((container) =>
        [...container.segments]
          .filter((segment) => hasTruncatedChunk(segment) && !trimmed.has(segment))
          .map((segment) => ({ container, segment })),
      )
    if (truncated.length > 0 && this.#ownership.hasOlderPeers === true)
      return [
        'Chunks keep their truncated events until the cluster has format 12. Upgrade all nodes, and start them without --cluster-format',
      ]
    const parts = { offload: host.offload, objects: this.objects, ownership: this.#ownership }
    const reasons = await mapInParallel(truncated, TRIMS_MAX, async ({ container, segment }) => {
      signal.throwIfAborted()
      const reason = await trim({ ...parts, format: this.formatOf(container, segment) }, container, segment)
      if (reason === undefined) trimmed.add(segment)
      return reason
    })
    return reasons.filter((reason) => reason !== undefined)
  }

  /** Of these containers, those that are here and have all their chunks, or have accepted the loss. It lists the archive. */
  async completeOf(ids: readonly number[]): Promise<number[]> {
    const here = this.#parts.containers.filter(({ id, failure }) => ids.includes(id) && failure === undefined)
    if (here.length === 0) return []
    const survey = await this.#removal.survey(() => true)
    await this.#repair(survey)
    const accepted = await listLosses(this.objects)
    const incomplete = new Set<Container>()
    for (const one of survey.missing.filter(isLost)) {
      const name = this.#nameOf(one)
      if (incomplete.has(one.container) || accepted.has(foldCase(name))) continue
      if (!(await isComplete(this.objects, name))) incomplete.add(one.container)
    }
    return here.filter((one) => one.failure === undefined && !incomplete.has(one)).map(({ id }) => id)
  }

  #nameOf({ container, segment, chunk }: MissingChunk): string {
    return this.formatOf(container, segment).nameOf(chunk)
  }

  onDropped(container: Container, segment: Segment, chunks: Iterable<Chunk>): void {
    const format = this.formatOf(container, segment)
    for (const chunk of chunks) this.#removal.schedule(format.nameOf(chunk))
  }

  /** Abandons the uploads in flight. Their bytes are still in the log. */
  async close(): Promise<void> {
    await this.#tasks.close(new LogError('closed', `The store in ${this.#parts.directory} was closed`))
    this.#parts.store.close()
  }

  async #run(had: Had): Promise<void> {
    const [tasks, ownership] = [this.#tasks, this.#ownership]
    await tasks.retry({ name: 'archive', part: 'start' }, RETRIES, async () => {
      await (ownership instanceof Ownership ? this.#start(ownership, had) : this.#join())
      this.isStarted = true
    })
    const daily = { ...SWEEP, isObsolete: () => !this.isOwner }
    tasks.every(daily, SWEEP_MS, () =>
      tasks.retry(daily, RETRIES, async () => {
        const survey = await this.#removal.survey(had)
        // A copy that was running when this one claimed the archive may have uploaded events that this one lacks.
        if (survey.unknown !== undefined) return this.#giveUpFor(survey.unknown)
        await this.#repair(survey)
        await this.#sweep(survey)
      }),
    )
  }

  /** Looks for proof of an old copy before it claims the archive, so that such a copy does not fence the true one. */
  async #start(ownership: Ownership, had: Had): Promise<void> {
    await ownership.untilPresent()
    const survey = ownership.file.isOldCopy === true ? undefined : await this.#removal.survey(had)
    if (survey?.unknown === undefined) await ownership.claim()
    else await this.#giveUpFor(survey.unknown)
    const takesOver = !ownership.isOwner && this.#mayTakeOver
    if (takesOver) await ownership.takeOver()
    this.#mayTakeOver = false
    if (!ownership.isOwner) return
    if (takesOver) this.#parts.onEvent({ kind: 'taken-over' })
    const current = takesOver ? await this.#removal.survey(had) : survey!
    await this.#repair(current)
    this.#archiver.start()
    this.#removal.resume()
    void this.#tasks.retry(SWEEP, RETRIES, () => this.#sweep(current))
  }

  async #join(): Promise<void> {
    this.#archiver.start()
    const survey = await this.#surveyLater()
    await this.#repair(survey)
    await this.#sweep(survey)
  }

  /** Only the previous owner knew which chunks were waiting for their removal, and it may have ended. */
  #sweepAdopted(): void {
    void this.#tasks.retry(SWEEP, RETRIES, async () => this.#sweep(await this.#surveyLater()))
  }

  /** Waits until the node has all its containers, so that one listing serves them all. */
  async #surveyLater(): Promise<Survey> {
    this.#isSurveyPlanned = true
    await this.#tasks.pause(RETRY_MS)
    this.#isSurveyPlanned = false
    return this.#removal.survey(() => true)
  }

  #sweep(survey: Survey): Promise<void> {
    this.acls?.onSurveyed(survey.prefixes)
    return this.#removal.sweep(survey)
  }

  async #repair(survey: Survey): Promise<void> {
    // In a cluster, the next owner of a container may have removed chunks that this node still names.
    if (this.#parts.log.isStalled === true) return
    const missing = survey.missing.filter(({ container }) => container.failure === undefined)
    for (const { container, segment, chunk, substituteFrom = 0 } of missing)
      if (substituteFrom > chunk.from) await this.#followTrim(container, segment)
    const lost = missing.filter(isLost)
    const isReporting = this.#lost.length > 0
    this.#lost = lost
    if (lost.length === 0) this.#tasks.clear(LOST)
    else if (!isReporting) {
      const isObsolete = (): boolean => {
        this.#lost = this.#lost.filter(isNeeded)
        return this.#lost.length === 0
      }
      void this.#tasks.retry({ ...LOST, isObsolete }, RETRIES, () => this.#requireRepaired())
    }
    this.#tasks.clear(REPAIR)
    for (const one of missing) if (await this.#ownership.confirm()) await this.#uploadAgain(one)
  }

  /** `millrace repair` tells no server what it has done, so this asks the archive. */
  async #requireRepaired(): Promise<void> {
    const { objects } = this
    const accepted = await listLosses(objects)
    this.#lost = this.#lost.filter((one) => !accepted.has(foldCase(this.#nameOf(one))))
    for (let first = this.#lost[0]; first !== undefined; first = this.#lost[0]) {
      if (!(await isComplete(objects, this.#nameOf(first)))) {
        const problem = `Chunks are missing from ${objects.store.url} or cut short: ${this.#lost.length}, such as ${this.#nameOf(first)}`
        throw new LogError('damaged', `${problem}. Run \`millrace repair\``)
      }
      if (this.#lost[0] === first) this.#lost.shift()
    }
  }

  /**
   * A chunk may be lost, or a restored backup may name one that the original has removed since. Evicting its bytes would
   * lose them. The upload gets the present term, so a late removal by an earlier owner cannot hit it.
   */
  async #uploadAgain({ container, segment, chunk: named }: MissingChunk): Promise<void> {
    const format = this.formatOf(container, segment)
    const { startOffset, localFrom } = segment
    if (!isNamed(segment, named) || localFrom >= named.to) return
    const from = Math.max(named.from, localFrom)
    const continues = named.continues && from === named.from && from > startOffset
    const chunk = { ...named, from, continues, term: this.#ownership.file.term }
    // A pass of erasure may survey the archive meanwhile.
    this.#archiver.uploading.add(format.nameOf(chunk))
    try {
      const object = await fillChunk(this.#parts.host.offload, container, segment, chunk, format)
      const isSameName = format.nameOf(chunk) === format.nameOf(named)
      if (isSameName) await this.objects.remove(format.nameOf(chunk))
      await this.objects.create(format.nameOf(chunk), [object])
      if (isSameName) return
      // The lost part keeps its place under a shorter name.
      const loss = from > named.from && (await readLoss(this.objects, format.nameOf(named)))
      if (loss) await this.objects.create(lostName(format.nameOf({ ...named, to: from })), [loss])
      const uploaded = { ...chunk, bytes: object.length }
      if ('operation' in container.submit({ kind: 'archived', segment, chunk: uploaded })) return
      this.#removal.schedule(format.nameOf(chunk))
    } catch (error) {
      if (this.closing.aborted || !(error instanceof LogError)) throw error
      if (!segment.deleted && segment.startOffset <= from)
        return this.#tasks.fail(
          { ...REPAIR, isObsolete: () => !isNeeded({ container, segment, chunk: named }) },
          error,
        )
    } finally {
      this.#archiver.uploading.delete(format.nameOf(chunk))
    }
    if (segment.startOffset > startOffset) await this.#uploadAgain({ container, segment, chunk: named })
  }

  #giveUpFor(chunk: string): Promise<void> {
    assert(this.#ownership instanceof Ownership, 'Only one machine can be an old copy')
    return this.#ownership.giveUp(`This data directory is an old copy: it lacks the events of ${chunk}`)
  }
}

function isLost({ segment, chunk, substituteFrom = Infinity }: MissingChunk): boolean {
  const from = Math.max(chunk.from, segment.startOffset)
  return isNamed(segment, chunk) && from < Math.min(substituteFrom, segment.localFrom)
}

function isNeeded({ container, segment, chunk }: MissingChunk): boolean {
  return container.failure === undefined && isNamed(segment, chunk)
}

function lengthsNow(containers: readonly Container[]): Had {
  const known = containers.map(({ lastId, segments }) => ({
    lastId,
    lengths: new Map([...segments].map(({ id, length }) => [id, length])),
  }))
  return (container, id, to) => {
    const { lastId, lengths } = known[container.id]!
    return id <= lastId && to <= (lengths.get(id) ?? Infinity)
  }
}
