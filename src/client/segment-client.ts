/** Implements `SegmentCalls` over the protocol of the segment store, and retries the calls. */
import { assert } from '../base/assert.ts'
import { type Address, type Host, NetworkError } from '../base/host.ts'
import { KeyedQueue } from '../base/concurrency/queues.ts'
import { Backoff, orAborted } from '../base/concurrency/waiting.ts'
import { ERASURE_PREFIX } from '../protocol/admin/purge.ts'
import { containerOf } from '../protocol/hash.ts'
import { COPYING, EVENT_COUNT } from '../protocol/segment/segment-attributes.ts'
import type { Copy, CopiedBatch } from '../protocol/segment/segment-copy.ts'
import { attributeOfQuery } from '../protocol/segment/segment-index.ts'
import { LONG_MIN, type Long, SAMPLE_TOKEN } from '../protocol/wire/commands.ts'
import { type Author, ConditionalWriter, newAuthor } from './write/conditional-writer.ts'
import { type Locate, Locations } from './wire/locations.ts'
import {
  isSegmentError,
  type SegmentCalls,
  SegmentError,
  type TableCondition,
  type TableEntry,
  type Wait,
} from './wire/segment-calls.ts'
import { type ConnectionParts, connectTo } from './wire/segment-connection.ts'
import { failureOf } from './wire/segment-replies.ts'
import { IncompatibleStoreError, type Reply, type Request, StaleTokenError } from './wire/store-connection.ts'
import { StorePool } from './wire/store-pool.ts'

/** A placeholder. The connection fills in the real token, if there is one. */
const delegationToken = ''
const EMPTY = Buffer.alloc(0)

/** So many names are tried to find a container that is healthy, and on a node that knows erasure. */
const ERASURE_TRIES = 16

/** On the wire, the version of a key without an entry. */
const VERSION_ABSENT = -1

export interface SegmentClientOptions {
  readonly host: Host
  /** The only store, or what finds the store of a segment. If that rejects, the call rejects with the same error. */
  readonly locate: Locate | Address
  readonly keepAliveMs?: number | undefined
}

/** Connects when the first call is made. */
export function createSegmentCalls(options: SegmentClientOptions): SegmentCalls & { close(): Promise<void> } {
  const { host, keepAliveMs } = options
  const locations = new Locations(options.locate)
  const pool = new StorePool(host, { keepAliveMs })
  return { ...segmentCalls({ host, locations, pool }), close: async () => pool.close() }
}

/** Uses connections and locations that the caller shares with others. The calls reject when the pool is closed. */
export function segmentCalls(parts: ConnectionParts): SegmentCalls {
  const call: Call = (segment, request, expected, options = {}) =>
    callUntilAnswered(parts, { segment, request, ...options }, expected)
  return {
    ...lifecycleCalls(call),
    ...attributeCalls(call),
    ...tableCalls(call),
    ...appendCalls(parts),
    ...copyCalls(parts),
    ...arrivalCalls(call),
  }
}

/** Concurrent appends. Each lane has one writer identity, because a segment remembers every identity for weeks. */
const APPEND_LANES = 16

function appendCalls(parts: ConnectionParts): Pick<SegmentCalls, 'appendAt'> {
  const queue = new KeyedQueue()
  const authors: Author[] = []
  return {
    appendAt(segment, append) {
      const lane = containerOf(segment, APPEND_LANES)
      authors[lane] ??= newAuthor(parts.host)
      const author = authors[lane]
      return queue.run(String(lane), async () => {
        // The store pauses a connection that has a writer while it waits for disk space. Other calls may free some.
        const pool = new StorePool(parts.host, { tokens: parts.pool.tokens })
        const stored = new ConditionalWriter({ ...parts, pool }, segment, author).append(append)
        return orAborted(stored, parts.pool.closing).finally(() => pool.close())
      })
    },
  }
}

/** A request has at most so many bytes and batches. Its bytes hold the largest event that needs no transient segment. */
const COPY_BYTES_MAX = 8 * 1024 * 1024 + 8
const COPY_BATCHES_MAX = 1000

