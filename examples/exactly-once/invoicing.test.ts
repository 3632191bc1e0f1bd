import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { crashTest, testStore } from 'millrace/testing'
import type { Store } from 'millrace'
import { sized } from '../../packages/millrace/src/test-support/size.ts'
import { faultsOf } from './invoices.ts'
import { type Invoice, invoicesIn, ordersIn, work } from './invoicing.ts'

const CUSTOMERS = 20

/** Writes more orders, and counts them by customer. */
async function order(store: Store, ordered: Map<string, number>, count: number): Promise<void> {
  await ordersIn(store).writeAll(
    Array.from({ length: count }, (_, index) => {
      const customer = `customer-${index % CUSTOMERS}`
      const number = ordered.get(customer) ?? 0
      ordered.set(customer, number + 1)
      return { customer, number, cents: 100 * (index + 1) }
    }),
  )
}

async function invoicesOf(store: Store): Promise<readonly Invoice[]> {
  const invoices: Invoice[] = []
  for await (const { value } of invoicesIn(store).read({ until: 'tail' })) invoices.push(value)
  return invoices
}

test('orders are invoiced with a balance, and working again without new orders does nothing', async () => {
  await using store = await testStore()
  await ordersIn(store).write({ customer: 'ada', number: 0, cents: 1000 })
  await work(store, { until: 'tail' })
  await work(store, { until: 'tail' })
  deepEqual(await invoicesOf(store), [{ customer: 'ada', number: 0, cents: 1000, balanceCents: 1000 }])
})

test('kills at any moment, power cuts and a bad network cause no missing or duplicate invoices', async () => {
  const ordered = new Map<string, number>()
  await crashTest((store) => work(store, { until: 'tail' }), {
    seeds: Number(process.env['SEEDS'] ?? sized(6, 30)),
    prepare: async (store) => {
      ordered.clear()
      await ordersIn(store).create({ scaling: { segments: 2 } })
      await order(store, ordered, 2 * CUSTOMERS)
    },
    check: async (store) => deepEqual(faultsOf(await invoicesOf(store), ordered), []),
  })
})
