/**
 * Every command of the segment store's protocol (Pravega 0.13, wire version 16), as one table of fields. The types of messages,
 * the encoder and the decoder are derived from it.
 *
 * A field is `[name, type]`, or `[name, type, default]` if older peers do not send it: then it is optional on input, but always
 * written on output (pravega.md 2).
 *
 * A reply repeats the `requestId` of its request.
 */

/** A signed 64-bit integer: a number if it is a safe one, a bigint otherwise. */
export type Long = number | bigint

/** As the value of an attribute: not set. As the version of a table key: any version. */
export const LONG_MIN: bigint = -(2n ** 63n)

/**
 * Sent as the `serverStackTrace` of a `no-such-segment` reply to `setup-append` when the store knows that the segment
 * held none of the writer's pending events. Clients compare this text, so it must not change. Pravega's server never sends it.
 */
export const NEVER_APPENDED = 'It was deleted without any events of this writer'

/** The `delegationToken` with which the controller reads a sample of keys. Such a read is no traffic of the stream, and uses no quota. */
export const SAMPLE_TOKEN = 'sample'

/** The newest and the oldest version that hello offers (pravega.md 1). */
export const WIRE_VERSION = 16
export const WIRE_VERSION_OLDEST = 5

export const FRAME_HEADER_BYTES = 8
/** The longest payload that the protocol allows. */
export const PAYLOAD_BYTES_MAX = 0x00ff_ffff

export interface WireTableKey {
  readonly key: Buffer
  /**
   * In an update or removal: the version that the key must have, -1 if it must be absent, `LONG_MIN` for no condition.
   * In a reply: its version, -1 if the key is absent.
   */
  readonly version: Long
}

export interface WireTableEntry extends WireTableKey {
  readonly value: Buffer
}

/** The range includes both keys; an empty buffer means that it has no bound there. */
export interface WireIteratorArgs {
  readonly continuationToken: Buffer
  readonly fromKey: Buffer
  readonly toKey: Buffer
}

export interface WireAttributeUpdate {
  readonly attributeId: string
  /** One of `AttributeUpdateType`. */
  readonly updateType: number
  readonly newValue: Long
  readonly oldValue: Long
}

export interface WireMerge {
  readonly source: string
  readonly newTargetWriteOffset: number
}

export interface WireChunk {
  readonly lengthInMetadata: number
  readonly lengthInStorage: number
  readonly startOffset: number
  readonly chunkName: string
  readonly existsInStorage: boolean
}

/** Values for a segment's attributes `ARCHIVE_AFTER` and `KEEP_LOCAL`. `LONG_MIN` removes one. */
export interface WireTiering {
  readonly archiveAfter: Long
  readonly keepLocal: Long
  /** The attribute `VALIDATE` reaches segments the same way. Without a value it is removed. */
  readonly validate?: Long
  /** Makes the segment read-only, as a copy from the site with this name. Without a value it is writable. */
  readonly readOnly?: string
  /** The attributes `FORM` and `ORDER_LOG`. Without a value each stays as it is. `orderLog` needs `form`. */
  readonly form?: Long
  readonly orderLog?: Long
  /** The attribute `HIDES_ENVELOPES`. It needs `form`. Without a value it is removed. */
  readonly hidesEnvelopes?: true
}

/** The value that a field of each type has in a message. */
export interface FieldValues {
  readonly int8: number
  readonly int32: number
  readonly boolean: boolean
  /** An int64 that must be a safe integer; -1 often means "none". */
  readonly offset: number
  readonly long: Long
  /** Eight opaque bytes, as eight latin1 characters. */
  readonly id64: string
  /** Sixteen opaque bytes, as sixteen latin1 characters. */
  readonly uuid: string
  readonly string: string
  /** An int32 length, then that many bytes. */
  readonly bytes: Buffer
  /** All remaining bytes of the payload. */
  readonly rest: Buffer
  /** An event as segments store it, with its header: int32 0, int32 length, data. */
  readonly event: Buffer
  readonly keys: readonly WireTableKey[]
  readonly entries: readonly WireTableEntry[]
  readonly iteratorArgs: WireIteratorArgs
  readonly attributeUpdates: readonly WireAttributeUpdate[]
  readonly strings: readonly string[]
  readonly longs: readonly Long[]
  readonly merges: readonly WireMerge[]
  readonly chunks: readonly WireChunk[]
  /** Millrace's own, after Pravega's last field: the ASCII bytes `millrace` and two int64. No bytes if it is omitted. */
  readonly tiering: WireTiering | undefined
  /** Like `tiering`, with one int64. */
  readonly ownLong: Long | undefined
  /** Like `tiering`, with an int32 count and that many int64: a segment's `Marks`. Only Millrace's clients get them. */
  readonly marks: readonly number[] | undefined
}

