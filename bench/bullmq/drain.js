/** Fills a BullMQ queue and drains it, twice. The first time is the warm-up. */
import { Queue, Worker } from 'bullmq'

const { uri, jobs, concurrency, value } = JSON.parse(process.argv[2])
const [host, port] = uri.split(':')
const connection = { host, port: Number(port) }

async function drain(name) {
  const queue = new Queue(name, { connection })
  const batch = Array.from({ length: 1000 }, () => ({
    name: 'job',
    data: value,
    opts: { removeOnComplete: true },
  }))
  for (let added = 0; added < jobs; added += batch.length) await queue.addBulk(batch.slice(0, jobs - added))
  const startMs = performance.now()
  const worker = new Worker(name, async () => undefined, { connection, concurrency })
  let left = jobs
  await new Promise((resolve, reject) =>
    worker.on('error', reject).on('completed', () => --left === 0 && resolve()),
  )
  const rate = (jobs / (performance.now() - startMs)) * 1000
  await Promise.all([worker.close(), queue.close()])
  return rate
}

await drain('warm-up')
console.log(JSON.stringify({ event: 'result', rate: await drain('measured') }))
