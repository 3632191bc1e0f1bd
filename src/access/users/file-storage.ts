/** Keeps the users in a file, which a server and the command line may change at the same time. */
import { Mutex } from '../../base/concurrency/mutex.ts'
import { sleep } from '../../base/concurrency/waiting.ts'
import { DiskError, type File, type Host } from '../../base/host.ts'
import { textOfFile } from '../../base/parsing/strict-decoder.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { readSmall, WatchedFile } from '../watched-file.ts'
import type { UserStorage, UserStorageListener } from './storage.ts'

const LOCK_TRIES = 50
const LOCK_RETRY_MS = 100

/** A server opens it. The command line only calls `read` and `update`. */
export class FileUserStorage implements UserStorage {
  readonly name: string
  readonly #host: Pick<Host, 'clock' | 'disk'>
  /** Also orders the refreshes, so that a slow one cannot bring back an older text. */
  readonly #mutex = new Mutex()
  #watched: WatchedFile | undefined
  /** The lock file has existed since before the server started, so a crash has probably left it. */
  #isLockOld = false

  constructor(host: Pick<Host, 'clock' | 'disk'>, path: string) {
    this.#host = host
    this.name = path
  }

  async open(
    listener: UserStorageListener,
    { isLate = false }: { isLate?: boolean } = {},
  ): Promise<string | undefined> {
    const lock = await readSmall(this.#host.disk, lockOf(await this.#target())).catch(() => undefined)
    this.#isLockOld = lock !== undefined
    this.#watched = new WatchedFile({ host: this.#host, path: this.name, ...listener })
    return isLate ? this.#watched.openAsNew().then(() => undefined) : this.#watched.open()
  }

  refresh(): Promise<void> {
    return this.#mutex.run(async () => this.#watched?.refresh())
  }

  close(): void {
    this.#watched?.close()
  }

  /** Resolves with undefined if the file does not exist. */
  async read(): Promise<string | undefined> {
    const bytes = await readSmall(this.#host.disk, this.name).catch(this.#explain)
    return bytes && textOfFile(bytes, { advice: `Save ${this.name} as UTF-8` })
  }

  /** Rejects with `failed-precondition` if the file is locked or cannot be replaced. */
  update(edit: (text: string) => string): Promise<void> {
    return this.#mutex.run(async () => {
      await this.#replace(edit).catch(this.#explain)
      await this.#watched?.refresh()
    })
  }

  async #replace(edit: (text: string) => string): Promise<void> {
    const { disk } = this.#host
    const path = await this.#target()
    if ((await this.read()) === undefined) {
      // A change that fails must not leave a new directory behind.
      edit('')
      await disk.makeDirectory(dirname(path))
    } else if (this.#watched !== undefined) {
      // A rename ignores the mode of the file, with which an operator forbids changes from the network.
      await (await disk.open(path, 'write')).close()
    }
    const file = await this.#lock(lockOf(path))
    try {
      const text = await this.read()
      await file.write([Buffer.from(edit(text ?? ''))], 0)
      // When root edits the file, the account that runs the server must still be able to read it.
      if (this.#watched === undefined)
        await disk.copyOwner?.(text === undefined ? dirname(path) : path, file.path)
      await file.sync()
      await disk.rename(file.path, path)
    } catch (error) {
      await disk.remove(file.path).catch(() => undefined)
      throw error
    } finally {
      await file.close()
    }
    await disk.syncDirectory(dirname(path))
  }

  /** If the path is a symbolic link, a change replaces its target. */
  async #target(): Promise<string> {
    return (await this.#host.disk.realPath?.(this.name).catch(() => undefined)) ?? this.name
  }

  async #lock(path: string): Promise<File> {
    const { disk, clock } = this.#host
    const isOld = this.#isLockOld
    this.#isLockOld = false
    for (let tries = 0; tries < LOCK_TRIES; tries++) {
      try {
        return await disk.open(path, 'create')
      } catch (error) {
        if (!(error instanceof DiskError && error.code === 'exists')) throw error
        await sleep(clock, LOCK_RETRY_MS)
      }
    }
    if (isOld) return disk.remove(path).then(() => this.#lock(path))
    throw new ControllerError(
      'failed-precondition',
      `Another command is changing the users file. If none is running, remove the leftover ${path}`,
    )
  }

  readonly #explain = (error: unknown): never => {
    if (!(error instanceof DiskError)) throw error
    const advice =
      this.#watched === undefined || error.code === 'full'
        ? ''
        : '. If the file is meant to be read-only, pass it with --static-users instead of --users'
    throw new ControllerError('failed-precondition', `Cannot use ${this.name}: ${error.message}${advice}`)
  }
}

/** An operator's path can also have the separators of Windows. */
function dirname(path: string): string {
  const end = Math.max(path.lastIndexOf('/'), path.startsWith('/') ? -1 : path.lastIndexOf('\\'))
  return end < 0 ? '.' : path.slice(0, Math.max(end, 1))
}

/** The next version of the file doubles as the lock. */
function lockOf(path: string): string {
  return `${path}.new`
}
