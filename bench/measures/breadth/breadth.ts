/** Measures the CPU time of an event in each feature, through each interface, beside a floor. */
import { join } from 'node:path'
import { connect, open, type Store } from 'millrace'
import { temporaryDirectory } from '../../../interop/servers/directories.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { FLOORS } from './floors.ts'
import { HTTP_ROWS } from './http.ts'
import { LIBRARY_ROWS } from './library.ts'
import { type Film, filmsOf, type Row } from './row.ts'

const EVENT_BYTES = [400, 2000]
const COUNTS = [10_000, 100_000]

interface Interface {
  readonly prefix: string
  readonly rows: readonly Row[]
  readonly store: Store
  /** Of the processes that count. */
  cpuSeconds(): number
}

/** Microseconds for an event, or a ratio of those, by the figure's name. */
type Figures = Map<string, { readonly unit: string; readonly value: number }>

export async function measureBreadth(results: Results, { pairs, full }: Options): Promise<void> {
  const add = results.figuresOf('breadth')
  for (const bytes of EVENT_BYTES)
    for (const count of COUNTS) {
      const films = filmsOf(full ? 'final' : 'tuning', count, bytes)
      const runs: Figures[] = []
      for (let pair = 0; pair < pairs; pair++) runs.push(await measureAll(films))
      for (const [name, { unit }] of runs[0]!)
        add(
          `${name}; ${count} events of ${bytes} B`,
          unit,
          runs.map((figures) => figures.get(name)!.value),
        )
    }
}

async function measureAll(films: readonly Film[]): Promise<Figures> {
  using directory = temporaryDirectory('breadth')
  await using server = await MillraceServer.start()
  await using embedded = await open(join(directory.path, 'store'))
  await using connected = await connect(server.uri)
  const ofServer = (): number => server.usage().cpuSeconds
  const interfaces: readonly Interface[] = [
    { prefix: '', rows: FLOORS, store: embedded, cpuSeconds: ownSeconds },
    { prefix: 'open(): ', rows: LIBRARY_ROWS, store: embedded, cpuSeconds: ownSeconds },
    {
      prefix: 'connect(): ',
      rows: LIBRARY_ROWS,
      store: connected,
      cpuSeconds: () => ownSeconds() + ofServer(),
    },
    { prefix: 'HTTP: ', rows: HTTP_ROWS, store: connected, cpuSeconds: ofServer },
  ]
  const place = { directory: directory.path, api: `${server.http}/api` }
  const figures: Figures = new Map()
  let names = 0
  for (const one of interfaces)
    for (const row of one.rows) {
      const timed = async (count: number): Promise<number> => {
        const work = await row.prepare({
          ...place,
          store: one.store,
          name: `films/row-${names++}`,
          films: films.slice(0, count),
        })
        const startSeconds = one.cpuSeconds()
        await work()
        return (1e6 * (one.cpuSeconds() - startSeconds)) / count
      }
      const share = row.share ?? 1
      await timed(share * COUNTS[0]!)
      const value = await timed(share * films.length)
      figures.set(one.prefix + row.name, { unit: 'µs', value })
      if (row.against === undefined) continue
      const floor = figures.get(one.prefix + row.against) ?? figures.get(row.against)!
      figures.set(`${one.prefix}${row.name}, to ${row.against}`, { unit: '', value: value / floor.value })
    }
  return figures
}

function ownSeconds(): number {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1e6
}
