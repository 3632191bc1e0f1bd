/** The store and its streams. MILLRACE_SERVER names a server. Another GROUP computes the totals again, into its own streams. */
import { connect, open } from 'millrace'
import type { Flight } from './flights.ts'

interface Sums {
  readonly state: string
  readonly flights: number
  /** The sum of their delays. */
  readonly minutes: number
}
export type Total = Sums & { readonly airport: string; readonly hour: string }
export type Day = Sums & { readonly start: string }

const { MILLRACE_SERVER, GROUP = 'hourly', FROM, TO } = process.env
export const group = GROUP
/** With FROM and TO, the workers total only that period, whatever the order of its flights, and then end. */
export const period = FROM && TO ? { start: new Date(FROM), end: new Date(TO) } : undefined
export const store = await (MILLRACE_SERVER === undefined ? open('./example-data') : connect(MILLRACE_SERVER))

/** The state of each airport. */
export const states = store.table<string>('flights/states')
export const departures = store.stream<Flight>('flights/departures', {
  key: (flight) => flight.origin,
  time: (flight) => new Date(flight.date),
  // A target this low makes the stream split each morning.
  create: { scaling: { eventsPerSecond: 40 } },
})
// The later streams need no `time`: a step's output has the time of its input, or the start of its window.
export const enriched = store.stream<Flight & { readonly state: string }>('flights/enriched', {
  key: (flight) => flight.state,
  create: { scaling: { segments: 4 } },
})
export const totals = store.stream<Total>(`flights/${group}`, {
  key: (total) => total.airport,
  create: { scaling: { segments: 2 } },
})
export const days = store.stream<Day>(`flights/${group}-days`, { key: (day) => day.state, create: {} })
export const uncounted = store.stream<Flight | Total>(`flights/${group}-uncounted`, { create: {} })
