/** `millrace write`: writes each line of stdin as an event. */
import { setImmediate as nextLoop, setTimeout as sleep } from 'node:timers/promises'
import { Command, InvalidArgumentError, Option } from 'commander'
import { orAborted } from '../../base/concurrency/waiting.ts'
import { isPlain, type NewRecord, recordStream } from '../../client/records.ts'
import type { Store } from '../../client/store.ts'
import type { StreamHandle } from '../../client/stream-handle.ts'
import type { Writer } from '../../client/write/writer.ts'
import { parseHeader } from '../../protocol/record-json.ts'
import { type Header, notBeforeOf } from '../../protocol/segment/envelope.ts'
import { withClientNotes } from '../client-notes.ts'
import { CommandError, Exit, explain } from '../exit.ts'
import { checkInput, type InputOptions, previewInput } from './input/check.ts'
import { eachRecord, type Format } from './input/format.ts'
import { addInputOptions, checkInputOptions } from './input/options.ts'
import { Source } from './input/source.ts'
import { addKeyOptions, type KeyOptions, keySelector } from './keys.ts'
import { splitName } from '../names.ts'
import { addServerOption, type ServerOption, withStore } from '../session.ts'
import { showBytes, showCount, showNumber, showSeconds } from '../show.ts'
import type { Terminal } from '../terminal.ts'
import { parseDueTime } from '../units.ts'

const HELP = `
Each line, without its newline, becomes one event. Events with the same key stay in order, and so do those without a
key. The stream is created if it does not exist. The command exits once the server has fsynced every event.
A final line without a newline is also written, unless the command is interrupted.

With --key, --records, --encode or --csv, the input is text: UTF-8, or what its byte order mark or --encoding names. Empty lines are
skipped. A regular file is checked whole before anything is stored. What has two readings is refused, and the error names the flag
that settles it. Try a file with --check first, because a stream cannot take events back.

With --records, each line is an object as \`millrace read --json\` prints it: "key", "headers", "time", and one of "value",
"text", "base64" and "deleted". "raw" restores the exact bytes of what you have not edited. To remove a key or all headers,
also remove them from "raw". An edited value with a "schemaId" is encoded with that schema.
Headers, times and tombstones need a topic or a stream with metadata. A missing stream is created with metadata if you pass
--header, --not-before or --records. An existing plain stream uses the keys of records only for routing, and the command warns of that.

Examples:
  seq 1 1000 | millrace write demo/orders --key-field 1
  millrace write shop/orders --key /customer < orders.jsonl
  millrace write shop/orders --key /customer --encode < orders.jsonl
  millrace write shop/orders --csv --key-column customer --time-column date --numbers total < orders.csv
  millrace write shop/payments --header source=import < payments.jsonl
  millrace read shop/payments --json | jq -c '.value.total *= 100' | millrace write shop/cents --records
  tail -F access.log | millrace write logs/access`

interface WriteOptions extends ServerOption, KeyOptions, Omit<InputOptions, 'stream' | 'selector'> {
  readonly json?: boolean
  readonly spread?: boolean
}

export function writeCommand(terminal: Terminal): Command {
  const command = new Command('write')
    .description('write each line of stdin to a stream')
    .argument('<stream>', "scope/name, or just a name for the scope 'default'")
  return addInputOptions(addServerOption(addKeyOptions(command)))
    .option('--header <name=value>', 'add this header to every event; repeatable', addHeader)
    .option(
      '--not-before <time>',
      'queues deliver the events no earlier than this time or delay, such as 10m',
      parseDueTime,
    )
    .addOption(
      new Option(
        '--records',
        'each line is a JSON object with a value, and optionally a key, headers and a time',
      ).conflicts(['key', 'keyField']),
    )
    .option('--spread', 'spread the events without a key over all segments, in no order')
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
      checkInputOptions(options)
      const source = new Source(terminal.stdin)
      const settings = { ...options, stream: `${scope}/${stream}`, selector }
      const run = (store: Store): Promise<void> =>
        options.check === true
          ? previewInput(terminal, source, settings, store)
          : withClientNotes(terminal, () => new LineWriter(terminal, store, source, settings).run())
      // Only schemas need the server.
      if (options.check && !options.encode && !options.records) await previewInput(terminal, source, settings)
      else await withStore(options, run)
    })
}

