/** Whether a server has to have users. */
import { existsSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { LOCKED_NAME } from '../segment-store/identity.ts'

/**
 * True if anybody elsewhere could do everything with a store. One of an earlier version was open before, and stays so until it has users. `users`
 * is the path of their file.
 */
export function lacksUsers(server: {
  readonly host: string
  readonly data: string
  readonly users: string
}): boolean {
  if (isLoopback(server.host) || existsSync(server.users)) return false
  return !existsSync(join(server.data, 'store')) || existsSync(join(server.data, LOCKED_NAME))
}

/** Whether there is such a file, or may be one that cannot be seen. An idle server asks every second, and wakes no other thread for it. */
export function mayHaveUsers(path: string): boolean {
  try {
    return statSync(path, { throwIfNoEntry: false }) !== undefined
  } catch {
    return true
  }
}

/** Whether only programs on this machine reach a server at this address. */
export function isLoopback(host: string): boolean {
  return host === 'localhost' || host === '::1' || /^127\.\d+\.\d+\.\d+$/.test(host)
}
