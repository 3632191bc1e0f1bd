/** Restores a single server's backup into a new store. The store gets a new id, because the original may still be running. */
import { crc32 } from 'node:zlib'
import { type Disk, DiskError, type File, type Host } from '../../base/host.ts'
import type { Objects } from '../../segment-store/archive/objects.ts'
import {
  ARCHIVE_NAME,
  IDENTITY_NAME,
  markBegun,
  readIdentity,
  refuseOtherFormat,
  USERS_NAME,
  writeIdentity,
} from '../../segment-store/identity.ts'
import {
  addIndex,
  addMarker,
  adoptCheckpoints,
  adoptFrames,
  type Owners,
} from '../../segment-store/log/adoption.ts'
import { LogError } from '../../segment-store/log/durable-log.ts'
import { noBytesIfUnreadable } from '../../segment-store/log/files/disk-failure.ts'
import { INDEX_SUFFIX } from '../../segment-store/log/format/names.ts'
import { INDEX_BYTES_MAX } from '../../segment-store/log/format/block-index.ts'
import { readWholeFile, sizeOf, withFile } from '../../segment-store/log/files/files.ts'
import { tolerantRead } from '../../segment-store/tolerant-read.ts'
import { Copier, type CopyProgress } from '../backup/server/copier.ts'
import {
  BACKUP_MANIFEST_NAME,
  chooseBackup,
  chunksUrlOf,
  type CopiedFile,
  FILES_NAME,
  type BackupManifest,
  readBackupManifest,
} from '../backup/server/backup-manifest.ts'
import { copyChunks, withObjects } from '../backup/chunks.ts'
import { readNamedChunks } from '../backup/server/store-chunks.ts'
import { requireEmpty, restoreInto } from './server-target.ts'

export interface RestoreStoreOptions {
  readonly host: Host
  /** The backup directory. */
  readonly from: string
  /** A new or empty directory. */
  readonly to: string
  /** Which of the kept backups. Default: the newest. */
  readonly number?: number | undefined
  /** The URL of an empty archive for the new store. Required if the backup has chunks. */
  readonly archive?: string | undefined
  /** Without `archive`: ignores the backup's chunks. The new store then reads the original's archive. */
  readonly withoutChunks?: boolean | undefined
  readonly signal?: AbortSignal | undefined
  readonly onProgress?: ((progress: CopyProgress) => void) | undefined
  /** Called for each corrupt file or chunk, which is then restored as it is. If unset, any corruption fails the restore. */
  readonly onCorruption?: ((error: LogError) => void) | undefined
}

export interface RestoredStore {
  readonly number: number
  /** Time of the backup, in milliseconds since 1970. The store has everything acknowledged before then. */
  readonly atMs: number
  readonly bytes: number
  /** Path of the restored users file. Undefined if the backup has none. */
  readonly users: string | undefined
  /** The URL of the archive, if the store has one. */
  readonly archive?: string | undefined
  /** The archive is the original's. The restored store only reads it, until it takes over. */
  readonly sharesArchive: boolean
}

const LOG_NAME = 'log'

/**
 * A failed or killed restore can be repeated. Rejects with:
 * - the signal's reason;
 * - `DiskError`: `exists` if a target is not empty, `not-found` if there is no such backup or it needs `archive`, `locked`
 *   if a backup is running, `full` and others;
 * - `ObjectStoreError` if chunks cannot be read or written;
 * - `LogError`: `damaged` if the backup is incomplete or corrupt, `unknown-version` if its format is too old or too new.
 */
export async function restoreStore(options: RestoreStoreOptions): Promise<RestoredStore> {
  await requireEmpty(options.host.disk, options.to)
  return withCompleteBackup(options, (backup) => restore(options, backup))
}

/** Whether a directory or URL has the backups of a single server. */
export async function isStoreBackup(disk: Disk, from: string): Promise<boolean> {
  return !from.includes('://') && (await sizeOf(disk, `${from}/${BACKUP_MANIFEST_NAME}`)) !== undefined
}

