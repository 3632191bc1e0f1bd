/** Reads the backups of a cluster. An outage or a refusal rejects with `ObjectStoreError`. */
import type { Host } from '../../../base/host.ts'
import { ObjectStoreError } from '../../../base/object-store.ts'
import { ControllerError } from '../../../protocol/controller/service.ts'
import { BACKUP_MANIFEST_NAME } from '../server/backup-manifest.ts'
import { type Objects, openObjects } from '../../../segment-store/archive/objects.ts'
import type { LogError } from '../../../segment-store/log/durable-log.ts'
import type { CutSource } from '../../cluster/contents.ts'
import type { StorageOptions } from '../../cluster/storage.ts'
import { ClusterError } from '../../../cluster/options.ts'
import { readFile } from './journal-files.ts'
import { bytesOf, listManifests, type Manifest, readManifests, readMarker } from './manifest.ts'

type Options = Pick<StorageOptions, 'signal' | 'onRetry'>

export interface OpenedBackup extends CutSource {
  readonly manifest: Manifest
  close(): void
}

/** `error` means that the manifest is missing or corrupt. `bytes` includes the objects that other backups share. */
export type ListedBackup =
  | { readonly number: number; readonly atMs: number; readonly bytes: number; readonly chunks: number }
  | { readonly number: number; readonly error: LogError }

/** The caller closes its `store`. */
export function openDestination(host: Host, url: string, options: Options): Promise<Objects> {
  return openObjects(host, url, options).catch((error: unknown) => {
    if (!(error instanceof ObjectStoreError && error.code === 'invalid')) throw error
    throw new ControllerError('invalid-argument', error.message.replace('of the archive', 'of the backups'))
  })
}

/** Whether a cluster was backed up to this URL, even if that did not finish. Rejects for a single server's backup in a bucket. */
export async function isClusterBackup(host: Host, url: string, options: Options = {}): Promise<boolean> {
  const objects = await openDestination(host, url, options)
  try {
    if ((await readMarker(objects)) !== undefined || (await listManifests(objects)).length > 0) return true
    if (url.includes('://')) await refuseServerBackup(objects)
    return false
  } finally {
    objects.store.close()
  }
}

/** Oldest first. */
export async function listBackups(host: Host, url: string, options: Options = {}): Promise<ListedBackup[]> {
  const objects = await openDestination(host, url, options)
  const backups: ListedBackup[] = []
  try {
    for await (const { number, manifest, error } of readManifests(objects))
      backups.unshift(
        manifest === undefined
          ? { number, error }
          : { number, atMs: manifest.cut.atMs, bytes: bytesOf(manifest), chunks: manifest.chunks.length },
      )
    return backups
  } finally {
    objects.store.close()
  }
}

/**
 * Opens the backup with this number, or the newest. Rejects with `ClusterError` if there is none, and with `LogError` if its
 * manifest is missing or corrupt.
 */
export async function openBackup(
  host: Host,
  url: string,
  options: Options & { readonly number?: number | undefined } = {},
): Promise<OpenedBackup> {
  const objects = await openDestination(host, url, options)
  const close = (): void => objects.store.close()
  try {
    const manifest = await findManifest(objects, options.number)
    return { ...sourceOf(objects, manifest), manifest, close }
  } catch (error) {
    close()
    throw error
  }
}

export function sourceOf(objects: Objects, { cut, pace }: Manifest): CutSource {
  return {
    cut,
    objects,
    journals: { pace, read: (from, until) => readFile(objects, from, until) },
    signal: objects.wait.signal,
  }
}

async function findManifest(objects: Objects, wanted: number | undefined): Promise<Manifest> {
  const { url } = objects.store
  const others: number[] = []
  for await (const { number, manifest, error } of readManifests(objects)) {
    if (number !== (wanted ?? number)) others.unshift(number)
    else if (manifest === undefined) throw error
    else return manifest
  }
  if (others.length > 0)
    throw new ClusterError(`${url} has no backup ${wanted}. Choose from: ${others.join(', ')}`)
  if (url.includes('://')) await refuseServerBackup(objects)
  throw new ClusterError(
    (await readMarker(objects)) === undefined
      ? `${url} has no backup of a cluster. Check the URL and any mount`
      : `${url} has no complete backup: no manifest is in backups/. If a backup was interrupted, run \`millrace backup\` again`,
  )
}

async function refuseServerBackup(objects: Objects): Promise<void> {
  if ((await objects.read(BACKUP_MANIFEST_NAME, { from: 0, to: 1 })) === undefined) return
  throw new ControllerError(
    'invalid-argument',
    `${objects.store.url} has a single server's backup, which can be read only from a directory. Download all of it, for example with \`aws s3 sync\`, and pass the path of the directory`,
  )
}
