/**
 * Writes an invoice for each order and keeps each customer's balance, exactly once, even if it is killed at any moment.
 *
 *     node examples/exactly-once/invoicing.ts tcp://127.0.0.1:9090
 */
import { connect, type ProcessOptions, type Store, type Stream } from 'millrace'

export interface Order {
  readonly customer: string
  /** The customer's first order is 0. */
  readonly number: number
  readonly cents: number
}

export interface Invoice extends Order {
  /** The sum of the customer's orders so far. */
  readonly balanceCents: number
}

export function ordersIn(store: Store): Stream<Order> {
  return store.stream('shop/orders', { key: ({ customer }) => customer, create: {} })
}

export function invoicesIn(store: Store): Stream<Invoice> {
  return store.stream('shop/invoices', { key: ({ customer }) => customer, create: {} })
}

export async function work(store: Store, options: Pick<ProcessOptions, 'until'> = {}): Promise<void> {
  const invoices = invoicesIn(store)
  const group = ordersIn(store).group('invoicing')
  await group.process(
    async ({ value: order }, step) => {
      const balanceCents = await step.update(order.customer, (cents = 0) => cents + order.cents)
      step.write(invoices, { ...order, balanceCents })
    },
    { table: store.table<number>('shop/balances'), ...options },
  )
}

if (import.meta.main) {
  await using store = await connect(process.argv[2] ?? 'tcp://127.0.0.1:9090')
  await work(store)
}
