import { setTimeout } from 'node:timers/promises'
import { open } from 'millrace'
import { emails, type Send, work } from './worker.ts'

// Stands in for your mail provider.
const send: Send = async ({ to, subject }) => {
  console.log(`Sending "${subject}" to ${to}`)
  await setTimeout(500)
  if (to === 'bob') throw new Error('The mail server is busy')
  return to === 'eve' ? 'bounced' : 'sent'
}

const stop = new AbortController()
process.on('SIGINT', () => stop.abort())
process.on('SIGTERM', () => stop.abort())

await using store = await open('./example-data/jobs')
await emails(store).writeAll(['ada', 'bob', 'eve'].map((to) => ({ to, subject: 'Welcome' })))
await emails(store).write({ to: 'ada', subject: 'Reminder' }, { delayMs: 4000 })

console.log('Press Ctrl-C to stop the worker and list the dead letters.')
await work(store, send, stop.signal)

const unsent = store.stream('mail/unsent', { create: {} })
for await (const { key, headers } of unsent.read({ until: 'tail' })) {
  console.log(`Gave up on ${key} after attempt ${headers['millrace-attempts']}: ${headers['millrace-error']}`)
}
