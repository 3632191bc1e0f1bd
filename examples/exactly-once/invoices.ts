/** Checks the invoices: there must be exactly one for each order, in the order of each customer's orders. */
import type { Invoice } from './invoicing.ts'

/** Returns a message for each violation. `ordered` maps each customer to its number of orders. */
export function faultsOf(invoices: Iterable<Invoice>, ordered: ReadonlyMap<string, number>): string[] {
  const faults: string[] = []
  const next = new Map<string, number>()
  const balances = new Map<string, number>()
  for (const { customer, number, cents, balanceCents } of invoices) {
    const expected = next.get(customer) ?? 0
    if (number !== expected)
      faults.push(
        number < expected
          ? `order ${number} of ${customer} was invoiced again, after ${expected - 1}`
          : `order ${number} of ${customer} was invoiced, but ${expected} is next`,
      )
    else if (balanceCents !== (balances.get(customer) ?? 0) + cents)
      faults.push(`order ${number} of ${customer} has the balance ${balanceCents}`)
    balances.set(customer, balanceCents)
    next.set(customer, Math.max(expected, number + 1))
  }
  for (const [customer, count] of ordered) {
    const invoiced = next.get(customer) ?? 0
    if (invoiced < count) faults.push(`the last ${count - invoiced} orders of ${customer} have no invoices`)
    if (invoiced > count) faults.push(`${invoiced - count} invoices of ${customer} have no orders`)
  }
  return faults
}
