/** `millrace write`: writes each line of stdin as an event. */
import { fstatSync } from 'node:fs'
import { setImmediate as nextLoop, setTimeout as sleep } from 'node:timers/promises'
import { Command, Option } from 'commander'
import { isUtf16 } from '../../base/parsing/text.ts'
import { orAborted } from '../../base/concurrency/waiting.ts'
import { codecs } from '../../client/codecs.ts'
import type { Store } from '../../client/store.ts'
import type { Writer } from '../../client/write/writer.ts'
import { withClientNotes } from '../client-notes.ts'
import { CommandError, codeOf, Exit, explain } from '../exit.ts'
import { jsonEncoder } from './framed-events.ts'
import { addKeyOptions, type KeyOptions, type KeySelector, keySelector } from './keys.ts'
import { LineSplitter } from './lines.ts'
import { splitName } from '../names.ts'
import { addServerOption, type ServerOption, withStore } from '../session.ts'
import { showBytes, showCount, showNumber, showSeconds } from '../show.ts'
import type { Terminal } from '../terminal.ts'

const HELP = `
Each line, without its newline, becomes one event. Events with the same key stay in order; without keys, order is not
guaranteed. The stream is created if it does not exist. The command exits once the server has fsynced every event.
A final line without a newline is also written, unless the command is interrupted.

Examples:
  seq 1 1000 | millrace write demo/orders --key-field 1
  millrace write shop/orders --key /customer < orders.jsonl
  millrace write shop/orders --key /customer --encode < orders.jsonl
  tail -F access.log | millrace write logs/access`

interface WriteOptions extends ServerOption, KeyOptions {
  readonly json?: boolean
  readonly encode?: boolean
  readonly message?: string
}

export function writeCommand(terminal: Terminal): Command {
  const command = new Command('write')
    .description('write each line of stdin to a stream')
    .argument('<stream>', "scope/name, or just a name for the scope 'default'")
  return addServerOption(addKeyOptions(command))
    .option('--encode', "encode each line of JSON with the latest version of the stream's schema")
    .addOption(
      new Option('--message <name>', 'encode as this Protobuf message (default: the first)').implies({
        encode: true,
      }),
    )
    .option('--json', 'print the summary to stdout as JSON')
    .addHelpText('after', HELP)
    .action(async (name: string, options: WriteOptions) => {
      const { scope, name: stream } = splitName(name)
      const selector = keySelector(options)
      refuseDirectory(terminal.stdin)
      const settings = { stream: `${scope}/${stream}`, selector, json: options.json === true }
      await withStore(options, (store) =>
        withClientNotes(terminal, async () => {
          const encode =
            options.encode === true ? await jsonEncoder(store, settings.stream, options.message) : undefined
          await new LineWriter(terminal, { ...settings, encode }).run(store)
        }),
      )
    })
}

/** Node reads a directory as an empty input. */
function refuseDirectory(input: object): void {
  if ('fd' in input && input.fd === 0 && fstatSync(input.fd).isDirectory())
    throw new CommandError(Exit.failed, 'Cannot read the input: it is a directory')
}

/** Interval between flushes, which find out how many events are durable. */
const FLUSH_MS = 250
/** If a flush takes longer, the progress line says that the command waits for the server. */
const STALLED_MS = 3000
/**
 * An interrupted command gives up after this many flush intervals without a connection. A slow flush is no reason: the
 * client closes a connection by itself when the server stops answering keep-alives.
 */
const DISCONNECTED_TICKS_MAX = 20
/** Ctrl-C also kills the process that feeds stdin, often mid-line. EOF can arrive this much earlier than the signal. */
const SIGNAL_MS = 100

type Encode = (line: Buffer) => Uint8Array

class LineWriter {
  readonly #terminal: Terminal
  readonly #stream: string
  readonly #selector: KeySelector | undefined
  readonly #json: boolean
  readonly #encode: Encode | undefined
  readonly #startedMs = performance.now()
  readonly #stop: AbortSignal
  /** Key of the event that is being pushed. */
  #key = ''
  #events = 0
  #bytes = 0
  #durable = 0
  #flushing = false
  #hasFailed = false
  /** Aborted when the user has interrupted the command and the server is gone. */
  readonly #timedOut = new AbortController()
  #disconnectedTicks = 0
  #hasReportedStall = false
  #flushedMs = performance.now()

  constructor(
    terminal: Terminal,
    options: { stream: string; selector: KeySelector | undefined; json: boolean; encode: Encode | undefined },
  ) {
    this.#terminal = terminal
    this.#stop = terminal.stopSignal()
    this.#stream = options.stream
    this.#selector = options.selector
    this.#json = options.json
    this.#encode = options.encode
  }

