/** `outage-worker.ts URI SERVICE`: a worker of `outage.ts`. It posts each job to the service, and stops on SIGTERM. */
import { connect } from 'millrace'

const stop = new AbortController()
process.once('SIGTERM', () => stop.abort())
await using store = await connect(process.argv[2]!)
await store
  .stream<number>('default/jobs')
  .queue('work', { ordered: true })
  .consume(
    async ({ value, attempt, signal }) => {
      const { ok, status } = await fetch(`${process.argv[3]}/${value}/${attempt}`, { method: 'POST', signal })
      if (!ok) throw new Error(`The service has answered ${status}`)
    },
    { signal: stop.signal },
  )
