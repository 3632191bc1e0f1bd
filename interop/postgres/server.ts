/** Installs and runs a real PostgreSQL server. */
import { execFile } from 'node:child_process'
import {
  appendFileSync,
  cpSync,
  globSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { Child } from '../../scripts/harness/child.ts'
import { needProgram } from '../../scripts/harness/programs.ts'
import { eventually, until } from '../../scripts/harness/wait.ts'
import { freePorts } from '../server.ts'

/** Returns the directory of PostgreSQL's programs. Debian keeps them off the PATH. */
export async function needPostgres(): Promise<string> {
  const installed = globSync('/usr/lib/postgresql/*/bin/postgres').at(-1)
  return dirname(installed ?? (await needProgram('postgres', { conda: ['postgresql'] })))
}

/** The same for the oldest supported version. Later ones have no `pg_standby`, so none of them is found instead. */
export async function needOldestPostgres(): Promise<string> {
  return dirname(await needProgram('pg_standby', { conda: ['postgresql=12'] }))
}

/** PostgreSQL refuses to run as root. In a user namespace it has another id, and can still read root's files. */
export function unprivileged(command: string, args: readonly string[]): { command: string; args: string[] } {
  if (process.getuid?.() !== 0) return { command, args: [...args] }
  return { command: 'unshare', args: ['--map-user=65534', '--map-group=65534', command, ...args] }
}

/** Lines of postgresql.conf, by name. */
export type Settings = Readonly<Record<string, string | number>>

/** Disposing kills the server, and removes its data. */
export class Postgres implements AsyncDisposable {
  readonly port: number
  readonly url: string
  /** The data directory. */
  readonly data: string = mkdtempSync(join(tmpdir(), 'millrace-postgres-'))
  #programs: string
  #child: Child | undefined
  /** The URL from which a standby streams. */
  #source = ''

  private constructor(programs: string, port: number) {
    this.#programs = programs
    this.port = port
    this.url = `postgres://postgres@127.0.0.1:${port}/postgres`
  }

  /** The role `postgres` needs no password. All others do. */
  static async start(settings: Settings = {}, programs?: string): Promise<Postgres> {
    const server = new Postgres(programs ?? (await needPostgres()), (await freePorts(1))[0]!)
    await server.#initialize()
    writeFileSync(
      join(server.data, 'pg_hba.conf'),
      'host all,replication postgres all trust\nhost all all all scram-sha-256\nlocal all all scram-sha-256\n',
    )
    server.#append({
      port: server.port,
      listen_addresses: '127.0.0.1',
      unix_socket_directories: '',
      password_encryption: 'scram-sha-256',
      ...settings,
    })
    await server.restart()
    return server
  }

  /** Replaces the server by one of the usual version, with the same port and settings. Without `pg_upgrade`, it is empty. */
  async replace({ upgrades }: { upgrades: boolean }): Promise<void> {
    await this.stop()
    const work = mkdtempSync(join(tmpdir(), 'millrace-upgrade-'))
    const [old, oldPrograms] = [join(work, 'old'), this.#programs]
    try {
      renameSync(this.data, old)
      this.#programs = await needPostgres()
      await this.#initialize()
      cpSync(join(old, 'pg_hba.conf'), join(work, 'pg_hba.conf'))
      // `pg_upgrade` connects through a Unix socket.
      writeFileSync(join(old, 'pg_hba.conf'), 'local all all trust\n')
      const places = ['-b', oldPrograms, '-B', this.#programs, '-d', old, '-D', this.data]
      if (upgrades)
        await this.run(
          'pg_upgrade',
          [...places, '-U', 'postgres', '-p', `${this.port}`, '-P', `${this.port}`],
          work,
        )
      cpSync(join(work, 'pg_hba.conf'), join(this.data, 'pg_hba.conf'))
      cpSync(join(old, 'postgresql.conf'), join(this.data, 'postgresql.conf'))
    } finally {
      rmSync(work, { recursive: true, force: true })
    }
    await this.restart()
  }

  async #initialize(): Promise<void> {
    await this.run('initdb', ['-D', this.data, '-U', 'postgres', '-A', 'trust', '-E', 'UTF8', '--no-sync'])
  }

  /** Changes settings that need no restart, and waits until the server has loaded them. */
  async configure(settings: Settings): Promise<void> {
    this.#append(settings)
    const before = await this.sql('SELECT pg_conf_load_time()')
    this.#child?.signal('SIGHUP')
    await until(
      'the settings are loaded',
      async () => (await this.sql('SELECT pg_conf_load_time()')) !== before,
    )
  }

  /** Starts a streaming standby on another port. If it is synchronous, commits on this server wait for it. */
  async standby({ isSynchronous = false }: { isSynchronous?: boolean } = {}): Promise<Postgres> {
    const standby = new Postgres(this.#programs, (await freePorts(1))[0]!)
    const name = `standby${standby.port}`
    await this.run('pg_basebackup', [
      '-d',
      this.url,
      '-D',
      standby.data,
      '-c',
      'fast',
      '--no-sync',
      '-C',
      '-S',
      name,
    ])
    writeFileSync(join(standby.data, 'standby.signal'), '')
    standby.#source = `${this.url}?application_name=${name}`
    standby.#append({
      port: standby.port,
      primary_conninfo: standby.#source,
      primary_slot_name: name,
      synchronous_standby_names: '',
      wal_retrieve_retry_interval: 200,
    })
    await standby.restart()
    if (isSynchronous) await this.configure({ synchronous_standby_names: name })
    const state = `SELECT state, sync_state FROM pg_stat_replication WHERE application_name = '${name}'`
    await until(
      'the standby streams',
      async () => (await this.sql(state)) === `streaming|${isSynchronous ? 'sync' : 'async'}`,
    )
    return standby
  }

  /** Disconnects this standby from its primary. A promotion then loses all later commits. */
  async fallBehind(): Promise<void> {
    await this.configure({ primary_conninfo: '' })
    await until(
      'the standby receives nothing',
      async () => (await this.sql('SELECT pid FROM pg_stat_wal_receiver')) === '',
    )
  }

  /** Connects this standby again if it is behind, and waits until it has all that its primary has committed. */
  async catchUp(): Promise<void> {
    await this.configure({ primary_conninfo: this.#source })
    const end = await this.run('psql', [this.#source, '-XAtc', 'SELECT pg_current_wal_flush_lsn()'])
    await until(
      'the standby has caught up',
      async () => (await this.sql(`SELECT pg_last_wal_receive_lsn() >= '${end.trim()}'`)) === 't',
    )
  }

  /** Resolves when this standby accepts writes. It does not stop the old primary. */
  async promote(): Promise<void> {
    if ((await this.sql('SELECT pg_promote()')) !== 't') throw this.#child!.failure('was not promoted')
  }

  /** Suspends all processes of the server. Its connections stay open, and get no answer. */
  freeze(): void {
    this.#signalAll('SIGSTOP')
  }

  thaw(): void {
    this.#signalAll('SIGCONT')
  }

  /** Runs statements with psql. Returns a line for each row, with `|` between the columns. */
  async sql(statements: string): Promise<string> {
    return (await this.run('psql', [this.url, '-XAtq', '-c', statements])).trim()
  }

  /** A fast shutdown, as in `pg_ctl restart`. */
  async stop(): Promise<void> {
    this.#child?.signal('SIGINT')
    await this.#child?.ended
  }

  /** Kills all processes of the server with SIGKILL. */
  async crash(): Promise<void> {
    this.#signalAll('SIGKILL')
    await this.#child?.ended
  }

  /** Kills the server if it is running, and starts it with the same port and data. */
  async restart(launch: typeof unprivileged = unprivileged): Promise<void> {
    await this.crash()
    const program = launch(join(this.#programs, 'postgres'), ['-D', this.data])
    this.#child = new Child({ name: 'PostgreSQL', ...program })
    const child = this.#child
    await eventually(() => this.sql('SELECT 1')).catch(() => {
      throw child.failure('did not start')
    })
  }

  /** Restarts the server with the tablespace `small` on a file system of this size. Returns a path to that file system. */
  async addSmallDisk(mebibytes: number): Promise<string> {
    const disk = join(this.data, 'small')
    const mount = `mkdir "$0" && mount -t tmpfs -o size=${mebibytes}m tmpfs "$0" && exec unshare --map-user=65534 --map-group=65534 "$@"`
    await this.restart((command, args) => ({
      command: 'unshare',
      args: ['-rm', 'sh', '-c', mount, disk, command, ...args],
    }))
    await this.sql(`CREATE TABLESPACE small LOCATION '${disk}'`)
    return `/proc/${this.#child!.pid}/root${disk}`
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.thaw()
    // Unlike SIGKILL, an immediate shutdown frees the shared memory.
    this.#child?.signal('SIGQUIT')
    await this.#child?.ended
    rmSync(this.data, { recursive: true, force: true })
  }

  #signalAll(signal: NodeJS.Signals): void {
    const child = this.#child
    if (child?.alive !== true) return
    child.signal('SIGSTOP')
    for (const pid of readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8').match(/\d+/g) ??
      [])
      try {
        process.kill(Number(pid), signal)
      } catch {
        // The backend has ended meanwhile.
      }
    child.signal(signal)
  }

  #append(settings: Settings): void {
    const lines = Object.entries(settings).map(([name, value]) => `${name} = '${value}'\n`)
    appendFileSync(join(this.data, 'postgresql.conf'), lines.join(''))
  }

  /** Runs one of PostgreSQL's programs, such as pg_dump, and returns its output. */
  async run(program: string, given: readonly string[], cwd?: string): Promise<string> {
    const { command, args } = unprivileged(join(this.#programs, program), given)
    return (await promisify(execFile)(command, args, { cwd })).stdout
  }
}
