/** Installs examples/flights, starts its programs, and compares their totals with those that DuckDB computes from the files. */
import { deepStrictEqual, ok } from 'node:assert/strict'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import type { Store } from '../../src/index.ts'
import { Child, endOnSignals } from '../../scripts/harness/child.ts'
import { installCached } from '../../scripts/package/commands.ts'
import { installRecipe } from './install.ts'

export interface Flight {
  readonly date: string
  readonly origin: string
  readonly destination: string
  readonly delay: number
}

/** Some rows of the file. */
export interface Rows {
  readonly first: number
  readonly count: number
}

interface Sums {
  /** The key and the start. */
  readonly window: string
  readonly flights: number
  readonly minutes: number
}

type Total = Omit<Sums, 'window'> & { readonly airport: string; readonly hour: string }
type Day = Omit<Sums, 'window'> & { readonly state: string; readonly start: string }

/** The example's flights.ts. */
interface Data {
  readonly FILE: string
  readonly AIRPORTS: string
  readonly FIRST_ROW: number
  loadFlights(count: number, first?: number): Promise<Flight[]>
  loadStates(): (readonly [airport: string, state: string])[]
  replay(flights: readonly Flight[], speed: number): AsyncIterable<Flight[]>
}

/** The part of `@duckdb/node-api` that is used here. */
interface DuckDb {
  readonly DuckDBConnection: {
    create(): Promise<{
      runAndReadAll(sql: string): Promise<{ getRowObjectsJson(): unknown[] }>
      closeSync(): void
    }>
  }
}

export const DEPARTURES = 'flights/departures'
const DIFFERENCES_SHOWN = 10

endOnSignals()
export const folder: string = await installRecipe('flights')
export const data = (await import(join(folder, 'flights.ts'))) as Data
const duckDb = installCached('duckdb', { '@duckdb/node-api': '2.0.0-r.1' }, ['--ignore-scripts'])
const FLIGHTS = `read_parquet('${data.FILE}', file_row_number = true)`

export function start(args: readonly string[], env: Readonly<Record<string, string>> = {}): Child {
  return new Child({ name: args[0]!, command: process.execPath, args, cwd: folder, env })
}

/** As the example's main.ts does. */
export async function fillStates(store: Store): Promise<void> {
  const states = store.table<string>('flights/states')
  await Promise.all(data.loadStates().map(([airport, state]) => states.put(airport, state)))
}

/** Writes at the pace of the replay, until `stop` aborts. What becomes due during a write goes into the next one. Resolves with the count. */
export async function writePaced(
  flights: readonly Flight[],
  speed: number,
  write: (flights: Flight[]) => Promise<unknown>,
  stop?: AbortSignal,
): Promise<number> {
  const due: Flight[] = []
  let count = 0
  let writing: Promise<unknown> = Promise.resolve()
  for await (const minute of data.replay(flights, speed)) {
    if (stop?.aborted) break
    due.push(...minute)
    count += minute.length
    writing = writing.then(() => (due.length > 0 ? write(due.splice(0)) : undefined))
    writing.catch(() => undefined)
  }
  await writing
  return count
}

/** The rows with a time from `from` up to, but not including, `to`. The file is sorted by time. */
export async function rowsBetween(from: string, to: string): Promise<Rows> {
  const [rows] = await query<Rows>(`
    SELECT min(file_row_number)::INTEGER AS first, count(*)::INTEGER AS count
    FROM ${FLIGHTS} WHERE date >= '${from}'::TIMESTAMP AND date < '${to}'::TIMESTAMP`)
  return rows!
}

/** Checks that each flight is in one hourly total of the group, or uncounted. Resolves with the uncounted ones. */
export async function checkHours(store: Store, group: string, rows: Rows): Promise<Flight[]> {
  const totals = await valuesOf<Total>(store, `flights/${group}`)
  const uncounted = await valuesOf<Flight | Total>(store, `flights/${group}-uncounted`)
  const flights = uncounted.filter((one) => 'origin' in one)
  console.log(`${group}: ${rows.count} flights in ${totals.length} hours, ${uncounted.length} uncounted`)
  checkOrder(totals.map(({ airport, hour }) => [airport, hour]))
  const singles = flights.map(({ origin, date, delay }) => ({
    window: `${origin} ${date.slice(0, 13)}:00:00.000Z`,
    flights: 1,
    minutes: delay,
  }))
  const ours = totals.map((total) => ({ ...total, window: `${total.airport} ${total.hour}` }))
  checkSums([...ours, ...singles], await sumsOfDuckDb('origin', `date_trunc('hour', date)`, rows))
  return flights
}

