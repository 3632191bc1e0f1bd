/**
 * The write-ahead log on the local disk. All containers share one sequence of files (docs/formats/log.md).
 *
 * - `LogWriter` writes frames.
 * - `FilePreparer` preallocates the next file.
 * - `FileSet` tracks which files are still needed.
 * - `BlockReader` reads blocks back.
 * - `Checkpoints` maintains the checkpoints and the manifest.
 * - `recovery/start.ts` recovers the log at startup.
 */
import { assert } from '../../base/assert.ts'
import { type Clock, DiskError, type Host, type Timer } from '../../base/host.ts'
import { loading } from '../../base/lazy.ts'
import type { Obstacle } from '../../protocol/admin/purge.ts'
import { BlockReader } from './block-reader.ts'
import { Checkpoints } from './checkpoints/checkpoints.ts'
import { asLogError, isFull } from './files/disk-failure.ts'
import {
  type DiskSpace,
  BLOCK_BYTES_MAX,
  type Block,
  type BlockAddress,
  type BlockRange,
  type ContainerLog,
  type ContainerRecovery,
  type DurableLog,
  type FileOfBlocks,
  type FrameSource,
  type HeldFile,
  type HeldLog,
  LogError,
  type LogPass,
  type LogStats,
  type RecoverySummary,
  type Sink,
} from './durable-log.ts'
import { FilePreparer } from './files/file-preparer.ts'
import { freeBytesOf, sizeOf } from './files/files.ts'
import { type Manifest, encodeManifest } from './format/manifest.ts'
import { FileSet } from './files/file-set.ts'
import { NO_CONTAINER, PAGE_BYTES } from './format/frame.ts'
import { MANIFEST_NAME, checkpointNames, indexName, logName } from './format/names.ts'
import { FIRST_FRAME_POSITION, LAST_MARKER_BYTES, type LogFile, type LogRun } from './files/log-file.ts'
import { brokenLink, WriterContainer } from './frame-queues.ts'
import { LogWriter } from './log-writer.ts'
import type { RecoveredContainer } from './recovery/containers.ts'
import { type StartedLog, startLog } from './recovery/start.ts'
import { Reserve } from './files/reserve.ts'
import { heldTwice } from './files/two-copies.ts'

/** Fraction of the reserve that state growth must leave for small changes. */
const KEPT_FROM_GROWTH = 1 / 8
/**
 * Fraction of the written bytes that stays in the state: records are written in several steps, and only the last
 * survives. Applies only while the disk is not full.
 */
const STATE_PER_WRITTEN = 1 / 4
/** `measure` reads the volume's free space at most once in this interval. */
const MEASURE_MS = 1000

/**
 * A round of checkpoints costs about fifty fsyncs, however small the states are. So under load, with ample free space,
 * the next round waits for `largeFiles` times `largeFileBytes` of sealed files, or for `delayMs`.
 */
const ROUND = { largeFiles: 8, delayMs: 3000 }

export interface FileLogOptions {
  readonly host: Host
  /** Created if it is missing. No other process may use it. */
  readonly directory: string
  /** 16 bytes; a log of another store is refused. */
  readonly storeId: Buffer
  /** Called at most once for each container that the log knows. */
  readonly recover: (container: number) => ContainerRecovery
  /** Maximum number of concurrent writes. */
  readonly slots?: number
  readonly fileBytesFirst?: number
  readonly fileBytesMax?: number
  /** Files of at least this size indicate a load at which a round of checkpoints per file is too expensive. */
  readonly largeFileBytes?: number
  /** See `FilePreparer`. */
  readonly sparseFromBytes?: number
  readonly onProgress?: (progress: { doneBytes: number; totalBytes: number }) => void
  /** Called once an existing log has been recovered. */
  readonly onRecovered?: (summary: RecoverySummary) => void
  /** Provides buffers of `BLOCK_BYTES_MAX` to read blocks into. */
  readonly blockBuffer?: () => Buffer
  /** Called for corruption that was repaired from redundant data. */
  readonly onCorruption?: (error: LogError) => void
  /** Called when `diskSpace` may have changed. */
  readonly onDiskSpace?: () => void
  /** Called once, when a failed write or fsync has stopped the log. */
  readonly onFailure?: (error: LogError) => void
}

const DEFAULTS = {
  slots: 2,
  fileBytesFirst: 4 * 1024 * 1024,
  fileBytesMax: 64 * 1024 * 1024,
  largeFileBytes: 16 * 1024 * 1024,
  sparseFromBytes: 64 * 1024,
  onProgress: (): void => undefined,
  onRecovered: (): void => undefined,
  onCorruption: (): void => undefined,
  blockBuffer: (): Buffer => Buffer.allocUnsafeSlow(BLOCK_BYTES_MAX),
  onDiskSpace: (): void => undefined,
  onFailure: (): void => undefined,
}

