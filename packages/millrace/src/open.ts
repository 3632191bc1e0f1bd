/** Opens a store in a folder, inside the program that uses it. */
import { join as joined, resolve } from 'node:path'
import type { ServerTls } from './base/host.ts'
import { halfOfHeap } from './base/node/heap.ts'
import { nodeHost } from './base/node/host.ts'
import { nodeReport } from './client/node-diagnostics.ts'
import type { Store } from './client/store.ts'
import { invalidArgument, MillraceError } from './client/errors.ts'
import { embed, type Embedded } from './embedded.ts'
import { checkOptions } from './client/options.ts'
import type { ServerOptions } from './server/server.ts'
import { mayHaveUsers, lacksUsers } from './server/users.ts'

export interface OpenOptions {
  /**
   * Memory for the cache, for appends that are being written, and for replies. 64 MiB by default. It counts while this process holds the
   * folder.
   */
  readonly memoryBytesMax?: number | undefined
  /** With `false`, a folder that another process holds is not joined: `open` rejects `locked`. */
  readonly join?: boolean | undefined
  /**
   * Opens ports for Pravega's clients and other programs. Without it the store has no ports. Only the process that holds the folder can have
   * them, so `open` rejects `locked` if another one does.
   */
  readonly listen?: ListenOptions | undefined
}

export interface ListenOptions {
  /** 127.0.0.1 by default. */
  readonly host?: string | undefined
  /** 9090 by default; 0 chooses a free port. */
  readonly controllerPort?: number | undefined
  /** 12345 by default; 0 chooses a free port. */
  readonly segmentStorePort?: number | undefined
  /** Encrypts both ports, which are at `tls://` then. It is called for each connection, so the certificate can be replaced. */
  readonly tls?: (() => ServerTls) | undefined
  /**
   * Lets whoever reaches the ports do everything. Otherwise they ask who calls as soon as the store has users, which `millrace user add` makes. A new
   * store that other machines can reach must have one.
   */
  readonly insecure?: boolean | undefined
}

/** The same as in the manifest of the package, which npm only warns about. */
const NODE_OLDEST = [22, 15] as const

function checkNode(): void {
  const [major = 0, minor = 0] = process.versions.node.split('.').map(Number)
  if (major > NODE_OLDEST[0] || (major === NODE_OLDEST[0] && minor >= NODE_OLDEST[1])) return
  throw new MillraceError(
    'unsupported',
    `Millrace needs Node ${NODE_OLDEST.join('.')} or newer; this is ${process.version}`,
  )
}

const MEMORY_BYTES = 64 * 1024 * 1024

/**
 * Opens the store in a folder, and creates the folder if it is missing. If another process of this user has it open, this one joins it, and takes
 * over when that one ends. Calls that are under way then go on.
 *
 * If a part of the files is damaged, the store opens, publishes `store-damaged` as a diagnostic, and the streams with data there reject
 * `data-loss`. Rejects `locked` if another process holds the folder and cannot be joined,
 * `data-loss` if they are so damaged that nothing can be read, `unsupported` if a later version has written them, and `unavailable` or `disk-full` if the disk refuses an operation.
 */
export async function open(path: string, options: OpenOptions = {}): Promise<Store> {
  const { store } = await openDirectory(path, options)
  return store
}

/** The same, for the command line. */
export async function openDirectory(path: string, options: OpenOptions = {}): Promise<Embedded> {
  checkNode()
  // An empty path is most likely a variable that is not set.
  if (typeof path !== 'string' || path === '') throw invalidArgument('`open` takes the path of a folder')
  if (/^[a-z]+:\/\//i.test(path))
    throw invalidArgument(`'${path}' is no folder. For a server use \`connect\``)
  checkOptions('open()', options, { memoryBytesMax: true, join: true, listen: true })
  const { listen, memoryBytesMax = MEMORY_BYTES, join = listen === undefined } = options
  if (typeof memoryBytesMax !== 'number' || !(memoryBytesMax > 0))
    throw invalidArgument(`memoryBytesMax is a number of bytes, not '${String(memoryBytesMax)}'`)
  if (join && listen !== undefined)
    throw invalidArgument(
      'Only the process that holds the folder can listen: leave out `join: true` or `listen`',
    )
  const data = resolve(path)
  const ports = listen === undefined ? {} : { listen: await portsOf(listen, data) }
  return embed(
    {
      host: nodeHost(),
      data,
      memoryBytes: memoryBytesMax,
      stateBytesMax: halfOfHeap(),
      holder: 'a program that opened it',
      join,
      ...ports,
    },
    nodeReport,
  )
}

async function portsOf(listen: ListenOptions, data: string): Promise<NonNullable<ServerOptions['listen']>> {
  checkOptions('listen', listen, LISTEN_OPTIONS)
  const { host = '127.0.0.1', tls, insecure = false } = listen
  const users = joined(data, 'users')
  if (tls !== undefined) await checkTls(tls())
  if (!insecure && lacksUsers({ host, data, users }))
    throw invalidArgument(
      `Whoever reaches ${host} could do everything with ${data}: \`millrace user add NAME --data ${data}\` makes a user, and \`insecure: true\` allows it`,
    )
  return {
    controller: { host, port: listen.controllerPort ?? 9090 },
    segmentStore: { host, port: listen.segmentStorePort ?? 12_345 },
    tls,
    logins: insecure
      ? undefined
      : {
          isWanted: () => mayHaveUsers(users),
          async open(options) {
            const { openLogins } = await import('./access/logins.ts')
            return openLogins({ host: nodeHost(), file: users, ...options })
          },
        },
  }
}

const LISTEN_OPTIONS = {
  host: true,
  controllerPort: true,
  segmentStorePort: true,
  tls: true,
  insecure: true,
} as const

async function checkTls({ clientCa, ...certificate }: ServerTls): Promise<void> {
  const { problemOf } = await import('./base/node/tls.ts')
  const problem = problemOf({ ...certificate, ca: clientCa })
  if (problem !== undefined) throw invalidArgument(`The ports cannot speak TLS: ${problem}`)
}
