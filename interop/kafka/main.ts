import { parseArgs } from 'node:util'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { startStorage } from '../cluster/nodes.ts'
import { deployClustersOn } from '../deployment.ts'
import { usePlainStreams } from '../server.ts'
import { choose, runSuite } from '../suite.ts'
import type { KafkaCase } from './scene.ts'

/** Runs the cases that the command line selects, and exits. `run.ts` describes the arguments. */
export async function runKafkaCases(all: readonly KafkaCase[]): Promise<never> {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: { cluster: { type: 'boolean', default: false }, list: { type: 'boolean', default: false } },
  })
  const cases = all.filter(({ needsCluster }) => values.cluster || needsCluster !== true)
  const chosen = choose(cases, positionals)
  if (values.list) {
    for (const { name } of chosen) console.log(name)
    process.exit(0)
  }

  endOnSignals()
  usePlainStreams()
  if (values.cluster) deployClustersOn(await startStorage('directory'))
  await runSuite(chosen)
  console.log(process.exitCode === undefined ? 'kafka passed' : 'kafka FAILED')
  process.exit()
}
