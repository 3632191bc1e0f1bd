/** `millrace read`: prints the events of a stream, one per line. */
import { Command, Option } from 'commander'
import { isMillraceError } from '../../client/errors.ts'
import type { Group } from '../../client/group-handle.ts'
import { isMalformed, type RawEvent, type RawKeys, rawStream, recordOf } from '../../client/records.ts'
import type { Position } from '../../client/read/positions.ts'
import type { Reader } from '../../client/read/reader.ts'
import type { Store } from '../../client/store.ts'
import type { StreamHandle } from '../../client/stream-handle.ts'
import { malformedMembers, metadataMembers } from '../../protocol/record-json.ts'
import { CommandError, Exit } from '../exit.ts'
import { withClientNotes } from '../client-notes.ts'
import { type Decoded, framedValueOf, type JsonDecoder, jsonDecoder } from './framed-events.ts'
import { addKeyOptions, type KeyOptions, type KeySelector, keySelector } from './keys.ts'
import { splitName } from '../names.ts'
import { contentOf, handle } from './raw-events.ts'
import { addServerOption, type ServerOption, withStore } from '../session.ts'
import { showAgo, showCount, showNumber } from '../show.ts'
import type { Terminal } from '../terminal.ts'
import { parseEventTime, parsePosition, parsePositiveInteger, POSITIONS } from '../units.ts'

const HELP = `
Prints each event unchanged, followed by a newline. On a terminal, control characters are escaped, such as \\u001b.
An event that begins with the id of a registered schema is printed as JSON, unless you pass --raw.
With --json, each event is an object with "pointer" and one of "value" (JSON), "text" (other UTF-8) or "base64".
Without --group it has a "position", which you can pass as --from to continue after it.
Through an alias or a set, "stream" names the stream that stores the event.
It also has its stored "key", "headers" and "time". If no key is stored, --key-field or --key finds one in the value.
"raw" has the exact bytes of whatever JSON cannot show, so \`millrace write --records\` loses nothing.
A tombstone has "deleted": true and no value. Without --json, it is printed as null.

A time in --from and --until is that of the events' arrival. --event-from and --event-until select by event time, which a
writer or an import has stored with each event. There, a plain date is in UTC, and a time of day without a zone is local.

--match-key reads only the segments that can hold the key. If the stream stores no keys, also pass the --key or
--key-field that they were written with.

With --group, the next command resumes after the last printed event. An event counts as read once it is written to
stdout, even if the next process in the pipe never handles it. The readers of a group, including Java readers, split
the events between them.

Examples:
  millrace read demo/orders
  millrace read demo/orders --follow --from tail
  millrace read demo/orders --from 10m
  millrace read shop/orders --event-from 2026-03-01 --event-until 2026-04-01
  millrace read demo/orders --last 10 --follow
  millrace read shop/orders --match-key ada --last 1
  millrace read shop/orders --group billing --max 100 --json`

interface ReadOptions extends ServerOption, KeyOptions {
  readonly from?: Position
  readonly until?: Position
  readonly eventFrom?: Date
  readonly eventUntil?: Date
  readonly matchKey?: string
  readonly last?: number
  readonly follow?: boolean
  readonly group?: string
  readonly max?: number
  readonly json?: boolean
  readonly raw?: boolean
  readonly skipDamaged?: boolean
  readonly onMissed?: 'fail' | 'skip'
}

export function readCommand(terminal: Terminal): Command {
  const command = new Command('read')
    .description('print the events of a stream')
    .argument('<stream>', "scope/name, or just a name for the scope 'default'")
    .option(
      '--from <position>',
      `start position: ${POSITIONS} (default: head); ignored for an existing group`,
      parsePosition,
    )
    .addOption(
      new Option('--last <n>', 'start with the n newest events')
        .argParser(parsePositiveInteger)
        .conflicts('group'),
    )
    .addOption(
      new Option('--until <position>', 'end position (default: tail)')
        .argParser(parsePosition)
        .conflicts('follow'),
    )
    .addOption(
      eventTimeOption('--event-from <time>', 'print only the events with this event time or a later one'),
    )
    .addOption(eventTimeOption('--event-until <time>', 'print only the events with an earlier event time'))
    .addOption(new Option('--match-key <key>', 'print only the events with this key').conflicts('group'))
    .option('-f, --follow', 'keep waiting for new events')
    .option('--group <name>', 'read as a member of this reader group')
    .addOption(new Option('--max <n>', 'exit after n events').argParser(parsePositiveInteger))
    .option('--skip-damaged', 'continue after lost or corrupt events, and name each gap on stderr')
    .addOption(
      new Option('--on-missed <action>', 'what to do if unread events were deleted (default: fail)').choices([
        'fail',
        'skip',
      ]),
    )
    .option('--raw', 'do not decode Avro, Protobuf and JSON events that begin with a schema id')
    .option('--json', 'print each event as a JSON object')
  return addServerOption(addKeyOptions(command))
    .addHelpText('after', HELP)
    .action(async (name: string, options: ReadOptions) => {
      const { scope, name: stream } = splitName(name)
      const selector = keySelector(options)
      await withStore(options, (store) =>
        withClientNotes(terminal, () =>
          readEvents(terminal, store, `${scope}/${stream}`, { ...options, selector }),
        ),
      )
    })
}

