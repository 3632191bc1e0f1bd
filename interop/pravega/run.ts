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
import { aliasCases, aliasCasesOf } from './aliases.ts'
import { type Case, cases } from './cases.ts'
import { endOnSignals } from '../child.ts'
import { clusterCases } from '../cluster/cases.ts'
import { STORAGES, startStorage } from '../cluster/nodes.ts'
import { deploy, deployClustersOn } from '../deployment.ts'
import { elasticCases } from './elastic.ts'
import { needJava, startJava } from '../java.ts'
import { keyValueTableCases } from './key-value-tables.ts'
import { mixedElasticCases } from './mixed-elastic.ts'
import { mixedStateCases } from './mixed-state.ts'
import { mixedCases } from './mixed.ts'
import { archiveCases } from '../object-stores/java-readers.ts'
import { type ClientCase, ownClientCases } from './own-client.ts'
import { openTransactionCases } from './open-transactions.ts'
import { needPython, startPython } from '../python.ts'
import { permissionCases } from './permissions.ts'
import { ownServerCases, type Language, sharedCases } from './python-rust.ts'
import { refusalCases } from './refusals.ts'
import { needRust, startRust } from '../rust.ts'
import { withDirectory } from '../server.ts'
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
await needJava()
await using storage = storageKind && (await startStorage(storageKind))
if (storage !== undefined) deployClustersOn(storage)
for (const language of languages)
  if ([...sharedCases(language), ...ownServerCases(language), ...aliasCasesOf(language)].some(isChosen))
    await language.prepare()
const outcomes = [...(await runOnOne()), ...(given === undefined ? await runCases() : [])]
const ran = outcomes.filter((outcome) => outcome !== 'none')
if (ran.length === 0) console.log(`no case matches ${positionals.join(' or ')}`)
const passed = ran.length > 0 && ran.every((outcome) => outcome === 'passed')
if (!passed) process.exitCode = 1
console.log(passed ? 'interop passed' : 'interop FAILED')

type Outcome = 'passed' | 'failed' | 'none'

/** Runs the cases that can share a server. */
async function runOnOne(): Promise<Outcome[]> {
  if (given !== undefined) return suites(given)
  return withDirectory(async (directory) => {
    try {
      await using server = await deploy({ directory })
      const outcomes = await suites(server.uri)
      for (const {
        server: { child },
      } of outcomes.includes('failed') ? server.servers() : [])
        console.log(`last output of ${child.name}:\n${child.lastOutput}`)
      await server.stop()
      return outcomes
    } catch (error) {
      console.log(`FAIL the server: ${(error as Error).message}`)
      return ['failed']
    }
  })
}

async function suites(controller: string): Promise<Outcome[]> {
  const outcomes = (values.client ?? 'java') === 'java' ? [await javaSuite(controller)] : []
  const onThis = ({ name, run }: ClientCase): Case => ({ name, run: () => run(controller) })
  for (const each of ownClientCases.filter(isChosen)) outcomes.push(await runCase(onThis(each)))
  return [...outcomes, ...(await runTogether(languages.flatMap(sharedCases).filter(isChosen).map(onThis)))]
}

async function javaSuite(controller: string): Promise<Outcome> {
  const flags = values.pravega === undefined ? [] : ['--pravega']
  const java = startJava('Suite', [...flags, controller, ...positionals], {
    onLine: (line) => console.log(line),
    onErrorLine: (line) => console.error(line),
  })
  const status = await java.ended
  if (status === NOTHING_CHOSEN) return 'none'
  return status === 0 ? 'passed' : 'failed'
}

/** Runs several cases at once, since they mostly wait. */
async function runTogether(together: Case[]): Promise<Outcome[]> {
  const outcomes: Outcome[] = []
  const runNext = async (): Promise<void> => {
    for (let each = together.shift(); each !== undefined; each = together.shift())
      outcomes.push(await runCase(each))
  }
  await Promise.all(Array.from({ length: storage === undefined ? CONCURRENCY : 1 }, runNext))
  return outcomes
}

/** Runs the cases that start their own servers. Those that measure run one by one. */
async function runCases(): Promise<Outcome[]> {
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
  ].filter(isChosen)
  const alone = [...elasticCases(values), ...openTransactionCases(values)].filter(isChosen)
  const outcomes = await runTogether(together)
  for (const each of alone) outcomes.push(await runCase(each))
  return outcomes
}

function isChosen({ name }: { readonly name: string }): boolean {
  const client = languages.find((language) => name.startsWith(`${language.name}:`))?.name ?? 'java'
  if (client !== (values.client ?? client)) return false
  return positionals.length === 0 || positionals.some((pattern) => name.includes(pattern.toLowerCase()))
}

async function runCase({ name, notInCluster, run }: Case): Promise<Outcome> {
  if (storage !== undefined && notInCluster !== undefined) {
    console.log(`n/a  ${name}: ${notInCluster}`)
    return 'none'
  }
  const started = performance.now()
  try {
    await run()
    console.log(`ok   ${name} (${((performance.now() - started) / 1000).toFixed(1)} s)`)
    return 'passed'
  } catch (error) {
    console.log(`FAIL ${name}: ${(error as Error).message}`)
    return 'failed'
  }
}
