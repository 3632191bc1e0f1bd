/** Reads a stream's events, or a topic's records, behind one interface. */
import { ApiError, call, type Query, send } from '../../api/http.ts'
import type { TopicInfo } from '../../api/types.ts'
import { fromBase64 } from './bytes.ts'

type Bytes = Uint8Array<ArrayBuffer>

export interface Decoded {
  readonly schemaId: number
  readonly json: string
}

export interface Item {
  /** An event's pointer, or `partition:offset`. */
  readonly id: string
  /** The segment or the partition. */
  readonly place: string
  readonly timeMs?: number
  /** The size of the whole value. `bytes` may be only its start. */
  readonly size: number
  readonly bytes: Bytes
  /** The whole value, if the server could decode it with a registered schema. */
  readonly decoded?: Decoded
  readonly record?: {
    readonly offset: number
    readonly key: Bytes | null
    readonly headers: readonly { readonly key: string; readonly value: Bytes | null }[]
    readonly isTombstone: boolean
  }
  /** Makes the reader's next call continue after this item. The last item of each batch has it. */
  readonly ack?: () => void
}

/** Each call continues where the last one was acknowledged. `skipped` stands for events that a tail has left out. */
export type Reader = (signal: AbortSignal) => AsyncGenerator<readonly Item[] | 'skipped'>

export interface Source {
  /** Starts with the newest items and follows. It returns when the stream is sealed. */
  tail(isWhole: boolean): Reader
  /** Starts at `head` or a time. It returns at the tail. */
  history(from: string, isWhole: boolean): Reader
  whole(id: string, signal?: AbortSignal): Promise<Item>
}

export const PAGE = 100
/** What a row holds of its value. */
export const PREVIEW_BYTES = 2048
/** The most items that a tail reads per second. A filter needs more, and needs them whole. */
const tailRate = (isWhole: boolean) => (isWhole ? 10 * PAGE : PAGE)

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms))

const shapeOf = (isWhole: boolean): Query => ({
  encoding: 'base64',
  decode: true,
  eventBytesMax: isWhole ? undefined : PREVIEW_BYTES,
})

/** The member `decoded` of an event or a record. */
interface DecodedJson {
  readonly decoded?: { readonly schemaId: number; readonly value: unknown }
}

/** Like `JSON.parse`, but an integer that a double would round keeps its digits, if the browser can do that. */
function parseExactly<T>(text: string): T {
  const { rawJSON } = JSON as { rawJSON?: (source: string) => unknown }
  if (rawJSON === undefined || !/\d{16}/.test(text)) return JSON.parse(text)
  return JSON.parse(text, (_key, value, context?: { source: string }) =>
    typeof value === 'number' && Math.abs(value) > Number.MAX_SAFE_INTEGER ? rawJSON(context!.source) : value,
  )
}

const getExactly = async <T>(path: string, query: Query, signal?: AbortSignal): Promise<T> =>
  parseExactly(await (await send('GET', path, { query, signal })).text())

const decodedOf = ({ decoded }: DecodedJson): Decoded | undefined =>
  decoded && { schemaId: decoded.schemaId, json: JSON.stringify(decoded.value) }

interface Line extends DecodedJson {
  readonly base64?: string
  readonly bytes: number
  readonly pointer: string
  readonly arrivedAt?: string
  readonly position?: string
  /** A failure is `{ error: PROBLEM }` in NDJSON, and the bare problem in server-sent events. */
  readonly error?: Line
  readonly status?: number
  readonly code: string
  readonly detail: string
}

/** Yields the complete lines of each chunk. */
async function* linesOf(response: Response): AsyncGenerator<string[]> {
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader()
  try {
    for (let rest = ''; ; ) {
      const { value } = await reader.read().catch(() => {
        throw new ApiError(0, 'away', 'The connection was lost.')
      })
      if (value === undefined) return
      const lines = value.split('\n')
      lines[0] = rest + lines[0]
      rest = lines.pop()!
      for (let at = 0; at < lines.length; at += 500) yield lines.slice(at, at + 500)
    }
  } finally {
    reader.cancel().catch(() => undefined)
  }
}

const segmentOf = (pointer: string) => /([^/]*):[^:]*$/.exec(pointer)?.[1] ?? ''

