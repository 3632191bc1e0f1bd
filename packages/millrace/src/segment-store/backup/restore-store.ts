/**
 * Restores the last backup in a directory into a new store. The store gets a new id, because the original may still be
 * running. Its identity file is written last, so a partial restore cannot be opened.
 */
import { crc32 } from 'node:zlib'
import { type Disk, DiskError, type File, type Host, VOLUME_NAME } from '../../base/host.ts'
import {
  BEGUN_NAME,
  IDENTITY_NAME,
  markBegun,
  readIdentity,
  refuseOtherFormat,
  USERS_NAME,
  writeIdentity,
} from '../identity.ts'
import { addIndex, addMarker, adoptCheckpoints, adoptFrames, type Owners } from '../log/adoption.ts'
import { LogError } from '../log/durable-log.ts'
import { noBytesIfUnreadable } from '../log/files/disk-failure.ts'
import { INDEX_SUFFIX } from '../log/format/names.ts'
import { INDEX_BYTES_MAX } from '../log/format/block-index.ts'
import { readWholeFile, removeIfThere, sizeOf, withFile } from '../log/files/files.ts'
import { tolerantRead } from '../tolerant-read.ts'
import { Copier, type CopyProgress } from './copier.ts'
import { type CopiedFile, FILES_NAME, type BackupManifest, readBackupManifest } from './backup-manifest.ts'

export interface RestoreStoreOptions {
  readonly host: Host
  /** The backup directory. */
  readonly from: string
  /** A new or empty directory. */
  readonly to: string
  readonly signal?: AbortSignal | undefined
  readonly onProgress?: ((progress: CopyProgress) => void) | undefined
  /** Called for each corrupt file, which is then restored as it is. If unset, any corruption fails the restore. */
  readonly onCorruption?: ((error: LogError) => void) | undefined
}

export interface RestoredStore {
  /** Time of the backup, in milliseconds since 1970. The store has everything acknowledged before then. */
  readonly atMs: number
  readonly bytes: number
  /** Path of the restored users file. Undefined if the backup has none. */
  readonly users: string | undefined
  /** The URL of the archive, if the store has one. The restored store only reads it, until it takes over. */
  readonly archive?: string
}

const LOG_NAME = 'log'

/**
 * A failed restore leaves only empty directories. Rejects with:
 * - the signal's reason;
 * - `DiskError`: `exists` if the target is not empty, `not-found` if there is no backup, `locked` if a backup is
 *   running, `full` and others;
 * - `LogError`: `damaged` if the backup is incomplete or corrupt, `unknown-version` if its format is too old or too new.
 */
export async function restoreStore(options: RestoreStoreOptions): Promise<RestoredStore> {
  const { host, from, to } = options
  const { disk } = host
  if (!(await isEmpty(disk, to)))
    throw new DiskError(
      'exists',
      to,
      `${to} is not empty, so nothing was restored. Choose an empty directory, or empty this one if it holds only an interrupted restore`,
    )
  await readComplete(disk, from)
  // A concurrent backup would remove files that the restore still needs.
  const lock = await disk.lock(from, 'a restore').catch((error: unknown) => {
    // The backup may be read-only for this user.
    if (!(error instanceof DiskError) || error.code === 'locked') throw error
  })
  try {
    return await restore(options, await readComplete(disk, from))
  } finally {
    await lock?.release()
  }
}

/** Checks that the backup is complete, before anything is written. */
async function readComplete(disk: Disk, from: string): Promise<BackupManifest> {
  const manifest = await readBackupManifest(disk, from)
  if (manifest === undefined) throw new DiskError('not-found', from, `There is no backup in ${from}`)
  if (manifest.number === 0) throw corrupt(from, 'it was interrupted')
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

async function restore(
  options: RestoreStoreOptions,
  { storeId, atMs, files, users, archive }: BackupManifest,
): Promise<RestoredStore> {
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
  await disk.makeDirectory(log.directory)
  const made: string[] = []
  try {
    for (const file of copied) await copyFile({ ...options, disk, copier, owners, indexes, made }, file)
    await disk.syncDirectory(log.directory)
    // No power cut may leave the identity file without the file `archive`.
    if (archive !== undefined) await disk.syncDirectory(to)
    await adoptCheckpoints(log, owners)
    made.push(...[USERS_NAME, BEGUN_NAME, IDENTITY_NAME].map((name) => `${to}/${name}`))
    const usersPath = users === undefined ? undefined : await restoreUsers(disk, to, users)
    await markBegun({ disk, directory: to })
    await writeIdentity({ disk, directory: to }, { storeId: owners.after, containers, version })
    return { atMs, bytes: totalBytes, users: usersPath, ...(archive === undefined ? {} : { archive }) }
  } catch (error) {
    // Free the space, and leave the directory usable for a retry.
    for (const path of made.toReversed()) await removeIfThere(disk, path).catch(() => undefined)
    throw error
  }
}

/** Durable before the identity file is written, so that no power cut leaves a store without its users. */
async function restoreUsers(disk: Disk, directory: string, text: string): Promise<string> {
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
  /** The files created so far. */
  readonly made: string[]
}

async function copyFile(target: Target, file: CopiedFile): Promise<void> {
  const { disk, copier, owners, from, to, made } = target
  const path = `${from}/${FILES_NAME}/${file.copy}`
  const name = file.name.slice(file.name.lastIndexOf('/') + 1)
  const change = adoptFrames(name, file.bytes, owners)
  const crc = await withFile(disk, path, 'read', (source) =>
    withFile(disk, `${to}/${file.name}`, 'create', (copy) => {
      made.push(copy.path)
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
  const { disk, owners, indexes, from, to, made } = target
  const file = indexes.get(`${LOG_NAME}/${name}${INDEX_SUFFIX}`)
  const path = `${from}/${FILES_NAME}/${file?.copy}`
  const copied = file && (await readWholeFile(disk, path, INDEX_BYTES_MAX).catch(noBytesIfUnreadable))
  const index = await addIndex({ disk, directory: `${to}/${LOG_NAME}` }, { name, copied }, owners)
  if (index !== undefined) made.push(`${to}/${LOG_NAME}/${index}`)
  // The index is corrupt, and could not be rebuilt from the frames.
  else if (file !== undefined && crc32(copied ?? '') !== file.crc) reportCorruption(target, path)
}

function reportCorruption({ from, onCorruption }: Target, path: string): void {
  const wayOut =
    'delete this file and repeat the backup. As a last resort, restore what is intact with --damaged'
  const corruption = corrupt(from, `${path} is corrupt`, wayOut)
  if (onCorruption === undefined) throw corruption
  onCorruption(corruption)
}

/** True also if the directory is missing, or has only the volume's own entry and the leftovers of a failed restore. */
async function isEmpty(disk: Disk, directory: string): Promise<boolean> {
  const names = (await namesIn(disk, directory)).filter((name) => name !== VOLUME_NAME)
  if (names.length === 0) return true
  return names.length === 1 && names[0] === LOG_NAME && isEmpty(disk, `${directory}/${LOG_NAME}`)
}

async function namesIn(disk: Disk, directory: string): Promise<readonly string[]> {
  try {
    return await disk.list(directory)
  } catch (error) {
    if (error instanceof DiskError && error.code === 'not-found') return []
    throw error
  }
}
