import type { PoolClient } from 'pg'
import type { Projection } from './projection.ts'

export interface Order {
  customer: string
  /** Counts the customer's orders, from 1. */
  number: number
  cents: number
}

export async function placeOrder(sql: PoolClient, customer: string, cents: number): Promise<void> {
  const { rows } = await sql.query(
    `INSERT INTO customers VALUES ($1, 1)
     ON CONFLICT (name) DO UPDATE SET orders = customers.orders + 1 RETURNING orders`,
    [customer],
  )
  const order: Order = { customer, number: rows[0].orders, cents }
  await sql.query('INSERT INTO outbox (key, event) VALUES ($1, $2)', [customer, JSON.stringify(order)])
}

export const totals: Projection<Order> = {
  name: 'totals',
  apply: (sql, orders) =>
    sql.query(
      `INSERT INTO totals
       SELECT customer, sum(cents) FROM unnest($1::text[], $2::bigint[]) AS batch (customer, cents) GROUP BY 1
       ON CONFLICT (customer) DO UPDATE SET cents = totals.cents + excluded.cents`,
      [orders.map((order) => order.customer), orders.map((order) => order.cents)],
    ),
  clear: (sql) => sql.query('DELETE FROM totals'),
}
