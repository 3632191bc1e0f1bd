import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { testStore } from 'millrace/testing'
import { emails, type Send, work } from './worker.ts'

test('jobs: failures are retried or become dead letters, and a delayed job waits', async () => {
  await using store = await testStore()
  const attempts: Record<string, number> = {}
  const send: Send = async ({ to }) => {
    attempts[to] = (attempts[to] ?? 0) + 1
    if (to === 'down' || (to === 'flaky' && attempts[to] === 1)) throw new Error('Busy')
    return to === 'unknown' ? 'bounced' : 'sent'
  }
  await emails(store).write({ to: 'later', subject: 'Hi' }, { delayMs: 15_000 })
  await emails(store).writeAll(['flaky', 'down', 'unknown'].map((to) => ({ to, subject: 'Hi' })))

  const stop = new AbortController()
  const working = work(store, send, stop.signal)
  await store.clock.advance(10_000)
  deepStrictEqual({ ...attempts }, { flaky: 2, down: 3, unknown: 1 })
  await store.clock.advance(10_000)
  strictEqual(attempts['later'], 1)
  stop.abort()
  await working

  const unsent = await Array.fromAsync(store.stream('mail/unsent').read({ until: 'tail' }))
  deepStrictEqual(
    unsent.map(({ key, headers }) => `${key}: ${headers['millrace-error']}`),
    ['unknown: No such mailbox', 'down: Error: Busy'],
  )
})

test('jobs: a worker that stops finishes its running job, and takes no other', async () => {
  await using store = await testStore()
  const stop = new AbortController()
  const sent: string[] = []
  const send: Send = async ({ to }) => {
    stop.abort()
    await emails(store).write({ to: 'bob', subject: 'Hi' })
    await store.clock.advance(2000)
    sent.push(to)
    return 'sent'
  }
  await emails(store).write({ to: 'ada', subject: 'Hi' })
  await work(store, send, stop.signal)

  const { active, waiting } = await emails(store).queue('sending').info()
  deepStrictEqual({ sent, active, waiting }, { sent: ['ada'], active: 0, waiting: 1 })
})
