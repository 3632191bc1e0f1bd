/** One replica: it relays the outbox, and keeps the totals. Needs DATABASE_URL, and MILLRACE_SERVER for a server. */
import { setTimeout as sleep } from 'node:timers/promises'
import { OUTBOX_SQL, pruneOutbox, relayOutbox } from '@millrace/postgres'
import { connect, open } from 'millrace'
import { openDatabase } from './database.ts'
import { project } from './projection.ts'
import { type Order, totals } from './shop.ts'

const { DATABASE_URL, MILLRACE_SERVER } = process.env
const pool = openDatabase(DATABASE_URL)
const store = await (MILLRACE_SERVER === undefined ? open('./data') : connect(MILLRACE_SERVER))

const stopping = new AbortController()
const { signal } = stopping
for (const name of ['SIGINT', 'SIGTERM']) process.once(name, () => stopping.abort())

/** Runs the work again after it has ended or failed, as it does when the database restarts. */
async function repeat(pauseMs: number, work: () => Promise<void>): Promise<void> {
  while (!signal.aborted) {
    await work().catch((error) => signal.aborted || console.error(error))
    await sleep(pauseMs, undefined, { signal }).catch(() => undefined)
  }
}

await pool.query(OUTBOX_SQL)
const orders = store.stream<Order>('shop/orders')
await orders.create()
const outbox = { pool, store, stream: 'shop/orders', cursors: 'shop/cursors' }
await Promise.all([
  repeat(1000, () => relayOutbox(outbox, { signal })),
  repeat(3_600_000, () => pruneOutbox(outbox, { ageMs: 30 * 86_400_000, signal })),
  repeat(1000, () => project(pool, orders, totals, signal)),
])
await Promise.all([store.close(), pool.end()])
