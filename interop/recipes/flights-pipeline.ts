/**
 * `node interop/recipes/flights-pipeline.ts [CASE...]`: runs the three stages of examples/flights on three nodes with PostgreSQL, each with
 * two workers. Their totals must equal DuckDB's, with no flight uncounted. The flights surround April 1, 2001, which had 23 hours in New York.
 */
import { ok, strictEqual } from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type Store, type Stream } from '../../src/index.ts'
import type { Child } from '../../scripts/harness/child.ts'
import { eventually, until } from '../../scripts/harness/wait.ts'
import { Cluster, startStorage } from '../cluster/nodes.ts'
import { seededRandom } from '../crash/random.ts'
import type { Postgres } from '../postgres/server.ts'
import { withDirectory } from '../server.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import {
  checkDays,
  checkHours,
  DEPARTURES,
  data,
  type Flight,
  fillStates,
  type Rows,
  rowsBetween,
  start,
  valuesOf,
  writePaced,
} from './flights-example.ts'

const MINUTE_MS = 60_000
const DAY_MS = 86_400_000
const BETWEEN_FAULTS_MS = 10_000
const PATIENCE = { everyMs: 500, timeoutMs: 5 * MINUTE_MS }
/** A day takes 40 s. */
const SPEED = 2160

interface Scene {
  readonly cluster: Cluster
  readonly database: Postgres
  readonly store: Store
  readonly departures: Stream<Flight>
}

function note(text: string): void {
  console.log(`${process.uptime().toFixed(0).padStart(4)} s  ${text}`)
}

/** The two workers of a program. Any end but a kill or the end of their work is a failure. */
class Stage implements AsyncDisposable {
  readonly #start: () => Child
  readonly #workers: Child[]

  constructor(file: string, { cluster }: Scene, env: Readonly<Record<string, string>> = {}) {
    this.#start = () => start([file], { MILLRACE_SERVER: cluster.uri, ...env })
    this.#workers = [this.#start(), this.#start()]
  }