const FILE_BYTES_LEAST = 4 * PAGE_BYTES

type Settings = Required<FileLogOptions>

/**
 * Rejects with `LogError` if the whole log is unusable. Corruption of one container is reported to its
 * `ContainerRecovery` instead.
 */
export async function openFileLog(options: FileLogOptions): Promise<DurableLog> {
  const settings: Settings = { ...DEFAULTS, ...options }
  const { fileBytesFirst, fileBytesMax } = settings
  assert(fileBytesFirst >= FILE_BYTES_LEAST, `A log file has at least ${FILE_BYTES_LEAST} bytes`)
  assert(fileBytesFirst % PAGE_BYTES === 0, 'A log file consists of whole pages')
  assert(fileBytesMax >= fileBytesFirst, 'Log files grow from the first size to the largest')
  assert(fileBytesMax % PAGE_BYTES === 0, 'The largest log file consists of whole pages')
  try {
    const { clock, disk, random } = options.host
    const beganMs = clock.monotonicMs()
    const reserve = new Reserve({ disk, directory: options.directory }, random)
    const started = await startLog({ ...settings, disk, reserve })
    const log = new FileLog(settings, started)
    await log.begin().catch(async (error: unknown) => {
      await log.close()
      throw error
    })
    if (started.summary !== undefined)
      settings.onRecovered({ ...started.summary, tookMs: Math.round(clock.monotonicMs() - beganMs) })
    return log
  } catch (error) {
    throw error instanceof DiskError ? asLogError(error) : error
  }
}

function unlessUnreadable(error: unknown): [] {
  if (!(error instanceof DiskError) || isFull(error)) throw error
  return []
}

class FileLog implements DurableLog {
  readonly #run: LogRun
  readonly #host: Host
  readonly #clock: Clock
  readonly #largeFileBytes: number
  readonly #reader: BlockReader
  readonly #preparer: FilePreparer
  readonly #files: FileSet
  readonly #writer: LogWriter
  readonly #checkpoints: Checkpoints
  readonly #recovered: Map<number, RecoveredContainer>
  readonly #unknown: StartedLog['unknown']
  readonly #containers = new Map<number, WriterContainer>()
  #roundTimer: Timer | undefined
  #roundBeganMs = Number.NEGATIVE_INFINITY
  #measured = { atMs: Number.NEGATIVE_INFINITY, done: Promise.resolve() }
  #closed: LogError | undefined
  #closing: Promise<void> | undefined

