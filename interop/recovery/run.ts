/**
 * `node interop/recovery/run.ts minio|bookkeeper [--smoke] [--seed S] [--keep]`: backs up three nodes while they are killed, under a
 * transactional pipeline of Kafka's client, and while Pravega's Java client writes and commits to a stream that scales. Then it destroys the storage, and
 * restores each backup to three nodes, and one also to a single server. Each must have all that was acknowledged before its command began,
 * whole transactions, and positions that match the outputs. The pipeline must continue exactly once. Last come the cases of damage.ts.
 *
 * - `--smoke`: one backup, which is verified and restored to three nodes.
 * - `--keep`: keeps the backups, the lists of events, and the log of the nodes.
 */
import { appendFileSync, mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { connect } from 'millrace'
import { endOnSignals, within } from '../../scripts/harness/child.ts'
import { until } from '../../scripts/harness/wait.ts'
import { Cluster, type Node, type Storage, type StorageKind, startStorage } from '../cluster/nodes.ts'
import { checkReader, startJavaLoad } from '../crash/load.ts'
import { seededRandom } from '../crash/random.ts'
import { deployServer } from '../deployment.ts'
import { needJava } from '../java.ts'
import { needKafkaJava, needKcat } from '../kafka/clients.ts'
import { SCOPE } from '../kafka/scene.ts'
import { startMillrace, usePlainStreams, withDirectory } from '../server.ts'
import { type Case, runSuite } from '../suite.ts'
import { assertIntact, damageBackups, damageCluster } from './damage.ts'
import { checkPipeline, PARTITIONS, Pipeline, TOPICS, type Topics } from './pipeline.ts'
import {
  checkWriters,
  hasCommitted,
  type Progress,
  progressOf,
  readSequences,
  type Sequences,
  STREAM,
  split,
  WHERE,
} from './writers.ts'

const WAIT_MS_MAX = 300_000
/** A backup then needs both chunks and journals. */
const TIERING = { archiveAfterMs: 2000, keepLocalMs: 0 }
/** About the time that a backup needs for its cut. */
const CUT_MS = 300
const WRITER_PAUSE_MS = 200

interface Backup {
  readonly number: number
  /** What was acknowledged before the command began. */
  readonly records: readonly string[]
  readonly progress: Progress
}

/** What remains of the original cluster. */
interface History {
  readonly backups: readonly Backup[]
  readonly topics: Topics
  readonly sequences: Sequences
}

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    smoke: { type: 'boolean', default: false },
    seed: { type: 'string', default: `${Date.now() % 1_000_000}` },
    keep: { type: 'boolean', default: false },
  },
})
const [chosen] = positionals
if (positionals.length !== 1 || (chosen !== 'minio' && chosen !== 'bookkeeper')) {
  console.error('Name minio or bookkeeper')
  process.exit(2)
}
const { smoke: isSmoke } = values
const seed = Number(values.seed)

endOnSignals()
usePlainStreams()
await Promise.all([needJava().then(needKafkaJava), needKcat()])
const rehearse = async (root: string): Promise<void> => {
  const history = await backUpAndDestroy(chosen, root)
  await using storage = await startStorage(chosen)
  const toClusters = history.backups.map((backup) => toCluster(root, storage, history, backup))
  await runSuite(
    isSmoke ? toClusters : [toServer(root, storage, history, history.backups[1]!), ...toClusters],
  )
  await (isSmoke ? assertIntact([backupsIn(root)]) : damageBackups(backupsIn(root)))
}
console.log(`${chosen}, seed ${seed}`)
await withDirectory(rehearse, values)
console.log(process.exitCode === undefined ? 'recovery passed' : 'recovery FAILED')
process.exit()

