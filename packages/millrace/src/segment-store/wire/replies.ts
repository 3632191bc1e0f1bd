/** Replies to requests that were refused. */
import { codedMessage, type IntactPart } from '../../protocol/wire/coded-message.ts'
import { LONG_MIN, type AnyMessage, type Long } from '../../protocol/wire/commands.ts'
import type { Refusal } from '../state/requests.ts'
import { ITEM_BYTES, ITEMS_MAX } from '../limits.ts'
import type { LogError } from '../log/durable-log.ts'
import { unreachable } from '../../base/assert.ts'

/** Codes of `error-message`: the request is at fault, or not. */
const ILLEGAL_ARGUMENT = 0
const UNSPECIFIED = -1

/** `offset` is the one that a read asked for: clients find the read that a reply belongs to by segment and offset. */
export function refusalReply(refused: Refusal, requestId: string, offset: Long = -1): AnyMessage {
  const { segment } = refused
  const reply = { requestId, segment, serverStackTrace: '', offset }
  switch (refused.code) {
    case 'no-such-segment':
      return { ...reply, kind: 'no-such-segment' }
    case 'exists':
      return { ...reply, kind: 'segment-already-exists' }
    case 'sealed':
      return { ...reply, kind: 'segment-is-sealed' }
    case 'truncated':
      return { ...reply, kind: 'segment-is-truncated', startOffset: refused.startOffset }
    case 'table-offset':
      return { ...reply, kind: 'segment-is-truncated', startOffset: refused.length }
    case 'key-version':
      return { ...reply, kind: 'table-key-bad-version' }
    case 'no-such-key':
      return { ...reply, kind: 'table-key-does-not-exist' }
    case 'not-empty':
      return { ...reply, kind: 'table-segment-not-empty' }
    case 'attribute':
      return { kind: 'segment-attribute-updated', requestId, success: false }
    case 'event-number':
    case 'wrong-offset':
      return errorMessage(requestId, segment, `An append was refused: ${refused.code}`)
    case 'invalid':
      return errorMessage(requestId, segment, refused.reason)
    default:
      return unreachable(refused)
  }
}

export function tooManyItems(count: number): string {
  return `The request has ${count} items, at most ${ITEMS_MAX} are possible; divide it`
}

/** Longer messages are cut, since they may contain long names from the request. */
const MESSAGE_LENGTH_MAX = 2000

export function errorMessage(
  requestId: string,
  segment: string,
  message: string,
  errorCode: number = ILLEGAL_ARGUMENT,
): AnyMessage {
  return {
    kind: 'error-message',
    requestId,
    segment,
    message: message.slice(0, MESSAGE_LENGTH_MAX),
    errorCode,
  }
}

/**
 * The client gets a reply instead of a closed connection, after which it would only try again. `intact` is what can still be read of
 * the segment, if its container is damaged.
 */
export function damageReply(
  failure: LogError,
  requestId: string,
  segment: string,
  intact?: IntactPart,
): AnyMessage {
  return errorMessage(requestId, segment, codedMessage('data-loss', failure.message, intact), UNSPECIFIED)
}

/**
 * For a writer whose segment could not be created because the store is damaged or full: asking again would not help. Undefined after
 * other errors.
 */
export function notCreatedReply(error: unknown, requestId: string, segment: string): AnyMessage | undefined {
  const { code, message } = error as Error & { readonly code?: unknown }
  if (code === 'disk-full') return fullReply(requestId, segment)
  if (code !== 'data-loss') return undefined
  return errorMessage(requestId, segment, codedMessage(code, message), UNSPECIFIED)
}

export function fullReply(requestId: string, segment: string): AnyMessage {
  return errorMessage(
    requestId,
    segment,
    codedMessage(
      'disk-full',
      'the store has no room for another file; free space on its volume, or allow its process more open files',
    ),
    UNSPECIFIED,
  )
}

export function memoryFullReply(requestId: string, segment: string, shortage: string): AnyMessage {
  return errorMessage(requestId, segment, codedMessage('memory-full', shortage), UNSPECIFIED)
}

export function unsupportedReply(requestId: string, operationName: string): AnyMessage {
  return { kind: 'operation-unsupported', requestId, operationName, serverStackTrace: '' }
}

/** The value of an attribute that is not set. */
export const NULL_ATTRIBUTE: Long = LONG_MIN

/** Entries, keys or merges: there may be thousands, each of which is an object until the answer is sent. */
export function itemsOf(message: AnyMessage): number {
  let items = 0
  for (const field of Object.values(message)) if (Array.isArray(field)) items += field.length
  return items
}

/** Memory that a reply takes until it is encoded. The table of its entries may have others by now. */
export function heldBy(reply: Buffer | AnyMessage): number {
  return Buffer.isBuffer(reply) ? 0 : ITEM_BYTES * (1 + itemsOf(reply)) + payloadOf(reply)
}

/** Bytes of its names, keys and values. */
export function payloadOf(reply: AnyMessage): number {
  let bytes = 0
  for (const field of Object.values(reply)) if (typeof field === 'string') bytes += field.length
  if ('entries' in reply) for (const { value } of reply.entries) bytes += value.length
  if ('merges' in reply) for (const { source } of reply.merges) bytes += source.length
  return bytes + keyBytesOf(reply)
}

/** Unlike the values, which are those of the table, the keys of a listing are copies. */
export function keyBytesOf(reply: AnyMessage): number {
  let bytes = 0
  if ('entries' in reply) for (const { key } of reply.entries) bytes += key.length
  if ('keys' in reply) for (const { key } of reply.keys) bytes += key.length
  return bytes
}
