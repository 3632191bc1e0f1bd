/**
 * `node interop/kafka/run.ts [--cluster] [PATTERN...]`: runs Kafka's clients, tools and frameworks against Millrace, and
 * prints a line for each case. Patterns select cases by name. Each case starts its own server, and installs its clients.
 *
 * - `--cluster`: uses three nodes instead of each server, and adds the cases in which nodes fail.
 * - `--list`: only prints the names.
 */
import { parseArgs } from 'node:util'
import { endOnSignals } from '../child.ts'
import { startStorage } from '../cluster/nodes.ts'
import { deployClustersOn } from '../deployment.ts'
import { aliasCases } from './aliases.ts'
import { clientCases } from './client-cases.ts'
import { faultCases } from './faults.ts'
import { mirrorCases } from './mirrors.ts'
import { mixedCases } from './mixed.ts'
import { quotaCases } from './quotas.ts'
import { validationCases } from './validation.ts'
import { securityCases } from './security.ts'
import { tenantCases } from './tenants.ts'
import { toolCases } from './tools.ts'

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { cluster: { type: 'boolean', default: false }, list: { type: 'boolean', default: false } },
})
const cases = [
  ...clientCases,
  ...toolCases,
  ...mixedCases,
  ...tenantCases,
  ...securityCases,
  ...faultCases,
  ...aliasCases,
  ...mirrorCases,
  ...quotaCases,
  ...validationCases,
].filter(({ needsCluster }) => values.cluster || needsCluster !== true)
const unknown = positionals.find((pattern) => !cases.some(({ name }) => name.includes(pattern)))
if (unknown !== undefined) {
  console.error(`No case matches '${unknown}'. --list prints their names.`)
  process.exit(2)
}

endOnSignals()
if (values.cluster) deployClustersOn(await startStorage('directory'))
let failures = 0
for (const { name, run } of cases) {
  if (positionals.length > 0 && !positionals.some((pattern) => name.includes(pattern))) continue
  if (values.list) {
    console.log(name)
    continue
  }
  const startedMs = performance.now()
  try {
    await run()
    console.log(`ok   ${name} (${((performance.now() - startedMs) / 1000).toFixed(1)} s)`)
  } catch (error) {
    failures++
    console.log(`FAIL ${name}: ${(error as Error).stack}`)
  }
}
if (!values.list) console.log(failures === 0 ? 'kafka passed' : `kafka FAILED in ${failures} cases`)
process.exit(failures === 0 ? 0 : 1)
