/**
 * Incremental backup of a store into a directory. Log files are append-only, so their copies are extended in place. Any
 * other file that has changed gets a new copy next to the old one. The previous backup stays complete until the new one
 * is. The chunks come last, when the store has its log files back.
 */
import { crc32 } from 'node:zlib'
import {
  type Disk,
  DiskError,
  type File,
  HOLDER_NAME,
  type Host,
  LOCK_NAME,
  VOLUME_NAME,
} from '../../../base/host.ts'
import { USERS_NAME } from '../../../segment-store/identity.ts'
import { type HeldFile, type HeldFiles, LogError } from '../../../segment-store/log/durable-log.ts'
import { isCorruptSince, isWhole } from '../../../segment-store/log/checkpoints/checkpoint-file.ts'
import { noBytesIfUnreadable } from '../../../segment-store/log/files/disk-failure.ts'
import {
  createFresh,
  readWholeFile,
  removeIfThere,
  withFile,
} from '../../../segment-store/log/files/files.ts'
import { INDEX_BYTES_MAX, StoredIndex } from '../../../segment-store/log/format/block-index.ts'
import { type FrameHeader, PAGE_BYTES } from '../../../segment-store/log/format/frame.ts'
import { indexName, logName, parseNames, unfinishedName } from '../../../segment-store/log/format/names.ts'
import { FrameScanner } from '../../../segment-store/log/recovery/frame-scanner.ts'
import { type FileCopy, hasFrame, hasSameFrames } from '../../../segment-store/log/recovery/same-frames.ts'
import { tolerantRead } from '../../../segment-store/tolerant-read.ts'
import { Copier, type CopyProgress } from './copier.ts'
import { backUpChunks, listDropped, pruneChunks } from './store-chunks.ts'
import {
  backupsOf,
  bytesOfBackup,
  COPY,
  type CopiedFile,
  FILES_NAME,
  BACKUP_MANIFEST_NAME,
  type BackupManifest,
  readBackupManifest,
  writeBackupManifest,
} from './backup-manifest.ts'

export interface CopyStoreOptions {
  readonly host: Pick<Host, 'clock' | 'disk' | 'random' | 'objectStores'>
  /** The directory of the store. */
  readonly from: string
  /** A new or empty directory, or one with backups of the same store. */
  readonly to: string
  /** From `SegmentStore.holdFiles`. They are always released. */
  readonly held: HeldFiles
  /** Path of the users file. Default: the one in `from`. A store without this file has no users. */
  readonly users?: string | undefined
  /** How many backups the directory keeps, including this one. Default: as in the previous run, or 1. */
  readonly keep?: number | undefined
  /** Leaves out the archive's chunks. A restore then needs the archive. */
  readonly withoutChunks?: boolean | undefined
  /** Abort if the hold on the files may have been lost. */
  readonly signal?: AbortSignal | undefined
  readonly onProgress?: ((progress: CopyProgress) => void) | undefined
  /** Called for each file read. Comparing thousands of files takes long, and `onProgress` does not cover it. */
  readonly onRead?: (() => void) | undefined
  /** Called for unreadable pages, which are copied as zeros, and for files that survive only in the backup. */
  readonly onCorruption?: ((error: LogError) => void) | undefined
}

export interface CopiedStore {
  /** Counts the backups of the directory, from 1. */
  readonly number: number
  /** The backup has everything that was acknowledged before this time, in milliseconds since 1970. */
  readonly atMs: number
  readonly files: number
  /** Absent if the store has no archive, or with `withoutChunks`. */
  readonly chunks?: number
  readonly bytes: number
  /** Bytes that this run copied. */
  readonly copiedBytes: number
  /** Path of the users file that the backup includes. Undefined if there is none. */
  readonly users: string | undefined
  /** The URL of the archive, if the store has one. */
  readonly archive?: string
}

/** Files are compared with their copies in pieces of this length. */
const COMPARED_BYTES = 64 * 1024
/** Names allowed in an empty target: the volume's own entry, and leftovers of a first backup that failed early. */
const LEFT_NAMES: readonly string[] = [
  VOLUME_NAME,
  LOCK_NAME,
  HOLDER_NAME,
  unfinishedName(BACKUP_MANIFEST_NAME),
]

