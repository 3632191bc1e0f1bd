/** Decides whether a server needs users. */
import { existsSync, statSync } from 'node:fs'
import { isLoopback } from '../../base/host.ts'

/** Whether serving this store would give remote clients full access. `users` is the path of the users file. */
export function lacksUsers(server: { readonly host: string; readonly users: string }): boolean {
  return !isLoopback(server.host) && !existsSync(server.users)
}

/** True if the file exists or cannot be checked. Synchronous, so that an idle server's poll wakes no other thread. */
export function mayHaveUsers(path: string): boolean {
  try {
    return statSync(path, { throwIfNoEntry: false }) !== undefined
  } catch {
    return true
  }
}
