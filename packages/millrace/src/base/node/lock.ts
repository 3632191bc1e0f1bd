/**
 * Makes sure that only one process uses a directory. The lock must end with its holder, however that dies, and must also work
 * between containers that share a volume. Node offers no such lock, and the obvious ways fail:
 *
 * - A process id, a time or a socket in the directory outlives `kill -9` or a power cut.
 * - A child process that holds the lock may be killed alone, and costs time and memory for every store.
 * - SQLite, which Node includes, locks files with fcntl on POSIX systems. But the kernel drops such a lock as soon as the process
 *   closes any descriptor of that file, as a program does that copies the directory of its own open store.
 * - flock locks belong to the open file, so only closing that one ends them. But Node cannot take them on Linux; the program `flock`
 *   can, and a minimal image does not have it.
 *
 * So a holder has two locks: SQLite's, an open exclusive transaction on the file `lock`, which stays empty, and the flock of the
 * file `lock-holder`, which tells people who holds the lock. Copying the directory drops the first and not the second. Where there
 * is no `flock`, and on Windows, whose locks have no such weakness, the first is all there is.
 *
 * The second file also has the name of the holder's process, and is emptied when the lock is released. So whoever finds a name there knows that this
 * process is gone (processes.ts).
 *
 * It does not protect against two machines that share a directory through a file system without common locks, or against deleting
 * both files while they are locked.
 */
import { spawnSync } from 'node:child_process'
import {
  closeSync,
  constants,
  existsSync,
  fstatSync,
  ftruncateSync,
  openSync,
  readFileSync,
  readSync,
  rmSync,
  statSync,
  writeSync,
} from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import type * as Sqlite from 'node:sqlite'
import { DiskError, HOLDER_NAME, type Lock, LOCK_NAME } from '../host.ts'
import { nodeClock } from './clock.ts'
import { markExited, processName } from './processes.ts'
import { nodeRandom } from './random.ts'
import { sleep } from '../waiting.ts'

export const OTHER_OWNER =
  'If it belongs to another user, do this as that one, or change the owner with chown -R'

// SQLite's result codes.
const BUSY = 5
const READ_ONLY = 8
const CANNOT_OPEN = 14

/**
 * One refusal proves nothing: two processes that start together may both be refused, and a killed process may take a moment to
 * die.
 */
const ATTEMPTS_MAX = 6

/** For the text about the holder; longer ones are of no use. */
const HOLDER_BYTES_MAX = 2000

/** Flag of `open` on macOS that takes the flock at once. */
const O_EXLOCK = 0x20

export async function lockDirectory(directory: string, holder: string): Promise<Lock> {
  for (let attempt = 1; ; attempt++) {
    const lock = tryLock(directory, holder)
    if (lock !== undefined) return lock
    if (attempt === ATTEMPTS_MAX)
      throw new DiskError(
        'locked',
        directory,
        `${directory} is in use by ${readHolder(directory)}. Stop that one first, or choose another directory.`,
      )
    await sleep(nodeClock, 2 ** attempt * (1 + nodeRandom.ratio()))
  }
}

/** Returns undefined if another process has the lock. */
function tryLock(directory: string, holder: string): Lock | undefined {
  const database = lockDatabase(directory)
  if (database === undefined) return undefined
  const path = join(directory, LOCK_NAME)
  const refusal = refusalOfRoot(directory, path)
  if (refusal !== undefined) {
    database.close()
    throw refusal
  }
  const identity = identify(path)
  const holderPath = join(directory, HOLDER_NAME)
  const holderFile = openLocked(holderPath)
  if (holderFile === 'locked') {
    database.close()
    return undefined
  }
  if (holderFile !== undefined) {
    noteFormer(holderFile)
    writeHolder(holderFile, holder)
  }
  let released = false
  return {
    check: async () => {
      if (identify(path) === identity) return
      const message = `${directory} was deleted, moved or replaced while it was in use, so nothing more is written there`
      throw new DiskError('io', directory, message)
    },
    release: async () => {
      if (released) return
      released = true
      try {
        if (holderFile !== undefined) ftruncateSync(holderFile)
        if (holderFile !== undefined && identify(holderPath) === identify(holderFile)) rmSync(holderPath)
      } catch {
        // The text may stay: it is the open file that is locked.
      }
      if (holderFile !== undefined) closeSync(holderFile)
      database.close()
    },
  }
}

/** Root can write anywhere, but the files that it would leave shut out the user who has written there so far. */
function refusalOfRoot(directory: string, lockPath: string): DiskError | undefined {
  if (process.geteuid?.() !== 0) return undefined
  const { uid = 0 } = statSync(lockPath, { throwIfNoEntry: false }) ?? {}
  if (uid === 0) return undefined
  const message =
    `${directory} belongs to the user ${uid}, who could not use what root writes there, so nothing was done. Do it as that user ` +
    `(sudo -u '#${uid}'), or while a server of that user has the store open. To take it over for good: chown -R root ${directory}`
  return new DiskError('io', directory, message)
}

