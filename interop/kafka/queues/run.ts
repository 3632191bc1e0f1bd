/** `node interop/kafka/queues/run.ts`: queues, share groups and `process()`. It takes the arguments of `../run.ts`. */
import { runKafkaCases } from '../main.ts'
import { orderCases } from './order.ts'
import { outageCases } from './outage.ts'
import { shareToolCases } from './tools.ts'
import { totalCases } from './totals.ts'
import { turnCases } from './turns.ts'
import { workerCases } from './workers.ts'

await runKafkaCases([
  ...shareToolCases,
  ...orderCases,
  ...workerCases,
  ...turnCases,
  ...outageCases,
  ...totalCases,
])
