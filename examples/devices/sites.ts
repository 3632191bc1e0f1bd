/** Totals readings by the site of their device, which a table has. */
import type { Store, Table } from 'millrace'
import { readingsIn } from './readings.ts'

const CACHE_MS = 60_000
const CACHE_KEYS_MAX = 10_000

export function cachedLookUp(table: Table<string>): (key: string) => Promise<string | undefined> {
  const cache = new Map<string, string | undefined>()
  let expiresAt = 0
  return async (key) => {
    if (Date.now() >= expiresAt || cache.size >= CACHE_KEYS_MAX) {
      cache.clear()
      expiresAt = Date.now() + CACHE_MS
    }
    if (cache.has(key)) return cache.get(key)
    const entry = await table.get(key)
    cache.set(key, entry?.value)
    return entry?.value
  }
}

export function totalBySite(store: Store, signal: AbortSignal): Promise<void> {
  const siteOf = cachedLookUp(store.table<string>('iot/sites'))
  const totals = store.stream<{ site: string; watts: number }>('iot/per-site', { create: {} })
  const uncounted = store.stream<string>('iot/uncounted', { create: {} })
  const group = readingsIn(store).group('per-site')
  return group.windows({
    sizeMs: 60_000,
    graceMs: 10_000,
    key: async ({ value }) => (await siteOf(value.device)) ?? 'unknown',
    initial: 0,
    add: (watts, { value }) => watts + value.watts,
    onClose: ({ key, value }, step) => step.write(totals, { site: key, watts: value }),
    onUncounted: ({ pointer }, step, reason) => step.write(uncounted, `${reason} ${pointer}`),
    signal,
  })
}
