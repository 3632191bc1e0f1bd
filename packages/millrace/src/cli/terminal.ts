/**
 * The terminal or the pipes that a command uses. Results go to the standard output; progress, notes and errors go to the error
 * output, so that a pipe carries only results.
 */
import { createInterface } from 'node:readline/promises'
import { type Readable, Writable } from 'node:stream'
import { CommandError, codeOf, Exit } from './exit.ts'
import { showSafely } from './show.ts'

interface MaybeTerminal {
  readonly isTTY?: boolean | undefined
}

export interface Streams {
  readonly stdin: Readable & MaybeTerminal
  readonly stdout: Writable & MaybeTerminal
  readonly stderr: Writable & MaybeTerminal
}

export class Terminal {
  readonly #streams: Streams
  readonly #stopSignal: () => AbortSignal
  readonly #outputClosed: AbortController = new AbortController()
  /** Length of the current progress line, which the next one overwrites. */
  #progressLength = 0

  /** `stopSignal` returns a signal that is aborted when the user stops the command. */
  constructor(streams: Streams, stopSignal: () => AbortSignal) {
    this.#streams = streams
    this.#stopSignal = stopSignal
    // `write` reports all other errors.
    streams.stdout.on('error', (error) => {
      if (codeOf(error) === 'EPIPE') this.#outputClosed.abort(error)
    })
    // There is no other place to report this error.
    streams.stderr.on('error', () => undefined)
  }

  /** Aborted when the reader of the output has closed it, as `head` does when it has enough lines. */
  get outputClosed(): AbortSignal {
    return this.#outputClosed.signal
  }

  /** Whether the error output is a terminal, so that a person can see it. */
  get watched(): boolean {
    return this.#streams.stderr.isTTY === true
  }

  get stdin(): Streams['stdin'] {
    return this.#streams.stdin
  }

  /** Aborted when the user stops the command. Call this only in commands that then end in an orderly way by themselves. */
  stopSignal(): AbortSignal {
    return this.#stopSignal()
  }

  /**
   * Resolves when the data has been written, or when the reader of the output has closed it. Pipes and files get it unchanged; on a
   * terminal it cannot do more than a text can.
   */
  async write(data: string | Uint8Array): Promise<void> {
    const isTerminal = this.#streams.stdout.isTTY === true
    return this.#write(isTerminal ? showSafely(Buffer.from(data).toString()) : data)
  }

  async #write(data: string | Uint8Array): Promise<void> {
    const error = await new Promise<Error | undefined | null>((resolve) => {
      if (this.outputClosed.aborted) resolve(undefined)
      else this.#streams.stdout.write(data, resolve)
    })
    if (error === undefined || error === null || codeOf(error) === 'EPIPE') return
    throw new CommandError(Exit.failed, `Cannot write the output: ${error.message}`, { cause: error })
  }

  line(text: string): Promise<void> {
    return this.#write(`${showSafely(text)}\n`)
  }

  json(value: object): Promise<void> {
    return this.line(JSON.stringify(value))
  }

  /** Prints the result of a command: `value` as JSON if the options ask for it, else `text`. */
  result(options: { readonly json?: boolean }, value: object, text: string): Promise<void> {
    return options.json === true ? this.json(value) : this.line(text)
  }

  /** Prints a page of names, one on each line. */
  async names(options: { readonly json?: boolean }, kind: string, names: readonly string[]): Promise<void> {
    if (names.length === 0) return
    await this.line(
      names.map((name) => (options.json === true ? JSON.stringify({ [kind]: name }) : name)).join('\n'),
    )
  }

  note(text: string): void {
    this.endProgress()
    this.#streams.stderr.write(`${showSafely(text)}\n`)
  }

  /** Shows a line that the next one replaces. Does nothing unless the error output is a terminal. */
  progress(text: string): void {
    if (!this.watched) return
    this.#streams.stderr.write(`\r${text.padEnd(this.#progressLength)}`)
    this.#progressLength = text.length
  }

  endProgress(): void {
    if (this.#progressLength === 0) return
    this.#streams.stderr.write(`\r${' '.repeat(this.#progressLength)}\r`)
    this.#progressLength = 0
  }

  /** Whether somebody can answer. */
  get canAsk(): boolean {
    return this.#streams.stdin.isTTY === true && this.watched
  }

  /** Asks for something that nobody else may see, so it is not shown while it is typed. */
  async secret(question: string): Promise<string> {
    this.#streams.stderr.write(question)
    const nowhere = new Writable({ write: (_text, _encoding, done) => done() })
    const answer = await this.#ask('', nowhere)
    this.#streams.stderr.write('\n')
    if (answer === undefined) throw new CommandError(Exit.failed, 'Nothing was done.')
    return answer
  }

  /** Asks before an action that cannot be undone. Rejects unless the answer is yes. `yes` skips the question. */
  async confirm(question: string, yes: boolean): Promise<void> {
    if (yes) return
    if (!this.canAsk)
      throw new CommandError(
        Exit.usage,
        `${question} There is no terminal to answer on: add --yes to go ahead.`,
      )
    const answer = await this.#ask(`${question} [y/N] `, this.#streams.stderr)
    if (!/^y(es)?$/i.test(answer?.trim() ?? '')) throw new CommandError(Exit.failed, 'Nothing was done.')
  }

  /** Undefined if the user gives no answer. What is typed is shown on `output`. */
  async #ask(question: string, output: Writable): Promise<string | undefined> {
    const prompt = createInterface({ input: this.#streams.stdin, output, terminal: true })
    const ended = new AbortController()
    prompt.once('close', () => ended.abort())
    // Ctrl-Z would stop only this process, not `npx` around it, and the shell would never come back.
    prompt.on('SIGTSTP', () => undefined)
    try {
      return await prompt.question(question, { signal: ended.signal }).catch(() => undefined)
    } finally {
      prompt.close()
    }
  }
}
