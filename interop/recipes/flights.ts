/**
 * `node interop/recipes/flights.ts [CASE...]`: runs examples/flights, and compares its totals with those that DuckDB computes from the file.
 * The case `one writer` takes 14 minutes, because segments merge only ten minutes after a split.
 */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import kafkajs from 'kafkajs'
import { connect, open, type Store } from '../../src/index.ts'
import type { Child } from '../../scripts/harness/child.ts'
import { eventually, until } from '../../scripts/harness/wait.ts'
import { Cluster, startStorage } from '../cluster/nodes.ts'
import { freePorts, withDirectory } from '../server.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import { launchChromium } from '../web/chromium.ts'
import {
  checkDays,
  checkHours,
  DEPARTURES,
  data,
  type Flight,
  fillStates,
  folder,
  start,
  writePaced,
} from './flights-example.ts'
import { checkTypes } from './install.ts'

const MINUTE_MS = 60_000

/** Checks the first `count` flights. Resolves with the uncounted ones. */
function checkTotals(store: Store, group: string, count: number): Promise<Flight[]> {
  return checkHours(store, group, { first: data.FIRST_ROW, count })
}

function untilPrinted(main: Child, text: string, timeoutMs: number): Promise<void> {
  return main.untilReady(async () => main.lastOutput.includes(text), timeoutMs)
}

/** The workers share the program's output, so one that fails adds lines to it. */
async function untilSealed(main: Child, timeoutMs: number): Promise<void> {
  await untilPrinted(main, 'The stream is sealed', timeoutMs)
  strictEqual(main.lastOutput.split('\n').length, 3, main.lastOutput)
}

/** Notes each change of the number of segments, until the stream is sealed. */
async function segmentCounts(store: Store): Promise<number[]> {
  const counts: number[] = []
  for (; ; await sleep(500)) {
    const { length } = (await eventually(() => store.stream(DEPARTURES).info())).topology.segments
    if (length === 0) return counts
    if (length === counts.at(-1)) continue
    counts.push(length)
    console.log(`${length} segments`)
  }
}

function checkSplitAndMerge(counts: readonly number[]): void {
  const changes = counts.slice(1).map((count, nth) => Math.sign(count - counts[nth]!))
  ok(changes.includes(1) && changes.includes(-1), `The segments must split and merge: ${counts.join(', ')}`)
}

async function checkReplay(cluster: Cluster, store: Store, count: number): Promise<Flight[]> {
  const env = { MILLRACE_SERVER: cluster.uri, GROUP: 'again' }
  await Promise.all([1, 2].map(() => start(['delays.ts'], env).finish(5 * MINUTE_MS)))
  return checkTotals(store, 'again', count)
}

function onThreeNodes(play: (cluster: Cluster, store: Store) => Promise<void>): Promise<void> {
  return withDirectory(async (directory) => {
    await using storage = await startStorage('directory')
    const args = [...storage.settingsFor(directory).args, '--kafka-scope', 'flights']
    await using cluster = await Cluster.start({ directory, args, kafka: true, http: true })
    await cluster.untilServedBy()
    await using store = await connect(cluster.uri)
    await play(cluster, store)
  })
}

async function showsThePage(): Promise<void> {
  const count = 3000
  const [port] = await freePorts(1)
  {
    await using main = start(['main.ts', '--flights', `${count}`, '--speed', '3600', '--port', `${port}`])
    await untilPrinted(main, 'Open http', MINUTE_MS)
    const browser = await launchChromium()
    try {
      const page = await browser.newPage()
      await page.goto(`http://127.0.0.1:${port}`)
      await untilSealed(main, 2 * MINUTE_MS)
      for (const text of ['3,000', 'The stream is sealed.', 'ORD', /^TX$/, /^2001-01-02 \d\d:00$/])
        await page.getByText(text).waitFor()
    } finally {
      await browser.close()
    }
  }
  await using store = await open(join(folder, 'example-data'))
  deepStrictEqual(await checkTotals(store, 'hourly', count), [])
  await checkDays(store, 'hourly', { first: data.FIRST_ROW, count })
}

/** The example as it is, with its default length and speed. */
async function oneWriter(cluster: Cluster, store: Store): Promise<void> {
  const count = 55_000
  await using main = start(['main.ts', '--port', '0'], { MILLRACE_SERVER: cluster.uri })
  await untilPrinted(main, 'Open http', MINUTE_MS)
  const [counts] = await Promise.all([segmentCounts(store), untilSealed(main, 20 * MINUTE_MS)])
  deepStrictEqual(await checkTotals(store, 'hourly', count), [])
  await checkDays(store, 'hourly', { first: data.FIRST_ROW, count })
  deepStrictEqual(await checkReplay(cluster, store, count), [])
  checkSplitAndMerge(counts)
}

