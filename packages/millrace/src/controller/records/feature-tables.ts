/** The tables that show whether a store has used a feature. A starting controller loads the feature's code only then. */
import { withFallbacks } from './fallback-tables.ts'

export const SCALED_STREAMS_TABLES: readonly string[] = withFallbacks('_system/_tables/scaled-streams')
export const RETAINED_STREAMS_TABLES: readonly string[] = withFallbacks('_system/_tables/retained-streams')
export const WRITER_TABLES: readonly string[] = withFallbacks('_system/_tables/writer-times')
export const NUMBER_TABLES: readonly string[] = withFallbacks('_system/_tables/transaction-numbers')
export const SLICES_TABLES: readonly string[] = withFallbacks('_system/_tables/finished-transactions')
/** Lists the tables of idempotency keys. A mirror has some without any transaction. */
export const KEY_INDEX_TABLE = '_system/_tables/idempotency-key-tables'
