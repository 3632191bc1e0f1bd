import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { faultsOf } from './invoices.ts'
import type { Invoice } from './invoicing.ts'

function invoices(...numbers: readonly (readonly [customer: string, number: number])[]): Invoice[] {
  return numbers.map(([customer, number]) => ({
    customer,
    number,
    cents: 100,
    balanceCents: 100 * (number + 1),
  }))
}

const ORDERED = new Map([
  ['ada', 3],
  ['bob', 1],
])

test('one invoice for each order, in order for each customer, is correct', () => {
  deepEqual(faultsOf(invoices(['ada', 0], ['bob', 0], ['ada', 1], ['ada', 2]), ORDERED), [])
})

test('surplus, missing and reordered invoices are found', () => {
  deepEqual(faultsOf(invoices(['ada', 0], ['ada', 1], ['bob', 0], ['ada', 1], ['ada', 2]), ORDERED), [
    'order 1 of ada was invoiced again, after 1',
  ])
  deepEqual(faultsOf(invoices(['ada', 0], ['bob', 0], ['ada', 2]), ORDERED), [
    'order 2 of ada was invoiced, but 1 is next',
  ])
  deepEqual(faultsOf(invoices(['ada', 0]), ORDERED), [
    'the last 2 orders of ada have no invoices',
    'the last 1 orders of bob have no invoices',
  ])
  deepEqual(faultsOf(invoices(['ada', 0], ['ada', 1], ['ada', 2], ['bob', 0], ['bob', 1]), ORDERED), [
    '1 invoices of bob have no orders',
  ])
})

test('a balance that counts an order twice is found', () => {
  const wrong = { customer: 'bob', number: 0, cents: 100, balanceCents: 200 }
  deepEqual(faultsOf([wrong], new Map([['bob', 1]])), ['order 0 of bob has the balance 200'])
})