function copyCalls(parts: ConnectionParts): Pick<SegmentCalls, 'copy'> {
  let pool: StorePool | undefined
  const call: Call = (segment, request, expected, options = {}) => {
    // Like a writer's connection, this one is paused while the store waits for disk space.
    if (pool === undefined && !parts.pool.closing.aborted) {
      pool = new StorePool(parts.host, { tokens: parts.pool.tokens })
      const own = pool
      parts.pool.closing.addEventListener('abort', () => own.close(), { once: true })
    }
    return callUntilAnswered(
      { ...parts, pool: pool ?? parts.pool },
      { segment, request, ...options },
      expected,
    )
  }

  const send = async (segment: string, copy: Copy, wait: Wait, merged?: string): Promise<boolean> =>
    (await call(segment, copyRequest(segment, copy, merged), ['segment-copied'], wait)).success

  /** Collects the batch in a transient segment, so that a crash cannot leave a part of an event. */
  async function sendLarge(parentSegment: string, copy: Copy, wait: Wait): Promise<boolean> {
    const { data, events, arrivedMs } = copy.batches[0]!
    const request = {
      kind: 'create-transient-segment',
      writerId: COPYING,
      parentSegment,
      delegationToken,
    } as const
    const { segment } = await call(parentSegment, request, ['segment-created'], wait)
    try {
      for (let offset = 0; offset < data.length; offset += COPY_BYTES_MAX) {
        const part = {
          data: data.subarray(offset, offset + COPY_BYTES_MAX),
          events: offset === 0 ? events : 0,
          arrivedMs,
        }
        if (!(await send(segment, { offset, batches: [part] }, wait))) return false
      }
      return await send(parentSegment, { ...copy, batches: [] }, wait, segment)
    } catch (error) {
      // The store deletes a transient segment when its connection breaks.
      if (isSegmentError(error, 'no-such-segment')) return false
      throw error
    } finally {
      await call(
        segment,
        { kind: 'delete-segment', segment, delegationToken },
        ['segment-deleted', 'no-such-segment'],
        wait,
      )
    }
  }

  // Copies are sent in the order of their calls. Only a large batch has to finish before the next one is sent.
  const queue = new KeyedQueue()
  return {
    async copy(segment, copy, { signal } = {}) {
      const sent: Promise<boolean>[] = []
      await queue.run(segment, async () => {
        for (const piece of piecesOf(copy)) {
          const isLarge = (piece.batches[0]?.data.length ?? 0) > COPY_BYTES_MAX
          const sending = (isLarge ? sendLarge : send)(segment, piece, { signal })
          sent.push(sending)
          const settled = sending.catch(() => false)
          if (isLarge && !(await settled)) return
        }
      })
      return (await Promise.all(sent)).every(Boolean)
    },
  }
}

function copyRequest(segment: string, { offset, batches, skip, marks }: Copy, merged = ''): Request {
  return {
    kind: 'copy-segment',
    segment,
    delegationToken,
    offset,
    skippedEvents: skip?.events ?? -1,
    parts: merged,
    marks,
    lengths: batches.map(({ data, computedBytes }) => computedBytes ?? data.length),
    eventCounts: batches.map(({ events }) => events),
    arrivedMs: batches.map(({ arrivedMs }) => Math.round(arrivedMs ?? -1)),
    data: batches.length === 1 ? batches[0]!.data : Buffer.concat(batches.map(({ data }) => data)),
  }
}

/** Divides a copy into requests. A batch that is too large for one is alone in its piece. */
function* piecesOf({ offset, batches, skip, marks }: Copy): Generator<Copy> {
  let piece = { offset, batches: [] as CopiedBatch[], skip, marks }
  let [bytes, end] = [0, offset]
  for (const batch of batches) {
    const isFull = bytes + batch.data.length > COPY_BYTES_MAX || piece.batches.length === COPY_BATCHES_MAX
    if (isFull && end > piece.offset) {
      yield piece
      piece = { offset: end, batches: [], skip: undefined, marks }
      bytes = 0
    }
    piece.batches.push(batch)
    bytes += batch.data.length
    end += batch.computedBytes ?? batch.data.length
  }
  yield piece
}