/** Locks the backup directory for the duration of `use`. */
export async function withCompleteBackup<T>(
  { host: { disk }, from, number }: Pick<RestoreStoreOptions, 'host' | 'from' | 'number'>,
  use: (backup: BackupManifest) => Promise<T>,
): Promise<T> {
  await readComplete(disk, from, number)
  // A concurrent backup would remove files that the restore still needs.
  const lock = await disk.lock(from, 'a restore').catch((error: unknown) => {
    // The backup may be read-only for this user.
    if (!(error instanceof DiskError) || error.code === 'locked') throw error
  })
  try {
    return await use(await readComplete(disk, from, number))
  } finally {
    await lock?.release()
  }
}

/** Checks that the backup is complete, before anything is written. */
async function readComplete(disk: Disk, from: string, number?: number): Promise<BackupManifest> {
  const newest = await readBackupManifest(disk, from)
  if (newest === undefined) throw new DiskError('not-found', from, `There is no backup in ${from}`)
  if (newest.number === 0) throw corrupt(from, 'it was interrupted')
  const manifest = chooseBackup(from, newest, number)
  for (const { copy, bytes } of manifest.files.filter((file) => !isIndex(file))) {
    const path = `${from}/${FILES_NAME}/${copy}`
    if (((await sizeOf(disk, path)) ?? -1) < bytes) throw corrupt(from, `${path} is missing or too short`)
  }
  const identity = manifest.files.find(({ name }) => name === IDENTITY_NAME)!
  await refuseOtherFormat({ disk, directory: `${from}/${FILES_NAME}` }, identity.copy)
  return manifest
}

/** Indexes are optional: a restore rebuilds one whose copy is missing or corrupt. */
function isIndex({ name }: CopiedFile): boolean {
  return name.endsWith(INDEX_SUFFIX)
}

function corrupt(from: string, reason: string, wayOut = 'repeat this one'): LogError {
  const message = `The backup in ${from} is incomplete: ${reason}. Use another backup, or ${wayOut}`
  return new LogError('damaged', message, { path: from })
}

async function restore(options: RestoreStoreOptions, backup: BackupManifest): Promise<RestoredStore> {
  const { from, archive, withoutChunks = false, signal, onProgress, onCorruption } = options
  const { number, atMs } = backup
  const hasChunks = backup.chunks !== undefined
  const sharesArchive = archive === undefined && backup.archive !== undefined && (withoutChunks || !hasChunks)
  if (archive === undefined && !sharesArchive && (backup.chunks?.count ?? 0) > 0)
    throw new DiskError(
      'not-found',
      from,
      `The backup in ${from} has chunks, so the new store needs an archive. Add --archive with an empty prefix or directory. To keep using ${backup.archive} instead, add --no-chunks`,
    )
  const named =
    archive === undefined || backup.archive === undefined
      ? undefined
      : await readNamedChunks(options, from, backup)
  const copyTo = (to: Objects): ReturnType<typeof copyChunks> | undefined =>
    named &&
    withObjects(options, hasChunks ? chunksUrlOf(from) : named.file, (source) =>
      copyChunks({
        from: source,
        to,
        store: named.file.store,
        chunks: named.chunks,
        signal,
        onCorruption,
        onProgress: (step, doneBytes, totalBytes = 0) => onProgress?.({ step, doneBytes, totalBytes }),
        remedy: `${hasChunks ? 'The backup is incomplete' : "The backup was made with --no-chunks, so it needs the original's archive"}. Use another backup. As a last resort, restore what is intact with --damaged`,
      }),
    )
  return restoreInto({ ...options, original: named?.file }, async (objects) => {
    // The log comes first, because it is the smaller part, and its checksums vouch for the list of chunks.
    const files = backup.files.filter(({ name }) => sharesArchive || name !== ARCHIVE_NAME)
    const { bytes, users } = await restoreFiles(options, { ...backup, files })
    const chunks = objects && (await copyTo(objects))
    const url = sharesArchive ? backup.archive : objects?.store.url
    return { number, atMs, bytes: bytes + (chunks?.bytes ?? 0), users, archive: url, sharesArchive }
  })
}

