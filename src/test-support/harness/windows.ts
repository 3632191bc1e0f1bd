/** A small application on `group.windows()`, for tests. */
import { contextOf, type Store } from '../../client/store.ts'
import type { Stream } from '../../client/stream.ts'
import type { Group } from '../../client/group-handle.ts'
import type { AnyWindowsOptions } from '../../client/windows/types.ts'
import type { World } from '../../testing/sim/world.ts'
import { valuesOf } from './values.ts'

export const MINUTE = 60_000
/** The segment of the default table. */
export const TABLE = 'iot/windows_kvtable/0.#epoch.0'

export interface Reading {
  readonly device: string
  /** Milliseconds since the Unix epoch. */
  readonly at: number | null
}

export interface Total {
  readonly device: string
  readonly start: number
  readonly count: number
}

export const READINGS = {
  key: ({ device }: Reading): string => device,
  time: ({ at }: Reading): Date => new Date(at ?? Number.NaN),
}

type Options = AnyWindowsOptions<Reading, number>
export type Overrides = { readonly [Name in keyof Options]?: Options[Name] }

/** Counts readings by device and minute, with 10 s of grace, into `iot/totals` and `iot/uncounted`. */
export function countReadings(
  store: Store,
  overrides: Overrides = {},
  group?: Group<Reading>,
): Promise<void> {
  const totals = store.stream<Total>('iot/totals')
  const uncounted = store.stream<string>('iot/uncounted')
  const options: Overrides = {
    sizeMs: MINUTE,
    graceMs: 10_000,
    initial: 0,
    add: (count) => count + 1,
    onClose: ({ key, start, value }, step) =>
      step.write(totals, { device: key, start: +start, count: value }),
    onUncounted: ({ value }, step, reason) => step.write(uncounted, `${value.device} ${reason}`),
    ...overrides,
  }
  return (group ?? store.stream<Reading>('iot/readings', READINGS).group('count')).windows(options as Options)
}

/** Leaves the group `iot/count` with the watermark 2020-03-01T12:01:00Z, and two `future` events. A seal needs no wait, so this suits real time. */
export async function countSealed(store: Store): Promise<void> {
  const readings = store.stream<Reading>('iot/readings', READINGS)
  await readings.write({ device: 'a', at: Date.parse('2020-03-01T12:00:10Z') })
  await readings.writeAll(['b', 'c'].map((device) => ({ device, at: Date.parse('2200-01-01T00:00:00Z') })))
  await readings.seal()
  await countReadings(store)
}

/** Runs `countReadings` until the result is called. */
export function startCounting(
  store: Store,
  overrides: Overrides = {},
  group?: Group<Reading>,
): () => Promise<void> {
  const stopping = new AbortController()
  const running = countReadings(store, { ...overrides, signal: stopping.signal }, group)
  return () => {
    stopping.abort()
    return running
  }
}

/** The closed windows in their order, as `device minute count`. Minutes count from `startMs`. */
export async function totalsOf(store: Store, startMs: number): Promise<string[]> {
  const totals = await valuesOf(store.stream<Total>('iot/totals').read({ until: 'tail' }))
  return totals.map(({ device, start, count }) => `${device} ${(start - startMs) / MINUTE} ${count}`)
}

export function uncountedOf(store: Store): Promise<string[]> {
  return valuesOf(store.stream<string>('iot/uncounted').read({ until: 'tail' }))
}

export interface App {
  readonly world: World
  readonly store: Store
  readonly startMs: number
  readonly readings: Stream<Reading>
  readonly group: Group<Reading>
  goTo(seconds: number): Promise<void>
  reading(device: string, seconds: number): Reading
  write(device: string, seconds: number): Promise<void>
  /** Counts up to the tail. */
  count(overrides?: Overrides): Promise<void>
  totals(): Promise<string[]>
  uncounted(): Promise<string[]>
  /** How many the default table has. */
  entries(): Promise<number>
}

/** Times are in seconds from the start of a minute, at which the scenario begins. */
export async function appOf(world: World, store: Store): Promise<App> {
  const { clock } = contextOf(store).host
  const startMs = Math.ceil(clock.now() / MINUTE) * MINUTE
  const goTo = (seconds: number): Promise<void> =>
    world.sleep(Math.max(0, startMs + 1000 * seconds - clock.now()))
  const readings = store.stream<Reading>('iot/readings', READINGS)
  const reading = (device: string, seconds: number): Reading => ({ device, at: startMs + 1000 * seconds })
  for (const name of ['iot/totals', 'iot/uncounted']) await store.stream(name).create()
  await goTo(0)
  return {
    world,
    store,
    startMs,
    readings,
    group: readings.group('count'),
    goTo,
    reading,
    write: (device: string, seconds: number) => readings.write(reading(device, seconds)),
    count: (overrides?: Overrides) => countReadings(store, { until: 'tail', ...overrides }),
    totals: () => totalsOf(store, startMs),
    uncounted: () => uncountedOf(store),
    entries: async () =>
      (await contextOf(store).segments.listTable(TABLE, { count: 100_000 })).entries.length,
  }
}
