/**
 * The stored state of all queues of one partition: a table in the container of its order log. The key `ID` has the cursor of the
 * subscription with that id, `ID/N` has its page `N`, and `ID.used` says when it last had a worker.
 */
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { partitionSegmentName } from '../../protocol/kafka/topics.ts'
import { LONG_MIN } from '../../protocol/wire/commands.ts'
import type { OrderLog } from '../partition/order-log.ts'
import type { Cursor, Page } from './jobs.ts'

/** A reset removes up to `QUEUE_LIMITS.jobs` pages, and their keys must fit into the frame that has its cursor. */
const FRAME_BYTES = 4 * 1024 * 1024

export class QueueTable {
  readonly name: string
  readonly #log: OrderLog

  constructor(log: OrderLog) {
    this.#log = log
    this.name = partitionSegmentName(log.topic, log.range.home, 'queues')
  }

  /** Undefined if the subscription has not started in this partition. */
  read(id: number): { cursor: Cursor; pages: Page[] } | undefined {
    let cursor: Cursor | undefined
    const pages: Page[] = []
    for (const [key, value] of this.#entries())
      if (key === `${id}`) cursor = JSON.parse(value.toString()) as Cursor
      else if (key.startsWith(`${id}/`)) pages.push(JSON.parse(value.toString()) as Page)
    return cursor && { cursor, pages }
  }

  /** The cursor comes last, so a crash never leaves it past a job that is not stored. */
  write(id: number, pages: Iterable<[number, Page]>, cursor: Cursor | undefined): void {
    const changes = Array.from(
      pages,
      ([number, page]): Change => [`${id}/${number}`, page.length === 0 ? undefined : page],
    )
    this.#submit(cursor === undefined ? changes : [...changes, [`${id}`, cursor]])
  }

  /** In store time. */
  usedMs(id: number): number | undefined {
    const entry = this.#log.container.find(this.name)?.table?.get(Buffer.from(`${id}.used`))
    return entry && (JSON.parse(entry.value.toString()) as { ms: number }).ms
  }

  setUsedMs(id: number, ms: number): void {
    this.#submit([[`${id}.used`, { ms }]])
  }

  removeAll(isDeleted: (id: number) => boolean): void {
    const keys = Array.from(this.#entries(), ([key]) => key)
    this.#submit(keys.filter((key) => isDeleted(Number.parseInt(key, 10))).map((key) => [key, undefined]))
  }

  *#entries(): Generator<[key: string, value: Buffer]> {
    for (const entry of this.#log.container.find(this.name)?.table?.from(0) ?? [])
      yield [entry.key.toString(), entry.value]
  }

  /** The controller deletes the order log before the table, so this never brings a deleted table back. */
  #submit(changes: readonly Change[]): void {
    const { name } = this
    const log = this.#log
    for (let at = 0; at < changes.length && !log.isOver; ) {
      if (log.container.find(name) === undefined)
        log.container.submit({ kind: 'create', name, type: 'table', attributes: [] })
      const keys = []
      const entries = []
      for (let bytes = 0; at < changes.length && bytes < FRAME_BYTES; at++) {
        const [text, record] = changes[at]!
        const key = Buffer.from(text)
        const value = record && Buffer.from(JSON.stringify(record))
        if (value === undefined) keys.push({ key, version: LONG_MIN })
        else entries.push({ key, value, version: LONG_MIN })
        bytes += key.length + (value?.length ?? 0)
      }
      const refusal = log.container.submitTogether([
        ...(keys.length > 0 ? [{ kind: 'table-remove', name, keys, tableOffset: -1 } as const] : []),
        ...(entries.length > 0 ? [{ kind: 'table-put', name, entries, tableOffset: -1 } as const] : []),
      ])
      // Memory is now ahead of the table, so the next request must load the partition again.
      if (refusal !== undefined)
        log.close(
          new KafkaError(
            Code.NOT_LEADER_OR_FOLLOWER,
            `The store has refused a write to ${name}: ${refusal.code}`,
          ),
        )
    }
  }
}

/** Undefined removes the key. */
type Change = readonly [key: string, record: object | undefined]
