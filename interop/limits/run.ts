/**
 * `node interop/limits/run.ts [NAME...]`: sends forbidden and very large requests to a server with a heap of 512 MiB. The
 * server must stay below 1 GiB resident, and keep serving another user. With names, it runs only the cases that contain one.
 */
import { endOnSignals } from '../../scripts/harness/child.ts'
import { type Case, choose, runSuite } from '../suite.ts'
import { httpCases } from './http.ts'
import { kafkaCases, relayCases } from './kafka.ts'
import { withTarget } from './target.ts'

const baseline: Case = {
  name: 'baseline: only the bystander',
  run: () => withTarget((target) => target.step('no requests', async () => undefined)),
}

endOnSignals()
await runSuite(choose([baseline, ...httpCases, ...kafkaCases, ...relayCases]))
// After a failure, clients may still be retrying.
process.exit()
