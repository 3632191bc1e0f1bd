/** The flags of `millrace write` that say how to read its input. */
import { type Command, InvalidArgumentError, Option } from 'commander'
import { CommandError, Exit } from '../../exit.ts'
import type { FormatOptions } from './format.ts'
import { TIME_FORMATS } from './time-spellings.ts'

export function addInputOptions(command: Command): Command {
  const csv = new Option('--csv', 'each row of CSV becomes a JSON object; the header names the columns')
  const options = [
    csv.conflicts(['records', 'key', 'keyField']),
    csvOption('--key-column <name>', 'use this column as the key'),
    csvOption('--time-column <name>', 'use this column as the event time'),
    csvOption('--time-format <format>', 'the order of its dates, or the unit of its numbers').choices(
      TIME_FORMATS,
    ),
    csvOption('--numbers <names>', 'these columns have numbers, not text; separated by commas').argParser(
      addNames,
    ),
    csvOption('--decimal <sign>', 'the decimal sign of those numbers').choices(['.', ',']),
    csvOption('--delimiter <text>', String.raw`what separates columns, such as ';' or '\t'`).argParser(
      parseDelimiter,
    ),
    csvOption('--skip-lines <n>', 'so many lines precede the header').argParser(parseCount),
    new Option(
      '--time-zone <zone>',
      'the zone of times without one, such as Europe/Berlin (default: UTC for a date, else local)',
    ).argParser(parseZone),
    encodingOption(),
    new Option('--check', 'only check the input, and print its first events'),
  ]
  for (const option of options) command.addOption(option)
  return command
}

export function encodingOption(): Option {
  const description = 'the encoding of text without a byte order mark, such as windows-1252 (default: utf-8)'
  return new Option('--encoding <name>', description).argParser((name) => {
    try {
      return new TextDecoder(name).encoding
    } catch {
      throw new InvalidArgumentError('It must be an encoding such as windows-1252, utf-16le or shift_jis.')
    }
  })
}

/** A flag without an effect would hide that a column is not read as the user thinks. */
export function checkInputOptions({
  timeColumn,
  timeFormat,
  timeZone,
  records,
  numbers,
  decimal,
}: FormatOptions): void {
  const problem =
    (timeFormat && timeColumn === undefined && '--time-format needs --time-column') ||
    (timeZone && timeColumn === undefined && !records && '--time-zone needs --time-column or --records') ||
    (decimal && !numbers && '--decimal needs --numbers')
  if (problem) throw new CommandError(Exit.usage, problem)
}

function csvOption(flags: string, description: string): Option {
  return new Option(flags, `for CSV: ${description}`)
    .implies({ csv: true })
    .conflicts(['records', 'key', 'keyField'])
}

function addNames(text: string, before: readonly string[] = []): readonly string[] {
  return [...before, ...text.split(',')]
}

function parseDelimiter(text: string): string {
  if (text === '' || /["\r\n]/.test(text))
    throw new InvalidArgumentError('It must not be empty, a quote or a line break.')
  return /^(\\t|tab)$/i.test(text) ? '\t' : text
}

function parseCount(text: string): number {
  if (!/^\d{1,9}$/.test(text)) throw new InvalidArgumentError('It must be a number of 0 or more.')
  return Number(text)
}

function parseZone(text: string): string {
  try {
    return new Temporal.ZonedDateTime(0n, text).timeZoneId
  } catch {
    throw new InvalidArgumentError('It must be a time zone such as Europe/Berlin, UTC or +01:00.')
  }
}
