/** Runs child processes, none of which outlives this process. */
import { type ChildProcess, spawn } from 'node:child_process'
import { createInterface } from 'node:readline'
import { until } from './wait.ts'

export interface ChildOptions {
  /** For error messages. */
  readonly name: string
  readonly command: string
  readonly args: readonly string[]
  readonly cwd?: string
  readonly env?: Readonly<Record<string, string>> | undefined
  /** Called with each line of stdout. */
  readonly onLine?: (line: string) => void
  readonly onErrorLine?: (line: string) => void
  /** Leaves stdout out of `lastOutput`. */
  readonly hidesStdout?: boolean
}

/** A line of stdout that is a JSON object with a field `event`. */
export interface ChildEvent {
  readonly event: string
  /** When the line arrived, by `performance.now()` of this process. */
  readonly atMs: number
  readonly [field: string]: unknown
}

const LINES_KEPT = 60
const STOP_MS_MAX = 60_000
const running = new Set<ChildProcess>()

process.once('exit', () => {
  for (const child of running) child.kill('SIGKILL')
})

export class Child implements AsyncDisposable {
  readonly name: string
  readonly startedAtMs: number = performance.now()
  /** Resolves with the exit status, or with the signal that ended the program. */
  readonly ended: Promise<number | NodeJS.Signals>
  readonly #process: ChildProcess
  /** The last lines of stdout and stderr, without events. */
  readonly #lines: string[] = []
  #events: ChildEvent[] = []
  #onEvent: () => void = () => undefined

  constructor(options: ChildOptions) {
    this.name = options.name
    const child = spawn(options.command, options.args, {
      cwd: options.cwd,
      env: { ...process.env, ...options.env },
      stdio: ['pipe', 'pipe', 'pipe'],
    })
    this.#process = child
    running.add(child)
    createInterface({ input: child.stdout }).on('line', (line) => {
      if (options.hidesStdout !== true) this.#take(line)
      options.onLine?.(line)
    })
    createInterface({ input: child.stderr }).on('line', (line) => {
      this.#keep(line)
      options.onErrorLine?.(line)
    })
    // The program may end before it has read its input.
    child.stdin.on('error', () => undefined)
    this.ended = new Promise((resolve) => {
      child.once('error', (error) => {
        running.delete(child)
        this.#keep(error.message)
        resolve(127)
      })
      child.once('close', (status, signal) => {
        running.delete(child)
        resolve(status ?? signal ?? 127)
      })
    })
  }

  get pid(): number {
    return this.#process.pid ?? 0
  }

  get alive(): boolean {
    return running.has(this.#process)
  }

  /** The last lines of output. */
  get lastOutput(): string {
    return this.#lines.join('\n')
  }

  /** Resolves with the next event of this name and drops those before it. Rejects if the program ends first. */
  async event(name: string, timeoutMs: number): Promise<ChildEvent> {
    const found = new Promise<ChildEvent>((resolve) => {
      this.#onEvent = () => {
        const index = this.#events.findIndex(({ event }) => event === name)
        if (index < 0) return
        resolve(this.#events[index]!)
        this.#events = this.#events.slice(index + 1)
        this.#onEvent = () => undefined
      }
      this.#onEvent()
    })
    const ended = this.ended.then((status) => {
      throw new Error(`ended with ${status}`)
    })
    return within(timeoutMs, 'the event', Promise.race([found, ended])).catch((error: unknown) => {
      throw this.failure(`did not report '${name}': ${(error as Error).message}`)
    })
  }

  /** Waits until a server answers. Rejects if the program ends first, or after the timeout. */
  async untilReady(answers: () => Promise<boolean>, timeoutMs: number): Promise<void> {
    const isReady = (): Promise<boolean> =>
      this.alive ? answers() : Promise.reject(new Error('it has ended'))
    await until('it answers', isReady, { everyMs: 100, timeoutMs }).catch((error: unknown) => {
      throw this.failure(`did not start: ${(error as Error).message}`)
    })
  }

  /** Drops the events so far. */
  forget(): void {
    this.#events = []
  }

  /** Writes a line to stdin. */
  tell(line: string): void {
    this.#process.stdin?.write(`${line}\n`)
  }

  endInput(): void {
    this.#process.stdin?.end()
  }

  signal(signal: NodeJS.Signals): void {
    this.#process.kill(signal)
  }

  async kill(): Promise<void> {
    this.signal('SIGKILL')
    await this.ended
  }

  /** Sends SIGTERM, and SIGKILL if that does not end the program in time. Resolves like `ended`. */
  async stop(): Promise<number | NodeJS.Signals> {
    this.signal('SIGTERM')
    const timer = setTimeout(() => this.signal('SIGKILL'), STOP_MS_MAX)
    const status = await this.ended
    clearTimeout(timer)
    return status
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop()
  }

  /** Waits for the end of the program, and kills it after the timeout. Rejects unless the exit status is 0. */
  async finish(timeoutMs: number): Promise<void> {
    const timer = setTimeout(() => this.signal('SIGKILL'), timeoutMs)
    const status = await this.ended
    clearTimeout(timer)
    if (status !== 0) throw this.failure(`ended with ${status}`)
  }

  /** An error about the program, with its last lines of output. */
  failure(what: string): Error {
    return new Error(
      `${this.name} ${what}${this.lastOutput === '' ? '' : `; its last output:\n${this.lastOutput}`}`,
    )
  }

  #take(line: string): void {
    const event = parseEvent(line)
    if (event === undefined) return this.#keep(line)
    this.#events.push({ ...event, atMs: performance.now() })
    this.#onEvent()
  }

  #keep(line: string): void {
    this.#lines.push(line)
    if (this.#lines.length > LINES_KEPT) this.#lines.shift()
  }
}

function parseEvent(line: string): { event: string } | undefined {
  if (!line.startsWith('{')) return undefined
  try {
    const value = JSON.parse(line) as { event?: unknown }
    return typeof value.event === 'string' ? { ...value, event: value.event } : undefined
  } catch {
    return undefined
  }
}

/** Makes SIGINT and SIGTERM end this process, and with it the programs that it runs. */
export function endOnSignals(): void {
  for (const signal of ['SIGINT', 'SIGTERM'] as const)
    process.once(signal, () => process.exit(signal === 'SIGINT' ? 130 : 143))
}

/** Settles like the promise, or rejects after the timeout. `what` says in the error what did not happen. */
export async function within<T>(timeoutMs: number, what: string, promise: Promise<T>): Promise<T> {
  let timer: NodeJS.Timeout | undefined
  const late = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Error(`${what}: timed out after ${timeoutMs / 1000} s`)), timeoutMs)
  })
  try {
    return await Promise.race([promise, late])
  } finally {
    clearTimeout(timer)
  }
}
