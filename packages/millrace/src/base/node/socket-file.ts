/**
 * Paths for Unix domain sockets. They are limited to about 100 bytes, so a socket in a deep directory is reached through
 * a temporary symlink. Windows uses named pipes instead.
 */
import { createHash } from 'node:crypto'
import { chmodSync, mkdtempSync, renameSync, rmSync, statSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, dirname, join, resolve } from 'node:path'

/** The smallest limit is that of macOS, 104 with the zero at the end. */
const NAME_BYTES_MAX = 103

interface ShortName {
  readonly name: string
  /** To be called once the system has used the name. */
  forget(): void
}

export function connectName(path: string): ShortName {
  const forget = (): void => undefined
  if (process.platform === 'win32') return { name: pipeOf(path), forget }
  if (Buffer.byteLength(path) <= NAME_BYTES_MAX) return { name: path, forget }
  const directory = mkdtempSync(join(tmpdir(), 'millrace-'))
  symlinkSync(dirname(resolve(path)), join(directory, 's'))
  return {
    name: join(directory, 's', basename(path)),
    forget: () => rmSync(directory, { recursive: true, force: true }),
  }
}

interface ListenName {
  readonly name: string
  /** Restricts the socket to its owner, and moves it to its final path. No client can connect before that. */
  show(): void
  remove(): void
}

export function listenName(path: string): ListenName {
  if (process.platform === 'win32')
    return { name: pipeOf(path), show: () => undefined, remove: () => undefined }
  const early = `${path}.new`
  let made: string | undefined
  rmSync(early, { force: true })
  const { name, forget } = connectName(early)
  return {
    name,
    show: () => {
      forget()
      chmodSync(early, 0o600)
      renameSync(early, path)
      made = identityOf(path)
    },
    remove: () => {
      forget()
      if (made === undefined) rmSync(early, { force: true })
      // The directory may have been deleted and replaced by a new store.
      else if (identityOf(path) === made) rmSync(path, { force: true })
    },
  }
}

function identityOf(path: string): string | undefined {
  const stats = statSync(path, { bigint: true, throwIfNoEntry: false })
  return stats === undefined ? undefined : `${stats.dev} ${stats.ino}`
}

function pipeOf(path: string): string {
  return `\\\\.\\pipe\\millrace-${createHash('sha256').update(resolve(path)).digest('hex')}`
}
