/**
 * An index of the streams that have a retention policy, which avoids scanning all streams. Each entry is stored in two
 * containers, so that it survives the corruption of one.
 */
import type { Random } from '../../base/host.ts'
import { isSegmentError, type SegmentCalls } from '../../client/wire/segment-calls.ts'
import { parseScopedName, scopedName, type StreamName } from '../../protocol/names.ts'
import { plainCodec } from '../records/codec.ts'
import { Records } from '../records/records.ts'
import { inTwoHealthyTables, unlessCorrupt, withFallbacks } from '../records/fallback-tables.ts'

/** A stream whose policy is enforced from `fromMs` on, or immediately if that is undefined. */
export interface RetainedStream extends StreamName {
  readonly fromMs?: number | undefined
}

export interface RetainedStreams {
  /** Replaces any existing entry for the stream. */
  add(stream: RetainedStream): Promise<void>
  remove(name: StreamName): Promise<void>
  /** Pages in no order. A stream can be listed twice. */
  list(): AsyncIterable<readonly RetainedStream[]>
  /** Whether all streams have been scanned for policies stored by an earlier version. */
  isComplete(): Promise<boolean>
  markComplete(atMs: number): Promise<void>
}

export const RETAINED_STREAMS_TABLES: readonly string[] = withFallbacks('_system/_tables/retained-streams')
export const RETENTION_TIME_TABLES: readonly string[] = withFallbacks('_system/_tables/retention-time')

const TIME_KEY = 'time'

/** Enough for a few hundred names. */
const CACHE_BYTES_MAX = 100_000

/** Earlier versions read `knownMs` as the last known store time. */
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
