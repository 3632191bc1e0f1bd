/**
 * Keeps room for the files of the disk. A process may have only so many files open, and connections count as such. Clients decide
 * how many of those there are, and without this room they could keep the log from opening its next file.
 *
 * The room is a reserve of open files that nobody uses. The disk closes one when it needs another file and gets none. As long as
 * the reserve is not complete again, servers refuse new connections, unless they can close one of a stranger for it. So that it does not come to
 * that through one user, each leaves some to the others.
 */
import { closeSync, openSync } from 'node:fs'
import type { Socket } from 'node:net'
import { devNull } from 'node:os'
import { FairShare } from '../fair-share.ts'

/** The log and its readers rarely have more files open at a time. */
const RESERVED_FILES = 64

const reserve: number[] = []

/** The ends of a connection name it, also where one socket stands for another, as with TLS. */
type Ends = Pick<Socket, 'localAddress' | 'localPort' | 'remoteAddress' | 'remotePort'>

/** Connections whose clients have not shown who they are, the oldest first. */
const strangers = new Map<string, Pick<Socket, 'destroy' | 'once'>>()

/** The connections of users. */
let connections: FairShare<string> | undefined

/** Completes the reserve, if possible. Returns false if there is no room for a connection. */
export function reserveFiles(): boolean {
  // With one more file, which the next connection needs to get as far as here.
  while (!hasFiles(RESERVED_FILES + 1)) {
    const [oldest] = strangers
    if (oldest === undefined) return reserve.length === RESERVED_FILES
    strangers.delete(oldest[0])
    oldest[1].destroy()
  }
  return useReservedFile()
}

function hasFiles(count: number): boolean {
  try {
    while (reserve.length < count) reserve.push(openSync(devNull, 'r'))
    return true
  } catch {
    return false
  }
}

/** Until `noteKnown` is called, the connection may be closed for another one. */
export function noteStranger(socket: Socket): void {
  const name = nameOf(socket)
  strangers.set(name, socket)
  socket.once('close', () => {
    if (strangers.get(name) === socket) strangers.delete(name)
  })
}

/** Returns false if the connection must be closed, since its user has too many. Nobody is named where nobody is asked who they are. */
export function noteKnown(connection: Ends, user?: string): boolean {
  const name = nameOf(connection)
  const socket = strangers.get(name)
  strangers.delete(name)
  if (user === undefined || socket === undefined) return true
  const shares = (connections ??= new FairShare(filesMax() - RESERVED_FILES))
  if (!shares.mayTakeMore(user)) return false
  shares.take(user, 1)
  socket.once('close', () => shares.take(user, -1))
  return true
}

/** With what Node's types lack. */
type Report = NodeJS.ProcessReport & { excludeNetwork?: boolean }

/** Files that the process may have open, where the system has such a limit. */
function filesMax(): number {
  const report: Report = process.report
  const { excludeNetwork = false } = report
  // Otherwise it asks for the name of each address that is connected, and nothing else happens meanwhile.
  report.excludeNetwork = true
  const { userLimits } = report.getReport() as { userLimits?: { open_files?: { soft?: unknown } } }
  report.excludeNetwork = excludeNetwork
  const soft = userLimits?.open_files?.soft
  return typeof soft === 'number' ? soft : Infinity
}

function nameOf({ localAddress, localPort, remoteAddress, remotePort }: Ends): string {
  return `${localAddress} ${localPort} ${remoteAddress} ${remotePort}`
}

/** Makes room for one file. Returns false if the reserve is used up, or if there never was one because no server listens. */
export function useReservedFile(): boolean {
  const descriptor = reserve.pop()
  if (descriptor === undefined) return false
  closeSync(descriptor)
  return true
}
