/** Finds the routing key in an event that is a line of text or a JSON document. */
import { type Command, InvalidArgumentError, Option } from 'commander'
import { byteOrderMarkBytes, withoutByteOrderMark } from '../../base/text.ts'
import { CommandError, Exit } from '../exit.ts'
import { showCount } from '../show.ts'

export interface KeySelector {
  /** Undefined if the event has no such key. */
  select(event: Uint8Array): string | undefined
  /** Says why the event has no key. */
  explain(event: Uint8Array): string
}

export interface KeyOptions {
  readonly keyField?: number
  readonly key?: readonly string[]
}

export function addKeyOptions(command: Command): Command {
  return command
    .addOption(
      new Option(
        '--key-field <n>',
        'use the n-th whitespace-separated field as the key, counting from 1 as in awk',
      ).argParser(parseField),
    )
    .addOption(
      new Option(
        '--key <pointer>',
        'parse each line as JSON, and use the value at this JSON pointer as the key, such as /customer/id',
      ).argParser(parsePointer),
    )
}

/** Undefined if no key was asked for. */
export function keySelector(options: KeyOptions): KeySelector | undefined {
  const { keyField, key } = options
  if (keyField !== undefined && key !== undefined)
    throw new CommandError(Exit.usage, '--key-field and --key cannot be used together')
  if (keyField !== undefined) return fieldSelector(keyField)
  return key === undefined ? undefined : pointerSelector(key)
}

export function fieldSelector(field: number): KeySelector {
  return {
    select(event) {
      const range = findField(event, field)
      return range === undefined ? undefined : textOf(event.subarray(range.start, range.end))
    },
    explain: (event) => `has ${showCount(countFields(event), 'field')}, so there is no field ${field}`,
  }
}

/** The reference tokens of a JSON pointer (RFC 6901). */
export function pointerSelector(tokens: readonly string[]): KeySelector {
  return {
    select(event) {
      const found = valueAt(event, tokens)
      return 'problem' in found ? undefined : found.text
    },
    explain(event) {
      const found = valueAt(event, tokens)
      return 'problem' in found ? found.problem : 'has a key'
    },
  }
}

function findField(event: Uint8Array, field: number): { start: number; end: number } | undefined {
  let position = byteOrderMarkBytes(event)
  for (let count = 1; ; count++) {
    while (position < event.length && isBlank(event[position])) position++
    if (position === event.length) return undefined
    const start = position
    while (position < event.length && !isBlank(event[position])) position++
    if (count === field) return { start, end: position }
  }
}

function countFields(event: Uint8Array): number {
  let count = 0
  while (findField(event, count + 1) !== undefined) count++
  return count
}

/** Includes the carriage return, which would otherwise become part of the last field. */
function isBlank(byte: number | undefined): boolean {
  return byte === 32 || (byte !== undefined && byte >= 9 && byte <= 13)
}

type Reviver = (key: string, value: unknown, context?: { readonly source?: string }) => unknown

const isRounded = (value: unknown): boolean =>
  typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER

/** Preserves the digits of 64-bit ids. A reviver makes parsing several times slower, so it is used only when needed. */
const keepDigits: Reviver = (_key, value, context) => (isRounded(value) ? context!.source : value)

function valueAt(
  event: Uint8Array,
  tokens: readonly string[],
  reviver?: Reviver,
): { text: string } | { problem: string } {
  let value: unknown
  try {
    value = JSON.parse(withoutByteOrderMark(textOf(event)), reviver)
  } catch (error) {
    return { problem: `is not JSON: ${(error as Error).message}` }
  }
  for (const token of tokens) {
    const isIndex = !Array.isArray(value) || /^(0|[1-9]\d*)$/.test(token)
    if (typeof value !== 'object' || value === null || !isIndex || !Object.hasOwn(value, token))
      return { problem: `has nothing at ${showPointer(tokens)}` }
    value = (value as Readonly<Record<string, unknown>>)[token]
  }
  if (isRounded(value)) return valueAt(event, tokens, keepDigits)
  if (typeof value === 'string') return { text: value }
  if (typeof value === 'number' || typeof value === 'boolean') return { text: String(value) }
  return { problem: `has no string, number or boolean at ${showPointer(tokens)}` }
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString()
}

function parseField(text: string): number {
  const field = Number(text)
  if (!/^\d{1,6}$/.test(text) || field < 1) throw new InvalidArgumentError('It must be a positive integer.')
  return field
}

function parsePointer(text: string): readonly string[] {
  if (text !== '' && !text.startsWith('/'))
    throw new InvalidArgumentError('It must begin with /, such as /customer/id.')
  return text
    .split('/')
    .slice(1)
    .map((token) => token.replaceAll('~1', '/').replaceAll('~0', '~'))
}

function showPointer(tokens: readonly string[]): string {
  return tokens.map((token) => `/${token.replaceAll('~', '~0').replaceAll('/', '~1')}`).join('')
}
