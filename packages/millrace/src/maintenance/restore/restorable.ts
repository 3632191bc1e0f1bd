/** Shows the backups of clusters and of single servers to a restore in one shape. */
import type { Host } from '../../base/host.ts'
import { foldCase } from '../../segment-store/archive/chunk-format.ts'
import { listLosses } from '../../segment-store/archive/losses.ts'
import type { Objects } from '../../segment-store/archive/objects.ts'
import type { NamedChunk } from '../backup/chunks.ts'
import { withChunkSource, withCompleteBackup } from './restore-store.ts'
import { readNamedChunks } from '../backup/server/store-chunks.ts'
import type { ExportSource } from '../export/export-store.ts'
import { fileLogSource, journalBlocks } from '../export/sources.ts'
import { IDENTITY_NAME, publicIdOf, readIdentity } from '../../segment-store/identity.ts'
import { LogError } from '../../segment-store/log/durable-log.ts'
import type { MemberId } from '../../segment-store/shared-log/backend.ts'
import { LOCKED_NAME } from '../../cluster/identity.ts'
import { batchesOf, replayCut } from '../cluster/contents.ts'
import { idOf, objectsOf } from '../backup/manifest.ts'
import { openBackup, type OpenedBackup } from '../backup/cluster/open.ts'
import { kindOfBackup } from '../backup/open.ts'
import type { BackupId } from '../../segment-store/backup-history.ts'

export interface BackupChoice {
  readonly host: Host
  /** The directory or the URL of the backups. */
  readonly from: string
  /** Default: the newest backup. */
  readonly number?: number | undefined
  readonly signal?: AbortSignal | undefined
  /** Called for each missing or corrupt chunk, which is then restored as it is. If unset, such a chunk fails the restore. */
  readonly onCorruption?: ((error: LogError) => void) | undefined
}

export interface Restorable extends BackupId {
  readonly kind: 'cluster' | 'server'
  readonly number: number
  /** The id that the checksums of its chunks cover. */
  readonly store: string
  /** No chunk has a higher term, and no journal a higher member. */
  readonly term: number
  readonly lastMember: MemberId
  readonly containers: number
  readonly format: number
  readonly hasAuthentication: boolean
  /** The text of the stored users. */
  readonly users?: string | undefined
  readonly log: ExportSource
  /** Undefined if the store had no archive. */
  readonly archive?: { readonly objects: Objects; readonly chunks: readonly NamedChunk[] }
}

/** Opens a backup for the duration of `use`. */
export async function withRestorable<T>(
  choice: BackupChoice,
  use: (backup: Restorable) => Promise<T>,
): Promise<T> {
  return (await kindOfBackup(choice, choice.from)) === 'server'
    ? ofServer(choice, use)
    : ofCluster(choice, use)
}

async function ofCluster<T>(choice: BackupChoice, use: (backup: Restorable) => Promise<T>): Promise<T> {
  const backup = await openBackup(choice.host, choice.from, choice)
  try {
    const { cut, manifest, objects } = backup
    const { store, version: term, lastMember, format } = cut.roster
    await requireComplete(backup, choice)
    return await use({
      kind: 'cluster',
      number: manifest.number,
      ...idOf(manifest),
      store,
      term,
      lastMember,
      containers: cut.identity.containers,
      format,
      users: manifest.users?.text,
      // The manifest decides, because losing an object must not turn authentication off.
      hasAuthentication:
        manifest.users !== undefined || manifest.objects.some(({ name }) => name === LOCKED_NAME),
      archive: { objects, chunks: manifest.chunks },
      log: {
        ...journalBlocks(backup.journals),
        batches: batchesOf(cut),
        async replay(ids, recover) {
          for (const { error } of await replayCut(backup, ids, recover)) if (error !== undefined) throw error
        },
      },
    })
  } finally {
    backup.close()
  }
}

/** Finds a partial copy of a backup before the target is touched. */
async function requireComplete(
  { manifest, objects }: OpenedBackup,
  { from, onCorruption }: BackupChoice,
): Promise<void> {
  const needed = objectsOf(onCorruption === undefined ? manifest : { ...manifest, chunks: [] })
  const missing = new Map(needed.map((one) => [foldCase(one.name), one]))
  for (const name of [LOCKED_NAME, ...(await listLosses(objects)).values()]) missing.delete(foldCase(name))
  await objects.list(
    '',
    ({ name, bytes }) => missing.get(foldCase(name))?.bytes === bytes && missing.delete(foldCase(name)),
  )
  const path = missing.values().next().value?.name
  if (path === undefined) return
  const others = missing.size > 1 ? `, like ${missing.size - 1} more` : ''
  throw new LogError(
    'damaged',
    `Backup ${manifest.number} in ${from} is incomplete, so nothing was restored: ${path} is missing or has the wrong size${others}. Put back what \`millrace verify ${from}\` lists, or choose another backup with --backup. If only chunks are lost, --damaged restores the rest`,
    { path },
  )
}

function ofServer<T>(choice: BackupChoice, use: (backup: Restorable) => Promise<T>): Promise<T> {
  return withCompleteBackup(choice, async (opened) => {
    const { manifest, copies } = opened
    const { number, users } = manifest
    // The export fails if it needs corrupt bytes.
    const snapshot = await copies.snapshot(manifest)
    const identity = await readIdentity(snapshot, IDENTITY_NAME)
    const log = fileLogSource(snapshot, identity)
    const backup: Restorable = {
      kind: 'server',
      number,
      ...idOf(manifest),
      store: publicIdOf(identity),
      term: 0,
      lastMember: 0,
      containers: identity.containers,
      format: identity.version,
      hasAuthentication: users !== undefined,
      users,
      log: {
        ...log,
        replay: (ids, recover) => log.replay(ids, recover).finally(() => copies.throwIfFailed()),
      },
    }
    if (manifest.archive === undefined) return use(backup)
    const { file, chunks } = await readNamedChunks(copies, manifest)
    return withChunkSource(choice, opened, file, (objects) =>
      use({ ...backup, store: file.store, term: file.term, archive: { objects, chunks } }),
    )
  })
}
