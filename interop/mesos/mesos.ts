/**
 * Installs Apache Mesos 1.11.0, and runs a master and four agents on loopback, each in its own process.
 *
 * Mesos's committers have published its library in the Python package mesos.scheduler. It contains the master and the agent,
 * which daemon.py starts. It lacks the command executor, so executor.ts stands in.
 */
import assert from 'node:assert/strict'
import { type ChildProcess, spawn } from 'node:child_process'
import { createHash, randomUUID } from 'node:crypto'
import {
  closeSync,
  existsSync,
  globSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { delimiter, join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { librariesOf, needDebianTree } from '../../scripts/harness/programs.ts'
import { eventually, until } from '../../scripts/harness/wait.ts'
import { freePorts } from '../server.ts'

/** The library was built for Python 2.7 and OpenSSL 1.0. */
const CONDA = ['python=2.7.15', 'openssl=1.0.2u', 'libcurl=7.64.0', 'setuptools=44.0.0', 'pip']
const CONDA_LIBRARIES = ['libssl.so.1.0.0', 'libcrypto.so.1.0.0', 'libcurl.so.4']
const DEBIAN = ['libsvn1', 'libapr1', 'libaprutil1', 'libutf8proc2', 'libsasl2-2', 'libsasl2-modules']
const WHEELS = ['mesos.interface==1.11.0', 'protobuf==3.17.3', 'six==1.16.0']
const HOME = join(import.meta.dirname, '../../.cache/programs/mesos')
const PYTHON = join(HOME, 'python/bin/python')
const PACKAGE = join(HOME, 'eggs/mesos.scheduler-1.11.0-py2.7-linux-x86_64.egg/mesos/scheduler')
const LIBRARY = join(PACKAGE, '_scheduler.so')
/** The Python helpers rely on the offsets in exactly this file. */
const SHA256 = '84d7ee9af27e912636b139de40257df1ee4f56c201de6bba834278aa1e8fd64c'
const INSTALL_MS_MAX = 1_200_000
const ANSWER_MS = 10_000
const AGENTS = 4
/** This variable marks all processes of one Mesos. Tasks outlive their agent, so they cannot be found as children. */
const MARK = 'PEER_OF'

/** Returns the directory of the Debian packages that the library needs. It runs on x86-64 with Debian 12. */
export async function needMesos(): Promise<string> {
  const debian = await needDebianTree('mesos-libraries', DEBIAN)
  const stamp = join(HOME, 'installed.json')
  // The installation has absolute paths, so a copy of the cache cannot use it.
  const wanted = JSON.stringify([HOME, CONDA, WHEELS, SHA256])
  if (existsSync(stamp) && readFileSync(stamp, 'utf8') === wanted) return debian
  console.log('installing Mesos with micromamba')
  await install()
  writeFileSync(stamp, wanted)
  return debian
}

async function install(): Promise<void> {
  const [prefix, eggs] = [join(HOME, 'python'), join(HOME, 'eggs')]
  const run = (command: string, args: readonly string[]): Promise<void> =>
    new Child({ name: command, command, args, env: { PYTHONPATH: eggs } }).finish(INSTALL_MS_MAX)
  rmSync(HOME, { recursive: true, force: true })
  mkdirSync(eggs, { recursive: true })
  await run('micromamba', [
    'create',
    '--yes',
    '--prefix',
    prefix,
    '--override-channels',
    '--channel',
    'conda-forge',
    ...CONDA,
  ])
  await run(PYTHON, ['-m', 'pip', 'install', '--no-deps', '--only-binary', ':all:', ...WHEELS])
  // It is published as an egg, which pip cannot install.
  await run(PYTHON, [
    '-m',
    'easy_install',
    '--no-deps',
    '--always-unzip',
    '--install-dir',
    eggs,
    'mesos.scheduler==1.11.0',
  ])
  const hash = createHash('sha256').update(readFileSync(LIBRARY)).digest('hex')
  assert.equal(hash, SHA256, `${LIBRARY} is not the library that daemon.py was written for`)
  symlinkSync(PACKAGE, join(prefix, 'lib/python2.7/site-packages/mesos/scheduler'))
  // Python's other libraries would hide those of the system, which Debian's packages need.
  mkdirSync(join(HOME, 'lib'))
  for (const name of CONDA_LIBRARIES) symlinkSync(join(prefix, 'lib', name), join(HOME, 'lib', name))
}

/** The master or an agent. */
export class Daemon {
  readonly #log: string
  readonly #args: readonly string[]
  readonly #env: Readonly<Record<string, string>>
  #process: ChildProcess | undefined
  #ended: Promise<unknown> = Promise.resolve()

  constructor(log: string, args: readonly string[], env: Readonly<Record<string, string>>) {
    this.#log = log
    this.#args = args
    this.#env = env
  }

  /** It continues with the state of its last run. */
  start(): void {
    const log = openSync(this.#log, 'a')
    const args = [join(import.meta.dirname, 'daemon.py'), ...this.#args]
    const child = spawn(PYTHON, args, { env: this.#env, stdio: ['ignore', log, log] })
    closeSync(log)
    this.#process = child
    this.#ended = new Promise((resolve) => child.once('exit', resolve))
  }

  /** An agent's tasks do not get the signal. */
  signal(signal: NodeJS.Signals): void {
    this.#process?.kill(signal)
  }

  async kill(): Promise<void> {
    this.signal('SIGKILL')
    await this.#ended
  }
}

export interface Agent {
  readonly daemon: Daemon
  /** The ports that it offers, by what a node must use them for. */
  readonly ports: Readonly<Record<'controller' | 'segmentStore' | 'peer' | 'http' | 'kafka', number>>
}

export interface Task {
  readonly name: string
  readonly task_id: { readonly value: string }
  readonly agent_id: { readonly value: string }
  readonly state: string
}

/** Frameworks need a login. Disposing kills the daemons and their tasks. */
export class Mesos implements AsyncDisposable {
  readonly url: string
  /** `PRINCIPAL:SECRET`. */
  readonly login: string = `millrace:${randomUUID()}`
  readonly master: Daemon
  readonly agents: Agent[] = []
  readonly #directory: string
  readonly #debian: string
  readonly #mark = randomUUID()
  readonly #killAll = (): void => {
    for (const pid of this.#pids())
      try {
        process.kill(pid, 'SIGKILL')
      } catch {
        // It has ended meanwhile.
      }
  }

  private constructor(directory: string, debian: string, port: number) {
    this.#directory = directory
    this.#debian = debian
    this.url = `http://127.0.0.1:${port}`
    this.master = this.#daemon('master', port, [], { MESOS_NUM_SLAVES: '0' })
    process.once('exit', this.#killAll)
  }

  /** Logs and sandboxes go into the directory. */
  static async start(directory: string): Promise<Mesos> {
    const mesos = new Mesos(directory, await needMesos(), (await freePorts(1))[0]!)
    try {
      mesos.#writeFiles()
      mesos.master.start()
      await mesos.#untilMetric('master/elected', 1)
      for (let nth = 1; nth <= AGENTS; nth++) await mesos.#addAgent(`agent${nth}`)
      await mesos.untilAgents(AGENTS)
      return mesos
    } catch (error) {
      await mesos[Symbol.asyncDispose]()
      throw error
    }
  }

  async metric(name: string): Promise<number> {
    const response = await fetch(`${this.url}/metrics/snapshot`, { signal: AbortSignal.timeout(ANSWER_MS) })
    const value = ((await response.json()) as Record<string, number>)[name]
    assert.ok(value !== undefined, `The master has no metric ${name}`)
    return value
  }

  /** Waits until exactly this many agents are connected to the master. */
  untilAgents(count: number): Promise<void> {
    return this.#untilMetric('master/slaves_active', count)
  }

  /** Calls the operator API. */
  async call(type: string, fields: object = {}): Promise<string> {
    const response = await fetch(`${this.url}/api/v1`, {
      method: 'POST',
      headers: { 'content-type': 'application/json', accept: 'application/json' },
      body: JSON.stringify({ type, ...fields }),
      signal: AbortSignal.timeout(ANSWER_MS),
    })
    const text = await response.text()
    assert.ok(response.ok, `The master answered ${type} with ${response.status} ${text}`)
    return text
  }

  /** Those that have not ended, and are reachable. */
  async tasks(): Promise<Task[]> {
    const answer = JSON.parse(await this.call('GET_TASKS')) as { get_tasks: { tasks?: Task[] } }
    return answer.get_tasks.tasks ?? []
  }

  /** The process that has this word as an argument, if one is running. */
  pidWith(word: string): number | undefined {
    return this.#pids().find((pid) => wordsOf(pid, 'cmdline').includes(word))
  }

  stderrOf(task: string): string {
    const [path] = globSync(
      `${this.#directory}/*/agents/0/work/slaves/*/frameworks/*/executors/${task}/runs/latest/stderr`,
    )
    assert.ok(path !== undefined, `${task} has no sandbox`)
    return readFileSync(path, 'utf8')
  }

  async [Symbol.asyncDispose](): Promise<void> {
    // An agent can start a task just before it is killed.
    await until('all processes of Mesos have ended', () => {
      this.#killAll()
      return this.#pids().length === 0
    })
    process.off('exit', this.#killAll)
  }

  #writeFiles(): void {
    const [principal, secret] = this.login.split(':')
    const write = (name: string, text: string): void =>
      writeFileSync(join(this.#directory, name), text, { mode: 0o700 })
    const here = import.meta.dirname
    mkdirSync(this.#directory)
    write('credentials.json', JSON.stringify({ credentials: [{ principal, secret }] }))
    // The agent looks for these two programs.
    write('mesos-containerizer', `#!/bin/sh\nexec "${PYTHON}" "${here}/containerizer.py" "${LIBRARY}" "$@"\n`)
    // An agent that daemon.py has started does not send a task's output to its sandbox.
    write(
      'mesos-executor',
      `#!/bin/sh\nexec "${process.execPath}" "${here}/executor.ts" >>stdout 2>>stderr\n`,
    )
  }

  async #addAgent(name: string): Promise<void> {
    const [port, ...offered] = (await freePorts(6)).toSorted((one, other) => one - other)
    const ranges = offered.map((one) => `${one}-${one}`).join()
    const daemon = this.#daemon(name, port!, [new URL(this.url).host], {
      MESOS_NUM_SLAVES: '1',
      MESOS_RESOURCES: `cpus:2;mem:2048;disk:4096;ports:[${ranges}]`,
      MESOS_LAUNCHER_DIR: this.#directory,
      MESOS_EXECUTOR_ENVIRONMENT_VARIABLES: JSON.stringify({ [MARK]: this.#mark, PATH: '/usr/bin:/bin' }),
      // No cgroups, namespaces, systemd or other users, so the machine stays as it is.
      MESOS_LAUNCHER: 'posix',
      MESOS_ISOLATION: 'posix/cpu,posix/mem',
      MESOS_SYSTEMD_ENABLE_SUPPORT: 'false',
      MESOS_SWITCH_USER: 'false',
      MESOS_IMAGE_PROVISIONER_BACKEND: 'copy',
      // These keep the master that comes with each agent from ever serving.
      MESOS_LOG_AUTO_INITIALIZE: 'false',
      MESOS_REGISTRY_FETCH_TIMEOUT: '52weeks',
    })
    daemon.start()
    const [controller = 0, segmentStore = 0, peer = 0, http = 0, kafka = 0] = offered
    this.agents.push({ daemon, ports: { controller, segmentStore, peer, http, kafka } })
  }

  #daemon(
    name: string,
    port: number,
    args: readonly string[],
    flags: Readonly<Record<string, string>>,
  ): Daemon {
    return new Daemon(join(this.#directory, `${name}.log`), args, {
      [MARK]: this.#mark,
      PATH: '/usr/bin:/bin',
      LD_LIBRARY_PATH: [join(HOME, 'lib'), librariesOf(this.#debian)].join(delimiter),
      SASL_PATH: join(this.#debian, 'usr/lib/x86_64-linux-gnu/sasl2'),
      LIBPROCESS_IP: '127.0.0.1',
      LIBPROCESS_PORT: `${port}`,
      MESOS_HOSTNAME: '127.0.0.1',
      MESOS_WORK_DIR: join(this.#directory, name),
      MESOS_CREDENTIALS: join(this.#directory, 'credentials.json'),
      MESOS_AUTHENTICATE_HTTP_FRAMEWORKS: 'true',
      MESOS_HTTP_FRAMEWORK_AUTHENTICATORS: 'basic',
      // A frozen agent is unreachable after 15 s instead of 75 s.
      MESOS_AGENT_PING_TIMEOUT: '5secs',
      MESOS_MAX_AGENT_PING_TIMEOUTS: '3',
      ...flags,
    })
  }

  #untilMetric(name: string, value: number): Promise<void> {
    const problem = `The master's ${name} is not ${value}. Run with --keep to see the logs of Mesos`
    return eventually(async () =>
      assert.equal(await this.metric(name).catch(() => undefined), value, problem),
    )
  }

  #pids(): number[] {
    const all = readdirSync('/proc').map(Number).filter(Number.isInteger)
    return all.filter((pid) => wordsOf(pid, 'environ').includes(`${MARK}=${this.#mark}`))
  }
}

function wordsOf(pid: number, file: 'cmdline' | 'environ'): string[] {
  try {
    return readFileSync(`/proc/${pid}/${file}`, 'utf8').split('\0')
  } catch {
    // The process has ended, or belongs to another user.
    return []
  }
}