  constructor(settings: Settings, start: StartedLog) {
    const { run, file, containers } = start
    this.#run = run
    const { clock, offload } = settings.host
    this.#host = settings.host
    this.#clock = clock
    this.#largeFileBytes = settings.largeFileBytes
    const { onCorruption, blockBuffer } = settings
    this.#recovered = new Map(containers.map((one) => [one.container, one]))
    this.#unknown = start.unknown
    const onFailure = (error: unknown): void => this.#writer.fail(error)
    this.#reader = new BlockReader({ ...run, onCorruption, onFailure, blockBuffer, offload })
    this.#preparer = new FilePreparer({
      ...settings,
      run,
      clock,
      fileNumber: file.fileNumber + 1,
      onChange: () => {
        this.#writer.pump()
        settings.onDiskSpace()
      },
      bytesForFile: () => this.#checkpoints.bytesForFile(),
      onStuck: (bytes) => this.#checkpoints.spareCopy(bytes),
      onFailure,
    })
    this.#files = new FileSet({
      run,
      clock,
      reader: this.#reader,
      preparer: this.#preparer,
      oldestNeeded: () => this.#checkpoints.oldestNeeded,
      onFailure,
    })
    this.#writer = new LogWriter({
      run,
      clock,
      preparer: this.#preparer,
      file,
      sequence: start.sequence,
      previousContainer: start.lastContainer,
      onFileSealed: (sealed) => this.#files.seal(sealed),
      onFileEntered: (entered) => this.#onFileEntered(entered),
      onFileUsed: () => this.#checkpoints.recordFile(),
      onFailed: (error) => {
        this.#files.stop()
        this.#roundTimer?.cancel()
        if (error.code !== 'closed') settings.onFailure(error)
      },
    })
    this.#checkpoints = new Checkpoints({
      run,
      clock,
      writer: this.#writer,
      containers,
      oldestNeeded: start.oldestNeeded,
      bytesFrom: (file) => this.#files.bytesFrom(file),
      freeBytes: () => freeBytesOf(this.#run),
      refusal: () => this.#writer.failure ?? this.#closed,
      onManifestWritten: () => this.#files.freeUnneeded(),
      onRetry: () => this.requestCheckpoints(),
      onDiskSpace: () => {
        if (this.#checkpoints.keepsHeadroom) this.#preparer.releaseSpares().catch(onFailure)
        settings.onDiskSpace()
      },
    })
    this.#addFiles(start)
    run.reserve.onChange = () => {
      this.#preparer.prepare(0)
      settings.onDiskSpace()
    }
    if (run.reserve.isShort) this.#preparer.prepare(0)
  }

  diskSpace(pendingBytes: number, newBytes: number): DiskSpace {
    this.#checkpoints.checkIfDue(pendingBytes)
    const diskSpace = this.#writer.diskSpace(pendingBytes, newBytes, this.#checkpoints.keepsHeadroom)
    return diskSpace === 'full' && this.#checkpoints.isScarce ? 'scarce' : diskSpace
  }

  measure(): Promise<void> {
    const atMs = this.#clock.monotonicMs()
    if (atMs - this.#measured.atMs >= MEASURE_MS)
      this.#measured = { atMs, done: this.#checkpoints.checkHeadroom() }
    return this.#measured.done
  }

  mayGrow(pendingBytes: number, bytes: number): boolean {
    const margin = this.#run.reserve.wantedBytes * KEPT_FROM_GROWTH
    if (!this.isDiskFull)
      return bytes <= margin || this.#checkpoints.takesChangesAfter(bytes * STATE_PER_WRITTEN)
    const diskSpace = this.diskSpace(pendingBytes + bytes + margin, 0)
    return (
      diskSpace !== 'scarce' && diskSpace !== 'stuck' && this.#checkpoints.takesChangesAfter(bytes + margin)
    )
  }

  get isDiskFull(): boolean {
    return this.#writer.isDiskFull || this.#checkpoints.keepsHeadroom
  }

  async freeBytes(): Promise<number> {
    const { reserve } = this.#run
    // A quota may allow less than the file system reports, so a short reserve overrides the report. If there is no
    // report, the reserve is the only sign of a full volume.
    return (reserve.isShort ? 0 : ((await freeBytesOf(this.#run)) ?? Infinity)) + reserve.usableBytes
  }

  get failure(): LogError | undefined {
    return this.#writer.failure
  }

  get stats(): LogStats {
    const { ready, spares } = this.#preparer
    const files = [...this.#files.all, ...(ready === undefined ? [] : [ready]), ...spares]
    const fileBytes = files.reduce((total, { bytes }) => total + bytes, 0)
    const { counts, syncDurations } = this.#writer
    return { ...counts, syncDurations, files: files.length, fileBytes }
  }

  filesOfBlocks(): FileOfBlocks[] {
    const { oldestNeeded } = this.#checkpoints
    // A quarantined container cannot move its bytes, so compaction could not free the file.
    const isQuarantined = (container: number): boolean => !this.#containers.has(container)
    return this.#files.all
      .filter(
        ({ sealed, fileNumber, pins, holds }) =>
          // Compacting a file that a backup holds would free nothing.
          sealed && fileNumber < oldestNeeded && holds === 0 && ![...pins].some(isQuarantined),
      )
      .map(({ fileNumber: file, bytes, position }) => {
        const end = position > FIRST_FRAME_POSITION ? position : bytes
        const unusedBytes = Math.max(0, bytes - end - LAST_MARKER_BYTES)
        return { file, bytes, frameBytes: end - FIRST_FRAME_POSITION, unusedBytes }
      })
      .toSorted((one, two) => one.file - two.file)
  }

  requestCheckpoints(): void {
    this.#checkpoints.retryManifest()
    void this.#checkpoints.checkHeadroom()
    const { oldestNeeded } = this.#checkpoints
    // Containers are also due after recovery has rewritten their frames, but those checkpoints would free nothing.
    const isRead = (file: LogFile): boolean => file.sealed && !file.isEmpty && file.fileNumber >= oldestNeeded
    // Each checkpoint and each eviction leads here, and must not begin a round that `ROUND` has postponed.
    const isPostponed = this.#roundTimer !== undefined && this.#checkpoints.hasAmpleSpace && !this.isDiskFull
    const freesFiles = !isPostponed && this.#files.all.some(isRead)
    for (const [id, { source }] of this.#containers)
      if (this.#checkpoints.isOutdated(id) || (freesFiles && this.#checkpoints.isDue(id)))
        source.checkpointDue()
  }

  openContainer(id: number, source: FrameSource): ContainerLog {
    if (this.#closed !== undefined) throw this.#closed
    assert(Number.isInteger(id) && id >= 0 && id < NO_CONTAINER, `Container ${id} is out of range`)
    assert(!this.#containers.has(id), `Container ${id} was opened before`)
    const recovered = this.#recovered.get(id)
    if (recovered === undefined && this.#unknown !== undefined) {
      const lost = { ...this.#unknown, container: id }
      this.#checkpoints.addQuarantined(lost)
      this.#pinFiles(lost)
      throw lost.corruption!
    }
    if (recovered?.corruption !== undefined) throw recovered.corruption
    const container = new WriterContainer({ id, source, lastSequence: recovered?.lastSequence ?? 0 })
    this.#containers.set(id, container)
    this.#writer.add(container)
    this.#checkpoints.add(container)
    return {
      wake: () => this.#writer.wake(container),
      unpin: (file) => this.#files.unpin(file, id),
      beginCheckpoint: () => this.#checkpoints.begin(id),
      quarantine: () => this.#quarantine(id),
    }
  }

  link(containers: readonly number[], bytes: number): void {
    const quarantined = containers.find((id) => !this.#containers.has(id))
    if (quarantined !== undefined) return this.#writer.fail(brokenLink(quarantined))
    const linked = containers.map((id) => this.#containers.get(id)!)
    this.#writer.link(linked, bytes)
  }

  async read(container: number, address: BlockAddress): Promise<Block> {
    if (this.#closed !== undefined) throw this.#closed
    return this.#files.read(container, address)
  }

  async sweep(container: number, range: BlockRange, sink: Sink): Promise<void> {
    if (this.#closed === undefined) await this.#files.sweep(container, range, sink)
  }

  async holdFiles(): Promise<HeldLog> {
    if (this.#closed !== undefined) throw this.#closed
    // No `await` between the two holds, so that they describe the same moment.
    const manifest = this.#checkpoints.hold()
    const logFiles = this.#files.hold()
    let released: Promise<void> | undefined
    const release = (): Promise<void> => {
      released ??= this.#release(manifest, logFiles)
      return released
    }
    const files: HeldFile[] = [heldTwice(MANIFEST_NAME, encodeManifest(manifest, this.#run.storeId))]
    for (const { fileNumber, fixedBytes, sealed, writesRunning } of logFiles) {
      const file = { name: logName(fileNumber), bytes: fixedBytes, grows: !sealed || writesRunning > 0 }
      files.push(sealed ? file : { ...file, mark: this.#writer.endMarker })
    }
    const missing = this.#files.missing.map(logName)
    const shutThrough = Math.max(
      0,
      ...manifest.entries.map(({ quarantinedAt }) => quarantinedAt?.fileNumber ?? 0),
    )
    const withIndexOnDisk = logFiles.filter(({ index }) => index === undefined)
    try {
      // If a frame header becomes corrupt, only the index can locate its blocks. An index that cannot be opened is
      // skipped: the store cannot use it either.
      for (const { fileNumber } of withIndexOnDisk)
        files.push(...(await this.#filesNamed([indexName(fileNumber)]).catch(unlessUnreadable)))
      for (const { container, checkpoint: number } of manifest.entries) {
        if (number === 0) continue
        const found = await this.#filesNamed(checkpointNames({ container, number }))
        files.push(...found)
        // One of the two files may have been removed to free space.
        if (found.length === 0) missing.push(...checkpointNames({ container, number }))
      }
      return { files, missing, shutThrough, release }
    } catch (error) {
      await release()
      throw asLogError(error)
    }
  }

  async purge(pass: LogPass): Promise<Obstacle[]> {
    const { purgeFiles } = await loading(this.#host, import('./purge.ts'))
    const parts = {
      run: this.#run,
      clock: this.#clock,
      log: this,
      writer: this.#writer,
      preparer: this.#preparer,
      files: this.#files,
      checkpoints: this.#checkpoints,
      isQuarantined: (container: number) => !this.#containers.has(container),
    }
    this.#preparer.recycles = false
    try {
      return await purgeFiles(parts, pass)
    } finally {
      this.#preparer.recycles = true
    }
  }

  close(): Promise<void> {
    this.#closing ??= this.#close()
    return this.#closing
  }

  async begin(): Promise<void> {
    await this.#saveReopened()
    await this.#checkpoints.checkHeadroom()
  }

  /**
   * Checkpoints containers that were quarantined and have now been rebuilt. A later recovery could not replay from
   * their old checkpoint, because files without their frames may have been removed. If the volume is too full for the
   * checkpoint, the container stays quarantined until the next restart.
   */
  async #saveReopened(): Promise<void> {
    for (const one of this.#recovered.values()) {
      const { container, files, state } = one
      if (state === undefined) continue
      try {
        await this.#checkpoints.begin(container).save(state)
      } catch (error) {
        if (!(error instanceof LogError) || error.code !== 'full') throw error
        const message = `Container ${container} was recovered, but there is no disk space for its checkpoint. Free some space and restart`
        const corruption = new LogError('damaged', message, { cause: error })
        this.#checkpoints.addQuarantined(one)
        this.#recovered.set(container, { ...one, corruption })
        continue
      }
      const needed = new Set(files)
      for (const { fileNumber } of this.#files.all)
        if (!needed.has(fileNumber)) this.#files.unpin(fileNumber, container)
    }
  }

  /**
   * Skips missing files: a full volume gets no checkpoint copies, and a quarantined container may have lost its
   * checkpoint.
   */
  async #filesNamed(names: readonly string[]): Promise<HeldFile[]> {
    const { disk, directory } = this.#run
    const files: HeldFile[] = []
    for (const name of names) {
      const bytes = await sizeOf(disk, `${directory}/${name}`)
      if (bytes !== undefined) files.push({ name, bytes })
    }
    return files
  }

  async #release(manifest: Manifest, files: readonly LogFile[]): Promise<void> {
    if (this.#closing !== undefined)
      throw new LogError(
        'closed',
        'The store was closed while its files were copied, and may have changed them',
      )
    this.#files.release(files)
    this.#checkpoints.release(manifest)
  }

  #addFiles({ file, sealedFiles, containers }: StartedLog): void {
    for (const one of [...sealedFiles, file]) this.#files.add(one)
    for (const container of containers) this.#pinFiles(container)
    for (const sealed of sealedFiles) this.#files.seal(sealed)
  }

  #quarantine(id: number): void {
    const path = this.#run.directory
    this.#writer.drop(id, new LogError('closed', `Container ${id} was quarantined`, { path }))
    this.#containers.delete(id)
    const first = this.#checkpoints.quarantine(id)
    for (const { fileNumber } of this.#files.all) if (fileNumber >= first) this.#files.pin(fileNumber, id)
  }

  /** It is unknown which files hold a quarantined container's bytes, so every candidate is pinned. */
  #pinFiles({ container, files, quarantinedAt }: RecoveredContainer): void {
    for (const fileNumber of files) this.#files.pin(fileNumber, container)
    if (quarantinedAt === undefined) return
    for (const { fileNumber } of this.#files.all)
      if (fileNumber <= quarantinedAt.fileNumber) this.#files.pin(fileNumber, container)
  }

  #onFileEntered(file: LogFile): void {
    this.#files.add(file)
    const isEarly =
      this.#files.bytesFrom(this.#checkpoints.oldestNeeded) < ROUND.largeFiles * this.#largeFileBytes
    const leftMs = this.#roundBeganMs + ROUND.delayMs - this.#clock.monotonicMs()
    if (!isEarly || leftMs <= 0 || file.bytes < this.#largeFileBytes || !this.#checkpoints.hasAmpleSpace)
      return this.#beginRound()
    void this.#checkpoints.checkHeadroom()
    this.#roundTimer ??= this.#clock.setTimer(leftMs, () => this.#beginRound(), { weak: true })
  }

  #beginRound(): void {
    this.#roundTimer?.cancel()
    this.#roundTimer = undefined
    this.#roundBeganMs = this.#clock.monotonicMs()
    this.requestCheckpoints()
  }

  async #close(): Promise<void> {
    const reason = new LogError('closed', 'The log is closed')
    let failure: unknown
    try {
      await this.#writer.close(reason)
      await this.#checkpoints.recordEnd()
    } catch (error) {
      failure = error
      this.#writer.fail(error)
    }
    this.#closed = reason
    this.#roundTimer?.cancel()
    await this.#writer.settle()
    this.#files.stop()
    // Close the files even after a disk error.
    await this.#preparer.stop().catch((error: unknown) => {
      failure ??= error
    })
    await this.#checkpoints.stop()
    await this.#reader.close(reason)
    await this.#files.close()
    if (failure !== undefined) throw asLogError(failure)
  }
}
