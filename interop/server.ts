/** Runs a Millrace server as a process of its own. */
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { type AddressInfo, createServer, type Server } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Child } from './child.ts'

export const MILLRACE: string = join(import.meta.dirname, '../packages/millrace/bin/millrace.js')
const READY_MS_MAX = 60_000

export interface ServerOptions {
  readonly data: string
  /** Any free port if absent. */
  readonly controllerPort?: number
  readonly segmentStorePort?: number
  /** A program to run instead of `millrace serve`, with the same arguments. */
  readonly program?: string
  /** Path of the `millrace` command of another version. */
  readonly millrace?: string | undefined
  readonly env?: Readonly<Record<string, string>> | undefined
  /** More options of `millrace serve`. */
  readonly args?: readonly string[]
  /** For error messages. */
  readonly name?: string
  /** A command that executes its further arguments, such as `nsenter`. */
  readonly launcher?: readonly string[] | undefined
  /** Called with each line of the server's output. */
  readonly onLog?: (line: string) => void
}

export class ServerProcess {
  readonly child: Child
  /** Resolves with the URI of the controller. Rejects if the server ends first. */
  readonly ready: Promise<string>
  /** The URL of the HTTP port, once the server is ready and if it has one. */
  http: string | undefined

  constructor(options: ServerOptions) {
    const {
      data,
      controllerPort = 0,
      segmentStorePort = 0,
      program,
      millrace = MILLRACE,
      env,
      args: more = [],
      name = 'the server',
      launcher = [],
      onLog = () => undefined,
    } = options
    const script = program === undefined ? [millrace, 'serve'] : [program]
    const ports = ['--controller-port', `${controllerPort}`, '--segment-store-port', `${segmentStorePort}`]
    const [command = process.execPath, ...start] = [...launcher, process.execPath, ...script]
    const args = [...start, '--data', data, ...ports, '--json', ...more]
    this.child = new Child({ name, command, args, env, onLine: onLog, onErrorLine: onLog })
    this.ready = this.child.event('ready', READY_MS_MAX).then(({ controller, http }) => {
      this.http = http as string | undefined
      return String(controller)
    })
    // A caller that kills the server while it starts does not await `ready`.
    this.ready.catch(() => undefined)
  }

  /** Stops the server with SIGTERM. Rejects unless its exit status is 0. */
  async stop(): Promise<void> {
    const status = await this.child.stop()
    if (status !== 0) throw this.child.failure(`ended with ${status} after SIGTERM, not with 0`)
  }
}

/** Runs an action with a new directory, and removes the directory afterwards unless `keep` is set. */
export async function withDirectory<T>(
  action: (directory: string) => Promise<T>,
  { keep = false }: { readonly keep?: boolean } = {},
): Promise<T> {
  const directory = mkdtempSync(join(tmpdir(), 'millrace-interop-'))
  try {
    return await action(directory)
  } finally {
    if (keep) console.log(`kept in ${directory}`)
    else rmSync(directory, { recursive: true, force: true })
  }
}

/** Finds free ports, for servers that have to come back at the same address or cannot choose a port themselves. */
export async function freePorts(count: number): Promise<number[]> {
  const servers = await Promise.all(Array.from({ length: count }, listen))
  const ports = servers.map((server) => (server.address() as AddressInfo).port)
  await Promise.all(servers.map((server) => new Promise((resolve) => server.close(resolve))))
  return ports
}

async function listen(): Promise<Server> {
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  return server
}
