/** Gives each test an empty queue, in Redis or in a store, and removes it afterwards. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Processor, Queue, Worker, type WorkerOptions } from 'bullmq'
import { open } from 'millrace'

export type Email = { to: string }

export const connection = { url: process.env.REDIS_URL ?? 'redis://127.0.0.1:6379' }

export function startBullMq() {
  const queue = new Queue<Email>(`emails-${crypto.randomUUID()}`, { connection })
  const workers: Worker<Email>[] = []
  return {
    queue,
    /** Short for `new Worker()`. */
    work(processor: Processor<Email>, options?: Partial<WorkerOptions>) {
      const worker = new Worker(queue.name, processor, { connection, ...options })
      workers.push(worker)
      return worker
    },
    /** Waits until each job has completed or failed. */
    drained: () => until(async () => (await queue.getJobCountByTypes('waiting', 'active', 'delayed')) === 0),
    async [Symbol.asyncDispose]() {
      await Promise.all(workers.map((worker) => worker.close()))
      await queue.obliterate({ force: true })
      await queue.close()
    },
  }
}

export async function startMillrace() {
  const directory = mkdtempSync(join(tmpdir(), 'from-bullmq-'))
  const store = await open(directory)
  const emails = store.stream<Email>('mail/emails')
  const sending = emails.queue('sending')
  await sending.create()
  return {
    directory,
    store,
    emails,
    sending,
    async [Symbol.asyncDispose]() {
      await store.close()
      rmSync(directory, { recursive: true })
    },
  }
}

export async function until(holds: () => boolean | Promise<boolean>): Promise<void> {
  const signal = AbortSignal.timeout(60_000)
  while (!(await holds())) await sleep(20, undefined, { signal })
}
