/** Each pair does one task with BullMQ and with Millrace. Both must note the same things. */
import { deepStrictEqual, equal, rejects } from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { DelayedError, UnrecoverableError, Worker } from 'bullmq'
import { connection, type Email, startBullMq, startMillrace, until } from './setup.ts'

type Side<Start extends () => unknown> = (
  system: Awaited<ReturnType<Start>>,
  seen: unknown[],
) => Promise<void>

function pair(
  name: string,
  expected: unknown[],
  sides: { bullmq: Side<typeof startBullMq>; millrace: Side<typeof startMillrace> },
) {
  test(`BullMQ: ${name}`, async () => {
    await using system = startBullMq()
    const seen: unknown[] = []
    await sides.bullmq(system, seen)
    deepStrictEqual(seen, expected)
  })
  test(`Millrace: ${name}`, async () => {
    await using system = await startMillrace()
    const seen: unknown[] = []
    await sides.millrace(system, seen)
    deepStrictEqual(seen, expected)
  })
}

const [ada, bob] = [{ to: 'ada' }, { to: 'bob' }]
const six = Array.from({ length: 6 }, (_, n) => ({ to: `user-${n}` }))
const sixJobs = six.map((data) => ({ name: 'welcome', data }))
const bounce = () => Promise.reject(new Error('No such mailbox'))

pair('a worker runs a job', [ada], {
  async bullmq({ queue, drained }, seen) {
    const send = async (email: Email) => seen.push(email)
    await queue.add('welcome', { to: 'ada' }, { attempts: 5, backoff: { type: 'exponential', delay: 2000 } })

    const worker = new Worker<Email>(queue.name, (job) => send(job.data), { connection, concurrency: 10 })
    await drained().finally(() => worker.close())
  },
  async millrace({ store }, seen) {
    const stop = new AbortController()
    const send = async (email: Email) => {
      seen.push(email)
      stop.abort()
    }
    const emails = store.stream<Email>('mail/emails')
    await emails.write({ to: 'ada' })

    const sending = emails.queue('sending', { attempts: 5, backoffMs: 2000 })
    await sending.consume((job) => send(job.value), { concurrency: 10, signal: stop.signal })
  },
})

pair('a delayed job is not early', [true], {
  async bullmq({ queue, work, drained }, seen) {
    const due = Date.now() + 1000
    await queue.add('reminder', ada, { delay: 1000 })
    work(async () => seen.push(Date.now() >= due))
    await drained()
  },
  async millrace({ emails, sending }, seen) {
    const due = Date.now() + 1000
    await emails.write(ada, { delayMs: 1000 })
    await sending.consume(() => seen.push(Date.now() >= due), { until: 'tail' })
  },
})

/** Notes each attempt, and fails it. With a backoff of 400 ms, the waits are at least 200 and 400 ms. */
function failing(seen: unknown[]) {
  let due = 0
  return (attempt: number) => {
    seen.push(Date.now() >= due ? attempt : 'early')
    due = Date.now() + 100 * 2 ** attempt
    return bounce()
  }
}

pair('a job is retried with exponential backoff', [1, 2, 3], {
  async bullmq({ queue, work, drained }, seen) {
    const fail = failing(seen)
    await queue.add('welcome', ada, {
      attempts: 3,
      backoff: { type: 'exponential', delay: 400, jitter: 0.5 },
    })
    work((job) => fail(job.attemptsMade + 1))
    await drained()
  },
  async millrace({ emails }, seen) {
    const fail = failing(seen)
    await emails.write(ada)
    const sending = emails.queue('sending', { attempts: 3, backoffMs: 400 })
    await sending.consume((job) => fail(job.attempt), { until: 'tail' })
  },
})

pair('a job is retried with a fixed backoff', [1, 2, 3], {
  async bullmq({ queue, work, drained }, seen) {
    const fail = failing(seen)
    await queue.add('welcome', ada, { attempts: 3, backoff: { type: 'fixed', delay: 500 } })
    work((job) => fail(job.attemptsMade + 1))
    await drained()
  },
  async millrace({ emails }, seen) {
    const fail = failing(seen)
    await emails.write(ada)
    const sending = emails.queue('sending', { attempts: 3, backoffMs: 1 })
    await sending.consume((job) => fail(job.attempt).catch((error) => job.retry({ delayMs: 500, error })), {
      until: 'tail',
    })
  },
})

/** Notes each new maximum of handlers that run at once. */
function overlapping(seen: unknown[]) {
  let running = 0
  return async () => {
    if (++running > seen.length) seen.push(running)
    await until(() => seen.length >= 3)
    await sleep(100)
    running--
  }
}

pair('concurrency limits the running jobs', [1, 2, 3], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.addBulk(sixJobs)
    work(overlapping(seen), { concurrency: 3 })
    await drained()
  },
  async millrace({ emails, sending }, seen) {
    await emails.writeAll(six)
    await sending.consume(overlapping(seen), { concurrency: 3, until: 'tail' })
  },
})

