/** Compares frames with those of Pravega's own encoder (see interop/golden/). */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { parseUuid } from '../uuid.ts'
import { decodeAppend } from './append.ts'
import { decodeAs, decodeMessage, encodeMessage } from './codec.ts'
import {
  type AnyMessage,
  COMMANDS,
  type CommandKind,
  commandOf,
  type FieldType,
  type Long,
} from './commands.ts'
import { FrameReader } from './frame-reader.ts'

const WRITER_BYTES = 16

interface CommandVector {
  readonly kind: CommandKind
  readonly fields: Record<string, unknown>
  readonly frame: string
}

interface AppendStreamVector {
  readonly appends: readonly { writerId: string; eventNumber: string; event: string }[]
  readonly stream: string
}

function read<T>(file: string): T {
  return JSON.parse(readFileSync(new URL(`../golden/${file}`, import.meta.url), 'utf8')) as T
}

const vectors = read<readonly CommandVector[]>('commands.json')

test('pravega.md 2: every command has the bytes that Java writes, and is read with the same values', () => {
  for (const { kind, fields, frame } of vectors) {
    const message = messageOf(kind, fields)
    strictEqual(encodeMessage(message).toString('hex'), frame, kind)
    const reader = new FrameReader()
    reader.push(Buffer.from(frame, 'hex'))
    const decoded = reader.next()
    ok(decoded !== undefined)
    const ofPravega = Object.entries(message).filter(([name]) => name !== 'marks')
    deepStrictEqual(Object.entries(decodeMessage(decoded)), ofPravega, kind)
  }
})

test('wire codec: the vectors cover all commands except ours, and those that occur only inside others', () => {
  const missing = new Set(Object.keys(COMMANDS))
  for (const { kind } of vectors) missing.delete(kind)
  deepStrictEqual(
    [...missing],
    [
      'padding',
      'append-block',
      'read-arrivals',
      'arrivals-read',
      'copy-segment',
      'segment-copied',
      'read-records',
      'records-read',
      'end-append',
      'change-table',
      'keyed-append',
      'keyed-appended',
    ],
  )
})

test('pravega.md 4, 5, 6: the blocks of Java writers yield the written events without the padding', () => {
  const kinds: number[] = []
  for (const { appends, stream } of read<readonly AppendStreamVector[]>('append-streams.json')) {
    const written = new Map<string, { bytes: Buffer[]; count: number; last: Long }>()
    const reader = new FrameReader()
    reader.push(Buffer.from(stream, 'hex'))
    for (let frame = reader.next(); frame !== undefined; frame = reader.next()) {
      if (frame.kind !== 'append-block-end') continue
      const { sizeOfWholeEvents } = decodeAs('append-block-end', frame)
      const rest = Buffer.concat(frame.block!).subarray(WRITER_BYTES + sizeOfWholeEvents)
      if (rest.length > 0) kinds.push(rest.readInt32BE())
      const { writerId, data, eventCount, eventNumber } = decodeAppend(frame)!
      const ofWriter = written.get(writerId) ?? { bytes: [], count: 0, last: 0 }
      ofWriter.bytes.push(...data)
      ofWriter.count += eventCount
      ofWriter.last = eventNumber
      written.set(writerId, ofWriter)
    }
    for (const [writerId, { bytes, count, last }] of written) {
      const expected = appends.filter((append) => parseUuid(append.writerId) === writerId)
      strictEqual(Buffer.concat(bytes).toString('hex'), expected.map(({ event }) => event).join(''))
      deepStrictEqual([count, String(last)], [expected.length, expected.at(-1)?.eventNumber])
    }
    strictEqual(reader.bufferedBytes, 0)
  }
  const count = (kind: keyof typeof COMMANDS): number => kinds.filter((id) => id === COMMANDS[kind].id).length
  ok(count('padding') > 10 && count('partial-event') > 10, 'The vectors have both')
})

function messageOf(kind: CommandKind, fields: Record<string, unknown>): AnyMessage {
  const message: Record<string, unknown> = { kind }
  for (const { name, type } of commandOf(kind).fields) message[name] = valueOf(type, fields[name])
  return message as unknown as AnyMessage
}

/** The value that the JSON stands for: longs are decimal texts, bytes hexadecimal ones. */
function valueOf(type: FieldType, json: unknown): unknown {
  switch (type) {
    case 'offset':
    case 'long':
      return longOf(json)
    case 'id64': {
      const bytes = Buffer.alloc(8)
      bytes.writeBigInt64BE(BigInt(json as string))
      return bytes.toString('latin1')
    }
    case 'uuid':
      return parseUuid(json as string)
    case 'bytes':
    case 'rest':
    case 'event':
      return Buffer.from(json as string, 'hex')
    case 'longs':
      return (json as string[]).map(longOf)
    case 'iteratorArgs':
      return structOf(json)
    case 'keys':
    case 'entries':
    case 'attributeUpdates':
    case 'merges':
    case 'chunks':
      return (json as unknown[]).map(structOf)
    default:
      return json
  }
}

const BYTES = ['key', 'value', 'continuationToken', 'fromKey', 'toKey']
const TEXTS = ['source', 'chunkName']

function structOf(json: unknown): unknown {
  const entries = Object.entries(json as Record<string, unknown>).map(([name, value]) => {
    if (typeof value !== 'string' || TEXTS.includes(name)) return [name, value]
    if (BYTES.includes(name)) return [name, Buffer.from(value, 'hex')]
    return [name, name === 'attributeId' ? parseUuid(value) : longOf(value)]
  })
  return Object.fromEntries(entries) as unknown
}

function longOf(json: unknown): Long {
  const value = Number(json)
  return Number.isSafeInteger(value) ? value : BigInt(json as string)
}
