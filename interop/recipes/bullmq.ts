/** `node interop/recipes/bullmq.ts`: compiles examples/from-bullmq, and runs its tests with BullMQ on a real Redis. */
import { Child, endOnSignals } from '../../scripts/harness/child.ts'
import { startRedis } from '../servers/redis.ts'
import { runSuite } from '../suite.ts'
import { checkTypes, installRecipe } from './install.ts'

async function runTests(cwd: string): Promise<void> {
  const redis = await startRedis()
  try {
    const env = { REDIS_URL: `redis://${redis.uri}` }
    const output = { onLine: console.log, hidesStdout: true }
    await new Child({ name: 'npm test', command: 'npm', args: ['test'], cwd, env, ...output }).finish(900_000)
  } finally {
    await redis.stop()
  }
}

endOnSignals()
const folder = await installRecipe('from-bullmq')
await runSuite([
  { name: 'bullmq: the example compiles', run: async () => checkTypes(folder) },
  { name: "bullmq: the example's tests pass", run: () => runTests(folder) },
])
