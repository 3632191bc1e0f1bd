/** Installs and runs a real PostgreSQL server. */
import { execFile } from 'node:child_process'
import { appendFileSync, globSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { Child } from '../child.ts'
import { needProgram } from '../programs.ts'
import { freePorts } from '../server.ts'
import { eventually } from '../suite.ts'

/** Returns the directory of PostgreSQL's programs. Debian keeps them off the PATH. */
export async function needPostgres(): Promise<string> {
  const installed = globSync('/usr/lib/postgresql/*/bin/postgres').at(-1)
  return dirname(installed ?? (await needProgram('postgres', { conda: ['postgresql'] })))
}

/** PostgreSQL refuses to run as root. In a user namespace it has another id, and can still read root's files. */
export function unprivileged(command: string, args: readonly string[]): { command: string; args: string[] } {
  if (process.getuid?.() !== 0) return { command, args: [...args] }
  return { command: 'unshare', args: ['--map-user=65534', '--map-group=65534', command, ...args] }
}

/** Disposing kills the server, and removes its data. */
export class Postgres implements AsyncDisposable {
  readonly port: number
  readonly url: string
  readonly #programs: string
  readonly #data: string = mkdtempSync(join(tmpdir(), 'millrace-postgres-'))
  #child: Child | undefined

  private constructor(programs: string, port: number) {
    this.#programs = programs
    this.port = port
    this.url = `postgres://postgres@127.0.0.1:${port}/postgres`
  }

  static async start(): Promise<Postgres> {
    const server = new Postgres(await needPostgres(), (await freePorts(1))[0]!)
    await server.#run('initdb', [
      '-D',
      server.#data,
      '-U',
      'postgres',
      '-A',
      'trust',
      '-E',
      'UTF8',
      '--no-sync',
    ])
    appendFileSync(
      join(server.#data, 'postgresql.conf'),
      `port = ${server.port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\n`,
    )
    await server.restart()
    return server
  }

  /** Runs statements with psql. Returns a line for each row, with `|` between the columns. */
  async sql(statements: string): Promise<string> {
    return (await this.#run('psql', [this.url, '-XAtq', '-c', statements])).trim()
  }

  /** Kills all processes of the server with SIGKILL. */
  async crash(): Promise<void> {
    const child = this.#child
    if (child?.alive !== true) return
    child.signal('SIGSTOP')
    for (const pid of readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8').match(/\d+/g) ??
      [])
      process.kill(Number(pid), 'SIGKILL')
    await child.kill()
  }

  /** Kills the server if it is running, and starts it with the same port and data. */
  async restart(): Promise<void> {
    await this.crash()
    const program = unprivileged(join(this.#programs, 'postgres'), ['-D', this.#data])
    const child = (this.#child = new Child({ name: 'PostgreSQL', ...program }))
    await eventually(() => this.sql('SELECT 1')).catch(() => {
      throw child.failure('did not start')
    })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // Unlike SIGKILL, an immediate shutdown frees the shared memory.
    this.#child?.signal('SIGQUIT')
    await this.#child?.ended
    rmSync(this.#data, { recursive: true, force: true })
  }

  async #run(program: string, given: readonly string[]): Promise<string> {
    const { command, args } = unprivileged(join(this.#programs, program), given)
    return (await promisify(execFile)(command, args)).stdout
  }
}
