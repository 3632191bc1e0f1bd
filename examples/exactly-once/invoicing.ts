/**
 * Reads orders and writes an invoice for each exactly once, even if it is killed at any moment. README.md explains each step.
 *
 *     node examples/exactly-once/invoicing.ts tcp://127.0.0.1:9090
 */
import { connect, type Group, isMillraceError, type Store, type Stream } from 'millrace'
import { type Position, Progress } from './progress.ts'

export interface Order {
  readonly customer: string
  /** The customer's first order is 0. */
  readonly number: number
  readonly cents: number
}

export interface Invoice extends Order {
  readonly taxCents: number
}

/** The steps that `work` reports. */
export type Step = 'begun' | 'written' | 'prepared' | 'committed' | 'settled'

export interface WorkOptions {
  /** Stop after the orders that exist at startup. By default the worker waits for new ones. */
  readonly until?: 'tail'
  readonly onStep?: (step: Step) => void
}

const PROGRESS = 'shop/invoicing-progress'
/** The shortest allowed lease, so that the server soon aborts the transaction of a killed worker. */
const LEASE_MS = 20_000
const COMPACT_EVERY = 1000

export function ordersIn(store: Store): Stream<Order> {
  return store.stream('shop/orders', { key: ({ customer }) => customer })
}

export function invoicesIn(store: Store): Stream<Invoice> {
  return store.stream('shop/invoices', { key: ({ customer }) => customer })
}

export async function work(store: Store, options: WorkOptions = {}): Promise<void> {
  const { until, onStep = () => undefined } = options
  const invoices = invoicesIn(store)
  const group = ordersIn(store).group('invoicing')
  const progress = await Progress.begin(store, PROGRESS)
  try {
    onStep('begun')
    await settleLast(progress, invoices)
    await progress.compact()
    await goTo(group, progress.position)
    let transactions = 0
    const reader = group.reader({ id: 'worker', until })
    for await (const orders of reader.batches()) {
      const transaction = await invoices.transaction({ leaseMs: LEASE_MS })
      await transaction.writeAll(orders.map(({ value }) => invoiceFor(value)))
      onStep('written')
      orders.at(-1)?.ack()
      // Commit the position: a reader that was evicted during a network outage resumes from there.
      await reader.commit()
      const to = await group.checkpoint()
      await progress.prepare({ transaction: transaction.id, to })
      onStep('prepared')
      await transaction.commit()
      onStep('committed')
      await progress.settle(to)
      onStep('settled')
      transactions++
      if (transactions % COMPACT_EVERY === 0) await progress.compact()
    }
  } finally {
    await progress.close()
  }
}

/** Commits the transaction that an earlier worker has prepared, if there is one. */
async function settleLast(progress: Progress, invoices: Stream<Invoice>): Promise<void> {
  if (progress.prepared === undefined) return
  const { transaction, to } = progress.prepared
  let position: Position = to
  try {
    const prepared = await invoices.openTransaction(transaction)
    await prepared.commit()
  } catch (error) {
    // The lease ran out before this worker started. The invoices were never readable, and are written again.
    if (!isMillraceError(error) || error.code !== 'txn-aborted') throw error
    position = progress.position
  }
  await progress.settle(position)
}

async function goTo(group: Group<Order>, position: Position): Promise<void> {
  try {
    await group.reset(position)
  } catch (error) {
    // The first worker creates the group later, at the head.
    if (position !== 'head' || !isMillraceError(error) || error.code !== 'group-not-found') throw error
  }
}

function invoiceFor(order: Order): Invoice {
  return { ...order, taxCents: Math.round(order.cents * 0.2) }
}

if (import.meta.main) {
  await using store = await connect(process.argv[2] ?? 'tcp://127.0.0.1:9090')
  await work(store, { onStep: (step) => console.log(step) })
}
