/**
 * `npm run interop -- [OPTION...] [PATTERN...]`: runs Pravega's Java, Python and Rust clients against Millrace, alone
 * and together with our client. Patterns select cases by name.
 *
 * - `--client java|python|rust`: runs only the cases of this client. `java` includes the cases of our own client.
 * - `--cluster directory|minio|bookkeeper`: with `--client java`, uses three nodes with this storage instead of each server.
 * - `--server URI`: uses a running Millrace server.
 * - `--pravega URI`: uses a running Pravega server, to check our client and the cases themselves.
 * - `--long`: runs loads that are large enough for the performance targets to apply.
 *
 * The exit status is 0 if all cases passed, 1 if one failed, and 2 if they could not run.
 */
import { parseArgs } from 'node:util'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { clusterCases } from '../cluster/cases.ts'
import { STORAGES, startStorage } from '../cluster/nodes.ts'
import { deploy, deployClustersOn, showLastOutput } from '../deployment.ts'
import { needJava, startJava } from '../java.ts'
import { archiveCases } from '../object-stores/java-readers.ts'
import { needPython, startPython } from '../python.ts'
import { needRust, startRust } from '../rust.ts'
import { usePlainStreams, withDirectory } from '../server.ts'
import { type Case, runSuite } from '../suite.ts'
import { aliasCases, aliasCasesOf } from './aliases.ts'
import { cases, type PravegaCase } from './cases.ts'
import { elasticCases } from './elastic.ts'
import { keyValueTableCases } from './key-value-tables.ts'
import { mixedElasticCases } from './mixed-elastic.ts'
import { mixedStateCases } from './mixed-state.ts'
import { mixedCases } from './mixed.ts'
import { openTransactionCases } from './open-transactions.ts'
import { type ClientCase, ownClientCases } from './own-client.ts'
import { permissionCases } from './permissions.ts'
import { ownServerCases, type Language, sharedCases } from './python-rust.ts'
import { refusalCases } from './refusals.ts'
import { setCases } from './sets.ts'
import { watermarkCases } from './watermarks.ts'

const NOTHING_CHOSEN = 3
/** Each case runs a few programs, and most have a server of their own. Clusters run one at a time. */
const CONCURRENCY = 3

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    client: { type: 'string' },
    cluster: { type: 'string' },
    server: { type: 'string' },
    pravega: { type: 'string' },
    long: { type: 'boolean', default: false },
  },
})
const given = values.server ?? values.pravega
const languages: readonly Language[] = [
  { name: 'python', hasMore: false, prepare: needPython, start: startPython },
  { name: 'rust', hasMore: true, prepare: needRust, start: startRust },
]

if (values.client !== undefined && !['java', ...languages.map(({ name }) => name)].includes(values.client)) {
  console.error(`Unknown client '${values.client}'. Valid clients: java, python, rust`)
  process.exit(2)
}
const storageKind = STORAGES.find((kind) => kind === values.cluster)
if (values.cluster !== undefined && (storageKind === undefined || values.client !== 'java')) {
  console.error(`--cluster needs --client java, and one of: ${STORAGES.join(', ')}`)
  process.exit(2)
}
endOnSignals()
usePlainStreams()
await needJava()
await using storage = storageKind && (await startStorage(storageKind))
if (storage !== undefined) deployClustersOn(storage)
for (const language of languages)
  if ([...sharedCases(language), ...ownServerCases(language), ...aliasCasesOf(language)].some(isChosen))
    await language.prepare()
let hasRun = false
if (given === undefined) {
  await runOnSharedServer()
  await runOwnServerCases()
} else await runSharedCases(given)
if (!hasRun) {
  console.log(`no case matches ${positionals.join(' or ')}`)
  process.exitCode = 1
}
console.log(process.exitCode === undefined ? 'interop passed' : 'interop FAILED')

function runOnSharedServer(): Promise<void> {
  return withDirectory(async (directory) => {
    try {
      await using deployment = await deploy({ directory })
      await runSharedCases(deployment.uri)
      if (process.exitCode !== undefined) showLastOutput(deployment)
      await deployment.stop()
    } catch (error) {
      console.log(`FAIL the server: ${(error as Error).message}`)
      process.exitCode = 1
    }
  })
}

/** Runs the cases that can share a server. */
async function runSharedCases(controller: string): Promise<void> {
  if ((values.client ?? 'java') === 'java') await runJavaSuite(controller)
  const onThis = ({ name, run }: ClientCase): Case => ({ name, run: () => run(controller) })
  await runChosen(ownClientCases.map(onThis), 1)
  await runChosen(languages.flatMap(sharedCases).map(onThis), CONCURRENCY)
}

async function runJavaSuite(controller: string): Promise<void> {
  const flags = values.pravega === undefined ? [] : ['--pravega']
  const java = startJava('Suite', [...flags, controller, ...positionals], {
    onLine: (line) => console.log(line),
    onErrorLine: (line) => console.error(line),
  })
  const status = await java.ended
  if (status === NOTHING_CHOSEN) return
  hasRun = true
  if (status !== 0) process.exitCode = 1
}

/** Most cases wait, and so run together. Those that measure run one by one. */
async function runOwnServerCases(): Promise<void> {
  const together = [
    ...cases,
    ...(storage === undefined ? [] : clusterCases(storage)),
    ...archiveCases,
    ...keyValueTableCases,
    ...permissionCases,
    ...refusalCases,
    ...aliasCases,
    ...mixedCases,
    ...mixedElasticCases,
    ...watermarkCases,
    ...setCases,
    ...mixedStateCases,
    ...languages.flatMap(ownServerCases),
    ...languages.flatMap(aliasCasesOf),
  ]
  await runChosen(together, CONCURRENCY)
  await runChosen([...elasticCases(values), ...openTransactionCases(values)], 1)
}

async function runChosen(all: readonly PravegaCase[], atOnce: number): Promise<void> {
  const chosen = all.filter(isChosen).filter(({ name, notInCluster }) => {
    if (storage === undefined || notInCluster === undefined) return true
    console.log(`n/a  ${name}: ${notInCluster}`)
    return false
  })
  hasRun ||= chosen.length > 0
  await runSuite(chosen, storage === undefined ? atOnce : 1)
}

function isChosen({ name }: { readonly name: string }): boolean {
  const client = languages.find((language) => name.startsWith(`${language.name}:`))?.name ?? 'java'
  if (client !== (values.client ?? client)) return false
  return positionals.length === 0 || positionals.some((pattern) => name.includes(pattern.toLowerCase()))
}
