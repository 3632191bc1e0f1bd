/** `queue-worker.ts URI`: our client as a worker, as `workers.ts` describes it. */
import { writeSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'millrace'

const store = await connect(process.argv[2]!)
await store
  .stream<number>('default/jobs')
  .queue('work')
  .consume(
    async ({ value, attempt, ack }) => {
      const report = (what: string): number => writeSync(1, `${what} ${value} ${attempt} ${Date.now()}\n`)
      report('received')
      await sleep(20)
      if (value % 7 === 0 && attempt === 1) throw new Error('The first attempt fails')
      report('acked')
      await ack()
      report('finished')
    },
    { concurrency: 10 },
  )