/** Matches a checkpoint's name, and the same prefix of its copy's name. */
const CHECKPOINT = /^log\/checkpoint-\d+-\d+/

type Source = Pick<File, 'read'>

/** A held file, and what the last backup has of it. */
interface Step {
  readonly file: HeldFile
  /** The first `copy.bytes` are already copied. */
  readonly copy: CopiedFile
  /** Length of the finished copy. */
  readonly end: number
  /** The previous copy, if it has gaps and is being replaced. */
  readonly earlier?: CopiedFile | undefined
}

/**
 * The directory keeps its complete backups whatever happens. Rejects with:
 * - the signal's reason;
 * - `DiskError`: `exists` if the directory has another purpose, `locked` if it is in use, `full` and others;
 * - `LogError`: `damaged` or `unknown-version` if the existing backup cannot be continued or would lose a container,
 *   `damaged` also for a missing or corrupt chunk, `closed` if the store was closed meanwhile;
 * - `ObjectStoreError` if chunks cannot be read or written.
 */
export async function copyStore(options: CopyStoreOptions): Promise<CopiedStore> {
  const { host, to, held } = options
  try {
    const begun = await beginIn(options)
    const lock = await host.disk.lock(to, 'a backup')
    try {
      return await new Backup(options, (await readBackupManifest(host.disk, to)) ?? begun).run()
    } finally {
      await lock.release()
    }
  } finally {
    await held.release().catch(() => undefined)
  }
}

/** Creates the directory if needed. Leaves a directory with another purpose untouched. */
async function beginIn({ host: { disk }, to, held }: CopyStoreOptions): Promise<BackupManifest> {
  const { atMs, storeId } = held
  const last = await readBackupManifest(disk, to)
  if (last === undefined) {
    await disk.makeDirectory(to)
    const others = (await disk.list(to)).filter((name) => !LEFT_NAMES.includes(name))
    if (others.length > 0)
      throw new DiskError(
        'exists',
        to,
        `${to} is not empty and has no backup of a single server. Choose an empty directory`,
      )
  } else if (last.storeId !== storeId)
    throw new DiskError('exists', to, `${to} has backups of another store. Choose another directory`)
  return last ?? { number: 0, atMs, storeId, files: [] }
}

class Backup {
  readonly #options: CopyStoreOptions
  readonly #disk: Disk
  readonly #last: BackupManifest
  readonly #directory: string

  constructor(options: CopyStoreOptions, last: BackupManifest) {
    this.#options = options
    this.#disk = options.host.disk
    this.#last = last
    this.#directory = `${options.to}/${FILES_NAME}`
  }

