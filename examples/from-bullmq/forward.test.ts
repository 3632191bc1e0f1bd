import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { forward } from './forward.ts'
import { connection, type Email, startBullMq, startMillrace, until } from './setup.ts'

test('forward: each job arrives once, after a refused write and a forwarder that died after its writes', async () => {
  await using bullmq = startBullMq()
  await using millrace = await startMillrace()
  const { queue } = bullmq
  const users = Array.from({ length: 200 }, (_, n) => `user-${n}`)
  await queue.addBulk(
    users.map((to, n) => ({
      name: 'welcome',
      data: { to },
      opts: { removeOnFail: true, delay: n < 190 ? 0 : 3000 },
    })),
  )
  const options = { connection, lockDuration: 2000, stalledInterval: 500 }

  let stored = 0
  const dying = forward<Email>(
    queue.name,
    {
      async write(email, how) {
        if (email.to === 'user-0') throw new Error('The disk is full')
        await millrace.emails.write(email, how)
        stored++
        await new Promise(() => {})
      },
    },
    options,
  )
  await until(() => stored === 50).finally(() => dying.close(true))

  const next = forward(queue.name, millrace.emails, options)
  await bullmq.drained().finally(() => next.close())

  const seen: string[] = []
  await millrace.sending.consume((job) => seen.push(`${job.headers.name} ${job.value.to}`), { until: 'tail' })
  deepStrictEqual(seen.toSorted(), users.map((to) => `welcome ${to}`).toSorted())
})
