/** `millrace inspect`. */
import { isUtf8 } from 'node:buffer'
import { Command } from 'commander'
import { segmentNameOfId, tableStreamOf } from '../../../protocol/names.ts'
import { showUuid } from '../../../protocol/uuid.ts'
import {
  type Contents,
  describeCheckpoints,
  describeFiles,
  describeFrames,
  describeSegment,
  inspect,
  type InspectionOptions,
  readContents,
  readSegment,
  type Row,
  type Snapshot,
  type StoredSegment,
  summarizeSegment,
} from '../../../server/maintenance/inspection.ts'
import { CommandError, Exit } from '../../exit.ts'
import { showTable } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { addSourceOptions, reading, type SourceOptions } from './source.ts'

const HELP = `
Prints the internals of a store or a backup. It changes nothing, and works while the store is in use.

Examples:
  millrace inspect files --data ./data
  millrace inspect frames log-0000000001 --data ./data
  millrace inspect segments shop/ --data /mnt/backup/monday
  millrace inspect segment 'shop/orders/0.#epoch.0' --data ./data`

interface Call extends SourceOptions {
  readonly source: InspectionOptions
  readonly snapshot: Snapshot
  readonly argument: string
  readonly raw?: boolean
}

export function inspectCommand(terminal: Terminal): Command {
  const parent = new Command('inspect')
    .description('print the log files, checkpoints, segments and tables of a store or a backup')
    .addHelpText('after', HELP)
  const add = (usage: string, description: string, print: (call: Call) => Promise<void>): Command => {
    const command = addSourceOptions(parent.command(usage).description(description))
    return command.action(async () => {
      const options = command.opts<SourceOptions>()
      const { problems } = await reading(terminal, options.data, (source) =>
        inspect(source, (snapshot) =>
          print({ ...options, source, snapshot, argument: command.args[0] ?? '' }),
        ),
      )
      if (problems.length > 0)
        throw new CommandError(Exit.failed, problems.map(({ message }) => message).join('\n'))
    })
  }
  const printRows = async ({ json }: SourceOptions, rows: readonly Row[]): Promise<void> => {
    if (json === true) for (const row of rows) await terminal.line(toJson(row))
    else if (rows.length > 0) await terminal.line(tableOf(rows))
  }

  add('files', 'list the log files', async (call) => printRows(call, await describeFiles(call.snapshot)))

  add('frames <file>', 'list the frames of a log file, with their operations', async (call) => {
    const frames = await describeFrames(
      call.snapshot,
      Number(/(?:^|log-)(\d+)(?:\.\d+)?$/.exec(call.argument)?.[1]),
    )
    if (frames === undefined) throw notFound(`log file ${call.argument}`, 'files')
    let corrupt = 0
    for (const frame of frames) {
      const { operations, ...header } = frame
      if (frame['intact'] === false) corrupt++
      await terminal.line(
        call.json === true ? toJson(frame) : [header, ...operations].map(pairsOf).join('\n  '),
      )
    }
    if (corrupt > 0) throw new CommandError(Exit.failed, `Corrupt frames in ${call.argument}: ${corrupt}`)
  })

  add('checkpoints', "list each container's checkpoint and replay point", async (call) =>
    printRows(call, describeCheckpoints(await contentsOf(call))),
  )

  add('segments [prefix]', 'list the segments and tables, including internal ones', async (call) => {
    const { segments } = await contentsOf(call)
    await printRows(
      call,
      segments.filter(({ segment }) => segment.name.startsWith(call.argument)).map(summarizeSegment),
    )
  })

  add(
    'segment <name>',
    "print a segment's state, and the log files and chunks that hold its bytes",
    async (call) => {
      const contents = await contentsOf(call)
      const stored = find(contents, call.argument)
      if (call.raw === true) {
        const { computedFrom } = describeSegment(stored)
        if (typeof computedFrom === 'string')
          throw new CommandError(
            Exit.failed,
            `${call.argument} belongs to a topic, and stores no bytes. Its batches are in ${computedFrom}. \`millrace read\` prints the events`,
          )
        for await (const bytes of readSegment(call.snapshot, contents, stored, call.source)) {
          if (terminal.outputClosed.aborted) break
          await terminal.write(bytes)
        }
        return
      }
      const described = describeSegment(stored)
      if (call.json === true) return terminal.line(toJson(described))
      const fields = Object.entries(described).filter(([, value]) => !Array.isArray(value))
      await terminal.line(showTable(fields.map(([name, value]) => [name, cellOf(value)])))
      for (const rows of Object.values(described))
        if (Array.isArray(rows) && rows.length > 0) await terminal.line(`\n${tableOf(rows as Row[])}`)
    },
  ).option('--raw', "print the segment's bytes instead")

  add(
    'table <name>',
    'print the entries of a table, such as shop/stock, or of a table segment',
    async (call) => {
      const contents = await contentsOf(call)
      const [scope = '', name = ''] = call.argument.includes('/')
        ? call.argument.split('/')
        : ['default', call.argument]
      const isSegment = contents.segments.some(({ segment }) => segment.name === call.argument)
      const segment = isSegment ? call.argument : segmentNameOfId(scope, tableStreamOf(name), 0n)
      const { table } = find(contents, segment).segment
      if (table === undefined)
        throw new CommandError(
          Exit.usage,
          `${call.argument} is not a table. Use \`millrace inspect segment\``,
        )
      await printRows(
        call,
        [...table.from(0)].map(({ key, value, version }) => ({ version, key, value })),
      )
    },
  )
  return parent
}

/** Reports quarantined containers, whose segments may be missing or out of date. */
async function contentsOf({ snapshot }: Call): Promise<Contents> {
  const contents = await readContents(snapshot)
  for (const { corruption } of contents.log.containers)
    if (corruption !== undefined) snapshot.onCorruption(corruption)
  return contents
}

function find({ segments }: Contents, name: string): StoredSegment {
  const found = segments.find(({ segment }) => segment.name === name)
  if (found === undefined) throw notFound(`segment ${name}`, 'segments')
  return found
}

function notFound(what: string, list: string): CommandError {
  return new CommandError(Exit.notFound, `There is no ${what}. \`millrace inspect ${list}\` lists them`)
}

/** Bytes become a string if they are printable UTF-8, and `{ base64 }` otherwise. Integers beyond 2^53 become strings. */
function toJson(value: unknown): string {
  return JSON.stringify(value, function (this: Row, key: string, converted: unknown) {
    const own = this[key]
    if (typeof own === 'bigint') return String(own)
    if (typeof own === 'string' && (key === 'writerId' || key === 'id')) return showUuid(own)
    if (!Buffer.isBuffer(own)) return converted
    return isUtf8(own) && !/[\0-\u0008\u000e-\u001f]/.test(own.toString())
      ? own.toString()
      : { base64: own.toString('base64') }
  })
}

function cellOf(value: unknown): string {
  if (value === undefined) return '-'
  return typeof value === 'object' ? toJson(value) : String(value as string | number | boolean)
}

function tableOf(rows: readonly Row[]): string {
  const names = Object.keys(rows[0]!)
  const titles = names.map((name) => name.replaceAll(/(?=[A-Z])/g, ' ').toUpperCase())
  return showTable([titles, ...rows.map((row) => names.map((name) => cellOf(row[name])))])
}

/** `kind="append" segment=3 offset=0` */
function pairsOf(row: Row): string {
  return Object.entries(JSON.parse(toJson(row)) as Row)
    .map(([name, value]) => `${name}=${JSON.stringify(value)}`)
    .join(' ')
}
