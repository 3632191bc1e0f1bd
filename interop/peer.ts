/** Drives programs in other languages by the commands that `Commands.java` describes, such as `Peer.java`. */
import { type Child, type ChildOptions, within } from '../scripts/harness/child.ts'
import { until } from '../scripts/harness/wait.ts'
import { startJava } from './java.ts'
import { type NumberedEvent, parseName } from './numbered.ts'

interface Command {
  readonly lines: string[]
  readonly resolve: (lines: string[]) => void
  readonly reject: (error: Error) => void
}

type OnEvent = (words: readonly string[]) => void

export interface JavaProgram {
  /** The main class; `Peer` if absent. */
  readonly main?: string
  readonly args?: readonly string[]
  /** `user:password`. */
  readonly login?: string | undefined
  /** Called with each line of the answers. If it returns true, the line is left out of them. */
  readonly takeLine?: (line: string) => boolean
  /** Called with the words of each line `event ...`, if such lines are not part of the answers. */
  readonly onEvent?: OnEvent
}

/** Guards against hangs: some calls of Pravega's clients never return. */
const ANSWER_MS_MAX = 180_000

/** Disposing kills the program. */
export class Peer implements AsyncDisposable {
  readonly #child: Child
  /** Commands without an answer, oldest first. */
  readonly #commands: Command[] = []
  readonly #onEvent: OnEvent | undefined

  constructor(start: (options: Pick<ChildOptions, 'onLine'>) => Child, onEvent?: OnEvent) {
    this.#onEvent = onEvent
    this.#child = start({ onLine: (line) => this.#onLine(line) })
    void this.#child.ended.then((status) => {
      for (const { reject } of this.#commands.splice(0))
        reject(this.#child.failure(`ended with ${status} during a command`))
    })
  }

  /** Resolves with the lines of the answer, without the final `ok`. Commands run one at a time. */
  command(...words: readonly (string | number)[]): Promise<string[]> {
    const answer = new Promise<string[]>((resolve, reject) => {
      this.#commands.push({ lines: [], resolve, reject })
      this.#child.tell(words.join(' '))
    })
    return within(ANSWER_MS_MAX, `${this.#child.name} answers to ${words.join(' ').slice(0, 200)}`, answer)
  }

  /** Runs a command that answers with a single line, or with none. */
  async ask(...words: readonly (string | number)[]): Promise<string> {
    const [line = ''] = await this.command(...words)
    return line
  }

  /** Runs a command that answers with events. */
  async events(...words: readonly (string | number)[]): Promise<NumberedEvent[]> {
    const lines = await this.command(...words)
    return lines.map((line) => parseName(line.slice(line.indexOf(' ') + 1)))
  }

  /** Begins a transaction, and resolves with its id. */
  async begin(scope: string, stream: string): Promise<string> {
    return (await this.ask('begin', scope, stream)).split(' ')[1]!
  }

  async close(): Promise<void> {
    this.#child.endInput()
    await this.#child.stop()
  }

  /** Kills the process with SIGKILL. */
  async kill(): Promise<void> {
    await this.#child.kill()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.kill()
  }

  #onLine(line: string): void {
    if (this.#onEvent !== undefined && line.startsWith('event '))
      return this.#onEvent(line.split(' ').slice(1))
    const command = this.#commands[0]
    if (command === undefined) return
    if (line !== 'ok' && !line.startsWith('failed ')) {
      command.lines.push(line)
      return
    }
    this.#commands.shift()
    if (line === 'ok') command.resolve(command.lines)
    else command.reject(this.#child.failure(line))
  }
}

export class JavaPeer extends Peer {
  constructor(controller: string, { main = 'Peer', args = [], login, takeLine, onEvent }: JavaProgram = {}) {
    // As the documentation of Pravega says.
    const JAVA_TOOL_OPTIONS = `-Dpravega.client.auth.method=Basic -Dpravega.client.auth.token=${btoa(login ?? '')}`
    const start = ({ onLine }: Pick<ChildOptions, 'onLine'>): Child =>
      startJava(main, [controller, ...args], {
        env: login === undefined ? undefined : { JAVA_TOOL_OPTIONS },
        onLine: (line) => takeLine?.(line) === true || onLine?.(line),
      })
    super(start, onEvent)
  }

  untilCommitted(id: string): Promise<void> {
    return until(`${id} is committed`, async () => (await this.ask('status', id)) === 'status COMMITTED')
  }
}
