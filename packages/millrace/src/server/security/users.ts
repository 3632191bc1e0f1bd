/** Decides whether a server needs users. */
import { existsSync, statSync } from 'node:fs'
import { isLoopback } from '../../base/host.ts'
import { join } from 'node:path'
import { LOCKED_NAME } from '../../segment-store/identity.ts'

/**
 * Whether serving this store would give remote clients full access. `users` is the path of the users file. A store
 * created before access control existed is exempt, and stays open until a user is added.
 */
export function lacksUsers(server: {
  readonly host: string
  readonly data: string
  readonly users: string
}): boolean {
  if (isLoopback(server.host) || existsSync(server.users)) return false
  return !existsSync(join(server.data, 'store')) || existsSync(join(server.data, LOCKED_NAME))
}

/** True if the file exists or cannot be checked. Synchronous, so that an idle server's poll wakes no other thread. */
export function mayHaveUsers(path: string): boolean {
  try {
    return statSync(path, { throwIfNoEntry: false }) !== undefined
  } catch {
    return true
  }
}