function arrivalCalls(call: Call): Pick<SegmentCalls, 'arrivals'> {
  const { ask } = attributeCalls(call)
  let hasIndex: boolean | undefined
  return {
    async arrivals(segment, { from, to }, { signal } = {}) {
      // Pravega's server would close the connection at a command that it does not know.
      hasIndex ??= (await ask(segment, { about: 'clock', value: 0 }, { signal })) !== undefined
      if (!hasIndex) return []
      const request = { kind: 'read-arrivals', segment, delegationToken, from, to } as const
      const reply = await call(segment, request, ['arrivals-read'], { signal })
      const { offsets, events, fromMs, untilMs } = reply
      const delayed = new Set(reply.delayed)
      return offsets.map((offset, nth) => ({
        offset: Number(offset),
        events: Number(events[nth]),
        fromMs: Number(fromMs[nth]),
        untilMs: Number(untilMs[nth]),
        ...(delayed.has(offset) && { isDelayed: true as const }),
      }))
    },
  }
}

interface CallOptions extends Wait {
  /** False for a call that is not idempotent. */
  readonly repeatable?: boolean
}

interface OneCall extends CallOptions {
  readonly segment: string
  readonly request: Request
}

type ReplyOf<K> = Extract<Reply, { readonly kind: K }>

/** Resolves with a reply of one of the `expected` kinds, and rejects with a `SegmentError` after any other. */
type Call = <K extends Reply['kind']>(
  segment: string,
  request: Request,
  expected: readonly K[],
  options?: CallOptions,
) => Promise<ReplyOf<K>>

async function callUntilAnswered<K extends Reply['kind']>(
  parts: ConnectionParts,
  one: OneCall,
  expected: readonly K[],
): Promise<ReplyOf<K>> {
  const { segment, signal } = one
  const { locations, pool } = parts
  const backoff = new Backoff(parts.host)
  try {
    for (;;) {
      const reply = await tryOnce(parts, one)
      if (reply !== undefined && reply.kind !== 'wrong-host') {
        if (reply.kind === 'segment-deleted') locations.drop(segment)
        if (expected.includes(reply.kind as K)) return reply as ReplyOf<K>
        throw failureOf(reply, segment)
      }
      locations.forget(segment)
      // After a failed connection the pool itself waits before it connects again.
      if (reply !== undefined) await backoff.wait(pool.closing, signal)
    }
  } catch (error) {
    if (!pool.closing.aborted || signal?.aborted === true || error instanceof SegmentError) throw error
    throw new SegmentError('closed', segment, 'The store was closed', { cause: error })
  }
}

/** Resolves with undefined if the connection failed and the call can be repeated. */
async function tryOnce(parts: ConnectionParts, one: OneCall): Promise<Reply | undefined> {
  const { segment, request, signal, repeatable = true } = one
  let sent = false
  try {
    const connection = await connectTo(parts, segment, signal)
    sent = !connection.closed
    return await connection.request(request, { signal })
  } catch (error) {
    if (error instanceof IncompatibleStoreError)
      throw new SegmentError('unsupported', segment, error.message, { cause: error })
    if (!(error instanceof NetworkError) || signal?.aborted === true) throw error
    if (sent && !repeatable && !(error instanceof StaleTokenError))
      throw new SegmentError(
        'unknown-outcome',
        segment,
        `The connection was lost during ${request.kind} on ${segment}, which may or may not have been applied`,
        { cause: error },
      )
    if (parts.pool.closing.aborted) throw error
    return undefined
  }
}

type LifecycleCalls = Pick<
  SegmentCalls,
  | 'createSegment'
  | 'setTiering'
  | 'segmentState'
  | 'readSegment'
  | 'readRecords'
  | 'sealSegment'
  | 'truncateSegment'
  | 'deleteSegment'
  | 'mergeAll'
>

