/** Watches a range of keys. It polls the table's length, and lists the range again when that has changed. */
import { pause, sleep } from '../../base/concurrency/waiting.ts'
import type { Long } from '../../protocol/wire/commands.ts'
import { tableNotFound } from '../errors.ts'
import type { StoreContext } from '../store-context.ts'
import type { TableEntry } from '../wire/segment-calls.ts'
import type { KeyBounds, TableSegment } from './table-segment.ts'

const POLL_MS = 1000
/** A pause after each listing, so that a large range of a busy table does not occupy the server. */
const REST_MS_PER_KEY = 0.05

/** Yields each entry, then each entry that has changed. `entry` is undefined for a deleted one. */
export async function* watchTable(
  { host, tableWatchers }: StoreContext,
  segment: TableSegment,
  bounds: KeyBounds,
  signal: AbortSignal,
): AsyncGenerator<{ key: string; entry: TableEntry | undefined }> {
  let changed = new AbortController()
  const wake = (): void => changed.abort()
  const watcher = { segment: segment.name, wake }
  tableWatchers.add(watcher)
  signal.addEventListener('abort', wake)
  let versions = new Map<string, Long>()
  let listed: { readonly id: Long; readonly length: number | undefined } | undefined
  try {
    for (;;) {
      signal.throwIfAborted()
      changed = new AbortController()
      const id = await segment.id({ signal })
      if (listed !== undefined && id !== listed.id) throw tableNotFound(segment.table)
      const length = id === undefined ? undefined : await segment.length({ signal })
      if (id !== undefined && length !== listed?.length) {
        listed = { id, length }
        const unseen = versions
        versions = new Map()
        for await (const entry of segment.list(id, bounds, { signal })) {
          const key = entry.key.toString()
          versions.set(key, entry.version)
          if (unseen.get(key) !== entry.version) yield { key, entry }
          unseen.delete(key)
        }
        for (const key of unseen.keys()) yield { key, entry: undefined }
        await sleep(host.clock, versions.size * REST_MS_PER_KEY, signal)
      }
      await pause(host.clock, POLL_MS, changed.signal)
    }
  } finally {
    tableWatchers.delete(watcher)
    signal.removeEventListener('abort', wake)
  }
}
