/** A command's standard streams. Results go to stdout. Progress, notices and errors go to stderr. */
import { createInterface } from 'node:readline/promises'
import { type Readable, Writable } from 'node:stream'
import type { ReadStream, WriteStream } from 'node:tty'
import { redact } from '../base/parsing/redact.ts'
import { CommandError, codeOf, Exit } from './exit.ts'
import { showInLine, showSafely } from './show.ts'
import { withWrittenNames } from '../protocol/names.ts'

interface MaybeTerminal {
  readonly isTTY?: boolean | undefined
}

export interface Streams {
  readonly stdin: Readable & MaybeTerminal
  readonly stdout: Writable & MaybeTerminal
  readonly stderr: Writable & MaybeTerminal
}

export interface Tty {
  readonly stdin: ReadStream
  readonly stdout: WriteStream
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

  /** Aborted when stdout is closed by its reader, as `head` does. */
  get outputClosed(): AbortSignal {
    return this.#outputClosed.signal
  }

  /** Whether stderr is a terminal. */
  get watched(): boolean {
    return this.#streams.stderr.isTTY === true
  }

  get stdin(): Streams['stdin'] {
    return this.#streams.stdin
  }

  /** For a command that draws the whole screen, and escapes its text itself. Undefined unless both are terminals. */
  get tty(): Tty | undefined {
    const { stdin, stdout } = this.#streams
    return stdin.isTTY === true && stdout.isTTY === true ? ({ stdin, stdout } as Tty) : undefined
  }

  /** Aborted on SIGINT, SIGTERM and the like. Call this only in commands that then shut down by themselves. */
  stopSignal(): AbortSignal {
    return this.#stopSignal()
  }

  /**
   * Resolves when the data is written or stdout is closed. Pipes and files get the data unchanged. On a terminal,
   * control characters are escaped.
   */
  async write(data: string | Uint8Array): Promise<void> {
    const isTerminal = this.#streams.stdout.isTTY === true
    return this.#write(isTerminal ? showSafely(Buffer.from(data).toString()) : data)
  }

  async #write(data: string | Uint8Array): Promise<void> {
    if (this.#streams.stdout.isTTY === true) this.endProgress()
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
      names
        .map((name) => (options.json === true ? JSON.stringify({ [kind]: name }) : showInLine(name)))
        .join('\n'),
    )
  }

  /** Prints one line to stderr. It may have a client's name or id, which must not add another. */
  note(text: string): void {
    this.failure(showInLine(redact(text)))
  }

  /** Prints to stderr, without credentials, because that often goes to a log. */
  failure(text: string): void {
    this.endProgress()
    this.#streams.stderr.write(`${showSafely(withWrittenNames(redact(text)))}\n`)
  }

  /** Shows a line that the next one replaces. Does nothing unless stderr is a terminal. */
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

  /** Whether the session is interactive. */
  get canAsk(): boolean {
    return this.#streams.stdin.isTTY === true && this.watched
  }

  /** Prompts without echoing the input. */
  async secret(question: string): Promise<string> {
    this.#streams.stderr.write(question)
    const nowhere = new Writable({ write: (_text, _encoding, done) => done() })
    const answer = await this.#ask('', nowhere)
    this.#streams.stderr.write('\n')
    if (answer === undefined) throw new CommandError(Exit.failed, 'Cancelled.')
    return answer
  }

  /** Asks before an action that cannot be undone. Rejects unless the answer is yes. `yes` skips the question. */
  async confirm(question: string, yes: boolean): Promise<void> {
    if (yes) return
    if (!this.canAsk)
      throw new CommandError(
        Exit.usage,
        `${question} Cannot prompt without a terminal. Add --yes to confirm.`,
      )
    const answer = await this.#ask(`${question} [y/N] `, this.#streams.stderr)
    if (!/^y(es)?$/i.test(answer?.trim() ?? '')) throw new CommandError(Exit.failed, 'Cancelled.')
  }

  /** Echoes the input to `output`. Resolves with undefined if the prompt is closed without an answer. */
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
