/** `node worker.ts URI FILE NAME`: a worker with a handler of 10 ms. It appends each order that it has handled to a file that all workers share. */
import { appendFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'millrace'

const [uri = '', file = '', name = ''] = process.argv.slice(2)
const stopping = new AbortController()
process.once('SIGTERM', () => stopping.abort())

await using store = await connect(uri)
await store
  .stream<{ id: number }>('shop/orders')
  .group('billing')
  .consume(
    async ({ value }) => {
      await sleep(10)
      appendFileSync(file, `${name} ${value.id}\n`)
    },
    { signal: stopping.signal },
  )
