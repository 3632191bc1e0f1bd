/** Measures the CPU time of an event in each feature, through each interface, beside a floor. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { connect, open, type Store } from 'millrace'
import { startGateway } from '../../../interop/gateway/peers.ts'
import { temporaryDirectory } from '../../../interop/servers/directories.ts'
import { usageOf } from '../../../interop/servers/process-usage.ts'
import type { Options } from '../../options.ts'
import { buildPackage, ownProgram } from '../../program.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { COMMAND_ROWS } from './command.ts'
import { FLOORS } from './floors.ts'
import { GATEWAY_ROWS } from './gateway.ts'
import { EMPTY_ROUTE, HTTP_ROWS } from './http.ts'
import { LIBRARY_ROWS } from './library.ts'
import { type Film, filmsOf, type Row } from './row.ts'

const EVENT_BYTES = [400, 2000]
const COUNTS = [10_000, 100_000]
const FIRST_WARM_UPS = 8
const READY_MS_MAX = 60_000
const TICKS_PER_SECOND = 100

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
  await using empty = ownProgram('servers/empty-route.ts', [])
  const emptyRoute = String((await empty.event('ready', READY_MS_MAX))['http'])
  const command = join(await buildPackage(), 'bin/millrace.js')
  const ports = ['--nfs-port', '0', '--webhdfs-port', '0']
  const { child, ...gateway } = await startGateway(ports, {
    env: { MILLRACE_SERVER: server.uri },
    millrace: command,
  })
  await using gatewayProcess = child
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
    { prefix: '', rows: [EMPTY_ROUTE], store: connected, cpuSeconds: () => usageOf([empty.pid]).cpuSeconds },
    { prefix: 'HTTP: ', rows: HTTP_ROWS, store: connected, cpuSeconds: ofServer },
    {
      prefix: 'millrace ',
      rows: COMMAND_ROWS,
      store: connected,
      cpuSeconds: () => endedSeconds() + ofServer(),
    },
    {
      prefix: 'gateway: ',
      rows: GATEWAY_ROWS,
      store: connected,
      cpuSeconds: () => usageOf([gatewayProcess.pid]).cpuSeconds + ofServer(),
    },
  ]
  const place = {
    directory: directory.path,
    api: `${server.http}/api`,
    uri: server.uri,
    command,
    gateway,
    emptyRoute,
  }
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
        const own = await work()
        return (1e6 * (typeof own === 'number' ? own : one.cpuSeconds() - startSeconds)) / count
      }
      const share = row.share ?? 1
      // The first row also warms up what the others share with it.
      for (let left = row === one.rows[0] ? FIRST_WARM_UPS : 1; left > 0; left--)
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

/** Of the child processes that have ended. */
function endedSeconds(): number {
  const [user, system] = readFileSync('/proc/self/stat', 'utf8').split(') ')[1]!.split(' ').slice(13, 15)
  return (Number(user) + Number(system)) / TICKS_PER_SECOND
}
