/** Kills a server between the calls of an HTTP client. What was answered must hold, and the rest is redelivered. */
import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { freePorts, ServerProcess, withDirectory } from '../server.ts'

const [STREAM, GROUP] = ['/streams/shop/orders', '/groups/shop/billing']
const [httpPort] = await freePorts(1)

interface Answer {
  readonly id: string
  readonly receipt: string
  readonly events: readonly { value: number }[]
}

async function send(path: string, json: unknown, { method = 'POST', status = 200 } = {}): Promise<Answer> {
  const headers = { 'content-type': 'application/json' }
  const response = await fetch(`http://127.0.0.1:${httpPort}/api${path}`, {
    method,
    headers,
    body: JSON.stringify(json),
  })
  const text = await response.text()
  strictEqual(response.status, status, text)
  return JSON.parse(text) as Answer
}

endOnSignals()
await withDirectory(async (data) => {
  const server = new ServerProcess({ data, httpPort })
  try {
    await server.ready
    for (const value of [1, 2]) await send(`${STREAM}/events`, value)
    const transaction = `${STREAM}/transactions/${(await send(`${STREAM}/transactions`, {}, { status: 201 })).id}`
    await send(`${transaction}/events`, 3)
    await send(GROUP, { stream: 'orders' }, { method: 'PUT', status: 201 })
    const first = await send(`${GROUP}/readers/one/poll`, { limit: 1 })
    const second = await send(`${GROUP}/readers/one/poll`, { receipt: first.receipt })

    await server.restart()
    await send(`${GROUP}/readers/one/ack`, { receipt: second.receipt }, { status: 409 })
    const again = await send(`${GROUP}/readers/two/poll`, {})
    deepStrictEqual(again.events, second.events)
    await send(`${transaction}/commit`, {})
    const last = await send(`${GROUP}/readers/two/poll`, { receipt: again.receipt })
    deepStrictEqual(
      [first, again, last].flatMap(({ events }) => events.map(({ value }) => value)),
      [1, 2, 3],
    )
  } finally {
    await server.stop()
  }
})
console.log('ok   a group and a transaction continue after kill -9')
