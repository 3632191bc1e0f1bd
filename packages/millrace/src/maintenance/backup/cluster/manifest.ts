/** The manifests of a cluster's backups, and the marker of their destination. See docs/formats/backup.md. */
import { crc32 } from 'node:zlib'
import type { ListedObject } from '../../../base/object-store.ts'
import { padded } from '../../../segment-store/archive/chunk-format.ts'
import type { Objects } from '../../../segment-store/archive/objects.ts'
import { STORE_NAME } from '../../../segment-store/archive/ownership.ts'
import type { NamedChunk } from '../chunks.ts'
import { tooOld, VERSION, VERSION_MIN } from '../../../segment-store/identity.ts'
import { type FileNumber, LogError } from '../../../segment-store/log/durable-log.ts'
import type { Pace } from '../../../segment-store/shared-log/backend.ts'
import { fileName } from '../../../segment-store/shared-log/names.ts'
import type { ClusterSnapshot } from '../../cluster/contents.ts'
import type { UsersVersion } from '../../../cluster/users/versions.ts'

export const MANIFESTS = 'backups/'
/** An empty object here says that a backup was completed. It tells a lost manifest from an interrupted run. */
const COMPLETED = 'completed/'
/** Eight hex digits and a newline. */
const CHECKSUM_BYTES = 9

export interface Manifest {
  readonly format: number
  readonly number: number
  /** Backups with lower numbers are deleted, even if their manifests still exist. */
  readonly keptFrom: number
  /** How many backups the run was to keep. It is the default of the next run. */
  readonly keep: number
  /** The URL of the cluster's archive, for messages. */
  readonly archive: string
  readonly cut: ClusterSnapshot
  readonly pace: Pace
  /** The stored users, as of the cut or a moment later. */
  readonly users?: UsersVersion | undefined
  /** The checkpoints, and `cluster/locked`. */
  readonly objects: readonly ListedObject[]
  /** The journal files that are replayed, or have bytes that no chunk has. */
  readonly files: readonly { readonly file: FileNumber; readonly bytes: number }[]
  readonly chunks: readonly NamedChunk[]
}

export function manifestName(number: number): string {
  return `${MANIFESTS}${padded(number, 10)}`
}

export function completedName(number: number): string {
  return `${COMPLETED}${padded(number, 10)}`
}

export function objectsOf({ objects, files, chunks }: Manifest): ListedObject[] {
  return [...objects, ...files.map(({ file, bytes }) => ({ name: fileName(file), bytes })), ...chunks]
}

export function bytesOf(manifest: Manifest): number {
  return objectsOf(manifest).reduce((sum, { bytes }) => sum + bytes, 0)
}

/** False if another run has taken the number. */
export async function createManifest(objects: Objects, manifest: Manifest): Promise<boolean> {
  const name = manifestName(manifest.number)
  const text = Buffer.from(`${JSON.stringify(manifest)}\n`)
  const content = Buffer.concat([Buffer.from(checksumOf(name, text)), text])
  return (
    (await objects.create(name, [content])) === 'created' ||
    (await objects.read(name))?.equals(content) === true
  )
}

/** The numbers of all manifests, newest first. */
export function listManifests(objects: Objects): Promise<number[]> {
  return listNumbers(objects, MANIFESTS)
}

/** The numbers of the backups that are marked as completed, newest first. */
export function listCompleted(objects: Objects): Promise<number[]> {
  return listNumbers(objects, COMPLETED)
}

async function listNumbers(objects: Objects, prefix: string): Promise<number[]> {
  const numbers: number[] = []
  await objects.list(prefix, ({ name }) => {
    if (/^\w+\/\d{10}$/.test(name)) numbers.push(Number(name.slice(prefix.length)))
  })
  return numbers.toReversed()
}

export type Found = { readonly number: number } & (
  | { readonly manifest: Manifest; readonly error?: undefined }
  | { readonly manifest?: undefined; readonly error: LogError }
)

/** The backups that are not deleted, newest first. Rejects with `LogError` `unknown-version`. */
export async function* readManifests(objects: Objects): AsyncGenerator<Found> {
  let [keptFrom, isFirst] = [0, true]
  // In this order, a backup that finishes meanwhile is not taken for a lost one.
  const [completed = 0] = await listCompleted(objects)
  const numbers = await listManifests(objects)
  if (completed > (numbers[0] ?? 0)) yield lost(objects.store.url, completed, 'missing')
  for (const number of numbers) {
    if (number < keptFrom) return
    const content = await objects.read(manifestName(number))
    if (content === undefined) {
      // A backup has finished since the listing.
      if (isFirst) return yield* readManifests(objects)
      continue
    }
    const found = decode(objects.store.url, number, content)
    keptFrom = Math.max(keptFrom, found.manifest?.keptFrom ?? 0)
    isFirst = false
    yield found
  }
}

function lost(url: string, number: number, problem: 'missing' | 'corrupt'): Found {
  const path = manifestName(number)
  const message = `The manifest ${path} in ${url} is ${problem}, so backup ${number} cannot be restored. Choose another with --backup`
  return { number, error: new LogError(problem === 'missing' ? 'not-found' : 'damaged', message, { path }) }
}

function decode(url: string, number: number, content: Buffer): Found {
  const path = manifestName(number)
  const text = content.subarray(CHECKSUM_BYTES)
  if (content.toString('latin1', 0, CHECKSUM_BYTES) !== checksumOf(path, text))
    return lost(url, number, 'corrupt')
  const manifest = JSON.parse(text.toString()) as Manifest
  const { format } = manifest
  const what = `Backup ${number} in ${url}`
  if (format < VERSION_MIN) throw new LogError('unknown-version', tooOld(what, format))
  if (format > VERSION)
    throw new LogError(
      'unknown-version',
      `${what} has format ${format}, but this Millrace supports only up to ${VERSION}. Upgrade Millrace`,
    )
  return { number, manifest }
}

function checksumOf(name: string, text: Buffer): string {
  return `${crc32(text, crc32(name)).toString(16).padStart(8, '0')}\n`
}

/** Takes the name by which a server or a node would claim the destination as its archive. */
export async function createMarker(objects: Objects, instance: string): Promise<void> {
  await objects.create(STORE_NAME, [markerOf(instance)])
}

export function markerOf(instance: string): Buffer {
  return Buffer.from(`${JSON.stringify({ backupOf: instance })}\n`)
}

/** The instance of the cluster that the destination belongs to. */
export async function readMarker(objects: Objects): Promise<string | undefined> {
  return /^\{"backupOf":"(\w+)"/.exec(String(await objects.read(STORE_NAME)))?.[1]
}
