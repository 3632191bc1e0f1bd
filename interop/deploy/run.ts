/** `node interop/deploy/run.ts [PATTERN...]`: checks the Helm chart, the Compose files and the GitHub workflows, without Kubernetes and Docker. */
import { endOnSignals } from '../../scripts/harness/child.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import { CHART_CASES } from './chart.ts'
import { COMPOSE_CASES } from './compose.ts'
import { WORKFLOW_CASES } from './workflows.ts'

endOnSignals()
await runSuite(choose(casesOf({ ...CHART_CASES, ...COMPOSE_CASES, ...WORKFLOW_CASES }, (run) => run())))