function eventTimeOption(flags: string, description: string): Option {
  return new Option(flags, description).argParser(parseEventTime).conflicts(['group', 'last'])
}

type Options = ReadOptions & { readonly selector: KeySelector | undefined }

/** Each line has a position, which is long if the stream has many segments. So a batch is printed in parts. */
const JSON_LINES_MAX = 256

async function readEvents(terminal: Terminal, store: Store, stream: string, options: Options): Promise<void> {
  const { max = Number.POSITIVE_INFINITY } = options
  const signal = AbortSignal.any([terminal.stopSignal(), terminal.outputClosed])
  const show = options.json === true ? jsonOf(handle(store, stream).name, options.selector) : linesOf
  const decoder = options.raw === true ? undefined : jsonDecoder(terminal, store, stream)
  const reader = openReader(store, stream, { ...options, signal, keys: keysOf(options, decoder) })
  let left = max
  let hasPrinted = false
  let malformed: string | undefined
  try {
    for await (const batch of reader.batches()) {
      const events = batch.length > left ? batch.slice(0, left) : batch
      const values = decoder === undefined ? [] : events.map(framedValueOf)
      await decoder?.prepare(values, signal)
      const decoded = decoder === undefined ? [] : values.map(decoder.decoded)
      const step = options.json === true ? JSON_LINES_MAX : events.length
      for (let at = 0; at < events.length && !terminal.outputClosed.aborted; at += step)
        await terminal.write(show(events.slice(at, at + step), decoded.slice(at, at + step)))
      hasPrinted = true
      malformed ??= events.find(isMalformed)?.pointer
      if (terminal.outputClosed.aborted) break
      left -= events.length
      if (left > 0) continue
      // Leaving the loop counts the last batch as unread, so acknowledge the printed part.
      for (const event of events) event.ack()
      break
    }
    if (malformed !== undefined)
      throw new CommandError(
        Exit.failed,
        `Some events have a malformed envelope, first ${malformed}. Only --json shows their bytes`,
      )
    if (left === 0) return
    if (!hasPrinted && !signal.aborted)
      await noteEmptyPeriod(terminal, rawStream(store, stream, {}), { ...options, signal })
    // The stream was sealed or deleted. If it was deleted, `info` fails the command.
    if (options.follow === true && !signal.aborted) await handle(store, stream).info()
    else if (options.group !== undefined && !signal.aborted)
      await noteHeldEvents(terminal, groupOf(store, stream, options.group), signal)
  } catch (error) {
    if (!signal.aborted) throw withCommands(error)
  } finally {
    await reader.close()
  }
}

/** The two kinds of time are easy to confuse. */
async function noteEmptyPeriod(
  terminal: Terminal,
  stream: StreamHandle<Uint8Array>,
  { until, eventFrom, eventUntil, signal }: Options & { readonly signal: AbortSignal },
): Promise<void> {
  if (await stream.isBeforeCreation(until, { signal }))
    terminal.note(
      `--from and --until select by arrival, and ${stream.name} was created later. To select by event time, use --event-from and --event-until`,
    )
  else if ((eventFrom ?? eventUntil) !== undefined)
    terminal.note(
      'No event has an event time in that period. Rows that were imported without --time-column have the time of their import',
    )
}

/** The library's advice names its own calls. */
function withCommands(error: unknown): unknown {
  if (!isMillraceError(error) || error.code !== 'not-retained') return error
  error.message = error.message
    .replace("onMissed: 'skip'", '--on-missed skip')
    .replace(/call group\.reset\('(.*?)'\)/, `run \`millrace group reset ${error.group} --to $1\``)
  return error
}

