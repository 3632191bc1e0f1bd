/**
 * Ends the Kafka transactions that are open in a stream's order log, because only an inbox could continue them. A decided one ends as
 * decided. Any other is aborted in its coordinator's record too, which fences its producer, and aborts it in all other participants.
 */
import { Kind } from '../../../broker/partition/entries.ts'
import type { Marker } from '../../../broker/partition/partition.ts'
import type { TransactionRecord } from '../../../broker/transactions.ts'
import { encodeMarker, setBaseOffset } from '../../../protocol/kafka/batch.ts'
import { putValue } from '../first-formats/tables.ts'
import type { Part } from '../image.ts'
import type { Migration } from '../migration.ts'
import type { OldPartition } from './partition.ts'

const COORDINATOR_TABLE = /^([^/]+)\/#kafka\.transactions\.\d+$/
/** As in the coordinator. */
const EPOCH_MAX = 2 ** 15 - 2

type OldRecord = Pick<
  TransactionRecord,
  'producerId' | 'producerEpoch' | 'previous' | 'state' | 'number' | 'marker'
>

interface Stored {
  readonly table: Part
  readonly id: string
  record: OldRecord
}

export class Coordinators {
  readonly #migration: Migration
  /** The unfinished transactions, by `keyOf`. */
  readonly #unfinished = new Map<string, Stored>()

  constructor(migration: Migration) {
    this.#migration = migration
    for (const table of migration.image.parts) {
      const { segment } = table
      const [, scope] = COORDINATOR_TABLE.exec(segment.name) ?? []
      if (scope === undefined) continue
      for (const { key, value } of segment.table!.from(0)) {
        const record = JSON.parse(String(value)) as OldRecord
        if (record.marker === undefined && record.state !== 'Ongoing') continue
        this.#unfinished.set(keyOf(scope, record.marker ?? record), { table, id: String(key), record })
      }
    }
  }

  /** `siblings` are all partitions of the stream. */
  endTransactions(partition: OldPartition, siblings: readonly OldPartition[]): void {
    const { nowMs } = this.#migration
    const { state, stream } = partition
    const hasPromotedEntry = (stream.record.term ?? 0) <= state.promoted.term
    for (const [producerId, { number, firstOffset }] of state.open) {
      const isInherited = !hasPromotedEntry || firstOffset < state.promoted.offset
      const stored = isInherited
        ? undefined
        : this.#unfinished.get(keyOf(stream.scope, { producerId, number }))
      const marker =
        stored === undefined
          ? inheritedMarker(partition, producerId, siblings)
          : this.#decide(stored, stream.scope)
      const body = encodeMarker({ ...marker, timestamp: Math.floor(nowMs) })
      setBaseOffset(body, state.end)
      partition.append({
        kind: Kind.held,
        count: 1,
        bytes: body.length,
        transaction: number,
        body,
        atMs: nowMs,
      })
    }
  }

  /** An open transaction is aborted as its timeout would abort it. */
  #decide(stored: Stored, scope: string): Marker {
    if (stored.record.marker !== undefined) return stored.record.marker
    const { producerId, producerEpoch, number } = stored.record
    const marker = { producerId, producerEpoch: producerEpoch + 1, number, commits: false }
    // Ids are random, so the next one is as free as any other.
    const next =
      producerEpoch < EPOCH_MAX
        ? { producerEpoch: producerEpoch + 1 }
        : { producerId: producerId + 1, producerEpoch: 0 }
    stored.record = {
      ...stored.record,
      ...next,
      previous: { producerId, producerEpoch },
      state: 'PrepareAbort',
      marker,
    }
    putValue(stored.table, stored.id, Buffer.from(JSON.stringify(stored.record)))
    this.#migration.notes.add(
      `The open Kafka transaction of ${stored.id} in the scope ${scope} was aborted, as if it had timed out`,
    )
    return marker
  }
}

/** Ends a transaction that no coordinator of this site knows, as a promotion does: it commits if it has committed in another partition. */
export function inheritedMarker(
  { state }: OldPartition,
  producerId: number,
  siblings: readonly OldPartition[],
): Marker {
  const { number } = state.open.get(producerId)!
  const commits = siblings.some((other) => other.state.producers.get(producerId)?.committed === number)
  return { producerId, producerEpoch: state.producers.get(producerId)!.epoch, number, commits }
}

function keyOf(scope: string, { producerId, number }: Pick<Marker, 'producerId' | 'number'>): string {
  return `${scope} ${producerId} ${number}`
}
