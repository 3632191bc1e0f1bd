/** Three stages, which can run in separate processes: place an order, bill it, and send its invoice. */
import type { Store } from 'millrace'
import { traced } from './tracing.ts'

export type Order = { id: string; customer: string; cents: number }
export type Invoice = Order & { taxCents: number }
type Options = { until?: 'tail'; signal?: AbortSignal }

const settings = { key: (order: Order) => order.customer, create: {} }
const orders = (store: Store) => store.stream<Order>('shop/orders', settings)
const invoices = (store: Store) => store.stream<Invoice>('shop/invoices', settings)

/** Safe to repeat: the idempotency key stores the order once. */
export async function place(store: Store, order: Order): Promise<void> {
  await traced('place', null, (headers) => orders(store).write(order, { headers, idempotencyKey: order.id }))
}

/** Writes exactly one invoice for each order, even if a worker crashes. */
export async function bill(store: Store, options: Options): Promise<void> {
  const billing = orders(store).group('billing')
  const output = invoices(store)
  await billing.process(async (event, step) => {
    const invoice = { ...event.value, taxCents: Math.round(event.value.cents * 0.2) }
    await traced('bill', event, (headers) => step.write(output, invoice, { headers }))
  }, options)
}

/** Calls to other services can fail, so they run in a queue, which delivers at least once. */
export async function send(
  store: Store,
  mail: (invoice: Invoice) => unknown,
  options: Options,
): Promise<void> {
  const sending = invoices(store).queue('sending')
  await sending.consume((job) => traced('send', job, () => mail(job.value)), options)
}
