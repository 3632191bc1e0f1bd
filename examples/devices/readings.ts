/** The input of both recipes in docs/guide/event-time-recipes.md. */
import type { Store, Stream } from 'millrace'

export interface Reading {
  readonly device: string
  /** Such as 2026-03-01T12:00:10Z */
  readonly at: string
  readonly watts: number
}

export function readingsIn(store: Store): Stream<Reading> {
  return store.stream<Reading>('iot/readings', { key: (r) => r.device, time: (r) => new Date(r.at) })
}