/** Checks that the group's daily totals have all flights. */
export async function checkDays(store: Store, group: string, rows: Rows): Promise<void> {
  const days = await valuesOf<Day>(store, `flights/${group}-days`)
  const uncounted = await valuesOf<Flight | Total>(store, `flights/${group}-uncounted`)
  console.log(`${group}: ${rows.count} flights in ${days.length} days, ${uncounted.length} uncounted`)
  deepStrictEqual(uncounted.slice(0, DIFFERENCES_SHOWN), [])
  checkOrder(days.map((day) => [day.state, day.start]))
  const local = `timezone('America/New_York', timezone('UTC', date))`
  const midnight = `timezone('UTC', timezone('America/New_York', date_trunc('day', ${local})))`
  const ours = days.map((day) => ({ ...day, window: `${day.state} ${day.start}` }))
  checkSums(ours, await sumsOfDuckDb('state', midnight, rows))
}

async function query<R>(sql: string): Promise<R[]> {
  const { DuckDBConnection } = createRequire(join(duckDb, 'package.json'))('@duckdb/node-api') as DuckDb
  const connection = await DuckDBConnection.create()
  const result = await connection.runAndReadAll(sql)
  connection.closeSync()
  return result.getRowObjectsJson() as R[]
}

/** The key and the window's start are expressions of SQL. */
function sumsOfDuckDb(key: string, windowStart: string, { first, count }: Rows): Promise<Sums[]> {
  return query<Sums>(`
    SELECT ${key} || strftime(${windowStart}, ' %Y-%m-%dT%H:%M:%S.000Z') AS "window",
      count(*)::INTEGER AS flights, sum(delay)::INTEGER AS minutes
    FROM ${FLIGHTS} LEFT JOIN read_csv('${data.AIRPORTS}') ON iata = origin
    WHERE file_row_number >= ${first} AND file_row_number < ${first + count}
    GROUP BY ALL`)
}

export function valuesOf<T>(store: Store, name: string): Promise<T[]> {
  const stream = store.stream<T>(name, { create: {} })
  return Array.fromAsync(stream.read({ until: 'tail' }), ({ value }) => value)
}

function checkOrder(windows: readonly (readonly [key: string, start: string])[]): void {
  for (const [key, own] of Map.groupBy(windows, ([one]) => one)) {
    const starts = own.map(([, one]) => one)
    deepStrictEqual(starts, [...new Set(starts)].sort(), `The windows of ${key} must close once, in order`)
  }
}

function checkSums(ours: readonly Sums[], expected: readonly Sums[]): void {
  ok(expected.length > 0, 'DuckDB must have found flights')
  const [got, wanted] = [byWindow(ours), byWindow(expected)]
  const differences = [...new Set([...got.keys(), ...wanted.keys()])]
    .map((window) => ({ window, ours: got.get(window)?.join(), duckDb: wanted.get(window)?.join() }))
    .filter((one) => one.ours !== one.duckDb)
  const shown = JSON.stringify(differences.slice(0, DIFFERENCES_SHOWN))
  ok(
    differences.length === 0,
    `${differences.length} of ${wanted.size} totals differ from DuckDB's: ${shown}`,
  )
}

function byWindow(all: readonly Sums[]): Map<string, readonly [flights: number, minutes: number]> {
  const sums = new Map<string, readonly [number, number]>()
  for (const { window, flights, minutes } of all) {
    const [flightsBefore, minutesBefore] = sums.get(window) ?? [0, 0]
    sums.set(window, [flightsBefore + flights, minutesBefore + minutes])
  }
  return sums
}
