/** `node interop/deploy/run.ts [PATTERN...]`: checks the Helm chart and the Compose file, without Kubernetes and Docker. */
import { endOnSignals } from '../child.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import { CHART_CASES } from './chart.ts'
import { COMPOSE_CASES } from './compose.ts'

endOnSignals()
await runSuite(choose(casesOf({ ...CHART_CASES, ...COMPOSE_CASES }, (run) => run())))
