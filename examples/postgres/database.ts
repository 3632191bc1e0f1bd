import { Pool, type PoolClient } from 'pg'

export function openDatabase(url: string | undefined): Pool {
  const pool = new Pool({ connectionString: url })
  // Without listeners, a broken connection ends the process. The next query reports it anyway.
  pool.on('error', () => undefined)
  pool.on('connect', (client) => client.on('error', () => undefined))
  return pool
}

export async function inTransaction<T>(pool: Pool, work: (sql: PoolClient) => Promise<T>): Promise<T> {
  const sql = await pool.connect()
  try {
    // The timeout releases the locks of a replica that hangs or has lost its network. PgBouncer refuses it as an option of the pool.
    await sql.query(
      `BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '10s'`,
    )
    const result = await work(sql)
    await sql.query('COMMIT')
    sql.release()
    return result
  } catch (error) {
    // Closing the connection rolls the transaction back.
    sql.release(true)
    throw error
  }
}
