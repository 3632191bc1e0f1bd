/** The page itself is tested in Chromium, by interop/web/chat.ts. */
import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { test } from 'node:test'
import { EventSourceParserStream } from 'eventsource-parser/stream'
import type { Store } from 'millrace'
import { testStore } from 'millrace/testing'
import { chatServer } from './server.ts'

async function start(store: Store) {
  const server = chatServer(store).listen(0, '127.0.0.1')
  const closed: Promise<unknown>[] = []
  server.on('request', (_request, response) => closed.push(once(response, 'close')))
  await once(server, 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/messages`
  return {
    url,
    post: (id: string, body: string) =>
      fetch(url, { method: 'POST', headers: { 'idempotency-key': id }, body }),
    async read(from: string, lastText: string) {
      const { body } = await fetch(`${url}?from=${from}`)
      const messages = body!.pipeThrough(new TextDecoderStream()).pipeThrough(new EventSourceParserStream())
      const received = []
      for await (const { id, data } of messages) {
        const text = JSON.parse(data) as string
        received.push({ position: id, text })
        if (text === lastText) break
      }
      return received
    },
    async [Symbol.asyncDispose]() {
      server.close().closeAllConnections()
      await Promise.all(closed)
    },
  }
}

test('chat: a reader resumes on a new server after a crash, and a repeated message is stored once', async () => {
  await using store = await testStore()
  await using before = await start(store)
  await before.post('1', 'seen')
  const [seen] = await before.read('head', 'seen')
  await before.post('2', 'missed')

  await store.crash()
  await using after = await start(store)
  strictEqual((await after.post('2', 'missed')).status, 204)
  strictEqual((await after.post('3', 'too long'.repeat(1000))).status, 400)
  await after.post('4', 'new')
  const resumed = await after.read(seen!.position!, 'new')
  deepStrictEqual(
    resumed.map(({ text }) => text),
    ['missed', 'new'],
  )
})

test('chat: a position from a deleted store tells the page to start over', async (t) => {
  t.mock.method(console, 'error', () => {})
  await using deleted = await testStore()
  await using before = await start(deleted)
  await before.post('1', 'an old message')
  const [old] = await before.read('head', 'an old message')

  await using store = await testStore()
  await using after = await start(store)
  // The stream is missing, then ends before the position, then has it inside an event.
  for (const message of [undefined, 'short', 'long'.repeat(20)]) {
    if (message !== undefined) await after.post(message, message)
    const response = await fetch(`${after.url}?from=${old!.position}`)
    strictEqual(await response.text(), 'event: reset\ndata:\n\n')
  }
})