export function eventSource(stream: string): Source {
  /** Returns how many events the response had, and whether it said that it is complete. */
  async function* read(cursor: { from?: string }, query: Query, signal: AbortSignal, follows = false) {
    const response = await send('GET', `streams/${stream}/events`, {
      query: { ...query, from: cursor.from, details: true },
      headers: follows ? { Accept: 'text/event-stream' } : {},
      signal,
    })
    cursor.from = response.headers.get('millrace-position')!
    let [count, isEnded] = [0, false]
    const items: Item[] = []
    for await (const lines of linesOf(response)) {
      for (const text of lines) {
        isEnded ||= text === 'event: end'
        if (!/^(data: )?\{"/.test(text)) continue
        const line = parseExactly<Line>(text.slice(text.indexOf('{')))
        const { base64, bytes: size, pointer: id, arrivedAt, position, error = line } = line
        if (base64 === undefined)
          throw new ApiError(error.code === 'closed' ? 0 : error.status!, error.code, error.detail)
        const ack = position === undefined ? undefined : () => void (cursor.from = position)
        const timeMs = arrivedAt === undefined ? undefined : Date.parse(arrivedAt)
        items.push({
          id,
          place: segmentOf(id),
          timeMs,
          size,
          bytes: fromBase64(base64),
          decoded: decodedOf(line),
          ack,
        })
        count++
      }
      const complete = items.splice(0, items.findLastIndex(({ ack }) => ack) + 1)
      if (complete.length > 0) yield complete
    }
    return { count, isEnded }
  }

  return {
    tail(isWhole) {
      const cursor: { from?: string } = {}
      const [shape, limit] = [shapeOf(isWhole), tailRate(isWhole)]
      return async function* (signal) {
        if (cursor.from === undefined) yield* read(cursor, { ...shape, last: PAGE }, signal)
        yield []
        for (;;) {
          const startMs = performance.now()
          const { count, isEnded } = yield* read(cursor, { ...shape, limit }, signal, true)
          if (!isEnded) throw new ApiError(0, 'away', 'The connection was lost.')
          if (count < limit) return
          const leftMs = startMs + 1000 - performance.now()
          if (leftMs <= 0) continue
          // The server then neither reads nor sends more than a person could look at.
          cursor.from = 'tail'
          yield 'skipped'
          await sleep(leftMs)
        }
      }
    },

    history(from, isWhole) {
      const cursor = { from }
      return async function* (signal) {
        const limit = isWhole ? undefined : PAGE + 1
        while ((yield* read(cursor, { ...shapeOf(isWhole), limit }, signal)).count === limit);
      }
    },

    async whole(id, signal) {
      const event = await getExactly<Line>(`streams/${stream}/event`, { pointer: id, decode: true }, signal)
      const bytes = fromBase64(event.base64!)
      return { id, place: segmentOf(id), size: bytes.length, bytes, decoded: decodedOf(event) }
    },
  }
}

interface Records {
  readonly records: readonly (DecodedJson & {
    readonly offset: number
    readonly timestamp: number
    readonly key: string | null
    readonly value: string | null
    readonly bytes?: number
    readonly headers: readonly { readonly key: string; readonly value: string | null }[]
  })[]
  readonly next: number
  readonly stable: number
}

/** Browsers open six connections to a server, and other parts of the page need some. */
const PARTITIONS_AT_ONCE = 4
const PARTITIONS_PER_SECOND = 16

/** `path` is `scope/topic`. */
export function recordSource(stream: string, path: string, partitions: readonly number[]): Source {
  const shareOf = (count: number) => Math.ceil(count / Math.min(partitions.length, PARTITIONS_PER_SECOND))
  const orNull = (base64: string | null) => (base64 === null ? null : fromBase64(base64))

  async function read(partition: number, query: Query, signal?: AbortSignal, onAck?: (next: number) => void) {
    const page = await getExactly<Records>(`topics/${path}/partitions/${partition}/records`, query, signal)
    const items = page.records.map(
      ({ offset, timestamp, key, value, bytes: size, headers, ...rest }): Item => {
        const bytes = fromBase64(value ?? '')
        return {
          id: `${partition}:${offset}`,
          place: String(partition),
          timeMs:
            Number.isSafeInteger(timestamp) && timestamp >= 0 && timestamp < 8e15 ? timestamp : undefined,
          size: size ?? bytes.length,
          bytes,
          decoded: decodedOf(rest),
          record: {
            offset,
            key: orNull(key),
            headers: headers.map((one) => ({ key: one.key, value: orNull(one.value) })),
            isTombstone: value === null,
          },
          ack: () => onAck?.(offset + 1),
        }
      },
    )
    return { ...page, partition, items }
  }

  return {
    tail(isWhole) {
      const next = new Map<number, number>()
      return async function* (signal) {
        const limit = shareOf(tailRate(isWhole))
        for (; ; await sleep(1000)) {
          const { topic } = await call<{ topic?: TopicInfo }>('GET', `streams/${stream}/topic`, { signal })
          const behind = (topic?.partitions ?? [])
            .filter(({ partition }) => partitions.includes(partition))
            .map((one) => ({ ...one, from: Math.max(one.start, next.get(one.partition) ?? 0) }))
            .filter(({ from, stable }) => from < stable)
            .toSorted((one, other) => other.stable - other.from - (one.stable - one.from))
          const items: Item[] = []
          const reached = new Map<number, number>()
          let skips = false
          for (const { partition, from, stable } of behind.slice(0, PARTITIONS_PER_SECOND)) {
            skips ||= next.has(partition) && stable - from > limit
            const query = { ...shapeOf(isWhole), from: Math.max(from, stable - limit), limit }
            const page = await read(partition, query, signal)
            reached.set(partition, page.next)
            items.push(...page.items)
          }
          for (const [partition, offset] of reached) next.set(partition, offset)
          yield items
          if (skips) yield 'skipped'
        }
      }
    },

    history(from, isWhole) {
      const next = new Map<number, number>()
      const open = new Set(partitions)
      const limit = isWhole ? 500 : Math.ceil(PAGE / Math.min(partitions.length, PARTITIONS_AT_ONCE))
      return async function* (signal) {
        while (open.size > 0) {
          const pages = await Promise.all(
            [...open].slice(0, PARTITIONS_AT_ONCE).map((partition) => {
              const query = { ...shapeOf(isWhole), from: next.get(partition) ?? from, limit }
              return read(partition, query, signal, (offset) => next.set(partition, offset))
            }),
          )
          for (const page of pages) {
            yield page.items
            next.set(page.partition, page.next)
            // It goes to the end of the queue, so that all partitions take turns.
            open.delete(page.partition)
            if (page.next < page.stable) open.add(page.partition)
          }
        }
      }
    },

    async whole(id, signal) {
      const [partition, from] = id.split(':').map(Number)
      const [item] = (await read(partition!, { ...shapeOf(true), from, limit: 1 }, signal)).items
      if (item?.id === id) return item
      throw new ApiError(404, 'not-found', `The topic has no record at ${id}.`)
    },
  }
}
