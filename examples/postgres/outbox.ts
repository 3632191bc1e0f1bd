import type { Stream, Table } from 'millrace'
import type { Pool, PoolClient } from 'pg'
import { inTransaction } from './database.ts'

/** Copies the outbox into the stream until the signal aborts. Any number of replicas can run it. */
export function relay<T>(pool: Pool, cursors: Table<number>, stream: Stream<T>, signal: AbortSignal) {
  return cursors.ingest(
    'outbox',
    async (sent = 0, step) => {
      const events = await inTransaction(pool, (sql) => eventsOfBatch<T>(sql, sent + 1))
      for (const event of events) step.write(stream, event)
      return events.length > 0 ? sent + 1 : undefined
    },
    { signal },
  )
}

async function eventsOfBatch<T>(sql: PoolClient, batch: number): Promise<T[]> {
  const state = await sql.query('SELECT last_batch FROM outbox_state FOR UPDATE')
  const last = Number(state.rows[0].last_batch)
  if (batch > last + 1) throw new Error(`The store has batch ${batch - 1}, but the outbox ends at ${last}`)
  if (batch > last) {
    const { rowCount } = await sql.query(
      `UPDATE outbox SET batch = $1, batched_at = now()
       WHERE id = ANY (ARRAY(SELECT id FROM outbox WHERE batch IS NULL ORDER BY id LIMIT 1000))`,
      [batch],
    )
    if (rowCount === 0) return []
    await sql.query('UPDATE outbox_state SET last_batch = $1', [batch])
  }
  const { rows } = await sql.query('SELECT event FROM outbox WHERE batch = $1 ORDER BY id', [batch])
  if (rows.length === 0) throw new Error(`The store needs batch ${batch}, which the outbox has deleted`)
  return rows.map((row) => row.event)
}

/** Deletes the batches that the store has, and that are older than `age`, such as `'30 days'`. */
export async function prune(pool: Pool, cursors: Table<number>, age: string): Promise<void> {
  const sent = (await cursors.get('outbox'))?.value ?? 0
  await pool.query('DELETE FROM outbox WHERE batch <= $1 AND batched_at < now() - $2::interval', [sent, age])
}