/**
 * Opens a file, which is created if needed, and takes its flock. Returns undefined if it cannot be opened, which is no reason to
 * refuse the directory: the volume may be full.
 */
function openLocked(path: string): number | 'locked' | undefined {
  // Somebody else may have put a link there, to a file that would be emptied.
  const { O_CREAT, O_NOFOLLOW, O_NONBLOCK, O_RDWR } = constants
  const lockNow = process.platform === 'darwin' ? O_EXLOCK | O_NONBLOCK : 0
  let descriptor: number
  try {
    descriptor = openSync(path, O_RDWR | O_CREAT | O_NOFOLLOW | lockNow, 0o600)
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'EAGAIN' ? 'locked' : undefined
  }
  const isLocked = process.platform === 'linux' && !flock(descriptor)
  // The last holder may have removed the file after it was opened here.
  if (!isLocked && identify(descriptor) === identify(path)) return descriptor
  closeSync(descriptor)
  return 'locked'
}

/** The same for two descriptors or paths only if they belong to the same file; undefined if there is none. */
function identify(file: number | string): string | undefined {
  const options = { bigint: true, throwIfNoEntry: false } as const
  const stats = typeof file === 'number' ? fstatSync(file, options) : statSync(file, options)
  return stats === undefined ? undefined : `${stats.dev} ${stats.ino}`
}

/**
 * Returns false if another process has the flock of this file. The lock belongs to the open file, which the child process shares, so
 * it stays when that ends.
 */
function flock(descriptor: number): boolean {
  try {
    const { status, stderr } = spawnSync('flock', ['-n', '3'], {
      stdio: ['ignore', 'ignore', 'pipe', descriptor],
    })
    // Every other failure, such as a file system without these locks, comes with a message.
    return status !== 1 || stderr.length > 0
  } catch {
    return true // This process may not start others.
  }
}

/** A holder that released the lock has left nothing. */
function noteFormer(descriptor: number): void {
  const text = Buffer.alloc(HOLDER_BYTES_MAX)
  try {
    const length = readSync(descriptor, text, 0, HOLDER_BYTES_MAX, 0)
    const [, name] = text.toString('utf8', 0, length).split('\n')
    if (name !== undefined) markExited(name)
  } catch {
    // Nothing is known then.
  }
}

/** Tells people who has the lock. On a full volume they have to do without. */
function writeHolder(descriptor: number, holder: string): void {
  const since = new Date(nodeClock.now()).toISOString()
  try {
    ftruncateSync(descriptor)
    const text = `${holder} (process ${process.pid} on ${hostname()}, since ${since})`
    writeSync(descriptor, `${text}\n${processName()}\n`, 0)
  } catch {
    // The lock is held all the same.
  }
}

/** Returns the open database that holds SQLite's lock, or undefined if another process has the lock. */
function lockDatabase(directory: string): Sqlite.DatabaseSync | undefined {
  const path = join(directory, LOCK_NAME)
  let database: Sqlite.DatabaseSync | undefined
  try {
    createForOwner(path)
    const { DatabaseSync } = loadSqlite()
    database = new DatabaseSync(path)
    database.exec('PRAGMA busy_timeout=0; PRAGMA journal_mode=MEMORY; BEGIN EXCLUSIVE')
    return database
  } catch (error) {
    database?.close()
    const result = error instanceof Error && 'errcode' in error ? Number(error.errcode) & 0xff : undefined
    if (result === BUSY) return undefined
    if (result === CANNOT_OPEN && !existsSync(directory))
      throw new DiskError('not-found', directory, `Cannot lock ${directory}: there is no such directory`)
    if (result === CANNOT_OPEN || result === READ_ONLY)
      throw new DiskError(
        result === READ_ONLY ? 'read-only' : 'io',
        path,
        `Cannot open ${path} to lock ${directory}: it must be writable. ${OTHER_OWNER}`,
        { cause: error },
      )
    throw new DiskError('io', path, `Cannot lock ${directory}: ${String(error)}`, { cause: error })
  }
}

/** SQLite would let every user read the file, and whoever may read it can keep it locked. */
function createForOwner(path: string): void {
  try {
    closeSync(openSync(path, 'wx', 0o600))
  } catch {
    // It exists, or SQLite will fail to open it, too.
  }
}

function loadSqlite(): typeof Sqlite {
  // Older versions of Node print a warning when this module is loaded. An embedded store must not print anything.
  const emitWarning = process.emitWarning
  process.emitWarning = () => undefined
  try {
    const sqlite = process.getBuiltinModule('node:sqlite') as typeof Sqlite | undefined
    if (sqlite === undefined) throw new Error('this build of Node has no node:sqlite')
    return sqlite
  } finally {
    process.emitWarning = emitWarning
  }
}

/** Who has the directory, for people. */
export function readHolder(directory: string): string {
  try {
    const [text] = readFileSync(join(directory, HOLDER_NAME), 'utf8').split('\n')
    if (text !== undefined && text !== '') return text
  } catch (error) {
    // The holder may not have written the file yet, or may have just removed it.
    return `another process (which has not said who it is: ${(error as NodeJS.ErrnoException).code})`
  }
  return 'another process'
}
