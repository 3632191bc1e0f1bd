/**
 * Remembers in a table which streams have a retention policy, so that nobody has to look through all streams for them. That
 * is in two containers each, since one may be damaged.
 */
import type { Random } from '../../base/host.ts'
import { isSegmentError, type SegmentCalls } from '../../client/wire/segment-calls.ts'
import { parseScopedName, scopedName, type StreamName } from '../../protocol/names.ts'
import { plainCodec } from '../records/codec.ts'
import { Records } from '../records/records.ts'
import { inTwoHealthyTables, unlessCorrupt, withFallbacks } from '../records/fallback-tables.ts'

/** A stream whose policy is obeyed from this time on; undefined: at once. */
export interface RetainedStream extends StreamName {
  readonly fromMs?: number | undefined
}

export interface RetainedStreams {
  /** Replaces what was known of the stream. */
  add(stream: RetainedStream): Promise<void>
  remove(name: StreamName): Promise<void>
  /** Pages in no order. A stream can be listed twice. */
  list(): AsyncIterable<readonly RetainedStream[]>
  /** Whether a process has looked through all streams for policies that an earlier version has stored. */
  isComplete(): Promise<boolean>
  markComplete(atMs: number): Promise<void>
}

export const RETAINED_STREAMS_TABLES: readonly string[] = withFallbacks('_system/_tables/retained-streams')
export const RETENTION_TIME_TABLES: readonly string[] = withFallbacks('_system/_tables/retention-time')

const TIME_KEY = 'time'

/** Enough for some hundred names. */
const CACHE_BYTES_MAX = 100_000

/** Earlier versions take it for the last time that they know. */
interface Completed {
  readonly knownMs: number
}

export function retainedStreams(stored: {
  segments: SegmentCalls
  random: Random
  containers: number
}): RetainedStreams {
  const cacheBytesMax = CACHE_BYTES_MAX
  const streams = new Records(stored, {
    codec: plainCodec<Pick<RetainedStream, 'fromMs'>>('retained stream'),
    cacheBytesMax,
  })
  const times = new Records(stored, { codec: plainCodec<Completed>('retention time'), cacheBytesMax })

  return {
    add: ({ scope, stream, fromMs }) =>
      inTwoHealthyTables(RETAINED_STREAMS_TABLES, stored.containers, (table) =>
        streams.update({ table, key: scopedName(scope, stream) }, (known) =>
          known !== undefined && known.fromMs === fromMs ? known : { fromMs },
        ),
      ),
    async remove({ scope, stream }) {
      for (const table of RETAINED_STREAMS_TABLES)
        await unlessCorrupt(streams.drop({ table, key: scopedName(scope, stream) }))
    },
    async *list() {
      for (const table of RETAINED_STREAMS_TABLES)
        try {
          for await (const page of streams.list(table, ''))
            yield page.map(({ key, record: { fromMs } }) => {
              const { scope, name } = parseScopedName(key)
              return { scope, stream: name, fromMs }
            })
        } catch (error) {
          if (!isSegmentError(error, 'data-loss')) throw error
        }
    },
    async isComplete() {
      for (const table of RETENTION_TIME_TABLES)
        if ((await unlessCorrupt(times.get({ table, key: TIME_KEY }))) !== undefined) return true
      return false
    },
    markComplete: (knownMs) =>
      inTwoHealthyTables(RETENTION_TIME_TABLES, stored.containers, (table) =>
        times.update({ table, key: TIME_KEY }, () => ({ knownMs })),
      ),
  }
}
