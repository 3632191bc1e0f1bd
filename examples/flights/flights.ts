/** Real flights in the United States in 2001, from the Bureau of Transportation Statistics, and airports from the FAA. */
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { asyncBufferFromFile, parquetReadObjects } from 'hyparquet'
import { compressors } from 'hyparquet-compressors'

export interface Flight {
  /** The file has no time zones, so its times are taken as UTC. */
  readonly date: string
  readonly origin: string
  readonly destination: string
  /** In minutes. It is negative for an early flight. */
  readonly delay: number
}

/** It has three million flights, sorted by date. */
export const FILE = fileURLToPath(new URL('../data/flights-3m.parquet', import.meta.resolve('vega-datasets')))
export const AIRPORTS = fileURLToPath(new URL('../data/airports.csv', import.meta.resolve('vega-datasets')))
/** January 2 at 5:00, just before the morning's traffic. */
export const FIRST_ROW = 14_953

export async function loadFlights(count: number, rowStart = FIRST_ROW): Promise<Flight[]> {
  const file = await asyncBufferFromFile(FILE)
  const rows = await parquetReadObjects({ file, compressors, rowStart, rowEnd: rowStart + count })
  return rows.map(({ date, origin, destination, delay }) => ({
    date: date.toISOString(),
    origin,
    destination,
    delay: Number(delay),
  }))
}

export function loadStates(): (readonly [airport: string, state: string])[] {
  const lines = readFileSync(AIRPORTS, 'utf8').trim().split('\n').slice(1)
  // A name may contain commas, so the state is counted from the end.
  return lines.map((line) => line.split(',')).map((fields) => [fields[0], fields.at(-4)!])
}

/** Yields the flights of each minute when it is due, on a clock that runs `speed` times as fast. */
export async function* replay(flights: readonly Flight[], speed: number): AsyncGenerator<Flight[]> {
  const startMs = performance.now()
  for (const [date, minute] of Map.groupBy(flights, (flight) => flight.date)) {
    const dueMs = startMs + (Date.parse(date) - Date.parse(flights[0].date)) / speed
    await sleep(Math.max(0, dueMs - performance.now()))
    yield minute
  }
}