pair('two workers share a rate limit', [true], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.addBulk(sixJobs)
    const start = Date.now()
    for (const _ of [1, 2]) work(async () => {}, { limiter: { max: 2, duration: 1000 } })
    await drained()
    seen.push(Date.now() - start > 1900)
  },
  async millrace({ emails }, seen) {
    await emails.writeAll(six)
    const start = Date.now()
    const sending = emails.queue('sending', { jobsPerSecond: 2 })
    await Promise.all([1, 2].map(() => sending.consume(() => {}, { until: 'tail' })))
    seen.push(Date.now() - start > 1900)
  },
})

pair('a job that is added twice runs once', [ada], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.add('welcome', ada, { jobId: 'signup-7' })
    await queue.add('welcome', ada, { jobId: 'signup-7' })
    await queue.add('welcome', bob, { jobId: 'signup-7' }) // Other data is ignored.
    work(async (job) => seen.push(job.data))
    await drained()
  },
  async millrace({ emails, sending }, seen) {
    await emails.write(ada, { idempotencyKey: 'signup-7' })
    await emails.write(ada, { idempotencyKey: 'signup-7' })
    await rejects(emails.write(bob, { idempotencyKey: 'signup-7' }), { code: 'conflict' })
    await sending.consume((job) => seen.push(job.value), { until: 'tail' })
  },
})

pair('a paused queue holds its jobs', ['resuming', ada], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.pause()
    await queue.add('welcome', ada)
    work(async (job) => seen.push(job.data))
    seen.push(await sleep(500, 'resuming'))
    await queue.resume()
    await drained()
  },
  async millrace({ emails, sending }, seen) {
    await sending.pause()
    await emails.write(ada)
    const working = sending.consume((job) => seen.push(job.value), { until: 'tail' })
    seen.push(await sleep(500, 'resuming'))
    await sending.resume()
    await working
  },
})

pair('a removed job does not run', [bob], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.add('reminder', ada, { jobId: 'trial-ada', delay: 500 })
    await queue.add('reminder', bob, { jobId: 'trial-bob', delay: 500 })
    await queue.remove('trial-ada')
    work(async (job) => seen.push(job.data))
    await drained()
  },
  async millrace({ emails, sending }, seen) {
    await emails.write(ada, { key: 'trial-ada', delayMs: 500 })
    await emails.write(bob, { key: 'trial-bob', delayMs: 500 })
    await sending.cancel('trial-ada')
    await sending.consume((job) => seen.push(job.value), { until: 'tail' })
  },
})

pair('an unrecoverable error ends the attempts', [1, 'No such mailbox'], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.add('welcome', ada, { attempts: 10 })
    work(() => Promise.reject(new UnrecoverableError('No such mailbox')))
    await drained()
    for (const job of await queue.getFailed()) seen.push(job.attemptsMade, job.failedReason)
  },
  async millrace({ emails, sending }, seen) {
    await emails.write(ada)
    await sending.consume((job) => job.reject({ error: 'No such mailbox' }), { until: 'tail' })
    for await (const job of sending.jobs({ status: 'failed' })) seen.push(job.attempt, job.error)
  },
})

pair('a job delays itself without using an attempt', [1, 1], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.add('welcome', ada)
    work(async (job, token) => {
      seen.push(job.attemptsMade + 1)
      if (seen.length > 1) return
      await job.moveToDelayed(Date.now() + 200, token)
      throw new DelayedError()
    })
    await drained()
  },
  async millrace({ emails, sending }, seen) {
    await emails.write(ada)
    await sending.consume(
      async (job) => {
        seen.push(job.attempt)
        if (seen.length === 1) await job.postpone({ delayMs: 200 })
      },
      { until: 'tail' },
    )
  },
})

pair('a failed job stays, and can be retried', [1, ada], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.add('welcome', ada)
    const broken = work(bounce)
    await drained()
    await broken.close()
    seen.push((await queue.getJobCounts()).failed)
    await queue.retryJobs()
    work(async (job) => seen.push(job.data))
    await drained()
  },
  async millrace({ emails }, seen) {
    await emails.write(ada)
    const sending = emails.queue('sending', { attempts: 1 })
    await sending.consume(bounce, { until: 'tail' })
    seen.push((await sending.info()).failed)
    await sending.retry()
    await sending.consume((job) => seen.push(job.value), { until: 'tail' })
  },
})

function crashWorker(...args: string[]) {
  const ended = promisify(execFile)(process.execPath, ['crashing-worker.ts', ...args], {
    cwd: import.meta.dirname,
  })
  return rejects(ended, { signal: 'SIGKILL' })
}