async function restoreFiles(
  options: RestoreStoreOptions,
  { storeId, files, users }: BackupManifest,
): Promise<Pick<RestoredStore, 'bytes' | 'users'>> {
  const { host, from, to, signal, onProgress } = options
  const { disk, clock, random } = host
  const source = { disk, directory: `${from}/${FILES_NAME}` }
  const log = { disk, directory: `${to}/${LOG_NAME}` }
  const { containers, version } = await readIdentity(
    source,
    files.find(({ name }) => name === IDENTITY_NAME)!.copy,
  )
  const owners = { before: Buffer.from(storeId, 'hex'), after: random.bytes(16) }
  const copied = files.filter((file) => file.name !== IDENTITY_NAME && !isIndex(file))
  const indexes = new Map(files.filter(isIndex).map((file) => [file.name, file]))
  const totalBytes = copied.reduce((total, { bytes }) => total + bytes, 0)
  const copier = new Copier({ clock, totalBytes, signal, onProgress, isUrgent: true })
  for (const file of copied) await copyFile({ ...options, disk, copier, owners, indexes }, file)
  await disk.syncDirectory(log.directory)
  await adoptCheckpoints(log, owners)
  const usersPath = users === undefined ? undefined : await restoreUsers(disk, to, users)
  await markBegun({ disk, directory: to })
  await writeIdentity({ disk, directory: to }, { storeId: owners.after, containers, version })
  return { bytes: totalBytes, users: usersPath }
}

/** Durable before the identity file is written, so that no power cut leaves a store without its users. */
export async function restoreUsers(disk: Disk, directory: string, text: string): Promise<string> {
  const path = `${directory}/${USERS_NAME}`
  await withFile(disk, path, 'create', async (file) => {
    await file.write([Buffer.from(text)], 0)
    await file.sync()
  })
  await disk.syncDirectory(directory)
  return path
}

interface Target extends Pick<RestoreStoreOptions, 'from' | 'to' | 'onCorruption'> {
  readonly disk: Disk
  readonly copier: Copier
  readonly owners: Owners
  readonly indexes: ReadonlyMap<string, CopiedFile>
}

async function copyFile(target: Target, file: CopiedFile): Promise<void> {
  const { disk, copier, owners, from, to } = target
  const path = `${from}/${FILES_NAME}/${file.copy}`
  const name = file.name.slice(file.name.lastIndexOf('/') + 1)
  const change = adoptFrames(name, file.bytes, owners)
  const crc = await withFile(disk, path, 'read', (source) =>
    withFile(disk, `${to}/${file.name}`, 'create', (copy) => {
      const readable: Pick<File, 'read'> = {
        read: (piece, position) => tolerantRead(source, piece, position),
      }
      return copier.copy({ from: readable, to: copy, start: 0, end: file.bytes, crc: 0, change })
    }),
  )
  // An incremental backup compares only the ends of an existing copy, so it would not repair this.
  if (crc !== file.crc) reportCorruption(target, path)
  const log = { disk, directory: `${to}/${LOG_NAME}` }
  const { bytes, mark } = file
  if (mark !== undefined) await addMarker(log, { name, bytes, mark }, owners.after)
  if (file.grows === false) await restoreIndex(target, name)
}

async function restoreIndex(target: Target, name: string): Promise<void> {
  const { disk, owners, indexes, from, to } = target
  const file = indexes.get(`${LOG_NAME}/${name}${INDEX_SUFFIX}`)
  const path = `${from}/${FILES_NAME}/${file?.copy}`
  const copied = file && (await readWholeFile(disk, path, INDEX_BYTES_MAX).catch(noBytesIfUnreadable))
  const index = await addIndex({ disk, directory: `${to}/${LOG_NAME}` }, { name, copied }, owners)
  // The index is corrupt, and could not be rebuilt from the frames.
  if (index === undefined && file !== undefined && crc32(copied ?? '') !== file.crc)
    reportCorruption(target, path)
}

function reportCorruption({ from, onCorruption }: Target, path: string): void {
  const wayOut =
    'delete this file and repeat the backup. As a last resort, restore what is intact with --damaged'
  const corruption = corrupt(from, `${path} is corrupt`, wayOut)
  if (onCorruption === undefined) throw corruption
  onCorruption(corruption)
}
