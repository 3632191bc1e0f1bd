/** `node order.ts CUSTOMER CENTS` places an order. */
import { OUTBOX_SQL } from '@millrace/postgres'
import { inTransaction, openDatabase } from './database.ts'
import { placeOrder } from './shop.ts'

const [customer = 'ada', cents = '500'] = process.argv.slice(2)
const pool = openDatabase(process.env['DATABASE_URL'])
await pool.query(OUTBOX_SQL)
await inTransaction(pool, (sql) => placeOrder(sql, customer, Number(cents)))
await pool.end()