export type FieldType = keyof FieldValues

export const COMMANDS = {
  hello: {
    id: -127,
    fields: [
      ['highVersion', 'int32'],
      ['lowVersion', 'int32'],
    ],
  },
  // These two occur only inside an append block.
  padding: { id: -1, fields: [['zeros', 'rest']] },
  'partial-event': { id: -2, fields: [['data', 'rest']] },

  // Administration.
  'flush-to-storage': {
    id: -3,
    fields: [
      ['containerId', 'int32'],
      ['delegationToken', 'string'],
      ['requestId', 'id64'],
    ],
  },
  'flushed-to-storage': { id: -4, fields: [['requestId', 'id64']] },
  'list-storage-chunks': {
    id: -5,
    fields: [
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['requestId', 'id64'],
    ],
  },
  'storage-chunks-listed': {
    id: -6,
    fields: [
      ['requestId', 'id64'],
      ['chunks', 'chunks'],
    ],
  },

  // Appends.
  'setup-append': {
    id: 1,
    fields: [
      ['requestId', 'id64'],
      ['writerId', 'uuid'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      // The writer awaits no answer for events up to this number.
      ['settledEventNumber', 'ownLong'],
    ],
  },
  'append-setup': {
    id: 2,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['writerId', 'uuid'],
      ['lastEventNumber', 'long'],
    ],
  },
  'append-block': {
    id: 3,
    fields: [
      ['writerId', 'uuid'],
      ['data', 'rest'],
    ],
  },
  'append-block-end': {
    id: 4,
    fields: [
      ['writerId', 'uuid'],
      ['sizeOfWholeEvents', 'int32'],
      ['data', 'bytes'],
      ['eventCount', 'int32'],
      ['lastEventNumber', 'long'],
      ['requestId', 'id64', '\xff\xff\xff\xff\xff\xff\xff\xff'],
    ],
  },
  'conditional-append': {
    id: 5,
    fields: [
      ['writerId', 'uuid'],
      ['eventNumber', 'long'],
      ['expectedOffset', 'offset'],
      ['event', 'event'],
      ['requestId', 'id64', '\xff\xff\xff\xff\xff\xff\xff\xff'],
    ],
  },
  'conditional-block-end': {
    id: 89,
    fields: [
      ['writerId', 'uuid'],
      ['eventNumber', 'long'],
      ['expectedOffset', 'offset'],
      ['data', 'bytes'],
      ['requestId', 'id64'],
      // See `Tolerates` in key-condition.ts.
      ['tolerates', 'ownLong'],
    ],
  },
  'data-appended': {
    id: 7,
    fields: [
      ['writerId', 'uuid'],
      ['eventNumber', 'long'],
      ['previousEventNumber', 'long', -1],
      ['requestId', 'id64', '\xff\xff\xff\xff\xff\xff\xff\xff'],
      ['segmentWriteOffset', 'offset', -1],
    ],
  },
  'conditional-check-failed': {
    id: 8,
    fields: [
      ['writerId', 'uuid'],
      ['eventNumber', 'long'],
      ['requestId', 'id64', '\xff\xff\xff\xff\xff\xff\xff\xff'],
    ],
  },
  'create-transient-segment': {
    id: 40,
    fields: [
      ['requestId', 'id64'],
      ['writerId', 'uuid'],
      ['parentSegment', 'string'],
      ['delegationToken', 'string'],
    ],
  },

  // Reads.
  'read-segment': {
    id: 9,
    fields: [
      ['segment', 'string'],
      ['offset', 'offset'],
      ['suggestedLength', 'int32'],
      ['delegationToken', 'string'],
      ['requestId', 'id64', '\xff\xff\xff\xff\xff\xff\xff\xff'],
    ],
  },
  'segment-read': {
    id: 10,
    fields: [
      ['segment', 'string'],
      ['offset', 'offset'],
      ['atTail', 'boolean'],
      ['endOfSegment', 'boolean'],
      ['data', 'bytes'],
      ['requestId', 'id64', '\xff\xff\xff\xff\xff\xff\xff\xff'],
      ['marks', 'marks'],
    ],
  },

  // Segments.
  'get-stream-segment-info': {
    id: 11,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
    ],
  },
  'stream-segment-info': {
    id: 12,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['exists', 'boolean'],
      ['sealed', 'boolean'],
      ['deleted', 'boolean'],
      ['lastModifiedMs', 'offset'],
      ['writeOffset', 'offset'],
      ['startOffset', 'offset', 0],
      ['marks', 'marks'],
    ],
  },
  'create-segment': {
    id: 20,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['targetRate', 'int32'],
      ['scaleType', 'int8'],
      ['delegationToken', 'string'],
      ['rolloverBytes', 'long', 0],
      ['tiering', 'tiering'],
    ],
  },
  'segment-created': {
    id: 21,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
    ],
  },
  'seal-segment': {
    id: 28,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
    ],
  },
  'segment-sealed': {
    id: 29,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
    ],
  },
  'delete-segment': {
    id: 30,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
    ],
  },
  'segment-deleted': {
    id: 31,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
    ],
  },
  'update-segment-policy': {
    id: 32,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['targetRate', 'int32'],
      ['scaleType', 'int8'],
      ['delegationToken', 'string'],
      ['tiering', 'tiering'],
    ],
  },
  'segment-policy-updated': {
    id: 33,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
    ],
  },
  'get-segment-attribute': {
    id: 34,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['attributeId', 'uuid'],
      ['delegationToken', 'string'],
    ],
  },
  'segment-attribute': {
    id: 35,
    fields: [
      ['requestId', 'id64'],
      ['value', 'long'],
    ],
  },
  'update-segment-attribute': {
    id: 36,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['attributeId', 'uuid'],
      ['newValue', 'long'],
      ['expectedValue', 'long'],
      ['delegationToken', 'string'],
    ],
  },
  'segment-attribute-updated': {
    id: 37,
    fields: [
      ['requestId', 'id64'],
      ['success', 'boolean'],
    ],
  },
  'truncate-segment': {
    id: 38,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['truncationOffset', 'offset'],
      ['delegationToken', 'string'],
    ],
  },
  'segment-truncated': {
    id: 39,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
    ],
  },
  'merge-segments': {
    id: 58,
    fields: [
      ['requestId', 'id64'],
      ['target', 'string'],
      ['source', 'string'],
      ['delegationToken', 'string'],
      ['attributeUpdates', 'attributeUpdates', []],
    ],
  },
  'segments-merged': {
    id: 59,
    fields: [
      ['requestId', 'id64'],
      ['target', 'string'],
      ['source', 'string'],
      ['newTargetWriteOffset', 'offset', -1],
    ],
  },
  'merge-segments-batch': {
    id: 90,
    fields: [
      ['requestId', 'id64'],
      ['target', 'string'],
      ['sources', 'strings'],
      ['delegationToken', 'string'],
    ],
  },
  'segments-batch-merged': {
    id: 91,
    fields: [
      ['requestId', 'id64'],
      ['target', 'string'],
      ['merges', 'merges'],
    ],
  },

  // Tables.
  'get-table-segment-info': {
    id: 68,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
    ],
  },
  'table-segment-info': {
    id: 69,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['startOffset', 'offset'],
      ['length', 'offset'],
      ['entryCount', 'offset'],
      ['keyLength', 'int32'],
    ],
  },
  'create-table-segment': {
    id: 70,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['sortedDeprecated', 'boolean', false],
      ['keyLength', 'int32', 0],
      ['rolloverBytes', 'long', 0],
    ],
  },
  'delete-table-segment': {
    id: 71,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['mustBeEmpty', 'boolean'],
      ['delegationToken', 'string'],
    ],
  },
  'update-table-entries': {
    id: 74,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['entries', 'entries'],
      ['tableSegmentOffset', 'offset', -1],
    ],
  },
  'table-entries-updated': {
    id: 75,
    fields: [
      ['requestId', 'id64'],
      ['updatedVersions', 'longs'],
    ],
  },
  'remove-table-keys': {
    id: 76,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['keys', 'keys'],
      ['tableSegmentOffset', 'offset', -1],
    ],
  },
  'table-keys-removed': {
    id: 77,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
    ],
  },
  'read-table': {
    id: 78,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['keys', 'keys'],
    ],
  },
  'table-read': {
    id: 79,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['entries', 'entries'],
    ],
  },
  'read-table-keys': {
    id: 83,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['suggestedCount', 'int32'],
      ['args', 'iteratorArgs'],
    ],
  },
  'table-keys-read': {
    id: 84,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['keys', 'keys'],
      ['continuationToken', 'bytes'],
    ],
  },
  'read-table-entries': {
    id: 85,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['suggestedCount', 'int32'],
      ['args', 'iteratorArgs'],
    ],
  },
  'table-entries-read': {
    id: 86,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['entries', 'entries'],
      ['continuationToken', 'bytes'],
    ],
  },
  'read-table-entries-delta': {
    id: 88,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['fromPosition', 'offset'],
      ['suggestedCount', 'int32'],
    ],
  },
  'table-entries-delta-read': {
    id: 87,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['entries', 'entries'],
      ['shouldClear', 'boolean'],
      ['reachedEnd', 'boolean'],
      ['lastPosition', 'offset'],
    ],
  },

  // Error replies. For a rejected append, `offset` is its event number.
  'wrong-host': {
    id: 50,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['correctHost', 'string'],
      ['serverStackTrace', 'string', ''],
    ],
  },
  'segment-is-sealed': {
    id: 51,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['serverStackTrace', 'string', ''],
      ['offset', 'long', -1],
    ],
  },
  'segment-already-exists': {
    id: 52,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['serverStackTrace', 'string', ''],
    ],
  },
  'no-such-segment': {
    id: 53,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['serverStackTrace', 'string', ''],
      ['offset', 'long', -1],
    ],
  },
  'invalid-event-number': {
    id: 55,
    fields: [
      ['writerId', 'uuid'],
      ['requestId', 'id64'],
      ['serverStackTrace', 'string', ''],
      ['eventNumber', 'long', -1],
    ],
  },
  'segment-is-truncated': {
    id: 56,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['startOffset', 'offset'],
      ['serverStackTrace', 'string', ''],
      ['offset', 'long', -1],
    ],
  },
  'operation-unsupported': {
    id: 57,
    fields: [
      ['requestId', 'id64'],
      ['operationName', 'string'],
      ['serverStackTrace', 'string', ''],
    ],
  },
  'auth-token-check-failed': {
    id: 60,
    fields: [
      ['requestId', 'id64'],
      ['serverStackTrace', 'string', ''],
      /** -1: unspecified, 0: the check failed, 1: the token has expired. */
      ['errorCode', 'int32', -1],
    ],
  },
  'error-message': {
    id: 61,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['message', 'string'],
      /** -1: unspecified, 0: an illegal argument. */
      ['errorCode', 'int32'],
    ],
  },
  'table-segment-not-empty': {
    id: 80,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['serverStackTrace', 'string'],
    ],
  },
  'table-key-does-not-exist': {
    id: 81,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['serverStackTrace', 'string'],
    ],
  },
  'table-key-bad-version': {
    id: 82,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['serverStackTrace', 'string'],
    ],
  },
  'keep-alive': { id: 100, fields: [] },

  // Millrace's own, for mirrors. See `SegmentCalls`.
  'read-arrivals': {
    id: 120,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['from', 'offset'],
      ['to', 'offset'],
    ],
  },
  'arrivals-read': {
    id: 121,
    fields: [
      ['requestId', 'id64'],
      ['offsets', 'longs'],
      ['events', 'longs'],
      ['fromMs', 'longs'],
      ['untilMs', 'longs'],
      /** Those of the `offsets` whose events an outage may have delayed. */
      ['delayed', 'longs', []],
    ],
  },
  'copy-segment': {
    id: 122,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['offset', 'offset'],
      /** The events before `offset`, if a shorter segment may skip to there. Otherwise -1. */
      ['skippedEvents', 'offset'],
      /** A segment with a large event or a staged round, which is merged in place of `data`. Otherwise empty. */
      ['parts', 'string'],
      /** One item for each batch in `data`, which is empty for the home of a topic. A time of -1 means now. */
      ['lengths', 'longs'],
      ['eventCounts', 'longs'],
      ['arrivedMs', 'longs'],
      ['data', 'bytes'],
      ['marks', 'marks'],
    ],
  },
  'segment-copied': {
    id: 123,
    fields: [
      ['requestId', 'id64'],
      ['success', 'boolean'],
    ],
  },

  // Millrace's own, for our readers. A plain segment answers with `segment-read`. See docs/formats/envelopes.md.
  'read-records': {
    id: 124,
    fields: [
      ['segment', 'string'],
      ['offset', 'offset'],
      ['suggestedLength', 'int32'],
      ['delegationToken', 'string'],
      ['requestId', 'id64'],
    ],
  },
  'records-read': {
    id: 125,
    fields: [
      ['segment', 'string'],
      ['offset', 'offset'],
      ['atTail', 'boolean'],
      ['endOfSegment', 'boolean'],
      ['form', 'int8'],
      /** The offset to continue at. */
      ['next', 'offset'],
      ['data', 'bytes'],
      ['requestId', 'id64'],
      ['marks', 'marks'],
      /** For compacted records: the end of the last dropped tombstone or 0, the end of the base, and the segment's start. */
      ['dropped', 'marks'],
    ],
  },

  // Millrace's own: the connection no longer needs this writer. It has no reply.
  'end-append': { id: 126, fields: [['writerId', 'uuid']] },

  // Millrace's own, answered by `table-entries-updated` without versions. See docs/formats/tables.md.
  'change-table': {
    id: 127,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      ['entries', 'entries'],
      ['puts', 'int32'],
      ['removals', 'int32'],
    ],
  },

  // Millrace's own: events with their idempotency keys. See docs/formats/metadata.md.
  'keyed-append': {
    id: 118,
    fields: [
      ['requestId', 'id64'],
      ['segment', 'string'],
      ['delegationToken', 'string'],
      /** Each idempotency key in UTF-8, with its digest as the value. */
      ['entries', 'entries'],
      ['eventCount', 'int32'],
      ['data', 'bytes'],
    ],
  },
  'keyed-appended': {
    id: 119,
    fields: [
      ['requestId', 'id64'],
      ['success', 'boolean'],
    ],
  },
} as const