pair('the job of a killed worker runs again', [ada, 2], {
  async bullmq({ queue, work, drained }, seen) {
    await queue.add('welcome', ada, { attempts: 1 }) // A stall uses no attempt.
    await crashWorker('bullmq', queue.name)
    work(async (job) => seen.push(job.data, job.attemptsStarted), { stalledInterval: 500 })
    await drained()
  },
  async millrace({ directory, emails, sending }, seen) {
    await emails.write(ada)
    await crashWorker('millrace', directory)
    await sending.consume((job) => seen.push(job.value, job.attempt), { until: 'tail' })
  },
})

pair(
  'a stopping worker finishes its job, and takes no other',
  ['started', ada, { completed: 1, waiting: 1 }],
  {
    async bullmq({ queue, work }, seen) {
      for (const email of [ada, bob]) await queue.add('welcome', email)
      const worker = work(async (job) => {
        seen.push('started')
        seen.push(await sleep(500, job.data))
      })
      await until(() => seen.length > 0)
      await worker.close()
      const { completed, waiting } = await queue.getJobCounts()
      seen.push({ completed, waiting })
    },
    async millrace({ emails, sending }, seen) {
      await emails.writeAll([ada, bob])
      const stop = new AbortController()
      const working = sending.consume(
        async (job) => {
          seen.push('started')
          seen.push(await sleep(500, job.value))
        },
        { signal: stop.signal },
      )
      await until(() => seen.length > 0)
      stop.abort()
      await working
      const { completed, waiting } = await sending.info()
      seen.push({ completed, waiting })
    },
  },
)

pair('a schedule of two replicas makes one job for each tick', [3], {
  async bullmq({ queue, work }, seen) {
    const replica = () =>
      queue.upsertJobScheduler('digest', { pattern: '* * * * * *', tz: 'Europe/Paris' }, { data: ada })
    await Promise.all([replica(), replica()])
    const ticks: unknown[] = []
    work(async (job) => ticks.push(job.opts.prevMillis))
    await until(() => ticks.length >= 3)
    await queue.removeJobScheduler('digest')
    seen.push(new Set(ticks.slice(0, 3)).size)
  },
  async millrace({ store }, seen) {
    const stop = new AbortController()
    const digests = store.stream<{ due: number }>('mail/digests')
    async function replica() {
      await digests.schedule('digest', {
        cron: '* * * * * *',
        timeZone: 'Europe/Paris',
        value: (tick) => ({ due: tick.getTime() }),
        signal: stop.signal,
      })
    }
    const ticks: number[] = []
    const working = digests
      .queue('digesting')
      .consume((job) => ticks.push(job.value.due), { signal: stop.signal })
    await Promise.all([
      replica(),
      replica(),
      working,
      until(() => ticks.length >= 3).finally(() => stop.abort()),
    ])
    seen.push(new Set(ticks.slice(0, 3)).size)
  },
})

pair('a completed job is deleted, and a failed one stays', [bob], {
  async bullmq({ queue, work, drained }, seen) {
    for (const email of [ada, bob]) await queue.add('welcome', email, { removeOnComplete: true })
    work(async (job) => job.data.to === 'bob' && bounce())
    await drained()
    for (const job of await queue.getJobs()) seen.push(job.data)
  },
  async millrace({ emails, sending }, seen) {
    await emails.update({ retention: { ageMs: 1000 } })
    for (const email of [ada, bob]) await emails.write(email)
    await sending.consume((job) => job.value.to === 'bob' && job.reject(), { until: 'tail' })
    await until(async () => (await emails.info()).events !== 2)
    for await (const { value } of emails.read({ until: 'tail' })) seen.push(value)
  },
})

test('difference: a job has 1 attempt in BullMQ, and 10 in Millrace', async () => {
  await using bullmq = startBullMq()
  await bullmq.queue.add('welcome', ada)
  bullmq.work(bounce)
  await bullmq.drained()
  equal((await bullmq.queue.getFailed())[0].attemptsMade, 1)

  await using millrace = await startMillrace()
  await millrace.emails.write(ada)
  await millrace.emails.queue('sending', { backoffMs: 1 }).consume(bounce, { until: 'tail' })
  equal((await Array.fromAsync(millrace.sending.jobs()))[0].attempt, 10)
})

test('difference: a removed job frees its jobId, but not its idempotencyKey', async () => {
  await using bullmq = startBullMq()
  await bullmq.queue.add('welcome', ada, { jobId: 'ada' })
  await bullmq.queue.remove('ada')
  await bullmq.queue.add('welcome', ada, { jobId: 'ada' })
  equal(await bullmq.queue.getWaitingCount(), 1)

  await using millrace = await startMillrace()
  await millrace.emails.write(ada, { key: 'ada', idempotencyKey: 'ada' })
  await millrace.sending.cancel('ada')
  await millrace.emails.write(ada, { key: 'ada', idempotencyKey: 'ada' })
  deepStrictEqual(await millrace.sending.receive({ waitMs: 500 }), [])
})
