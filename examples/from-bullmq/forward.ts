import { DelayedError, type Job, Worker, type WorkerOptions } from 'bullmq'
import type { Stream } from 'millrace'

/** Starts a BullMQ worker that moves each job to a stream when it is due. */
export function forward<T>(queue: string, stream: Pick<Stream<T>, 'write'>, options: WorkerOptions) {
  async function move(job: Job<T>, token?: string) {
    // The timestamp tells apart two jobs that have had the same id.
    const idempotencyKey = `${job.queueQualifiedName}:${job.id}:${job.timestamp}`
    try {
      await stream.write(job.data, { idempotencyKey, headers: { name: job.name } })
    } catch (error) {
      // Failing the job could delete it, because of `removeOnFail`.
      console.error(`Job ${job.id} stays in BullMQ for now: ${error}`)
      await job.moveToDelayed(Date.now() + 5000, token)
      throw new DelayedError()
    }
  }
  return new Worker(queue, move, { concurrency: 50, maxStalledCount: 1000, ...options })
}
