/**
 * `node interop/cluster/run-upgrade.ts [--keep]`: rolls three nodes on MinIO from the previous version to this checkout and
 * back, one at a time, as docs/guide/cluster.md describes. Our client, Pravega's Java client, KafkaJS and a queue work
 * throughout, and must make progress after each step, which also scales their stream.
 * At the end their histories are checked.
 */
import { strictEqual } from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { appendFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs, promisify } from 'node:util'
import { connect } from 'millrace'
import { checkOutPreviousVersion } from '../checkout.ts'
import { endOnSignals, within } from '../child.ts'
import { checkLoads, startLoads } from '../crash/load.ts'
import { needJava } from '../java.ts'
import { MILLRACE, usePlainStreams, withDirectory } from '../server.ts'
import { Cluster, startStorage } from './nodes.ts'
import { startTopicLoad } from './topic-load.ts'

/** Java's client retries only every 30 s in the end. */
const WAIT_MS_MAX = 300_000
const LOAD_MS = 2000

const { values } = parseArgs({ options: { keep: { type: 'boolean', default: false } } })
endOnSignals()
usePlainStreams()
await needJava()
const previous = await checkOutPreviousVersion()
const failure = await withDirectory(run, values).catch((error: Error) => error)
if (failure !== undefined) console.log(failure.stack)
console.log(failure === undefined ? 'rolling upgrade passed' : 'rolling upgrade FAILED')
process.exit(failure === undefined ? 0 : 1)

async function run(directory: string): Promise<undefined> {
  await using storage = await startStorage('minio')
  const { args, env } = storage.settingsFor(directory)
  await using cluster = await Cluster.start({
    directory,
    env,
    millrace: previous,
    kafka: true,
    args: [...args, '--drain-time', '2s', '--local-size', '256MiB'],
    onLog: (line) => appendFileSync(join(directory, 'nodes.log'), `${line}\n`),
  })
  try {
    const format = await formatWhenHealthy(cluster, previous)
    const where = { controller: cluster.uri, scope: 'upgrade', stream: 'stream' }
    const loads = startLoads({
      ...where,
      directory,
      seed: 1,
      elastic: false,
      transactional: true,
      paced: true,
    })
    const topic = await startTopicLoad(cluster)
    const untilProgress = async (): Promise<void> => {
      await sleep(LOAD_MS)
      await Promise.all([
        within(WAIT_MS_MAX, 'KafkaJS and the queue make progress', topic.untilProgress()),
        ...loads.map((load) =>
          within(
            WAIT_MS_MAX,
            `${load.name} makes progress`,
            load.nextAck().then(() => load.untilLevel()),
          ),
        ),
      ])
    }
    await untilProgress()
    for (const [version, millrace] of [
      ['this checkout', MILLRACE],
      ['the previous version', previous],
    ] as const)
      for (const node of cluster.nodes) {
        await node.server.stop()
        await node.start({ millrace, args: ['--cluster-format', `${format}`] })
        strictEqual(await formatWhenHealthy(cluster, millrace), format)
        const controller = await cluster.untilServedBy()
        await using store = await connect(cluster.uri)
        await store
          .stream(`${where.scope}/${where.stream}`, { key: null })
          .scale(5 + cluster.nodes.indexOf(node))
        await untilProgress()
        console.log(`ok   ${node.name} runs ${version}, and ${controller.name} has the controller`)
      }
    await within(
      WAIT_MS_MAX,
      'the clients end',
      Promise.all([topic.finish(), ...loads.map((load) => load.finish())]),
    )
    await checkLoads(loads, where, 1000)
    await cluster.stop()
  } catch (error) {
    console.log(`last output of the nodes:\n${cluster.lastOutput}`)
    throw error
  }
  return undefined
}

/** Waits until `millrace cluster status --nodes N` succeeds. */
async function formatWhenHealthy({ uri, nodes }: Cluster, millrace: string): Promise<number> {
  const args = [millrace, 'cluster', 'status', '--server', uri, '--nodes', `${nodes.length}`, '--json']
  for (const late = AbortSignal.timeout(WAIT_MS_MAX); ; await sleep(1000))
    try {
      const { stdout } = await promisify(execFile)(process.execPath, args, { timeout: WAIT_MS_MAX })
      return (JSON.parse(stdout) as { format: number }).format
    } catch (cause) {
      if (late.aborted)
        throw new Error(`The cluster is not healthy: ${(cause as { stdout?: string }).stdout}`, { cause })
    }
}