  checkAlive(): void {
    for (const worker of this.#workers) if (!worker.alive) throw worker.failure('has ended')
  }

  /** Kills a worker with SIGKILL, and starts another. */
  async replace(nth: number): Promise<void> {
    this.checkAlive()
    const worker = this.#workers[nth]!
    note(`killing worker ${nth + 1} of ${worker.name}`)
    worker.signal('SIGKILL')
    this.#workers[nth] = this.#start()
    strictEqual(await worker.ended, 'SIGKILL', worker.lastOutput)
  }

  async finish(): Promise<void> {
    await Promise.all(this.#workers.map((worker) => worker.finish(PATIENCE.timeoutMs)))
    note(`${this.#workers[0]!.name} has finished`)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#workers.map((worker) => worker.kill()))
  }
}

function onPostgres(play: (scene: Scene) => Promise<void>): Promise<void> {
  return withDirectory(async (directory) => {
    await using storage = await startStorage('postgres')
    await using cluster = await Cluster.start({ directory, ...storage.settingsFor(directory) })
    await cluster.untilServedBy()
    await using store = await connect(cluster.uri)
    await fillStates(store)
    const departures = store.stream<Flight>(DEPARTURES, {
      key: ({ origin }) => origin,
      time: ({ date }) => new Date(date),
    })
    await play({ cluster, database: storage.database!, store, departures })
  })
}

/** The workers create the streams, with the example's policies. */
async function untilWorking({ store }: Scene, input: string, group: string): Promise<void> {
  const lagOf = () => store.stream(`flights/${input}`).group(group).lag()
  await until(
    `${group} has two workers`,
    async () => (await eventually(lagOf)).readers.length === 2,
    PATIENCE,
  )
}

/** Waits until stage 3 has closed a day that ends after this time. So all stages have worked since the flights of that time. */
async function untilDayOf(
  { store }: Scene,
  group: string,
  stages: readonly Stage[],
  date: string,
): Promise<void> {
  const hasClosed = async (): Promise<boolean> => {
    for (const stage of stages) stage.checkAlive()
    const days = await valuesOf<{ start: string }>(store, `flights/${group}-days`)
    return days.some((day) => Date.parse(day.start) + DAY_MS > Date.parse(date))
  }
  await until(`the day of ${date} has closed`, hasClosed, PATIENCE).catch(async (error: unknown) => {
    const { watermarkStatus } = await store.stream(`flights/${group}`).group(`${group}-by-day`).lag()
    note(`stage 3 ${watermarkStatus}`)
    throw error
  })
  note(`${group}: the day of ${date} has closed`)
}

async function killNode({ cluster }: Scene): Promise<void> {
  const node = await cluster.untilServedBy()
  note(`killing ${node.name}, which has the controller`)
  await node.server.child.kill()
  await cluster.untilServedBy(cluster.nodes.filter((other) => other !== node))
  await node.start()
  await cluster.untilServedBy()
}

async function stopDatabase({ cluster, database }: Scene): Promise<void> {
  note('stopping the database for a minute')
  await database.stop()
  await sleep(MINUTE_MS)
  await database.restart()
  await cluster.untilServedBy()
  note('the nodes serve again')
}

/** The writer goes on until the pipeline has recovered from the last fault. */
async function throughFaults(scene: Scene): Promise<void> {
  const { store, departures } = scene
  const rows = await rowsBetween('2001-03-30 12:00', '2001-04-20')
  const flights = await data.loadFlights(rows.count, rows.first)
  await using enrich = new Stage('enrich.ts', scene)
  await using hourly = new Stage('delays.ts', scene)
  await using daily = new Stage('daily.ts', scene)
  const stages = [enrich, hourly, daily]
  await untilWorking(scene, 'departures', 'enrich')
  await untilWorking(scene, 'enriched', 'hourly')
  await untilWorking(scene, 'hourly', 'hourly-by-day')

  let newest = flights[0]!.date
  async function write(some: Flight[]): Promise<void> {
    await departures.writeAll(some)
    newest = some.at(-1)!.date
  }
  async function disturb(): Promise<void> {
    await untilDayOf(scene, 'hourly', stages, newest)
    for (const stage of stages) await stage.replace(0)
    await sleep(BETWEEN_FAULTS_MS)
    await killNode(scene)
    await sleep(BETWEEN_FAULTS_MS)
    await stopDatabase(scene)
    await sleep(BETWEEN_FAULTS_MS)
    for (const stage of stages) await stage.replace(1)
    await untilDayOf(scene, 'hourly', stages, newest)
  }
  const stop = new AbortController()
  note('writing')
  const [count] = await Promise.all([
    writePaced(flights, SPEED, write, stop.signal),
    disturb().finally(() => stop.abort()),
  ])
  ok(count < flights.length, 'The writer must outlast the faults')

  // New groups read what the faults have left out of order. They must close its days before a seal tells them to.
  await using hourlyAgain = new Stage('delays.ts', scene, { GROUP: 'again' })
  await using dailyAgain = new Stage('daily.ts', scene, { GROUP: 'again' })
  const dayBefore = new Date(Date.parse(newest) - 2 * DAY_MS).toISOString()
  await untilDayOf(scene, 'again', [hourlyAgain, dailyAgain], dayBefore)

  const readers = {
    departures: [enrich],
    enriched: [hourly, hourlyAgain],
    hourly: [daily],
    again: [dailyAgain],
  }
  for (const [input, own] of Object.entries(readers)) {
    await store.stream(`flights/${input}`).seal()
    for (const stage of own) await stage.finish()
  }
  for (const group of ['hourly', 'again']) await checkAll(store, group, { first: rows.first, count })
}

async function checkAll(store: Store, group: string, rows: Rows): Promise<void> {
  const uncounted = await checkHours(store, group, rows)
  strictEqual(uncounted.length, 0, `No flight may be uncounted, but ${JSON.stringify(uncounted[0])} is`)
  await checkDays(store, group, rows)
}

/** Writes flights of the present, and resolves when `stop` aborts. */
async function writeLive(
  departures: Stream<Flight>,
  models: readonly Flight[],
  stop: AbortSignal,
): Promise<void> {
  for (let nth = 0; !stop.aborted; nth++) {
    await departures.write({ ...models[nth % models.length]!, date: new Date().toISOString() })
    await sleep(100)
  }
}

/** The backfill has a day more than the period on each side. It still waits for stage 1 when the period's workers start. */
async function overBackfill(scene: Scene): Promise<void> {
  const { store, departures } = scene
  const period = { GROUP: 'backfill', FROM: '2001-03-31T05:00Z', TO: '2001-04-03T04:00Z' }
  const rows = await rowsBetween('2001-03-30 05:00', '2001-04-04 04:00')
  const random = seededRandom(1)
  const shuffled = (await data.loadFlights(rows.count, rows.first))
    .map((flight) => ({ flight, place: random() }))
    .sort((one, other) => one.place - other.place)
    .map(({ flight }) => flight)
  await using before = new Stage('enrich.ts', scene)
  await untilWorking(scene, 'departures', 'enrich')

  async function backfill(): Promise<void> {
    await departures.writeAll(shuffled.slice(0, rows.count / 2))
    // A group is known to feed a stream once it has written there.
    await eventually(() => store.stream('flights/enriched').info())
    for await (const _ of store.stream('flights/enriched').read()) break
    await before[Symbol.asyncDispose]()
    await departures.writeAll(shuffled.slice(rows.count / 2))
    note(`${rows.count} flights are written, and stage 1 is away`)
    await using hourly = new Stage('delays.ts', scene, period)
    await untilWorking(scene, 'enriched', 'backfill')
    await sleep(BETWEEN_FAULTS_MS)
    await using enrich = new Stage('enrich.ts', scene)
    await hourly.replace(0)
    await hourly.finish()
    await using daily = new Stage('daily.ts', scene, period)
    await daily.finish()
    enrich.checkAlive()
  }
  const stop = new AbortController()
  await Promise.all([writeLive(departures, shuffled, stop.signal), backfill().finally(() => stop.abort())])
  await checkAll(store, 'backfill', await rowsBetween('2001-03-31 05:00', '2001-04-03 04:00'))
}

const CASES: Readonly<Record<string, (scene: Scene) => Promise<void>>> = {
  'faults: hours and days are exact through kills of every worker and a node, and a minute without the database':
    throughFaults,
  'backfill: a period is exact over shuffled flights in a live stream': overBackfill,
}
await runSuite(choose(casesOf(CASES, onPostgres)))