async function backUpAndDestroy(kind: StorageKind, root: string): Promise<History> {
  const random = seededRandom(seed)
  await using storage = await startStorage(kind)
  const { directory, source } = newStore(root, storage)
  using _ = { [Symbol.dispose]: () => rmSync(directory, { recursive: true }) }
  await using cluster = await startNodes(root, directory, source)
  await using store = await connect(cluster.uri)
  const stream = store.stream(STREAM)
  const topics = TOPICS.map((topic) => store.stream(`${SCOPE}/${topic}`))
  await Promise.all([
    stream.create({ scaling: { segments: 2 }, tiering: TIERING }),
    ...topics.map((topic) => topic.create({ partitions: PARTITIONS, tiering: TIERING })),
  ])
  await using pipeline = new Pipeline(cluster.brokers, 'original')
  pipeline.start()
  const load = startJavaLoad({
    ...WHERE,
    controller: cluster.uri,
    directory: root,
    seed,
    elastic: false,
    transactional: true,
    paced: true,
  })
  load.tell(`${WRITER_PAUSE_MS}`)
  const untilBusy = async (): Promise<Node> => {
    await Promise.all(cluster.nodes.filter(({ server }) => !server.child.alive).map((node) => node.start()))
    const controller = await cluster.untilServedBy()
    const acked = load.untilLevel().then(() => load.nextAck())
    await within(WAIT_MS_MAX, 'all clients write', Promise.all([acked, pipeline.untilCommit()]))
    return controller
  }
  await until('a transaction is committed', () => hasCommitted(load))
  // There is one scale for each backup. On a busy machine, Java's writers never catch up with a stream that keeps scaling.
  await split(stream)

  const backups: Backup[] = []
  const command = ['backup', backupsIn(root), ...source, '--keep', '10']
  const backUp = async (when: string, meanwhile?: Promise<void>): Promise<void> => {
    const before = { records: [...pipeline.acked], progress: progressOf(load) }
    const beganMs = performance.now()
    const [{ number }] = await Promise.all([startMillrace(command).result<{ number: number }>(), meanwhile])
    console.log(`ok   backup ${number}: ${when} (${((performance.now() - beganMs) / 1000).toFixed(1)} s)`)
    backups.push({ ...before, number })
  }
  const untilNextObject = (): Promise<void> => {
    const count = (): number => readdirSync(backupsIn(root), { recursive: true }).length
    const before = count()
    return until('the backup writes', () => count() > before)
  }
  const splitAndKill = async (victim: { kill(): Promise<void> }): Promise<void> => {
    await Promise.all([split(stream), sleep(random() * CUT_MS).then(() => victim.kill())])
  }
  mkdirSync(backupsIn(root))
  // The first backup writes `store` just before its cut, and the later ones write nothing until after theirs.
  let controller = await untilBusy()
  await backUp(
    'the controller is killed around the cut',
    untilNextObject().then(() => splitAndKill(controller.server.child)),
  )
  if (!isSmoke) {
    controller = await untilBusy()
    const interrupted = startMillrace(command)
    await untilNextObject()
    await interrupted.child.kill()
    const other = cluster.nodes.find((node) => node !== controller)!
    await backUp(
      'repeated after a kill, and a node is killed while it copies',
      untilNextObject().then(() => splitAndKill(other.server.child)),
    )
    await untilBusy()
    await splitAndKill({
      async kill() {
        await cluster.kill()
        await backUp('all nodes were killed during a scale')
        await untilBusy()
      },
    })
  }

  const [copied] = await within(
    WAIT_MS_MAX,
    'all clients end',
    Promise.all([pipeline.finish(), load.finish()]),
  )
  checkReader(load)
  return { backups, topics: copied, sequences: await readSequences(cluster.uri) }
}

function toCluster(root: string, storage: Storage, history: History, backup: Backup): Case {
  return {
    name: `restore backup ${backup.number} to three nodes`,
    async run() {
      const { directory, source } = newStore(root, storage)
      await restore(root, backup, source)
      await using cluster = await startNodes(root, directory, source)
      await check(cluster, directory, history, backup)
      if (isSmoke) return
      await assertIntact(source)
      if (backup === history.backups.at(-1)) await damageCluster(cluster, source, storage.bookKeeper)
    },
  }
}

function toServer(root: string, storage: Storage, history: History, backup: Backup): Case {
  return {
    name: `restore backup ${backup.number} to a single server`,
    async run() {
      const { directory, source } = newStore(root, storage)
      const data = ['--data', join(directory, 'data')]
      await restore(root, backup, [...data, ...source.slice(source.indexOf('--archive'))])
      await using server = await deployServer({ directory, kafka: true })
      await check(server, directory, history, backup)
      await assertIntact(data)
    },
  }
}

function restore(root: string, { number }: Backup, target: readonly string[]): Promise<unknown> {
  return startMillrace(['restore', backupsIn(root), '--backup', `${number}`, ...target]).result()
}

async function check(
  { uri, brokers }: { readonly uri: string; readonly brokers: string },
  directory: string,
  { topics, sequences }: History,
  { records, progress }: Backup,
): Promise<void> {
  const checks = [
    checkPipeline(brokers, records, topics),
    checkWriters({ uri, directory }, progress, sequences),
  ]
  for (const summary of await within(WAIT_MS_MAX, 'the checks', Promise.all(checks)))
    console.log(`     ${summary}`)
}

/** Also lets this process and its children reach the bucket. */
function newStore(root: string, storage: Storage): { directory: string; source: readonly string[] } {
  const directory = mkdtempSync(join(root, 'store-'))
  const { args, env } = storage.settingsFor(directory)
  Object.assign(process.env, env)
  return { directory, source: args }
}

function startNodes(root: string, directory: string, source: readonly string[]): Promise<Cluster> {
  return Cluster.start({
    directory,
    args: [...source, '--drain-time', '0s'],
    kafka: true,
    onLog: (line) => appendFileSync(join(root, 'nodes.log'), `${line}\n`),
  })
}

function backupsIn(root: string): string {
  return join(root, 'backups')
}
