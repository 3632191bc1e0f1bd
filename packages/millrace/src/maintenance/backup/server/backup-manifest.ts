/**
 * The list of files in a backup (docs/formats/backup.md). It is replaced atomically, so it always describes
 * complete backups.
 */
import { crc32 } from 'node:zlib'
import { type Disk, DiskError } from '../../../base/host.ts'
import { type EndMarker, LogError } from '../../../segment-store/log/durable-log.ts'
import { readStart, sizeOf } from '../../../segment-store/log/files/files.ts'
import {
  FORMAT_VERSION,
  PREFACE_BYTES,
  readPreface,
  writePreface,
} from '../../../segment-store/log/format/preface.ts'
import { readEither, writeTwice } from '../../../segment-store/log/files/two-copies.ts'

export const BACKUP_MANIFEST_NAME = 'manifest'
/** The directory of the files that a manifest names. */
export const FILES_NAME = 'files'

/** Far more files than a store can have. */
const BYTES_MAX = 1024 * 1024 * 1024
const CRC_BYTES = 4

/** A forged manifest must not make a restore create arbitrary files, such as a path outside the store. */
const NAME = /^(?:store|archive|log\/\w[\w.-]*)$/
/** Only names like these are ever removed from the directory of copies, which may be a symlink to another directory. */
export const COPY: RegExp =
  /^(?:store|archive|anchor|checkpoint-\d+-\d+(?:\.copy)?|log-\d+(?:\.index)?)\.\d+$/

/** A file in the backup. The copy may be longer than `bytes` after an interrupted backup. */
export interface CopiedFile {
  /** Path relative to the store directory. */
  readonly name: string
  /** The name of the copy. */
  readonly copy: string
  readonly bytes: number
  readonly crc: number
  /** As in `HeldFile`. */
  readonly grows?: boolean
  readonly mark?: EndMarker | undefined
  /** Positions of pages that were unreadable in the store. The copy has zeros there. */
  readonly gaps?: readonly number[]
}

export interface BackupManifest {
  /** Number of completed backups in this directory. */
  readonly number: number
  /** The backup contains everything acknowledged before this time. */
  readonly atMs: number
  readonly storeId: string
  readonly files: readonly CopiedFile[]
  /** Checkpoints that the log's manifest names, but of which the backup has no intact copy. */
  readonly lost?: readonly string[]
  /** The text of the users file, if the store has one. */
  readonly users?: string | undefined
  /** As in `HeldFiles`. */
  readonly archive?: string | undefined
  /** Absent if the store has no archive, or the backup was made without chunks. */
  readonly chunks?: { readonly count: number; readonly bytes: number } | undefined
  /** How many backups the run was to keep. It is the default of the next run. */
  readonly keep?: number | undefined
  /** The other kept backups, oldest first. They have neither this field nor `dropped`. */
  readonly earlier?: readonly BackupManifest[] | undefined
  /** The chunks in the directory that this backup does not need, each with the number of the last one that may. */
  readonly dropped?: Readonly<Record<string, number>> | undefined
}

/** The object store that has the chunks of all backups in a directory, by their names in the archive. */
export function chunksUrlOf(directory: string): string {
  return `${directory}/chunks`
}

/** The complete backups, oldest first. */
export function backupsOf(manifest: BackupManifest): BackupManifest[] {
  const { earlier = [], dropped: _, ...newest } = manifest
  return newest.number === 0 ? [] : [...earlier, newest]
}

/** The size of a backup with its chunks. */
export function bytesOfBackup({ files, chunks }: BackupManifest): number {
  return files.reduce((total, { bytes }) => total + bytes, chunks?.bytes ?? 0)
}

/** The newest backup by default. Throws `DiskError` `not-found` if the directory does not keep this one. */
export function chooseBackup(
  directory: string,
  manifest: BackupManifest,
  number: number | undefined,
): BackupManifest {
  const backups = backupsOf(manifest)
  const chosen = backups.find((backup) => backup.number === (number ?? manifest.number))
  if (chosen !== undefined) return chosen
  const message = `There is no backup ${number} in ${directory}. Choose one of: ${backups.map((one) => one.number).join(', ')}`
  throw new DiskError('not-found', `${directory}/${BACKUP_MANIFEST_NAME}`, message)
}

export function writeBackupManifest(disk: Disk, directory: string, manifest: BackupManifest): Promise<void> {
  const preface = Buffer.alloc(PREFACE_BYTES)
  writePreface(preface, 'backup')
  const content = Buffer.concat([preface, Buffer.from(JSON.stringify(manifest))])
  const crc = Buffer.alloc(CRC_BYTES)
  crc.writeUInt32BE(crc32(content))
  return writeTwice({ disk, directory }, BACKUP_MANIFEST_NAME, Buffer.concat([content, crc]))
}

/** Undefined if there is none. Rejects with `LogError`: `damaged` or `unknown-version`. */
export async function readBackupManifest(
  disk: Disk,
  directory: string,
  onRepair?: (corruption: LogError) => void,
): Promise<BackupManifest | undefined> {
  const path = `${directory}/${BACKUP_MANIFEST_NAME}`
  if ((await sizeOf(disk, path)) === undefined) return undefined
  const manifest = await readEither({ disk, directory }, BACKUP_MANIFEST_NAME, {
    bytesMax: BYTES_MAX,
    decode,
    onRepair,
  })
  if (manifest !== undefined) return manifest
  const version = readPreface(await readStart(disk, path, PREFACE_BYTES), 'backup')
  if (version !== undefined && version !== FORMAT_VERSION)
    throw new LogError(
      'unknown-version',
      `The backup in ${directory} has format version ${version}, but this Millrace supports only ${FORMAT_VERSION}. Use a newer Millrace`,
      { path },
    )
  const message = `The backup in ${directory} has a corrupt manifest, ${path}. Use another backup, and write new ones to an empty directory`
  throw new LogError('damaged', message, { path })
}

function decode(bytes: Buffer): BackupManifest | undefined {
  const end = bytes.length - CRC_BYTES
  if (end < PREFACE_BYTES || readPreface(bytes, 'backup') !== FORMAT_VERSION) return undefined
  if (crc32(bytes.subarray(0, end)) !== bytes.readUInt32BE(end)) return undefined
  const manifest = JSON.parse(bytes.toString('utf8', PREFACE_BYTES, end)) as BackupManifest
  const files = backupsOf(manifest).flatMap((backup) => backup.files)
  return files.every(({ name, copy }) => NAME.test(name) && COPY.test(copy)) ? manifest : undefined
}
