/** `millrace table`: the tables of `store.table()` and their entries. */
import { buffer } from 'node:stream/consumers'
import { Command, Option } from 'commander'
import { withoutByteOrderMark } from '../../base/parsing/text.ts'
import { codecs } from '../../client/codecs.ts'
import type { Entry, Table } from '../../client/table-handle.ts'
import { namePages } from '../../protocol/controller/listing.ts'
import { scopedName, writtenName } from '../../protocol/names.ts'
import { CommandError, Exit, unlessUnimplemented } from '../exit.ts'
import { withController, withStore } from '../session.ts'
import type { Terminal } from '../terminal.ts'
import { noScope, scopesOf } from './listing.ts'
import { contentOf } from './raw-events.ts'
import { addVerb, type VerbOptions } from './verbs.ts'
import { showInLine } from '../show.ts'

interface Options extends VerbOptions {
  readonly ifVersion?: string
  readonly raw?: boolean
  readonly prefix?: string
  readonly from?: string
  readonly to?: string
}

type RawTable = Table<Uint8Array>

const NEWLINE = Buffer.from('\n')

export function tableCommand(terminal: Terminal): Command {
  const command = new Command('table').description('read, write, list and delete key-value tables')
  const onTable =
    (run: (terminal: Terminal, table: RawTable, options: Options, ...args: string[]) => Promise<void>) =>
    (...all: unknown[]): Promise<void> => {
      const verb = all.at(-1) as Command
      const [name = '', ...args] = verb.args
      const options = verb.opts<Options>()
      return withStore(options, (store) =>
        run(terminal, store.table(name, { codec: codecs.bytes }), options, ...args),
      )
    }
  const ifVersion = ['--if-version <version>', 'fail unless the entry has this version'] as const
  const prefix = ['--prefix <text>', 'only keys that begin with this text'] as const
  addVerb(command, 'get', ['<table>', '<key>'], 'print the value of a key').action(onTable(get))
  addVerb(command, 'put', ['<table>', '<key>', '[value]'], 'store a JSON value, from the argument or stdin')
    .option(...ifVersion)
    .addOption(new Option('--if-not-exists', 'fail if the key has an entry').conflicts('ifVersion'))
    .option('--raw', 'store the value even if it is not JSON')
    .action(onTable(put))
  addVerb(
    command,
    'delete',
    ['<table>', '[key]'],
    'delete the entry of a key, or without a key the whole table',
  )
    .option(...ifVersion)
    .option('--yes', 'delete a whole table without the confirmation prompt')
    .action(onTable(remove))
  addVerb(command, 'entries', ['<table>'], 'print the entries in key order')
    .option(...prefix)
    .option('--from <key>', 'the first key')
    .option('--to <key>', 'stop before this key')
    .action(onTable(entries))
  addVerb(command, 'watch', ['<table>'], 'print the entries, then every change')
    .option(...prefix)
    .action(onTable(watch))
  addVerb(command, 'list', ['[scope]'], 'list the tables of one scope or of all scopes').action(
    (scope: string | undefined, options: Options) => list(terminal, scope, options),
  )
  return command
}

async function get(terminal: Terminal, table: RawTable, options: Options, key: string): Promise<void> {
  const entry = await table.get(key)
  if (entry === undefined) throw noEntry(table, key)
  await (options.json === true
    ? show(terminal, options, key, entry)
    : terminal.write(Buffer.concat([entry.value, NEWLINE])))
}

async function put(
  terminal: Terminal,
  table: RawTable,
  options: Options,
  key: string,
  given?: string,
): Promise<void> {
  const bytes = given === undefined ? await buffer(terminal.stdin) : Buffer.from(given)
  const value = options.raw === true ? bytes : jsonIn(bytes)
  const version = await table.put(key, value, {
    ifVersion: options.ifNotExists === true ? null : options.ifVersion,
  })
  await terminal.result(
    options,
    { table: table.name, key, version },
    `Stored '${key}' in ${table.name} with version ${version}`,
  )
}

