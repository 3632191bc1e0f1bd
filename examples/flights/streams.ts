/** The store and its streams. MILLRACE_SERVER names a server. Another GROUP computes the totals again, into its own streams. */
import { connect, open } from 'millrace'
import type { Flight } from './flights.ts'

export interface Total {
  readonly airport: string
  readonly hour: string
  readonly flights: number
  /** The sum of their delays. */
  readonly minutes: number
}

const { MILLRACE_SERVER, GROUP = 'hourly' } = process.env
export const group = GROUP
export const store = await (MILLRACE_SERVER === undefined ? open('./example-data') : connect(MILLRACE_SERVER))

export const departures = store.stream<Flight>('flights/departures', {
  key: (flight) => flight.origin,
  time: (flight) => new Date(flight.date),
  // A target this low makes the stream split each morning.
  create: { scaling: { eventsPerSecond: 40 } },
})
export const totals = store.stream<Total>(`flights/${group}`, { key: (total) => total.airport, create: {} })
export const uncounted = store.stream<Flight>(`flights/${group}-uncounted`, { create: {} })
