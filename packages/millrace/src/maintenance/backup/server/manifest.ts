/** What the manifest of a single server's backup says, and the reader of its earlier layout. See docs/formats/backup.md. */
import { crc32 } from 'node:zlib'
import type { ListedObject } from '../../../base/object-store.ts'
import type { Objects } from '../../../segment-store/archive/objects.ts'
import { type EndMarker, LogError } from '../../../segment-store/log/durable-log.ts'
import { copiesIn } from '../../../segment-store/log/files/two-copies.ts'
import { FORMAT_VERSION, PREFACE_BYTES, readPreface } from '../../../segment-store/log/format/preface.ts'
import { readDespiteBadSectors } from '../objects.ts'

export const FILES = 'files/'
/** In the earlier layout, this one object lists all backups. */
export const OLD_MANIFEST_NAME = 'manifest'
/** Only names like these are ever removed from `files/`, which may be a symlink to another directory. */
export const PIECE: RegExp =
  /^files\/(?:store|archive|anchor|checkpoint-\d+-\d+(?:\.copy)?|log-\d+(?:\.index)?)\.\d+(?:\.\d+-\d+-[\da-f]+)?$/
const NAME = /^(?:store|archive|log\/\w[\w.-]*)$/
const CRC_BYTES = 4

export interface CopiedFile {
  /** Path relative to the store directory. */
  readonly name: string
  /** The name of each piece begins with this, after `files/`. */
  readonly copy: string
  /** In order. An object of the earlier layout may be longer than its `bytes`. */
  readonly pieces: readonly ListedObject[]
  readonly bytes: number
  readonly crc: number
  /** As in `HeldFile`. */
  readonly grows?: boolean
  readonly mark?: EndMarker | undefined
  /** Positions of pages that were unreadable in the store. The copy has zeros there. */
  readonly gaps?: readonly number[]
}

export interface ServerContents {
  readonly kind: 'server'
  /** The backup contains everything acknowledged before this time. */
  readonly atMs: number
  readonly storeId: string
  readonly files: readonly CopiedFile[]
  /** Checkpoints that the log's manifest names, but of which the backup has no intact copy. */
  readonly lost?: readonly string[] | undefined
  /** The text of the users file, if the store has one. */
  readonly users?: string | undefined
  /** As in `HeldFiles`. */
  readonly archive?: string | undefined
  /** The backup's chunks. Absent if the store has no archive, or the backup was made without chunks. */
  readonly archived?: { readonly count: number; readonly bytes: number } | undefined
}

interface OldBackup extends Omit<ServerContents, 'kind' | 'files' | 'archived'> {
  /** 0 while the first backup is incomplete. */
  readonly number: number
  readonly files: readonly Omit<CopiedFile, 'pieces'>[]
  readonly chunks?: ServerContents['archived']
  readonly keep?: number
  /** Oldest first. */
  readonly earlier?: readonly OldBackup[]
}

export interface OldManifest {
  readonly storeId: string
  readonly keep: number
  /** Newest first. */
  readonly backups: readonly (ServerContents & { readonly number: number })[]
  readonly hasCorruptCopy: boolean
}

/** See `publicIdOf`. */
export function instanceOf({ storeId }: Pick<ServerContents, 'storeId'>): string {
  return storeId.slice(0, 16)
}

/** A forged manifest must not make a restore read or create arbitrary files, such as a path outside the store. */
export function hasValidNames({ files }: ServerContents): boolean {
  return files.every(({ name, pieces }) => NAME.test(name) && pieces.every((piece) => PIECE.test(piece.name)))
}

/** Undefined if there is none. Rejects with `LogError`: `damaged` or `unknown-version`. */
export async function readOldManifest(objects: Objects): Promise<OldManifest | undefined> {
  const { url } = objects.store
  const path = `${url}/${OLD_MANIFEST_NAME}`
  const bytes = await readDespiteBadSectors(objects, OLD_MANIFEST_NAME)
  if (bytes?.includes('MILLRBAK') !== true) return undefined
  const copies = copiesIn(bytes).map(decodeOld)
  const newest = copies.find((one) => one !== undefined)
  if (newest !== undefined) {
    const { number, storeId, keep = 1, earlier = [] } = newest
    const backups = number === 0 ? [] : [newest, ...earlier.toReversed()].map(contentsOf)
    if (backups.every(hasValidNames))
      return { storeId, keep, backups, hasCorruptCopy: copies.includes(undefined) }
  }
  const version = readPreface(bytes, 'backup')
  if (version !== undefined && version !== FORMAT_VERSION)
    throw new LogError(
      'unknown-version',
      `The backup in ${url} has format version ${version}, but this Millrace supports only ${FORMAT_VERSION}. Use a newer Millrace`,
      { path },
    )
  const message = `The backup in ${url} has a corrupt manifest, ${path}. Use another backup, and write new ones to an empty directory`
  throw new LogError('damaged', message, { path })
}

function decodeOld(bytes: Buffer): OldBackup | undefined {
  const end = bytes.length - CRC_BYTES
  if (end < PREFACE_BYTES || readPreface(bytes, 'backup') !== FORMAT_VERSION) return undefined
  if (crc32(bytes.subarray(0, end)) !== bytes.readUInt32BE(end)) return undefined
  return JSON.parse(bytes.toString('utf8', PREFACE_BYTES, end)) as OldBackup
}

function contentsOf(backup: OldBackup): OldManifest['backups'][number] {
  const { number, atMs, storeId, lost, users, archive, chunks: archived } = backup
  const files = backup.files.map((file) => ({
    ...file,
    pieces: [{ name: FILES + file.copy, bytes: file.bytes }],
  }))
  return { kind: 'server', number, atMs, storeId, files, lost, users, archive, archived }
}
