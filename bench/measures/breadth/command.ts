/** The rows for the command line. Each includes the start of the built package. */
import { strictEqual } from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { closeSync, openSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DUCKDB, PARSE } from './floors.ts'
import { csvOf, type Film, filledStream, HEADERS, keyOf, newStream, type Row, type Setting } from './row.ts'

const HEADER_FLAGS = Object.entries(HEADERS).flatMap(([name, value]) => ['--header', `${name}=${value}`])

/** Returns the path of its output. */
function run({ command, uri, directory }: Setting, args: readonly string[], input = '/dev/null'): string {
  const output = join(directory, 'output')
  const files = [openSync(input, 'r'), openSync(output, 'w')]
  const env = { ...process.env, MILLRACE_SERVER: uri }
  const { status, stderr } = spawnSync(process.execPath, [command, ...args], {
    env,
    stdio: [...files, 'pipe'],
  })
  for (const file of files) closeSync(file)
  strictEqual(status, 0, stderr.toString())
  return output
}

function writing(textOf: (films: readonly Film[]) => string, ...flags: string[]): Row['prepare'] {
  return async (setting) => {
    await newStream(setting)
    const input = join(setting.directory, 'input')
    writeFileSync(input, textOf(setting.films))
    return () => {
      const summary = readFileSync(run(setting, ['write', setting.name, '--json', ...flags], input), 'utf8')
      strictEqual((JSON.parse(summary) as { events: number }).events, setting.films.length)
    }
  }
}

function reading(...flags: string[]): Row['prepare'] {
  return async (setting) => {
    await filledStream(setting)
    return () => {
      const output = readFileSync(run(setting, ['read', setting.name, ...flags]), 'latin1')
      strictEqual(output.split('\n').length - 1, setting.films.length)
    }
  }
}

function linesOf(valueOf: (film: Film) => unknown): (films: readonly Film[]) => string {
  return (films) => films.map((film) => `${JSON.stringify(valueOf(film))}\n`).join('')
}

const asLines = linesOf((film) => film)
const asRecords = linesOf((film) => ({ key: keyOf(film), headers: HEADERS, value: film }))
const CSV_FLAGS = ['--csv', '--key-column', 'title', '--numbers', 'id,year,rating,width,height']

export const COMMAND_ROWS: readonly Row[] = [
  { name: 'write --key', against: PARSE, prepare: writing(asLines, '--key', '/title', ...HEADER_FLAGS) },
  { name: 'write --records', against: PARSE, prepare: writing(asRecords, '--records') },
  { name: 'write --csv', against: DUCKDB, prepare: writing(csvOf, ...CSV_FLAGS) },
  { name: 'read', against: PARSE, prepare: reading() },
  { name: 'read --json', against: PARSE, prepare: reading('--json') },
]
