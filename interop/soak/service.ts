/**
 * `node service.ts ADDRESSES`: the order service of interop/orders as a client of the soak. It remembers every order, so it has
 * a process of its own, whose memory is not judged. It prints `did service TIME` after each check, and ends at its first failure.
 */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'millrace'
import { eventually } from '../../scripts/harness/wait.ts'
import { OrderService } from '../orders/service.ts'
import { RETENTION_MS, SERVICE_SCOPE } from './plan.ts'
import type { Addresses } from './sites.ts'

const ORDERS_PER_CHECK = 10
const PAUSE_MS = 2000
const PATIENCE = { everyMs: 2000, timeoutMs: RETENTION_MS }

const { cluster, user, password } = JSON.parse(process.argv[2]!) as Addresses
const store = await eventually(() => connect(cluster, { credentials: { user, password } }), PATIENCE)
const service = new OrderService(SERVICE_SCOPE)
await service.create(store)
await Promise.all([service.work(store, new AbortController().signal), placeOrders()])

async function placeOrders(): Promise<never> {
  for (let placed = 0; ;) {
    for (let nth = 0; nth < ORDERS_PER_CHECK; nth++, await sleep(PAUSE_MS))
      await service.place(store, `order-${placed++}`, nth === 0 ? { delayMs: 5000 } : {})
    const repeatedInvoices = await eventually(() => service.check(store), PATIENCE)
    const { length } = await service.surviving(store)
    assert.deepEqual([length, repeatedInvoices, service.undone], [placed, 0, 0])
    console.log(`did service ${Date.now()}`)
  }
}
