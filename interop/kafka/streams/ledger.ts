/** What several writers have written to the same keys, and the order in which a reader may get it. */
import assert from 'node:assert/strict'
import type { Stream } from 'millrace'
import type { KafkaRecord } from '../clients.ts'

/** Its value is its id. */
export interface Entry {
  readonly id: number
  readonly key: string
}

interface Write extends Entry {
  readonly writer: string
  /** This and `acknowledged` are ticks of the ledger's clock. */
  readonly began: number
  /** For a record of a transaction, the end of its commit. Absent if it was aborted. */
  acknowledged?: number
}

export class Ledger {
  readonly #writes: Write[] = []
  #clock = 0
  #acknowledged = 0

  /** The number of acknowledged records. */
  get size(): number {
    return this.#acknowledged
  }

  get aborted(): number {
    return this.#writes.length - this.#acknowledged
  }

  /** Makes a record for each key. Call it before the records are sent. */
  begin(writer: string, keys: readonly string[]): Entry[] {
    this.#clock++
    const first = this.#writes.length
    const writes = keys.map((key, nth) => ({ id: first + nth, key, writer, began: this.#clock }))
    this.#writes.push(...writes)
    return writes
  }

  acknowledge(entries: readonly Entry[]): void {
    this.#clock++
    for (const { id } of entries) this.#writes[id]!.acknowledged = this.#clock
    this.#acknowledged += entries.length
  }

  /** `send` resolves when the records are acknowledged. */
  async write(
    writer: string,
    keys: readonly string[],
    send: (entries: readonly Entry[]) => Promise<unknown>,
  ): Promise<void> {
    const entries = this.begin(writer, keys)
    await send(entries)
    this.acknowledge(entries)
  }

  /**
   * Asserts that a reader got each acknowledged record once, and no other. Within a key, each writer's records must be in
   * order, and a record must follow all that were acknowledged before it began.
   */
  check(reader: string, ids: readonly number[]): void {
    const read = ids.map((id) => this.#writes[id] ?? assert.fail(`${reader} got the unknown record ${id}`))
    for (const ofKey of Map.groupBy(read, ({ key }) => key).values()) {
      const lastOf = new Map<string, number>()
      let newest = ofKey[0]!
      for (const write of ofKey) {
        const { id, writer, began, acknowledged } = write
        const last = lastOf.get(writer) ?? -1
        if (acknowledged === undefined) assert.fail(`${reader} got ${show(write)}, which was aborted`)
        if (id === last) assert.fail(`${reader} got ${show(write)} twice`)
        if (id < last) assert.fail(`${reader} got ${show(write)} after that writer's record ${last}`)
        if (acknowledged < newest.began)
          assert.fail(
            `${reader} got ${show(write)} after ${show(newest)}, which began after its acknowledgement`,
          )
        lastOf.set(writer, id)
        if (began > newest.began) newest = write
      }
    }
    const found = new Set(ids)
    const lost = this.#writes.filter(({ id, acknowledged }) => acknowledged !== undefined && !found.has(id))
    if (lost.length > 0) assert.fail(`${reader} lacks ${lost.length} records, first ${show(lost[0]!)}`)
  }
}

function show({ id, key, writer }: Write): string {
  return `record ${id} (${key}, by ${writer})`
}

/** The producer's own partitioner places them. */
export function recordsOf(entries: readonly Entry[]): KafkaRecord[] {
  return entries.map(({ id, key }) => ({
    partition: -1,
    timestamp: Date.now(),
    key,
    value: `${id}`,
    headers: {},
  }))
}

export function writeTo(stream: Stream<number>, entries: readonly Entry[]): Promise<unknown> {
  return Promise.all(entries.map(({ id, key }) => stream.write(id, { key })))
}