  async run(store: Store): Promise<void> {
    const key = this.#selector === undefined ? null : () => this.#key
    const writer = store.stream(this.#stream, { key, codec: codecs.bytes }).writer()
    if (this.#terminal.stdin.isTTY === true)
      this.#terminal.note('Reading events from the terminal, one per line. Press Ctrl-D to finish.')
    const ticker = setInterval(() => this.#tick(store, writer), FLUSH_MS)
    const failures: unknown[] = []
    const failed = (error: unknown): number => failures.push(error)
    // If a line fails, the lines before it are still written.
    await this.#pushAll(writer).catch(failed)
    await writer.flush({ signal: this.#timedOut.signal }).then(() => (this.#durable = this.#events), failed)
    // After a timeout, closing the store discards the writer without waiting for the server.
    if (!this.#timedOut.signal.aborted) await writer.close().catch(failed)
    clearInterval(ticker)
    this.#terminal.endProgress()
    if (failures.length > 0) throw this.#stopped(failures[0])
    if (this.#stop.aborted) throw this.#stopped(undefined)
    await this.#summarize()
  }

  async #pushAll(writer: Writer<Uint8Array>): Promise<void> {
    const { stdin } = this.#terminal
    const lines = new LineSplitter()
    const onStop = (): void => {
      this.#terminal.note(
        'Stopping once all events read so far are durable. Press Ctrl-C again to stop immediately.',
      )
      stdin.destroy()
    }
    if (this.#stop.aborted) return
    this.#stop.addEventListener('abort', onStop)
    try {
      for await (const chunk of stdin) {
        lines.push(chunk as Buffer)
        for (let line = lines.next(); line !== undefined; line = lines.next()) {
          const backpressure = this.#push(writer, line, lines.number)
          if (backpressure !== undefined) await orAborted(backpressure, this.#timedOut.signal)
        }
      }
      const last = lines.rest()
      if (last === undefined) return
      await sleep(SIGNAL_MS, undefined, { signal: this.#stop })
      // After a long wait for the CPU, timers fire before pending signals are handled.
      await nextLoop(undefined, { signal: this.#stop })
      await this.#push(writer, last, lines.number)
    } catch (error) {
      if (this.#stop.aborted || this.#hasFailed) return
      if (isReadError(error))
        throw new CommandError(Exit.failed, `Cannot read the input: ${error.message}`, { cause: error })
      throw error
    } finally {
      this.#stop.removeEventListener('abort', onStop)
    }
  }

  #push(writer: Writer<Uint8Array>, line: Buffer, number: number): undefined | Promise<void> {
    // Splitting UTF-16 at newline bytes would store half characters.
    if (number === 1 && isUtf16(line))
      throw new CommandError(
        Exit.failed,
        'The input is UTF-16. Convert it to UTF-8, for example with `iconv -f utf-16 -t utf-8`',
      )
    if (this.#selector !== undefined) {
      const key = this.#selector.select(line)
      if (key === undefined)
        throw new CommandError(Exit.failed, `Line ${number} ${this.#selector.explain(line)}`)
      this.#key = key
    }
    let event: Uint8Array
    try {
      event = this.#encode?.(line) ?? line
    } catch (cause) {
      throw new CommandError(Exit.failed, `Cannot encode line ${number}: ${(cause as Error).message}`, {
        cause,
      })
    }
    const backpressure = writer.push(event)
    this.#events++
    this.#bytes += line.length
    return backpressure
  }

  #tick(store: Store, writer: Writer<Uint8Array>): void {
    const now = performance.now()
    const waitedMs = now - this.#flushedMs
    const pushed = this.#events
    if (!this.#flushing && pushed > this.#durable) {
      this.#flushing = true
      this.#flushedMs = now
      writer.flush().then(
        () => {
          this.#flushing = false
          this.#durable = pushed
        },
        () => {
          // The last flush reports the same failure. It must not wait for the end of the input.
          this.#hasFailed = true
          this.#terminal.stdin.destroy()
        },
      )
    }
    const isStalled = this.#flushing && waitedMs > STALLED_MS
    const isDisconnected = this.#stop.aborted && store.stats().connections === 0
    this.#disconnectedTicks = isDisconnected ? this.#disconnectedTicks + 1 : 0
    if (this.#disconnectedTicks >= DISCONNECTED_TICKS_MAX)
      this.#timedOut.abort(new CommandError(Exit.unreachable, 'The server is not responding'))
    if (isStalled && !this.#hasReportedStall && !this.#terminal.watched)
      this.#terminal.note('Waiting for the server')
    this.#hasReportedStall = isStalled
    // A progress line would interfere with the user's typing.
    if (this.#terminal.stdin.isTTY === true) return
    const rate = Math.round((this.#durable / Math.max(now - this.#startedMs, 1)) * 1000)
    const progress = `${showCount(this.#durable, 'event')} written, ${showBytes(this.#bytes)} read, ${showNumber(rate)} per second`
    this.#terminal.progress(isStalled ? `${progress}; waiting for the server` : progress)
  }

  async #summarize(): Promise<void> {
    const ms = performance.now() - this.#startedMs
    const { events, bytes } = { events: this.#events, bytes: this.#bytes }
    if (this.#json)
      await this.#terminal.json({ stream: this.#stream, events, bytes, durable: true, ms: Math.round(ms) })
    else
      this.#terminal.note(
        `${showCount(events, 'event')} written to ${this.#stream}, all durable, ${showSeconds(ms)}`,
      )
  }

  #stopped(cause: unknown): CommandError {
    const least = this.#durable === this.#events ? '' : 'at least '
    const state = `Durable: ${least}${showCount(this.#durable, 'event')}`
    if (cause === undefined)
      return new CommandError(Exit.failed, `Interrupted before the end of the input. ${state}`)
    const { exit, message } = explain(cause)
    return new CommandError(exit, `${message}\n${state}`, { cause })
  }
}

function isReadError(error: unknown): error is Error {
  return error instanceof Error && typeof codeOf(error) === 'string' && 'syscall' in error
}
