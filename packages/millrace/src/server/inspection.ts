/** Reads a stopped store, a running store or a backup. Takes no lock and writes nothing, so a read-only mount works. */
import { DiskError, type Host } from '../base/host.ts'
import { anyOf } from '../base/waiting.ts'
import {
  BACKUP_MANIFEST_NAME,
  FILES_NAME,
  readBackupManifest,
} from '../segment-store/backup/backup-manifest.ts'
import { BEGUN_NAME, IDENTITY_NAME, readIdentity } from '../segment-store/identity.ts'
import {
  openSnapshot,
  type Snapshot,
  storeFiles,
  withoutWrites,
} from '../segment-store/inspection/snapshot.ts'
import { type Verified, type VerifyProgress, verifySnapshot } from '../segment-store/inspection/verify.ts'
import { LogError } from '../segment-store/log/durable-log.ts'
import { readManifest } from '../segment-store/log/recovery/inventory.ts'
import { requestHold } from './held-files.ts'

export { type Contents, readContents, type StoredSegment } from '../segment-store/inspection/contents.ts'
export * from '../segment-store/inspection/describe.ts'
export type { Snapshot }

export type SourceKind = 'stopped' | 'running' | 'backup'

export interface InspectionOptions {
  readonly host: Pick<Host, 'clock' | 'disk' | 'network'>
  /** A data directory or a backup directory. */
  readonly directory: string
  readonly signal?: AbortSignal | undefined
  /** Wraps the wait for the process that owns the store, which can be long. */
  readonly whileAsking?: <T>(answer: Promise<T>) => Promise<T>
}

/** Corruption in a file. */
export interface Problem {
  readonly path: string | undefined
  readonly position: number | undefined
  readonly message: string
}

export interface Inspected<T> {
  readonly kind: SourceKind
  readonly problems: readonly Problem[]
  /** Undefined if corruption, which is then the last problem, ended the reading. */
  readonly value: T | undefined
}

/**
 * Calls `use` with a snapshot of the directory. A running store keeps its files meanwhile, as for a backup. Rejects with:
 * - the signal's reason;
 * - `DiskError`: `not-found` if there is no store or backup, and others;
 * - `LogError`: `closed` if another process changed the files meanwhile, or `unknown-version`.
 */
export async function inspect<T>(
  options: InspectionOptions,
  use: (snapshot: Snapshot) => Promise<T>,
): Promise<Inspected<T>> {
  const { host, directory } = options
  const disk = withoutWrites(host.disk)
  const names = await disk.list(directory)
  const isBackup = !names.includes(IDENTITY_NAME) && names.includes(BACKUP_MANIFEST_NAME)
  if (!isBackup && !names.includes(IDENTITY_NAME) && !names.includes(BEGUN_NAME))
    throw new DiskError('not-found', directory, `There is no store or backup in ${directory}`)
  // Every startup creates a log file, and every backup a copy of the manifest of the log.
  const listFiles = async (): Promise<string> =>
    (isBackup
      ? await disk.list(`${directory}/${FILES_NAME}`).catch(() => [])
      : await storeFiles({ disk, directory })
    ).join()
  const before = await listFiles()
  const answer = isBackup ? undefined : requestHold(host, directory, options.signal)
  const hold = await (answer && (options.whileAsking?.(answer) ?? answer))
  const signal = anyOf(options.signal, hold?.lost)
  const errors: LogError[] = []
  const onCorruption = (error: LogError): void => void errors.push(error)
  const onRead = (): void => {
    signal.throwIfAborted()
    hold?.noteProgress()
  }
  let snapshot: Snapshot | undefined
  let value: T | undefined
  let failure: unknown
  try {
    const backup = isBackup ? await readBackupManifest(disk, directory, onCorruption) : undefined
    if (backup?.number === 0)
      throw new LogError('damaged', `The backup in ${directory} was interrupted. Repeat it`, {
        path: directory,
      })
    snapshot = await openSnapshot({ disk, directory, listed: hold?.held ?? backup, onCorruption, onRead })
    value = await use(snapshot)
    if (hold !== undefined) {
      // The snapshot has these two from the owner's memory, but the next startup reads the files.
      await readIdentity({ disk, directory }, IDENTITY_NAME, onCorruption)
      await readManifest({ ...snapshot, disk, directory: `${directory}/log` })
    }
  } catch (error) {
    if (error instanceof LogError && error.code === 'damaged') onCorruption(error)
    else failure = error
    value = undefined
  }
  // The log's readers take a cancelled read for corruption.
  const releasing = hold?.held.release()
  if (signal.aborted) releasing?.catch(() => undefined)
  signal.throwIfAborted()
  await releasing
  if ((failure !== undefined || errors.length > 0) && hold === undefined && before !== (await listFiles()))
    throw new LogError('closed', `Another process changed ${directory} while it was being read. Try again`)
  if (failure !== undefined) throw failure
  const kind = isBackup ? 'backup' : hold === undefined ? 'stopped' : 'running'
  return { kind, problems: errors.map((error) => problemOf(error, snapshot)), value }
}

/** Reads every byte. See `inspect`. */
export function verify(
  options: InspectionOptions & { readonly onProgress?: VerifyProgress },
): Promise<Inspected<Verified>> {
  return inspect(options, (snapshot) => verifySnapshot(snapshot, options.onProgress))
}

/** The files of a backup have other names than those of a store. */
function problemOf({ path, position, message }: LogError, snapshot: Snapshot | undefined): Problem {
  const real = path && snapshot?.files.get(path)?.path
  return { path: real ?? path, position, message: real ? message.replaceAll(path, () => real) : message }
}
