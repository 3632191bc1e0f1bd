/** Puts back the chunks, checkpoints and journal records that any backup in a destination has. Nodes may run meanwhile. */
import { parseChunkName } from '../../segment-store/archive/chunk-format.ts'
import { putBackChunks, type PutBackListeners } from '../../segment-store/backup/chunks.ts'
import { VERSION } from '../../segment-store/identity.ts'
import { checkpointName, Checkpoints } from '../../segment-store/shared-log/checkpoints.ts'
import { fileOf } from '../../segment-store/shared-log/names.ts'
import { isDamage } from '../../segment-store/shared-log/record.ts'
import type { Damage } from '../inspection/findings.ts'
import type { CutSource } from '../maintenance/contents.ts'
import { readCluster, type Storage } from '../maintenance/storage.ts'
import { ClusterError } from '../options.ts'
import { putBackRecords } from './records.ts'

/** Resolves with the damaged objects that it has replaced. Rejects with `ClusterError` for the backup of another store. */
export async function putBack(
  storage: Storage,
  backup: CutSource,
  damage: readonly Damage[],
  { onProgress, onPartial }: PutBackListeners,
): Promise<string[]> {
  const { identity, roster } = await readCluster(storage)
  if (backup.cut.identity.store !== identity.store)
    throw new ClusterError(
      `${backup.objects.store.url} has the backups of another cluster than that of ${storage.objects.store.url}. Check --from`,
    )
  // After a restore or a take-over, two instances can give one name to different objects. They share only the older chunks.
  const isOwn = backup.cut.roster.instance === roster.instance
  const sharedBelow = isOwn ? Infinity : (roster.takenOverAt ?? identity.firstVersion)
  const chunks = damage.flatMap(({ kind, object }) =>
    kind === 'chunk' && parseChunkName(object)!.term < sharedBelow ? [object] : [],
  )
  const done = await putBackChunks(
    { from: backup.objects, to: storage.objects, store: identity.store, onProgress, onPartial },
    chunks,
  )
  if (!isOwn) return done
  for (const one of damage)
    if (one.kind === 'checkpoint' && (await putBackCheckpoint(storage, backup, one))) done.push(one.object)
  // A closed ledger cannot be written again.
  const records = storage.kind === 'archive' ? damage.filter(({ kind }) => kind === 'record') : []
  for (const file of new Set(records.flatMap(({ object }) => fileOf(object) ?? [])))
    done.push(...(await putBackRecords(storage, backup, file)))
  return done
}

/** The name of a missing checkpoint is only a lower bound within its term. */
async function putBackCheckpoint(
  { checkpoints }: Storage,
  backup: CutSource,
  { object }: Damage,
): Promise<boolean> {
  const copies = new Checkpoints(backup.objects, VERSION)
  const term = object.slice(0, object.lastIndexOf('-'))
  const id = [...(await copies.list()).values()]
    .flat()
    .findLast((one) => checkpointName(one).startsWith(term))
  if (id === undefined || checkpointName(id) < object) return false
  try {
    const { header, state } = await copies.load(id)
    await checkpoints.remove(id)
    await checkpoints.save(id, header, [state])
    return true
  } catch (error) {
    if (isDamage(error)) return false
    throw error
  }
}
