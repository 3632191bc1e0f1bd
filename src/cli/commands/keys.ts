/** Finds the routing key in an event that is a line of text or a JSON document. */
import { isUtf8 } from 'node:buffer'
import { type Command, InvalidArgumentError, Option } from 'commander'
import { parsePointer, textAt, whyNoTextAt } from '../../base/parsing/json-pointer.ts'
import { afterByteOrderMark, byteOrderMarkBytes } from '../../base/parsing/text.ts'
import { CommandError, Exit } from '../exit.ts'
import { showCount } from '../show.ts'
import { ENCODING_ADVICE } from './input/problems.ts'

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
      ).argParser(pointerOf),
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
      const key = range && event.subarray(range.start, range.end)
      // Decoding would give different keys the same text.
      return key && isUtf8(key) ? bufferOf(key).toString() : undefined
    },
    explain: (event) =>
      findField(event, field) === undefined
        ? `has ${showCount(countFields(event), 'field')}, so there is no field ${field}`
        : `has a key that is not valid UTF-8. ${ENCODING_ADVICE}`,
  }
}

/** The reference tokens of a JSON pointer (RFC 6901). */
export function pointerSelector(tokens: readonly string[]): KeySelector {
  return {
    select: (event) => textAt(jsonIn(event), tokens),
    explain(event) {
      const json = jsonIn(event)
      try {
        JSON.parse(json.toString())
      } catch (error) {
        return `is not JSON: ${(error as Error).message}`
      }
      return whyNoTextAt(json, tokens)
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

function jsonIn(event: Uint8Array): Buffer {
  return afterByteOrderMark(bufferOf(event))
}

function bufferOf(bytes: Uint8Array): Buffer {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
}

function parseField(text: string): number {
  const field = Number(text)
  if (!/^\d{1,6}$/.test(text) || field < 1)
    throw new InvalidArgumentError('It must be a positive integer. For a field of JSON, use --key /NAME.')
  return field
}

function pointerOf(text: string): readonly string[] {
  const tokens = parsePointer(text)
  if (tokens === undefined) throw new InvalidArgumentError('It must begin with /, such as /customer/id.')
  return tokens
}