/** Tries one node after the other. The idempotency key makes that safe. */
async function post({ nodes }: Cluster, flights: readonly Flight[]): Promise<void> {
  const headers = { 'content-type': 'application/x-ndjson', 'idempotency-key': randomUUID() }
  const body = flights.map((flight) => JSON.stringify(flight)).join('\n')
  let attempts = 0
  await eventually(async () => {
    const { host, ports } = nodes[attempts++ % nodes.length]!
    const url = `http://${host}:${ports.http}/api/streams/${DEPARTURES}/events?key=/origin`
    const response = await fetch(url, { method: 'POST', headers, body })
    ok(response.ok, await response.text())
  })
}

async function threeWriters(cluster: Cluster, store: Store): Promise<void> {
  // Two days in 100 s.
  const count = 33_000
  const speed = 1500
  const all = await data.loadFlights(count)
  const heldBack = all.splice(200, 30)
  const env = { MILLRACE_SERVER: cluster.uri }
  await fillStates(store)
  const enricher = start(['enrich.ts'], env)
  const workers = [start(['delays.ts'], env), start(['delays.ts'], env)]
  const departures = store.stream<Flight>(DEPARTURES, { key: ({ origin }) => origin })
  const enriched = store.stream('flights/enriched')
  const group = enriched.group('hourly')
  const untilWatermark = (date: string): Promise<void> =>
    until(
      `the watermark reaches ${date}`,
      async () => ((await eventually(() => group.lag())).watermark ?? 0) >= new Date(`${date}Z`),
      { everyMs: 500, timeoutMs: 3 * MINUTE_MS },
    )
  const producer = new kafkajs.Kafka({
    brokers: cluster.brokers.split(','),
    logLevel: kafkajs.logLevel.NOTHING,
    retry: { maxRetryTime: 1000, retries: 120 },
  }).producer({
    idempotent: true,
    maxInFlightRequests: 1,
    createPartitioner: kafkajs.Partitioners.DefaultPartitioner,
  })
  const produce = (flights: readonly Flight[]): Promise<unknown> =>
    producer.send({
      topic: 'departures',
      messages: flights.map((flight) => ({ key: flight.origin, value: JSON.stringify(flight) })),
    })
  const writers = [
    (some: Flight[]) => departures.writeAll(some),
    (some: Flight[]) => post(cluster, some),
    produce,
  ]

  async function disturb(): Promise<void> {
    await untilWatermark('2001-01-02T10:00')
    await post(cluster, heldBack)
    console.log('killing a worker')
    await workers[0]!.kill()
    strictEqual(await workers[0]!.ended, 'SIGKILL', workers[0]!.lastOutput)
    workers[0] = start(['delays.ts'], env)
    await untilWatermark('2001-01-02T15:00')
    const node = await cluster.untilServedBy()
    console.log(`killing ${node.name}, which has the controller`)
    await node.server.child.kill()
    await cluster.untilServedBy(cluster.nodes.filter((other) => other !== node))
    await node.start()
  }

  try {
    // The workers create the stream, with the example's policy.
    await eventually(() => departures.info())
    await producer.connect()
    const shareOf = (nth: number): Flight[] => all.filter((_, row) => row % writers.length === nth)
    const writing = writers.map((write, nth) => writePaced(shareOf(nth), speed, write))
    const sealing = Promise.all([...writing, disturb()]).then(() => departures.seal())
    const [counts] = await Promise.all([segmentCounts(store), sealing])
    await enricher.finish(5 * MINUTE_MS)
    await enriched.seal()
    await Promise.all(workers.map((worker) => worker.finish(5 * MINUTE_MS)))
    ok(
      Math.max(...counts) > 8,
      "The load must split the stream beyond its eight partitions for Kafka's clients",
    )
  } finally {
    await Promise.all([producer.disconnect(), enricher.kill(), ...workers.map((worker) => worker.kill())])
  }
  const textsOf = (flights: readonly Flight[]): string[] =>
    flights.map(({ date, origin, destination, delay }) => [date, origin, destination, delay].join())
  const uncounted = textsOf(await checkTotals(store, 'hourly', count))
  const isCounted = (text: string): boolean => !uncounted.includes(text)
  deepStrictEqual(textsOf(heldBack).filter(isCounted), [])
  strictEqual(uncounted.length, heldBack.length, 'The kill of the node must make no flight late')
  // A replay may also count late flights, but it must count all that were in time.
  deepStrictEqual(textsOf(await checkReplay(cluster, store, count)).filter(isCounted), [])
}

const CASES: Readonly<Record<string, () => Promise<void>>> = {
  'flights: the example compiles': async () => checkTypes(folder),
  'flights: a short replay shows its totals in the page': showsThePage,
  'flights: three writers, and kills of a worker and a node, lose and repeat no flight': () =>
    onThreeNodes(threeWriters),
  'flights: with one writer, every flight counts while the stream splits and merges': () =>
    onThreeNodes(oneWriter),
}
await runSuite(choose(casesOf(CASES, (play) => play())))
