/** Shows the events beyond a queue's cursor as jobs. The cursor stays, so looking at a queue stores nothing and keeps no memory. */
import { within } from '../../../base/concurrency/waiting.ts'
import type { JobReport, PartitionReport } from '../../../protocol/admin/queues.ts'
import type { KafkaRecord } from '../../../protocol/kafka/batch.ts'
import { notBeforeOf, packedBytesOf } from '../../../protocol/segment/envelope.ts'
import type { PartitionQueue } from '../partition-queue.ts'
import { readCommitted } from '../records.ts'

/** How far a report looks for delayed jobs in one partition. */
export const READ_AHEAD = { offsets: 1000, bytes: 1_048_576, ms: 1000 } as const
const READ_BYTES = 64 * 1024

export function unreadJob({ log }: PartitionQueue, record: KafkaRecord): JobReport {
  const job = { partition: log.index, offset: record.offset, attempt: 0 }
  const dueMs = notBeforeOf(record)
  return dueMs > log.container.time.wallNow()
    ? { ...job, status: 'delayed', dueMs }
    : { ...job, status: 'waiting' }
}

/** Like `queue.report()`, but it knows the delays of the first unread events, and prefers a job that is due as `oldest`. */
export async function reportWithUnread(queue: PartitionQueue): Promise<PartitionReport> {
  const ahead = await readAhead(queue)
  const report = queue.report()
  const { cursor, firstDue } = queue.jobs
  const skipped = new Set(cursor.skipped?.filter((offset) => offset >= cursor.next))
  const unread = ahead.filter(({ offset }) => offset >= cursor.next && !skipped.has(offset))
  const delayed = unread.filter(({ status }) => status === 'delayed').length
  const due = firstDue ? queue.reportOf(firstDue) : unread.find(({ status }) => status === 'waiting')
  return {
    ...report,
    waiting: report.waiting - delayed - skipped.size,
    delayed: report.delayed + delayed,
    oldest: due ?? report.oldest,
  }
}

async function readAhead(queue: PartitionQueue): Promise<JobReport[]> {
  const { log, jobs, partition } = queue
  const start = Math.max(jobs.cursor.next, log.state.start)
  const until = Math.min(log.visible.stable, start + READ_AHEAD.offsets)
  // A plain stream stores no `notBefore`.
  if (log.topic.kind === undefined || start >= until) return []
  const found: JobReport[] = []
  await within(log.env.host.clock, READ_AHEAD.ms, async (over) => {
    for (let from = start, bytes = 0; from < until && bytes < READ_AHEAD.bytes && !over.aborted; ) {
      // An event that cannot be read may be why the queue is stuck, and must not hide the report.
      const read = await readCommitted(partition, from, READ_BYTES).catch(() => undefined)
      if (read === undefined) return
      for (const record of read.records) {
        bytes += packedBytesOf(record)
        if (record.offset >= from && record.offset < until) found.push(unreadJob(queue, record))
      }
      from = Math.max(read.end, log.state.start, from + 1)
    }
  })
  return found
}