/** Applications read JSON by default, and one value in another format would end their iterations. */
function jsonIn(bytes: Buffer): Buffer {
  try {
    const text = withoutByteOrderMark(codecs.text.decode(bytes)).trim()
    JSON.parse(text)
    // Not the parsed value, so that large numbers keep their digits. JSON has raw line breaks only between tokens.
    return Buffer.from(text.replaceAll(/[\r\n]+/g, ' '))
  } catch (error) {
    const problem = `The value is not JSON. Put a string in double quotes, as in '"text"', or add --raw`
    throw new CommandError(Exit.usage, problem, { cause: error })
  }
}

async function remove(terminal: Terminal, table: RawTable, options: Options, key?: string): Promise<void> {
  if (key === undefined) return deleteTable(terminal, table, options)
  // Otherwise a script that deletes entries would delete the table when its variable for the key is empty.
  if (options.yes === true)
    throw new CommandError(Exit.usage, '--yes is only for deleting a whole table. Omit it to delete an entry')
  if (!(await table.delete(key, { ifVersion: options.ifVersion }))) throw noEntry(table, key)
  await terminal.result(
    options,
    { table: table.name, key, deleted: true },
    `Deleted '${key}' from ${table.name}`,
  )
}

async function entries(terminal: Terminal, table: RawTable, options: Options): Promise<void> {
  const { prefix, from, to } = options
  for await (const entry of table.entries({ prefix, from, to, signal: terminal.outputClosed }))
    await show(terminal, options, entry.key, entry)
}

async function watch(terminal: Terminal, table: RawTable, options: Options): Promise<void> {
  const signal = AbortSignal.any([terminal.stopSignal(), terminal.outputClosed])
  try {
    for await (const { key, entry } of table.watch({ prefix: options.prefix, signal }))
      await show(terminal, options, key, entry)
  } catch (error) {
    if (!signal.aborted) throw error
  }
}

function list(terminal: Terminal, only: string | undefined, options: Options): Promise<void> {
  return withController(options, async (controller) => {
    for await (const scope of scopesOf(controller, only))
      for await (const names of namePages(controller, { scope, kind: 'table', noScope }))
        await terminal.names(
          options,
          'table',
          names.map((name) => scopedName(scope, writtenName(name))),
        )
  }).catch((error: unknown) => {
    unlessUnimplemented(error)
    throw new CommandError(Exit.failed, 'The server cannot list tables. That needs a Millrace server')
  })
}

async function deleteTable(terminal: Terminal, table: RawTable, options: Options): Promise<void> {
  if (options.ifVersion !== undefined) throw new CommandError(Exit.usage, '--if-version needs a key')
  await terminal.confirm(`Delete the table ${table.name} with all its entries?`, options.yes === true)
  if (!(await table.deleteTable())) throw new CommandError(Exit.notFound, `There is no table ${table.name}`)
  await terminal.result(options, { table: table.name, deleted: true }, `Deleted the table ${table.name}`)
}

/** Prints the key, a tab and the value, or only the key of a deleted entry. */
function show(
  terminal: Terminal,
  options: Options,
  key: string,
  entry: Entry<Uint8Array> | undefined,
): Promise<void> {
  if (entry === undefined) return terminal.result(options, { key, deleted: true }, showInLine(key))
  const value = Buffer.from(entry.value)
  if (options.json !== true)
    return terminal.write(Buffer.concat([Buffer.from(`${showInLine(key)}\t`), value, NEWLINE]))
  return terminal.line(`${JSON.stringify({ key, version: entry.version }).slice(0, -1)},${contentOf(value)}}`)
}

function noEntry(table: RawTable, key: string): CommandError {
  return new CommandError(Exit.notFound, `There is no key '${key}' in ${table.name}`)
}