export type CommandKind = keyof typeof COMMANDS

type FieldsOf<K extends CommandKind> = (typeof COMMANDS)[K]['fields'][number]
type ValuesOf<F> = F extends readonly [infer Name extends string, infer Type extends FieldType, ...unknown[]]
  ? undefined extends FieldValues[Type]
    ? { readonly [N in Name]?: FieldValues[Type] }
    : { readonly [N in Name]: FieldValues[Type] }
  : never
type Intersection<U> = (U extends unknown ? (value: U) => void : never) extends (value: infer I) => void
  ? I
  : never
type Flat<T> = { readonly [Key in keyof T]: T[Key] }

/** A command as an object with its kind and its fields. */
export type Message<K extends CommandKind> = K extends CommandKind
  ? Flat<
      { readonly kind: K } & ([FieldsOf<K>] extends [never] ? unknown : Intersection<ValuesOf<FieldsOf<K>>>)
    >
  : never

export type AnyMessage = Message<CommandKind>

export interface Field {
  readonly name: string
  readonly type: FieldType
  /** The default of an optional field; undefined if the field is required. */
  readonly fallback: unknown
}

/** A row of the table, in the form that the codec loops over. */
export interface Command {
  readonly kind: CommandKind
  readonly id: number
  readonly fields: readonly Field[]
}

const byKind = new Map<string, Command>()
const byId = new Map<number, Command>()
for (const [kind, { id, fields }] of Object.entries(COMMANDS)) {
  const rows: readonly (readonly [name: string, type: FieldType, fallback?: unknown])[] = fields
  const command: Command = {
    kind: kind as CommandKind,
    id,
    fields: rows.map(([name, type, fallback]) => ({ name, type, fallback })),
  }
  byKind.set(kind, command)
  byId.set(id, command)
}

export function commandOf(kind: CommandKind): Command {
  // The table has a row for every kind.
  return byKind.get(kind)!
}

/** Undefined if neither Pravega 0.13 nor Millrace has a command with this id. */
export function commandById(id: number): Command | undefined {
  return byId.get(id)
}
