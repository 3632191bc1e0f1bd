/** Sends emails in the background. To add workers, call `work()` in more processes. */
import type { Job, Store, Stream } from 'millrace'

export type Email = { to: string; subject: string }

/** A job can run twice, so give `idempotencyKey` to your provider. Throw if another attempt may succeed. */
export type Send = (email: Email, idempotencyKey: string) => Promise<'sent' | 'bounced'>

const DAY_MS = 86_400_000

export function emails(store: Store): Stream<Email> {
  // Retention keeps finished jobs for a day, and waits up to 30 days for the others.
  const create = { retention: { ageMs: DAY_MS, ageMsMax: 30 * DAY_MS } }
  return store.stream<Email>('mail/emails', { key: (email) => email.to, create })
}

/** Runs jobs until `signal` aborts, and resolves when the running ones have finished. */
export async function work(store: Store, send: Send, signal: AbortSignal): Promise<void> {
  const queue = emails(store).queue('sending', { attempts: 3, backoffMs: 400, deadLetter: 'mail/unsent' })

  // Returning acknowledges the job, throwing retries it, and reject() makes it a dead letter at once.
  async function handle(job: Job<Email>): Promise<void> {
    const result = await send(job.value, `${job.stream}:${job.id}`)
    if (result === 'bounced') await job.reject({ error: 'No such mailbox' })
  }

  await queue.consume(handle, { concurrency: 10, signal })
}
