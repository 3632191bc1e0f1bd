/**
 * `node interop/routine/run.ts STORAGE [--keep] [OPERATION...]`: an operator works on three nodes, while five clients with their
 * default settings write and read. No client may fail, no event may be lost or stored twice, and the cluster must be healthy
 * within 30 s. A change of settings must close no connection. Needs Linux.
 *
 * - `STORAGE`: `directory`, `minio`, `bookkeeper`, `postgres` or `postgres-minio`.
 * - `OPERATION`: see operations.ts. Default: all that apply to the storage.
 * - `--keep`: keeps `routine.log`, with the output of the nodes and the clients.
 */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { startStorage, STORAGES } from '../cluster/nodes.ts'
import { needJava } from '../java.ts'
import { needKafkaJava, needKafkaPython } from '../kafka/clients.ts'
import { withDirectory } from '../server.ts'
import { choose, runSuite } from '../suite.ts'
import { Clients } from './clients.ts'
import { type Operation, OPERATIONS } from './operations.ts'
import { type Site, startSite } from './site.ts'

/** A change of settings reaches every node within this time. */
const SPREAD_MS = 3000
const WAITS_SHOWN = 6
const ESTABLISHED = '01'

const { values, positionals } = parseArgs({ allowPositionals: true, options: { keep: { type: 'boolean' } } })
const [given, ...named] = positionals
const kind = STORAGES.find((one) => one === given)
if (kind === undefined) {
  console.error(`Name one of: ${STORAGES.join(', ')}`)
  process.exit(2)
}

endOnSignals()
await Promise.all([needJava().then(needKafkaJava), needKafkaPython()])
await withDirectory(async (directory) => {
  await using storage = await startStorage(kind)
  await using site = await startSite(directory, storage)
  await using clients = new Clients(site)
  const cases = Object.entries(OPERATIONS)
    .filter(([, operation]) => operation.appliesTo?.(storage) ?? true)
    .map(([name, operation]) => ({ name, run: () => play(name, operation, site, clients) }))
  const chosen = choose(cases, named)
  await clients.untilCaughtUp()
  await site.untilHealthy()
  await runSuite(chosen)
}, values)
process.exit()

async function play(name: string, operation: Operation, site: Site, clients: Clients): Promise<void> {
  await clients.untilCaughtUp()
  site.log(`--- ${name}`)
  clients.takeWaits()
  const before = connectionsTo(site)
  await operation.run(site)
  const endedMs = performance.now()
  await site.untilHealthy()
  const healthyMs = performance.now() - endedMs
  await sleep(SPREAD_MS)
  await clients.untilCaughtUp()
  const waits = clients.takeWaits().slice(0, WAITS_SHOWN)
  console.log(
    `     healthy after ${seconds(healthyMs)}. Longest waits: ${waits.map(([who, ms]) => `${who} ${seconds(ms)}`).join(', ')}`,
  )
  if (operation.keepsConnections !== true) return
  // The side that closes first stays in the table for a minute. So only a connection that the server has closed vanishes.
  const after = connectionsTo(site)
  const open = [...before].filter(([, state]) => state === ESTABLISHED).map(([connection]) => connection)
  assert.ok(open.length > 0)
  assert.deepEqual(
    open.filter((connection) => !after.has(connection)),
    [],
    'The nodes have closed connections',
  )
}

function seconds(ms: number): string {
  return `${(ms / 1000).toFixed(1)} s`
}

/** The clients' ends of the connections to the nodes, with their TCP states. */
function connectionsTo({ cluster }: Site): Map<string, string> {
  const names = new Map(
    cluster.nodes.flatMap(({ name, ports }) =>
      (['controller', 'store', 'kafka'] as const).map(
        (port) => [ports[port], `${name}'s ${port} port`] as const,
      ),
    ),
  )
  const tables = ['tcp', 'tcp6'].map((table) => readFileSync(`/proc/net/${table}`, 'utf8')).join('')
  return new Map(
    [...tables.matchAll(/: \w+:(\w+) \w+:(\w+) (\w+)/g)].flatMap(
      ([, local = '', remote = '', state = '']) => {
        const name = names.get(Number.parseInt(remote, 16))
        return name === undefined ? [] : [[`${Number.parseInt(local, 16)} to ${name}`, state] as const]
      },
    ),
  )
}
