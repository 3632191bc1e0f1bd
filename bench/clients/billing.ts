/** The pipeline of the part `process`. */
import type { Store, Stream } from 'millrace'

export const PARTITIONS = 4

export interface Order {
  readonly id: number
  readonly customer: string
  readonly cents: number
}

const OPTIONS = { key: ({ customer }: { customer: string }) => customer, create: { partitions: PARTITIONS } }

export const ordersIn = (store: Store): Stream<Order> => store.stream<Order>('bench/orders', OPTIONS)

/** Processes the orders up to the tail. Resolves with one customer's total. */
export async function bill(
  store: Store,
  hooks: { onOrder(): void; onEnd(): void },
): Promise<number | undefined> {
  const bills = store.stream<Order & { total: number }>('bench/bills', OPTIONS)
  const audit = store.stream<Omit<Order, 'cents'>>('bench/audit', OPTIONS)
  const table = store.table<number>('bench/totals')
  await ordersIn(store)
    .group('billing')
    .process(
      async ({ value: { id, customer, cents } }, step) => {
        hooks.onOrder()
        const total = await step.update(customer, (sum = 0) => sum + cents)
        step.write(bills, { id, customer, cents, total })
        step.write(audit, { id, customer })
      },
      { table, until: 'tail', id: 'worker' },
    )
  hooks.onEnd()
  return (await table.get('customer-0'))?.value
}
