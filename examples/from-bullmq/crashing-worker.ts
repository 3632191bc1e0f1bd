/** `node crashing-worker.ts bullmq QUEUE` or `millrace DIRECTORY`: a worker that dies during its first job. */
import { Worker } from 'bullmq'
import { open } from 'millrace'
import { connection } from './setup.ts'

const [system, name] = process.argv.slice(2)
const crash = async () => process.kill(process.pid, 'SIGKILL')

if (system === 'bullmq') new Worker(name, crash, { connection, lockDuration: 2000, stalledInterval: 500 })
else await (await open(name)).stream('mail/emails').queue('sending', { leaseMs: 2000 }).consume(crash)
