/** Programs that write while the server is killed. They list the events that were sent, acknowledged and read, for `Check.java`. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Child } from '../../scripts/harness/child.ts'
import { startJava } from '../java.ts'
import { assertInOrder, parseName } from '../numbered.ts'

const LOOK_MS = 20
const CHECK_MS_MAX = 600_000

/** Disposing kills the program. */
export interface Load extends AsyncDisposable {
  readonly name: string
  /** Path of its lists, which are complete when `finish` has resolved. */
  readonly log: string
  /** Whether its reader may get events again. */
  readonly mayRepeat?: boolean
  /** Events acknowledged so far. */
  readonly acked: number
  /** Resolves at the next acknowledgement. Rejects if the program ends first. */
  nextAck(): Promise<void>
  /** Resolves when none of its writers lags. */
  untilLevel(): Promise<void>
  /** Stops writing, waits for the last acknowledgements and ends the program. */
  finish(): Promise<void>
}

export interface LoadOptions {
  readonly controller: string
  readonly scope: string
  readonly stream: string
  readonly directory: string
  readonly seed: number
  /** Whether the programs also scale the stream and write transactions. */
  readonly elastic: boolean
  /** Whether the Java program writes transactions, although it does not scale. */
  readonly transactional?: boolean
  /** Whether they write a tenth as fast, and end only when their readers have caught up. */
  readonly paced?: boolean
  /** With `paced`: whether they write a hundredth as fast. */
  readonly slow?: boolean
  /** With `paced`: how long the Java program waits for its reader at the end. Default: no limit. */
  readonly readerSecondsMax?: number | undefined
  /** Whether a living node may miss our reader for so long that it removes it. The reader rejoins at its saved position. */
  readonly mayRemoveReader?: boolean
}

/** Starts a program with the Java client and one with ours. */
export function startLoads(options: LoadOptions): Load[] {
  const java = startJavaLoad(options)
  const program = join(import.meta.dirname, 'acked.ts')
  const typescript = new ProgramLoad('our client', join(options.directory, 'typescript'), (log, onLine) => {
    const args = [program, ...argumentsOf(options, log)]
    return new Child({ name: 'acked.ts', command: process.execPath, args, onLine })
  })
  typescript.mayRepeat = options.mayRemoveReader === true
  java.onPace = (line) => typescript.tell(line)
  return [java, typescript]
}

export function startJavaLoad(options: LoadOptions): ProgramLoad {
  const more = options.readerSecondsMax === undefined ? [] : [`${options.readerSecondsMax}`]
  return new ProgramLoad('the Java client', join(options.directory, 'java'), (log, onLine) =>
    startJava('Acked', [...argumentsOf(options, log), ...more], { onLine }),
  )
}

function argumentsOf(
  { controller, scope, stream, seed, elastic, transactional, paced, slow }: LoadOptions,
  log: string,
): string[] {
  const manner = elastic ? 'elastic' : transactional ? 'transactional' : 'plain'
  return [controller, scope, stream, log, `${seed}`, manner, paced ? (slow ? 'slow' : 'paced') : 'fast']
}

class ProgramLoad implements Load {
  readonly name: string
  readonly log: string
  acked = 0
  mayRepeat = false
  onPace: (line: 'behind' | 'level') => void = () => undefined
  #isBehind = false
  readonly #child: Child
  #wake: () => void = () => undefined

  constructor(name: string, log: string, start: (log: string, onLine: (line: string) => void) => Child) {
    this.name = name
    this.log = log
    this.#child = start(log, (line) => this.#onLine(line))
  }

  async nextAck(): Promise<void> {
    const next = new Promise<void>((resolve) => {
      this.#wake = resolve
    })
    const ended = this.#child.ended.then((status) => {
      throw this.#child.failure(`ended with ${status} while it should write`)
    })
    await Promise.race([next, ended])
  }

  async untilLevel(): Promise<void> {
    while (this.#isBehind && this.#child.alive) await sleep(LOOK_MS)
  }

  tell(line: string): void {
    this.#child.tell(line)
  }

  async finish(): Promise<void> {
    this.#child.endInput()
    const status = await this.#child.ended
    if (status !== 0) throw this.#child.failure(`ended with ${status}`)
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#child.kill()
  }

  #onLine(line: string): void {
    if (line === 'behind' || line === 'level') {
      this.#isBehind = line === 'behind'
      return this.onPace(line)
    }
    const count = /^acked (\d+)$/.exec(line)?.[1]
    if (count === undefined) {
      console.log(`${this.name}: ${line}`)
      return
    }
    this.acked = Number(count)
    this.#wake()
  }
}

/**
 * Checks what the finished programs have read, and that the stream has each acknowledged event once and in order.
 * A Java group reads it, with a checkpoint every `checkpointMs`. It hardly advances unless that is the time of several writes.
 */
export async function checkLoads(
  loads: readonly Load[],
  { controller, scope, stream }: Pick<LoadOptions, 'controller' | 'scope' | 'stream'>,
  checkpointMs: number,
): Promise<void> {
  for (const load of loads) checkReader(load)
  const show = (line: string): void => console.log(line)
  const args = [controller, scope, stream, ...loads.map(({ log }) => log)]
  const env = { JAVA_TOOL_OPTIONS: `-DcheckpointMs=${checkpointMs}` }
  await startJava('Check', args, { env, heapGiB: 4, onLine: show, onErrorLine: show }).finish(CHECK_MS_MAX)
}

export function linesOf(path: string): string[] {
  return readFileSync(path, 'utf8').split('\n').slice(0, -1)
}

/** The reader that ran through the faults has got each acknowledged event of its program once, and in the order of its key. */
export function checkReader({ name, log, mayRepeat }: Pick<Load, 'name' | 'log' | 'mayRepeat'>): void {
  const read = linesOf(`${log}.read`)
  const got = new Set(read)
  // Both the first and the last deliveries must be in order.
  const lists = mayRepeat ? [[...got], [...new Set(read.toReversed())].toReversed()] : [read]
  for (const list of lists) assertInOrder(list.map(parseName))
  const missed = linesOf(log).find((event) => !got.has(event))
  if (missed !== undefined) throw new Error(`The reader of ${name} has missed '${missed}'`)
  console.log(`${name}: its reader got ${got.size} events in order, and repeated ${read.length - got.size}`)
}