  async run(): Promise<CopiedStore> {
    const {
      from,
      to,
      held,
      keep = this.#last.keep ?? 1,
      withoutChunks = false,
      users: usersPath = `${from}/${USERS_NAME}`,
    } = this.#options
    const { atMs, storeId, archive } = held
    const { number } = this.#last
    const users = (await readWholeFile(this.#disk, usersPath, Number.POSITIVE_INFINITY))?.toString()
    // Claim the directory, or the next backup would take an interrupted first one's files for foreign ones.
    if (number === 0) await writeBackupManifest(this.#disk, to, this.#last)
    await this.#disk.makeDirectory(this.#directory)
    const steps = await this.#plan()
    let copiedBytes = steps.reduce((total, { copy, end }) => total + end - copy.bytes, 0)
    let manifest: BackupManifest
    try {
      const copied = [...(await this.#copyAll(steps, copiedBytes)), ...(await this.#keepMissing())]
      const files = await this.#keepIndexes(copied, steps)
      const lost = await this.#lostCheckpoints(files)
      // Only a successful release proves that the files were held throughout.
      await held.releaseLog()
      const earlier = keep > 1 ? backupsOf(this.#last).slice(1 - keep) : undefined
      manifest = {
        number: number + 1,
        atMs,
        storeId,
        files,
        ...(lost.length > 0 ? { lost } : {}),
        users,
        archive,
        keep,
        earlier,
      }
      if (archive !== undefined) {
        const added = withoutChunks ? undefined : await backUpChunks(this.#options, to, manifest)
        copiedBytes += added?.copiedBytes ?? 0
        manifest = {
          ...manifest,
          chunks: added && { count: added.chunks.length, bytes: added.bytes },
          dropped: await listDropped(this.#options, to, this.#last, added?.chunks ?? []),
        }
      }
    } catch (error) {
      // The store may be on the same volume and need the space. The chunks stay, so that the next attempt skips them.
      await this.#removeOthers(this.#last)
      throw error
    }
    await writeBackupManifest(this.#disk, to, manifest)
    // The backup is complete, even if the store has been closed or its disk is full.
    await held.noteBackup().catch(() => undefined)
    await this.#removeOthers(manifest)
    await pruneChunks(this.#options, to, manifest)
    return {
      number: manifest.number,
      atMs,
      files: manifest.files.length,
      ...(manifest.chunks === undefined ? {} : { chunks: manifest.chunks.count }),
      bytes: bytesOfBackup(manifest),
      copiedBytes,
      users: users === undefined ? undefined : usersPath,
      ...(archive === undefined ? {} : { archive }),
    }
  }

  /**
   * Keeps the copies of files that the store has lost. A copy that is missing too is dropped, or every restore would
   * fail.
   */
  async #keepMissing(): Promise<readonly CopiedFile[]> {
    const { held, from, onCorruption } = this.#options
    const copies = new Set(await this.#disk.list(this.#directory))
    const present = new Set(held.files.map(({ name }) => name))
    const kept: CopiedFile[] = []
    for (const file of this.#last.files) {
      const { name, copy } = file
      const isNeeded = held.missing.includes(name)
      if (present.has(name) || !(isNeeded || (numberOf(name) ?? Infinity) <= held.shutThrough)) continue
      const path = `${from}/${name}`
      const problem = `${path} is ${isNeeded ? 'missing' : 'missing, or was freed before a container was quarantined'}`
      const report = (message: string): void => onCorruption?.(new LogError('damaged', message, { path }))
      if (!copies.has(copy)) report(`${problem}, and so is its copy in the backup`)
      else if (await this.#fitsBefore(file)) {
        report(`${problem}. The backup keeps its earlier copy, which a restore will use`)
        kept.push(file)
      } else if (isNeeded) report(`${problem}, and its copy predates a rollback of the store`)
    }
    return kept
  }

  /** Keeps a log file's old index while the backup has the same frames, unless the store has an intact newer one. */
  async #keepIndexes(files: readonly CopiedFile[], steps: readonly Step[]): Promise<readonly CopiedFile[]> {
    const { from, onCorruption } = this.#options
    const byName = (all: readonly CopiedFile[]): Map<string, CopiedFile> =>
      new Map(all.map((file) => [file.name, file]))
    const [now, before] = [byName(files), byName(this.#last.files)]
    const copiedAgain = new Set(steps.flatMap(({ earlier }) => earlier?.name ?? []))
    for (const { name, copy } of files) {
      const fileNumber = numberOf(name)
      if (fileNumber === undefined || (before.get(name)?.copy !== copy && !copiedAgain.has(name))) continue
      const index = `log/${indexName(fileNumber)}`
      const [earlier, later] = [before.get(index), now.get(index)]
      if (earlier === undefined || earlier.copy === later?.copy) continue
      if (later !== undefined && (await this.#isIndexOf(fileNumber, later))) continue
      const isKept = await this.#isIndexOf(fileNumber, earlier)
      if (isKept) now.set(index, earlier)
      const path = `${from}/${index}`
      const effect = isKept ? '. The backup keeps its copy' : ', and so is its copy in the backup'
      onCorruption?.(new LogError('damaged', `${path} is missing or corrupt${effect}`, { path }))
    }
    return [...now.values()]
  }

  async #isIndexOf(fileNumber: number, { copy }: CopiedFile): Promise<boolean> {
    const storeId = Buffer.from(this.#options.held.storeId, 'hex')
    this.#options.onRead?.()
    const bytes = await readWholeFile(this.#disk, `${this.#directory}/${copy}`, INDEX_BYTES_MAX).catch(
      noBytesIfUnreadable,
    )
    return bytes !== undefined && StoredIndex.parse(bytes, { storeId, fileNumber }) !== undefined
  }

  /** False if the copy is newer than the store's next log file. Recovery would then discard that file's frames. */
  async #fitsBefore({ name, copy }: CopiedFile): Promise<boolean> {
    const { held, from } = this.#options
    const fileNumber = numberOf(name)
    if (fileNumber === undefined) return true
    const own = await this.#firstHeader(`${this.#directory}/${copy}`, fileNumber)
    if (own === undefined) return true
    const later = held.files.flatMap((file) => numberOf(file.name) ?? []).filter((one) => one > fileNumber)
    for (const number of later.toSorted((one, other) => one - other)) {
      const next = await this.#firstHeader(`${from}/log/${logName(number)}`, number)
      if (next !== undefined)
        return own.epoch < next.epoch || (own.epoch === next.epoch && own.sequence <= next.sequence)
    }
    return true
  }

  #firstHeader(path: string, fileNumber: number): Promise<FrameHeader | undefined> {
    const storeId = Buffer.from(this.#options.held.storeId, 'hex')
    return this.#read(path, async (file) =>
      new FrameScanner({ file, storeId, fileNumber, bytes: await file.size() }).next(),
    )
  }

  /**
   * Lists checkpoints without an intact copy. A container cannot be restored without its checkpoint, so the new backup
   * would lose what the previous one has of it. Rejects unless the previous backup depends on the same checkpoint.
   */
  async #lostCheckpoints(files: readonly CopiedFile[]): Promise<readonly string[]> {
    const { held, from, to, onCorruption } = this.#options
    const last = this.#last
    const lost: string[] = []
    const names = [...held.files.map(({ name }) => name), ...held.missing]
    for (const name of new Set(names.flatMap((one) => CHECKPOINT.exec(one)?.[0] ?? []))) {
      const isOfIt = (file: CopiedFile): boolean => CHECKPOINT.exec(file.name)?.[0] === name
      if (await this.#isAnyWhole(files.filter(isOfIt))) continue
      const path = `${from}/${name}`
      const problem = `${path} is missing or corrupt, and so is its copy`
      if (last.number > 0 && !last.files.some(isOfIt) && last.lost?.includes(name) !== true) {
        const message = `${problem}. The backup in ${to} was left unchanged, because it can still restore that container. Back up to another directory`
        throw new LogError('damaged', message, { path })
      }
      onCorruption?.(new LogError('damaged', `${problem}. A restore will lack that container`, { path }))
      lost.push(name)
    }
    return lost
  }

  async #isAnyWhole(checkpoints: readonly CopiedFile[]): Promise<boolean> {
    for (const { copy, bytes } of checkpoints)
      if (await this.#read(`${this.#directory}/${copy}`, (file) => isWhole(file, bytes))) return true
    return false
  }

  async #plan(): Promise<Step[]> {
    const known = new Map(this.#last.files.map((file) => [file.name, file]))
    const steps: Step[] = []
    for (const file of this.#options.held.files) {
      this.#options.signal?.throwIfAborted()
      const { name, bytes } = file
      const last = known.get(name)
      const isKnown = last !== undefined && (await this.#isCopied(file, last))
      const copy = `${name.slice(name.lastIndexOf('/') + 1)}.${this.#last.number + 1}`
      const fresh = { name, copy, bytes: 0, crc: 0 }
      // A sealed log file is extended too, since it may have been truncated when it was copied. Extra bytes in a
      // checkpoint are corruption.
      const end = isKnown && file.grows === undefined ? last.bytes : bytes
      if (!isKnown) steps.push({ file, copy: fresh, end })
      else if (last.bytes > bytes) steps.push({ file, copy: last, end: last.bytes })
      // Pages that were unreadable may be readable now.
      else if (last.gaps !== undefined) steps.push({ file, copy: fresh, end, earlier: last })
      else steps.push({ file, copy: last, end })
    }
    return steps
  }

  /**
   * Whether the copy is a prefix of the file. The name is not enough: the operator may have rolled the store back,
   * after which it diverged.
   */
  async #isCopied(file: HeldFile, last: CopiedFile): Promise<boolean> {
    const { copy, bytes, gaps = [] } = last
    const isLog = file.grows !== undefined
    // A sealed log file that is shorter than its copy is corrupt. Only a growing one indicates a rollback.
    if (file.grows === true && bytes > file.bytes) return false
    const path = `${this.#directory}/${copy}`
    try {
      return await this.#withSource(file, (source) =>
        this.#read(path, async (copied) => {
          const isCorrupt = (): Promise<boolean> => this.#isCorrupt(file, last, copied)
          if (!isLog && bytes !== file.bytes) return isCorrupt()
          const fileNumber = numberOf(file.name)
          const storeId = Buffer.from(this.#options.held.storeId, 'hex')
          // Compare backwards, through any unused end, to the last frame. Then compare the start.
          for (let end = bytes; end > 0; ) {
            const at = Math.floor((end - 1) / COMPARED_BYTES) * COMPARED_BYTES
            const [one, other] = [Buffer.alloc(end - at), Buffer.alloc(end - at)]
            await tolerantRead(source, one, at)
            for (const gap of gaps) if (gap >= at) one.subarray(gap - at, gap - at + PAGE_BYTES).fill(0)
            if ((await copied.read(other, at)) < other.length) return false
            if (!one.equals(other)) return await isCorrupt()
            const isFound =
              fileNumber !== undefined &&
              hasFrame(one, { storeId, fileNumber, position: at, fileBytes: bytes })
            end = isFound ? Math.min(at, COMPARED_BYTES) : at
          }
          return true
        }),
      )
    } catch (error) {
      if (!(error instanceof DiskError) || error.code === 'full') throw error
      // If the store's file is the one that cannot be opened, keep the copy.
      return error.path !== path
    }
  }

  /** Whether the file differs from its copy only by corruption, in which case the copy is kept. */
  async #isCorrupt({ name, content }: HeldFile, last: CopiedFile, copied: File): Promise<boolean> {
    // The content comes from memory, so it cannot be corrupt.
    if (content !== undefined) return false
    const copy: FileCopy = { file: copied, bytes: last.bytes, gaps: last.gaps ?? [] }
    const { from, held, onCorruption } = this.#options
    const path = `${from}/${name}`
    const fileNumber = numberOf(name)
    const storeId = Buffer.from(held.storeId, 'hex')
    const isSame = await this.#read(path, async (file) => {
      if (fileNumber === undefined) return isCorruptSince(file, copy.file, copy.bytes)
      const own = { file, bytes: await file.size(), gaps: [] }
      if (!(await hasSameFrames({ ...own, storeId, fileNumber }, copy))) return false
      // Outside frames, only the checksum shows which side is corrupt. A corrupt copy is kept if it has frames that the
      // file has lost.
      return (await this.#isValid(last)) || !(await hasSameFrames({ ...copy, storeId, fileNumber }, own))
    })
    const message = `${path} is corrupt. The backup keeps its earlier copy, which a restore will use`
    if (isSame) onCorruption?.(new LogError('damaged', message, { path }))
    return isSame
  }

  async #copyAll(steps: readonly Step[], totalBytes: number): Promise<CopiedFile[]> {
    const { host, signal, onProgress } = this.#options
    const copier = new Copier({ clock: host.clock, totalBytes, signal, onProgress, isUrgent: false })
    const files: CopiedFile[] = []
    for (const step of steps) files.push(await this.#copy(copier, step))
    await this.#disk.syncDirectory(this.#directory)
    return files
  }

  async #copy(copier: Copier, { file, copy, end, earlier }: Step): Promise<CopiedFile> {
    const { name, grows, mark } = file
    const done = { ...copy, ...(grows === undefined ? {} : { grows, mark }) }
    const { bytes: start, crc } = copy
    // A corrupt store may have empty files, which still need a copy.
    if (start === end && end > 0) return done
    const from = `${this.#options.from}/${name}`
    const path = `${this.#directory}/${copy.copy}`
    const gaps: number[] = []
    const trusts = earlier !== undefined && (await this.#isValid(earlier))
    const to = await (start === 0 ? createFresh(this.#disk, path) : this.#disk.open(path, 'write'))
    try {
      const copied = await this.#withSource(file, (source) =>
        copier.copy({
          from: this.#withoutGaps(source, { path: from, earlier, trusts, gaps }),
          to,
          start,
          end,
          crc,
        }),
      )
      if (copied !== undefined)
        return { ...done, bytes: end, crc: copied, ...(gaps.length === 0 ? {} : { gaps }) }
    } catch (error) {
      await to.truncate(start).catch(() => undefined)
      throw error
    } finally {
      await to.close()
    }
    const message = `${from} was truncated. Reopen the store to find out what it has lost`
    throw new LogError('damaged', message, { path: from })
  }

  /** Whether a copy matches its checksum. */
  async #isValid({ copy, bytes, crc }: CopiedFile): Promise<boolean> {
    const piece = Buffer.allocUnsafe(COMPARED_BYTES)
    const checksumOf = async (file: File): Promise<number> => {
      let checksum = 0
      for (let at = 0; at < bytes; at += piece.length) {
        const filled = await file.read(piece.subarray(0, bytes - at), at)
        checksum = crc32(piece.subarray(0, filled), checksum)
      }
      return checksum
    }
    try {
      return (await this.#read(`${this.#directory}/${copy}`, checksumOf)) === crc
    } catch (error) {
      if (!(error instanceof DiskError) || error.code === 'full') throw error
      return false
    }
  }

  #read<T>(path: string, use: (file: File) => Promise<T>): Promise<T> {
    this.#options.onRead?.()
    return withFile(this.#disk, path, 'read', use)
  }

  async #withSource<T>({ name, content }: HeldFile, use: (source: Source) => Promise<T>): Promise<T> {
    if (content === undefined) return this.#read(`${this.#options.from}/${name}`, use)
    const bytes = Buffer.from(content, 'base64')
    return use({ read: async (target, position) => bytes.copy(target, 0, position) })
  }

  /**
   * Reads a file despite bad sectors, which is when a backup matters most. Unreadable pages come from the earlier copy,
   * or are recorded in `gaps`. With `trusts`, every page that the earlier copy has comes from it, since the store may
   * have more corruption by now.
   */
  #withoutGaps(
    source: Source,
    {
      path,
      earlier,
      trusts,
      gaps,
    }: { path: string; earlier: CopiedFile | undefined; trusts: boolean; gaps: number[] },
  ): Source {
    return {
      read: async (target, start) => {
        const unreadable = new Map<number, DiskError>()
        const filled = await tolerantRead(source, target, start, (cause, position) =>
          unreadable.set(position, cause),
        )
        const pages = trusts ? pagesIn(start, filled) : unreadable.keys()
        for (const position of pages) {
          const page = target.subarray(position - start, position - start + PAGE_BYTES)
          if (earlier !== undefined && (await this.#readEarlier(earlier, page, position))) continue
          const cause = unreadable.get(position)
          if (cause === undefined) continue
          gaps.push(position)
          const message = `${path} cannot be read at ${position}, so the backup lacks that page too: ${cause.message}`
          this.#options.onCorruption?.(new LogError('damaged', message, { path, position, cause }))
        }
        return filled
      },
    }
  }

  /** Resolves with false if the copy does not have the page either. */
  async #readEarlier(
    { copy, bytes, gaps }: CopiedFile,
    page: Uint8Array,
    position: number,
  ): Promise<boolean> {
    if (position + page.length > bytes || gaps?.includes(position) === true) return false
    try {
      const path = `${this.#directory}/${copy}`
      return (await this.#read(path, (file) => file.read(page, position))) === page.length
    } catch (error) {
      if (!(error instanceof DiskError)) throw error
      return false
    }
  }

  /** Removes copies that no backup in the manifest needs. Failures are left to the next backup. */
  async #removeOthers(manifest: BackupManifest): Promise<void> {
    const needed = new Set(backupsOf(manifest).flatMap(({ files }) => files.map(({ copy }) => copy)))
    try {
      for (const name of await this.#disk.list(this.#directory))
        if (COPY.test(name) && !needed.has(name))
          await removeIfThere(this.#disk, `${this.#directory}/${name}`)
    } catch (error) {
      if (!(error instanceof DiskError)) throw error
    }
  }
}

function* pagesIn(start: number, bytes: number): Generator<number> {
  for (let position = start; position < start + bytes; position += PAGE_BYTES) yield position
}

/** Undefined unless it is a log file. */
function numberOf(name: string): number | undefined {
  return parseNames([name.slice(name.lastIndexOf('/') + 1)]).fileNumbers[0]
}