function addHeader(text: string, before: readonly Header[] = []): readonly Header[] {
  const header = parseHeader(text)
  if (header === undefined) throw new InvalidArgumentError('It must be NAME=VALUE, such as source=import.')
  return [...before, header]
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

type Settings = WriteOptions & InputOptions

class LineWriter {
  readonly #terminal: Terminal
  readonly #stream: string
  readonly #store: Store
  readonly #source: Source
  readonly #settings: Settings
  #format: Format | undefined
  /** How many of the format's notes are printed. */
  #noted = 0
  readonly #startedMs = performance.now()
  readonly #stop: AbortSignal
  /** Opened with the first record, which decides whether a missing stream gets metadata. */
  #writer: Writer<NewRecord> | undefined
  #handle: StreamHandle<NewRecord> | undefined
  #keysChecked: Promise<void> | undefined
  /** The latest `notBefore` that the stream's retention is known to allow. */
  #allowedDateMs = 0
  #events = 0
  /** The line on which the last of those events ends. */
  #lastLine = 0
  #bytes = 0
  #durable = 0
  #flushing = false
  #hasFailed = false
  /** Aborted when the user has interrupted the command and the server is gone. */
  readonly #timedOut = new AbortController()
  #disconnectedTicks = 0
  #hasReportedStall = false
  #flushedMs = performance.now()

  constructor(terminal: Terminal, store: Store, source: Source, settings: Settings) {
    this.#source = source
    this.#terminal = terminal
    this.#stop = terminal.stopSignal()
    this.#stream = settings.stream
    this.#store = store
    this.#settings = settings
  }

  async run(): Promise<void> {
    if (this.#terminal.stdin.isTTY === true)
      this.#terminal.note('Reading events from the terminal, one per line. Press Ctrl-D to finish.')
    const ticker = setInterval(() => this.#tick(), FLUSH_MS)
    const failures: unknown[] = []
    const failed = (error: unknown): number => failures.push(error)
    // If a line fails, the lines before it are still written.
    await this.#pushAll().catch(failed)
    await this.#writer?.flush({ signal: this.#timedOut.signal }).then(() => {
      this.#durable = this.#events
    }, failed)
    // After a timeout, closing the store discards the writer without waiting for the server.
    if (!this.#timedOut.signal.aborted) await this.#writer?.close().catch(failed)
    clearInterval(ticker)
    this.#source.close()
    this.#printNotes()
    this.#terminal.endProgress()
    if (failures.length > 0) throw this.#stopped(failures[0])
    if (this.#stop.aborted) throw this.#stopped(undefined)
    await this.#keysChecked
    await this.#summarize()
  }

  async #pushAll(): Promise<void> {
    const onStop = (): void => {
      this.#terminal.note(
        'Stopping once all events read so far are durable. Press Ctrl-C again to stop immediately.',
      )
      this.#source.close()
    }
    if (this.#stop.aborted) return
    this.#stop.addEventListener('abort', onStop)
    try {
      const { format } = await checkInput(this.#source, this.#settings, this.#store)
      this.#format = format
      this.#printNotes()
      const pass = format.newPass()
      const push = (record: NewRecord): Promise<void> | undefined => {
        this.#stop.throwIfAborted()
        format.settle()
        this.#bytes += record.value?.length ?? 0
        const backpressure = this.#pushRecord(record, pass.line())
        return backpressure && orAborted(backpressure, this.#timedOut.signal)
      }
      await eachRecord(pass, { chunks: this.#source.all(), isWhole: false }, push)
      const last = pass.rest()
      if (last === undefined) return
      await sleep(SIGNAL_MS, undefined, { signal: this.#stop })
      // After a long wait for the CPU, timers fire before pending signals are handled.
      await nextLoop(undefined, { signal: this.#stop })
      await push(await last)
      await eachRecord(pass, { chunks: [], isWhole: true }, push)
    } catch (error) {
      if (this.#stop.aborted || this.#hasFailed) return
      throw error
    } finally {
      this.#stop.removeEventListener('abort', onStop)
    }
  }

  #printNotes(): void {
    for (const note of this.#format?.notes.slice(this.#noted) ?? []) {
      this.#terminal.note(note)
      this.#noted++
    }
  }

  #pushRecord(record: NewRecord, number: number): undefined | Promise<void> {
    const isRecords = this.#settings.records === true
    this.#handle ??= recordStream(this.#store, this.#stream, { spreads: this.#settings.spread === true })
    this.#writer ??= this.#handle.writer()
    if (isRecords && record.key !== null) this.#keysChecked ??= this.#warnIfPlain(this.#handle)
    const dateMs = notBeforeOf(record)
    if (dateMs > this.#allowedDateMs)
      return this.#handle.delayLimit.check(dateMs).then(() => {
        this.#allowedDateMs = dateMs
        return this.#pushRecord(record, number)
      })
    const backpressure = this.#writer.push(record)
    this.#events++
    this.#lastLine = number
    return backpressure
  }

  async #warnIfPlain(handle: StreamHandle<NewRecord>): Promise<void> {
    // The writer reports why the stream cannot be reached.
    if (await isPlain(handle, { signal: this.#stop, creates: true }).catch(() => false))
      this.#terminal.note(
        `Warning: ${this.#stream} is a plain stream, so it does not store the records' keys. To keep them, write to a stream with metadata or a topic.`,
      )
  }

  #tick(): void {
    this.#printNotes()
    const now = performance.now()
    const waitedMs = now - this.#flushedMs
    const pushed = this.#events
    if (!this.#flushing && pushed > this.#durable) {
      this.#flushing = true
      this.#flushedMs = now
      this.#writer!.flush().then(
        () => {
          this.#flushing = false
          this.#durable = pushed
        },
        () => {
          // The last flush reports the same failure. It must not wait for the end of the input.
          this.#hasFailed = true
          this.#source.close()
        },
      )
    }
    const isStalled = this.#flushing && waitedMs > STALLED_MS
    const isDisconnected = this.#stop.aborted && this.#store.stats().connections === 0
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
    if (this.#settings.json === true)
      await this.#terminal.json({ stream: this.#stream, events, bytes, durable: true, ms: Math.round(ms) })
    else
      this.#terminal.note(
        `${showCount(events, 'event')} written to ${this.#stream}, all durable, ${showSeconds(ms)}`,
      )
  }

  #remedy(): string {
    if (this.#durable === 0 || this.#terminal.stdin.isTTY === true) return ''
    if (this.#durable < this.#events)
      return `. Any of the later ones, up to and including line ${this.#lastLine}, may be stored too. Compare the input with \`millrace read\` before you write them again, or write all of it to a new stream`
    const rows = this.#settings.csv ? 'keep the header, and remove the rows' : 'remove the lines'
    const flags = this.#format!.settledFlags
    const added = flags.length === 0 ? '' : `. Also pass ${flags.join(' ')}`
    return `. To continue without storing them twice, ${rows} up to and including line ${this.#lastLine}${added}`
  }

  #stopped(cause: unknown): CommandError {
    const least = this.#durable === this.#events ? '' : 'at least '
    const state = `Durable: ${least}${showCount(this.#durable, 'event')}${this.#remedy()}`
    if (cause === undefined)
      return new CommandError(Exit.failed, `Interrupted before the end of the input. ${state}`)
    const { exit, message } = explain(cause)
    return new CommandError(exit, `${message}\n${state}`, { cause })
  }
}