function keysOf({ matchKey, selector }: Options, decoder: JsonDecoder | undefined): RawKeys {
  if (matchKey === undefined || selector === undefined) return {}
  return {
    prepareDecode: async (values, { signal }) => decoder?.prepare(values, signal),
    keyOf: (value) => selector.select(decoder?.decoded(value)?.json ?? value),
  }
}

function openReader(
  store: Store,
  name: string,
  options: Options & { readonly signal: AbortSignal; readonly keys: RawKeys },
): Reader<Uint8Array | null> {
  const { from, last, matchKey: key, group, signal } = options
  const stream = rawStream(store, name, options.keys)
  const until = options.follow === true ? {} : { until: options.until ?? 'tail' }
  const start = from === undefined ? {} : { from }
  const common = {
    ...until,
    tombstones: true,
    onDamage: options.skipDamaged ? 'skip' : 'throw',
    onMissed: options.onMissed,
    signal,
  } as const
  const { eventFrom, eventUntil } = options
  const eventTime = (eventFrom ?? eventUntil) && { start: eventFrom, end: eventUntil }
  if (group === undefined) return stream.read({ ...start, ...common, last, key, eventTime })
  return groupOf(store, name, group, start).reader(common)
}

function groupOf(
  store: Store,
  stream: string,
  group: string,
  start: { from?: Position } = {},
): Group<Uint8Array> {
  // Other commands and messages name a group together with its scope.
  const scope = `${splitName(stream).scope}/`
  const ownName = group.startsWith(scope) ? group.slice(scope.length) : group
  return handle(store, stream).group(ownName, start)
}

/** Without this note, a command that got no segment would look as if the group had read everything. */
async function noteHeldEvents(
  terminal: Terminal,
  group: Group<Uint8Array>,
  signal: AbortSignal,
): Promise<void> {
  const lag = await group.lag({ signal }).catch((error: unknown) => {
    // The read has succeeded, even if the group was deleted since.
    if (!isMillraceError(error)) throw error
  })
  if (lag === undefined || lag.events === 0 || lag.readers.length === 0) return
  const holders = lag.readers.filter(({ events }) => events > 0)
  // The events can also be in the successors of a segment that a reader has not completed.
  const shown = (holders.length > 0 ? holders : lag.readers).map(({ id, events, lastSeen }) => {
    const held = events > 0 ? showNumber(events) : 'earlier segments'
    return `reader ${id} (seen ${showAgo(Date.now() - lastSeen.getTime())}) holds ${held}`
  })
  terminal.note(
    `The group has about ${showCount(lag.events, 'unread event')}: ${shown.join(', ')}. ` +
      'Use --follow to take over from a reader that has stopped',
  )
}

const NEWLINE = 10
const TOMBSTONE = Buffer.from('null')
const VALUE = '"value":'

type Show = (events: readonly RawEvent[], decoded: readonly (Decoded | undefined)[]) => Buffer | string

/** Joins the events of a batch, so that they need only one write. */
const linesOf: Show = (events, decoded) => {
  const values: Uint8Array[] = []
  events.forEach((event, nth) => {
    if (!isMalformed(event)) values.push(decoded[nth]?.json ?? event.value ?? TOMBSTONE)
  })
  const lines = Buffer.allocUnsafe(values.reduce((sum, { length }) => sum + length + 1, 0))
  let position = 0
  for (const value of values) {
    lines.set(value, position)
    position += value.length
    lines[position++] = NEWLINE
  }
  return lines
}

function jsonOf(name: string, selector: KeySelector | undefined): Show {
  const lineOf = (event: RawEvent & { readonly position?: string }, decoded: Decoded | undefined): string => {
    const { pointer, position, stream } = event
    const place = JSON.stringify({
      ...(stream !== name && { stream }),
      pointer,
      position,
      schemaId: decoded?.schemaId,
    }).slice(1, -1)
    const record = recordOf(event)
    if (record.value === null) return `{${metadataMembers(record)}${place},"deleted":true}\n`
    if (record.isMalformed === true) return `{${place},${malformedMembers(record.value)}}\n`
    const bytes = decoded?.json ?? record.value
    const key = record.key === null ? selector?.select(bytes) : undefined
    const content = contentOf(bytes)
    const json = content.startsWith(VALUE) ? content.slice(VALUE.length) : undefined
    const isExact = json === undefined || json === record.value.toString()
    const keyed = key === undefined ? record : { ...record, key: Buffer.from(key) }
    return `{${metadataMembers(keyed, isExact ? undefined : json)}${place},${content}}\n`
  }
  return (events, decoded) => events.map((event, nth) => lineOf(event, decoded[nth])).join('')
}
