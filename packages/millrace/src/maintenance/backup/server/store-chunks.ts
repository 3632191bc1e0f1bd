/** The chunks in a single server's backups. A manifest does not list them, because the log that it names does. */
import { inParallel } from '../../../base/concurrency/queues.ts'
import type { Disk } from '../../../base/host.ts'
import { ObjectStoreError } from '../../../base/object-store.ts'
import { type ArchiveFile, readArchiveFile } from '../../../segment-store/archive/archive-file.ts'
import { parseChunkName, STREAMS_PREFIX } from '../../../segment-store/archive/chunk-format.ts'
import { listLosses, lostName } from '../../../segment-store/archive/losses.ts'
import { checkIdentity } from '../../../segment-store/archive/ownership.ts'
import { readContents } from '../../verify/server/contents.ts'
import { openSnapshot } from '../../verify/server/snapshot.ts'
import { type BackupManifest, chunksUrlOf } from './backup-manifest.ts'
import { chunksOf, copyChunks, type NamedChunk, type ToolAccess, withObjects } from '../chunks.ts'
import type { CopyProgress } from './copier.ts'

const REMOVALS_AT_ONCE = 8

interface Access extends ToolAccess {
  readonly host: ToolAccess['host'] & { readonly disk: Disk }
  readonly onProgress?: ((progress: CopyProgress) => void) | undefined
}

/** Replays a backup of a store that has an archive. Rejects with `LogError` `damaged` if that store would not open. */
export async function readNamedChunks(
  { host: { disk }, signal }: Access,
  directory: string,
  listed: BackupManifest,
): Promise<{ file: ArchiveFile; chunks: NamedChunk[] }> {
  const onRead = (): void => signal?.throwIfAborted()
  // Copying the files reports their corruption.
  const snapshot = await openSnapshot({ disk, directory, listed, onRead, onCorruption: () => undefined })
  // The log's readers take a cancelled read for corruption.
  const { segments } = await readContents(snapshot).finally(onRead)
  return { file: await readArchiveFile(snapshot), chunks: chunksOf(segments) }
}

/** Copies the chunks that a new backup names from the store's archive. Rejects like `copyChunks`. */
export async function backUpChunks(
  access: Access,
  directory: string,
  backup: BackupManifest,
): Promise<{ chunks: readonly NamedChunk[]; bytes: number; copiedBytes: number }> {
  const { file, chunks } = await readNamedChunks(access, directory, backup)
  const copied = await withObjects(access, file, async (from) => {
    // In a directory that is not mounted, every chunk seems to be missing.
    await checkIdentity(from, file.store, (name) => from.read(name))
    return withObjects(access, chunksUrlOf(directory), (to) =>
      copyChunks({
        from,
        to,
        store: file.store,
        chunks,
        signal: access.signal,
        onProgress: (step, doneBytes, totalBytes = 0) => access.onProgress?.({ step, doneBytes, totalBytes }),
        remedy: "No backup was made. Run 'millrace repair', or back up to another directory with --no-chunks",
      }),
    )
  })
  return { chunks, ...copied }
}

/** The `dropped` of the manifest after `last`, whose backup has the chunks `named`. */
export function listDropped(
  access: Access,
  directory: string,
  last: BackupManifest,
  named: readonly NamedChunk[],
): Promise<Record<string, number>> {
  return withObjects(access, chunksUrlOf(directory), async (objects) => {
    const names = await listLosses(objects)
    await objects.list(STREAMS_PREFIX, ({ name }) => names.add(name))
    for (const { name } of named) names.delete(name)
    const dropped = [...names].filter((name) => parseChunkName(name) !== undefined)
    return Object.fromEntries(dropped.map((name) => [name, last.dropped?.[name] ?? last.number]))
  })
}

/** Removes the chunks that no kept backup needs. Failures are left to the next backup. */
export async function pruneChunks(
  { host }: Access,
  directory: string,
  manifest: BackupManifest,
): Promise<void> {
  const oldest = manifest.earlier?.[0] ?? manifest
  const unused = Object.entries(manifest.dropped ?? {}).filter(([, number]) => number < oldest.number)
  if (unused.length === 0) return
  try {
    await withObjects({ host }, chunksUrlOf(directory), (objects) =>
      inParallel(unused, REMOVALS_AT_ONCE, async ([name]) => {
        await objects.remove(name)
        await objects.remove(lostName(name))
      }),
    )
  } catch (error) {
    if (!(error instanceof ObjectStoreError)) throw error
  }
}