function lifecycleCalls(call: Call): LifecycleCalls {
  // Stores only record these values: the controller decides how a stream scales.
  const scaling = { targetRate: 0, scaleType: 0 }
  return {
    async createSegment(segment, { signal, rolloverBytes = 0, tiering } = {}) {
      const request = {
        kind: 'create-segment',
        segment,
        delegationToken,
        rolloverBytes,
        tiering,
        ...scaling,
      } as const
      const reply = await call(segment, request, ['segment-created', 'segment-already-exists'], { signal })
      return reply.kind === 'segment-created' ? 'created' : 'exists'
    },

    async setTiering(segment, tiering, { signal } = {}) {
      const request = {
        kind: 'update-segment-policy',
        segment,
        delegationToken,
        tiering,
        ...scaling,
      } as const
      await call(segment, request, ['segment-policy-updated'], { signal })
    },

    async segmentState(segment, { signal } = {}) {
      const request = { kind: 'get-stream-segment-info', segment, delegationToken } as const
      const reply = await call(segment, request, ['stream-segment-info'], { signal })
      if (!reply.exists || reply.deleted)
        throw new SegmentError('no-such-segment', segment, `Segment ${segment} does not exist`)
      const { startOffset, writeOffset, sealed, marks } = reply
      return { startOffset, writeOffset, sealed, ...(marks && { marks }) }
    },

    async readSegment(segment, { offset, bytes, isSample }, { signal } = {}) {
      const request = {
        kind: 'read-segment',
        segment,
        offset,
        suggestedLength: bytes,
        delegationToken: isSample ? SAMPLE_TOKEN : delegationToken,
      } as const
      return (await call(segment, request, ['segment-read'], { signal })).data
    },

    readRecords(segment, { offset, bytes: suggestedLength }, { signal } = {}) {
      const request = { kind: 'read-records', segment, offset, suggestedLength, delegationToken } as const
      return call(segment, request, ['records-read'], { signal })
    },

    async sealSegment(segment, { signal } = {}) {
      const request = { kind: 'seal-segment', segment, delegationToken } as const
      await call(segment, request, ['segment-sealed', 'segment-is-sealed'], { signal })
    },

    async truncateSegment(segment, offset, { signal } = {}) {
      const request = {
        kind: 'truncate-segment',
        segment,
        truncationOffset: offset,
        delegationToken,
      } as const
      const reply = await call(segment, request, ['segment-truncated', 'segment-is-truncated'], { signal })
      if (reply.kind === 'segment-is-truncated' && offset > reply.startOffset)
        throw new SegmentError('truncated', segment, `${segment} ends before ${offset}`, {
          startOffset: reply.startOffset,
        })
    },

    async deleteSegment(segment, { signal } = {}) {
      const request = { kind: 'delete-segment', segment, delegationToken } as const
      const reply = await call(segment, request, ['segment-deleted', 'no-such-segment'], { signal })
      return reply.kind === 'segment-deleted' ? 'deleted' : 'missing'
    },

    async mergeAll({ target, sources, expectedOffset, marks }, { signal } = {}) {
      if (expectedOffset !== undefined) {
        assert(sources.length === 1, 'A conditional merge has one source')
        const request = copyRequest(target, { offset: expectedOffset, batches: [], marks }, sources[0])
        await call(target, request, ['segment-copied', 'no-such-segment'], { signal })
        return [(await lifecycleCalls(call).segmentState(target, { signal })).writeOffset]
      }
      const request = { kind: 'merge-segments-batch', target, sources, delegationToken } as const
      const { merges } = await call(target, request, ['segments-batch-merged'], { signal })
      return merges.map(({ newTargetWriteOffset }) => newTargetWriteOffset)
    },
  }
}

function attributeCalls(
  call: Call,
): Pick<SegmentCalls, 'attribute' | 'ask' | 'markForErasure' | 'updateAttribute'> {
  const attribute: SegmentCalls['attribute'] = async (segment, attributeId, { signal } = {}) => {
    const request = { kind: 'get-segment-attribute', segment, attributeId, delegationToken } as const
    const { value } = await call(segment, request, ['segment-attribute'], { signal })
    return value === LONG_MIN ? undefined : value
  }
  return {
    attribute,

    async ask(segment, question, options) {
      const answer = await attribute(segment, attributeOfQuery(question), options)
      return answer === undefined ? undefined : Number(answer)
    },

    async markForErasure(options) {
      const mark = (name: string): Promise<Long | undefined> =>
        attribute(name, EVENT_COUNT, options).catch((error: unknown) => {
          if (isSegmentError(error, 'no-such-segment') || isSegmentError(error, 'data-loss')) return undefined
          throw error
        })
      let count = 0
      for (let nth = 0; count === 0 && nth < ERASURE_TRIES; nth++)
        count = Number((await mark(ERASURE_PREFIX + nth)) ?? 0)
      if (count <= 1) return
      const names = new Map<number, string>()
      for (let nth = 0; names.size < count; nth++)
        names.set(containerOf(ERASURE_PREFIX + nth, count), ERASURE_PREFIX + nth)
      await Promise.all(names.values().map(mark))
    },

    async updateAttribute(segment, { attributeId, value, expected = LONG_MIN }, { signal } = {}) {
      const request = {
        kind: 'update-segment-attribute',
        segment,
        attributeId,
        newValue: value,
        expectedValue: expected,
        delegationToken,
      } as const
      const options = { signal, repeatable: false }
      return (await call(segment, request, ['segment-attribute-updated'], options)).success
    },
  }
}

