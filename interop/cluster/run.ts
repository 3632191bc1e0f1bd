/**
 * `node interop/cluster/run.ts STORAGE [--long] [--seed S] [--keep] [FAULT...]`: three nodes suffer faults while
 * Java's client and ours write, commit transactions, scale a stream and read it in groups. The cluster must recover from each
 * fault by itself. At the end, every acknowledged event must be there once and in order, and every transaction completely or
 * not at all. Needs Linux with unprivileged user namespaces.
 *
 * - `STORAGE`: `minio`, `bookkeeper`, `postgres` or `postgres-minio`.
 * - `FAULT`: see faults.ts. By default a few of them hit the node of the controller.
 * - `--long`: every fault hits the node of the controller, and then another.
 * - `--keep`: keeps the lists of events, and the log of the nodes.
 */
import assert from 'node:assert/strict'
import { appendFileSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { connect } from 'millrace'
import { endOnSignals, within } from '../../scripts/harness/child.ts'
import { checkLoads, type Load, startLoads } from '../crash/load.ts'
import { seededRandom } from '../crash/random.ts'
import { needJava } from '../java.ts'
import { needMinio } from '../object-stores/servers.ts'
import { needPostgres } from '../postgres/server.ts'
import { usePlainStreams, withDirectory } from '../server.ts'
import { fetchPravega } from '../servers/pravega.ts'
import { FAULTS, type FaultName, faultsOn } from './faults.ts'
import { enterNamespace, needNetworkTools, STORAGE_HOST, startNetwork } from './network.ts'
import { Cluster, type Node, startStorage } from './nodes.ts'

const SHORT = {
  minio: ['kill', 'pause', 'drain'],
  bookkeeper: ['bookie', 'cut-both'],
  postgres: ['kill', 'database-crash', 'database-and-node'],
  'postgres-minio': ['database-crash', 'cut-storage', 'database-and-all'],
} as const
const [SCOPE, STREAM] = ['faults', 'stream']
/** Java's client retries only every 30 s in the end, and its writers may have to catch up with several scales. */
const WAIT_MS_MAX = 300_000
const LOAD_MS = { min: 1000, max: 3000 }
/** With this many segments and keys, a probe almost surely writes to every node. */
const PROBE = { segments: 32, keys: 100 }

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    long: { type: 'boolean', default: false },
    seed: { type: 'string', default: `${Date.now() % 1_000_000}` },
    keep: { type: 'boolean', default: false },
  },
})
const [given, ...named] = positionals
const kind = (Object.keys(SHORT) as (keyof typeof SHORT)[]).find((one) => one === given)
if (kind === undefined) {
  console.error(`Name one of: ${Object.keys(SHORT).join(', ')}`)
  process.exit(2)
}
const all = faultsOn(kind)
if (!named.every((name): name is FaultName => all.some((one) => one === name))) {
  console.error(`The faults on ${kind} are: ${all.join(', ')}`)
  process.exit(2)
}
const faults = named.length > 0 ? named : values.long ? all : SHORT[kind]
const seed = Number(values.seed)

endOnSignals()
usePlainStreams()
await needJava()
await needNetworkTools()
if (kind === 'bookkeeper') await fetchPravega()
if (kind.endsWith('minio')) await needMinio()
if (kind.startsWith('postgres')) await needPostgres()
await enterNamespace()
console.log(`${kind}, seed ${seed}`)
const failure = await withDirectory((directory) => run(kind, directory), values).catch(
  (error: Error) => error,
)
if (failure !== undefined) console.log(failure.message)
console.log(failure === undefined ? 'cluster passed' : 'cluster FAILED')
process.exit(failure === undefined ? 0 : 1)

async function run(storageKind: keyof typeof SHORT, directory: string): Promise<undefined> {
  const random = seededRandom(seed)
  await using network = await startNetwork(3)
  await using storage = await startStorage(storageKind, STORAGE_HOST)
  const { args, env } = storage.settingsFor(directory)
  const note = (line: string): void => appendFileSync(join(directory, 'nodes.log'), `${line}\n`)
  await using cluster = await Cluster.start({
    directory,
    env,
    // The small limit makes the nodes archive, evict and save checkpoints during the faults.
    args: [...args, '--insecure', '--drain-time', '2s', '--local-size', '256MiB'],
    machines: network.machines,
    onLog: note,
  })
  try {
    const where = { controller: cluster.uri, scope: SCOPE, stream: STREAM }
    const loads = startLoads({ ...where, directory, seed, elastic: true, paced: true, mayRemoveReader: true })
    const untilAcked = (): Promise<void> =>
      forAll(loads, 'has an event acknowledged', (load) => load.nextAck())
    const untilServing = async (nodes: readonly Node[]): Promise<Node> => {
      const controller = await cluster.untilServedBy(nodes)
      await within(WAIT_MS_MAX, 'every node acknowledges', probe(controller))
      return controller
    }
    await untilAcked()
    let controller = await untilServing(cluster.nodes)
    for (const hitsController of values.long ? [true, false] : [true])
      for (const name of faults) {
        await forAll(loads, 'catches up', (load) => load.untilLevel())
        await sleep(LOAD_MS.min + random() * (LOAD_MS.max - LOAD_MS.min))
        const rest = cluster.nodes.filter((node) => node !== controller)
        const victim = hitsController ? controller : rest[Math.floor(random() * rest.length)]!
        const steps: string[] = []
        const beganMs = performance.now()
        const step = (what: string): void =>
          void steps.push(`${what} after ${((performance.now() - beganMs) / 1000).toFixed(1)} s`)
        const untilReplaced = async (): Promise<void> => {
          await untilServing(cluster.nodes.filter((node) => node !== victim))
          step('replaced')
        }
        const title = `${name} ${victim.name}${hitsController ? ', the controller' : ''}`
        note(`--- ${title}`)
        await FAULTS[name]({ cluster, network, storage, victim, untilReplaced, untilAcked, random })
        controller = await untilServing(cluster.nodes)
        step('three nodes serve')
        await untilAcked()
        step('both clients write')
        console.log(`ok   ${title}: ${steps.join(', ')}`)
      }
    await forAll(loads, 'ends', (load) => load.finish())
    await checkLoads(loads, where, storageKind === 'bookkeeper' ? 100 : 1000)
    assert.doesNotMatch(
      readFileSync(join(directory, 'nodes.log'), 'utf8'),
      /acknowledged writes may be lost/i,
      'The cluster has reported a rollback',
    )
  } catch (error) {
    console.log(`last output of the nodes:\n${cluster.lastOutput}`)
    throw error
  }
  return undefined
}

async function forAll(
  loads: readonly Load[],
  what: string,
  wait: (load: Load) => Promise<void>,
): Promise<void> {
  await Promise.all(loads.map((load) => within(WAIT_MS_MAX, `${load.name} ${what}`, wait(load))))
}

/** A new client knows no old addresses, so it shows when the cluster itself has recovered. */
async function probe({ server }: Node): Promise<void> {
  await using store = await connect(await server.ready)
  const stream = store.stream<number>(`${SCOPE}/probe`, { key: String })
  await stream.create({ scaling: { segments: PROBE.segments } })
  await stream.writeAll(Array.from({ length: PROBE.keys }, (_, key) => key))
}