type TableCalls = Pick<
  SegmentCalls,
  | 'createTable'
  | 'countTable'
  | 'deleteTable'
  | 'updateTable'
  | 'changeTable'
  | 'removeFromTable'
  | 'readTable'
  | 'listTable'
>

function tableCalls(call: Call): TableCalls {
  return {
    async createTable(segment, { signal, keyLength = 0, sorted = false } = {}) {
      const plain = { sortedDeprecated: sorted, keyLength, rolloverBytes: 0 }
      const request = { kind: 'create-table-segment', segment, delegationToken, ...plain } as const
      const reply = await call(segment, request, ['segment-created', 'segment-already-exists'], { signal })
      return reply.kind === 'segment-created' ? 'created' : 'exists'
    },

    async countTable(segment, { signal } = {}) {
      const request = { kind: 'get-table-segment-info', segment, delegationToken } as const
      return Number((await call(segment, request, ['table-segment-info'], { signal })).entryCount)
    },

    async deleteTable(segment, { signal, mustBeEmpty = false } = {}) {
      const request = { kind: 'delete-table-segment', segment, mustBeEmpty, delegationToken } as const
      const reply = await call(segment, request, ['segment-deleted', 'no-such-segment'], { signal })
      return reply.kind === 'segment-deleted' ? 'deleted' : 'missing'
    },

    async updateTable(segment, updates, { signal } = {}) {
      const entries = updates.map(({ key, value, condition }) => ({
        key,
        value,
        version: versionOf(condition),
      }))
      const request = {
        kind: 'update-table-entries',
        segment,
        delegationToken,
        entries,
        tableSegmentOffset: -1,
      } as const
      const options = { signal, repeatable: false }
      return (await call(segment, request, ['table-entries-updated'], options)).updatedVersions
    },

    async changeTable(segment, { puts, removals, checks }, { signal } = {}) {
      const entries = [...puts, ...removals, ...checks].map(({ key, condition }, index) => {
        return { key, value: puts[index]?.value ?? EMPTY, version: versionOf(condition) }
      })
      const counts = { puts: puts.length, removals: removals.length }
      const request = { kind: 'change-table', segment, delegationToken, entries, ...counts } as const
      await call(segment, request, ['table-entries-updated'], { signal, repeatable: false })
    },

    async removeFromTable(segment, keys, { signal } = {}) {
      const versioned = keys.map(({ key, condition }) => ({ key, version: versionOf(condition) }))
      const request = {
        kind: 'remove-table-keys',
        segment,
        delegationToken,
        keys: versioned,
        tableSegmentOffset: -1,
      } as const
      await call(segment, request, ['table-keys-removed'], { signal, repeatable: false })
    },

    async readTable(segment, keys, { signal } = {}) {
      const unversioned = keys.map((key) => ({ key, version: LONG_MIN }))
      const request = { kind: 'read-table', segment, delegationToken, keys: unversioned } as const
      const { entries } = await call(segment, request, ['table-read'], { signal })
      if (entries.length === keys.length) return entries.map(presentEntry)
      throw new SegmentError(
        'internal',
        segment,
        `The store of ${segment} returned ${entries.length} entries for ${keys.length} keys`,
      )
    },

    async listTable(
      segment,
      { count, continuationToken = EMPTY, fromKey = EMPTY, toKey = EMPTY },
      { signal } = {},
    ) {
      const request = {
        kind: 'read-table-entries',
        segment,
        delegationToken,
        suggestedCount: count,
        args: { continuationToken, fromKey, toKey },
      } as const
      const { entries, continuationToken: next } = await call(segment, request, ['table-entries-read'], {
        signal,
      })
      const isOfChanges = fromKey.length > 0 && continuationToken.length > 0
      const more = (entries.length > 0 || isOfChanges) && next.length > 0
      return { entries, continuationToken: more ? next : undefined }
    },
  }
}

function versionOf(condition: TableCondition): Long {
  if (condition === 'any') return LONG_MIN
  return condition === 'absent' ? VERSION_ABSENT : condition
}

function presentEntry(entry: TableEntry): TableEntry | undefined {
  return entry.version === VERSION_ABSENT ? undefined : entry
}
