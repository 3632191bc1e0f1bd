/**
 * Changes that take several steps and survive a crash between any two of them. A stream, for example, is created by writing a
 * record in state `creating`, then creating the segments, then writing the record in state `active`.
 *
 * The record always says which work is left, and the work may be repeated. If the process dies, the next call that reads or
 * changes the record finishes the work first. Calls on one record queue up; every write compares and sets.
 */
import { ControllerError } from '../../protocol/controller/service.ts'
import type { KeyedQueue } from '../../base/queues.ts'
import { CONFLICTS_MAX } from '../limits.ts'
import { idOf, type RecordKey, type Records, type StoredRecord } from './records.ts'

export interface WorkflowRules<T, K extends RecordKey> {
  /** Whether the record is in a state whose work is not finished. */
  hasWork(record: T): boolean
  /** Whether `read` may return the record before its work is finished; by default it waits. */
  isReadable?(record: T): boolean
  /** Does the work of the record's state and returns the next record, undefined to remove it. Must be safe to repeat. */
  carryOut(key: K, record: T): Promise<T | undefined>
  /** Called after each successful write; without a record after its removal. */
  written?(key: K, record: T | undefined): void
  /** Called after a write that failed, or that another writer may have overtaken. */
  inDoubt?(key: K): void
}

/** Either leaves the record alone and answers, or writes `next` and answers once its work is finished. */
export type Change<T, R> =
  | { readonly answer: R }
  | { readonly next: T; readonly answerFor: (finished: T | undefined) => R }

export type RecordStore<T> = Pick<Records<T>, 'get' | 'put' | 'remove'>

export class Workflow<T, K extends RecordKey> {
  readonly #records: RecordStore<T>
  readonly #queue: KeyedQueue
  readonly #rules: WorkflowRules<T, K>
  /** Work under way in this process, by record. */
  readonly #working = new Map<string, Promise<StoredRecord<T> | undefined>>()

  constructor(dependencies: { records: RecordStore<T>; queue: KeyedQueue }, rules: WorkflowRules<T, K>) {
    this.#records = dependencies.records
    this.#queue = dependencies.queue
    this.#rules = rules
  }

  /** The record after its work is finished. Finishes work that a crash has interrupted. */
  async read(key: K): Promise<T | undefined> {
    const id = idOf(key)
    for (;;) {
      const stored = await this.#records.get(key)
      if (stored === undefined || !this.#rules.hasWork(stored.record)) return stored?.record
      if (this.#rules.isReadable?.(stored.record) === true) return stored.record
      const working = this.#working.get(id)
      if (working === undefined) return this.#queue.run(id, async () => (await this.#finishWork(key))?.record)
      // Waits for this work only, not for the changes that are queued after it.
      await working
    }
  }

  /** Finishes the work that listed records have left, as far as `read` does. What fails stays for the next call, and does not keep the others waiting. */
  async finishAll(
    pages: AsyncIterable<readonly { readonly key: string; readonly record: T }[]>,
    { keyOf, signal }: { readonly keyOf: (key: string) => K; readonly signal: AbortSignal },
  ): Promise<void> {
    for await (const page of pages)
      for (const { key, record } of page) {
        signal.throwIfAborted()
        if (this.#rules.hasWork(record)) await this.read(keyOf(key)).catch(() => undefined)
      }
  }

  /** The record as it is, even if its work is not finished. */
  async peek(key: K): Promise<T | undefined> {
    return (await this.#records.get(key))?.record
  }

  /**
   * Asks `decide` what to change and carries that out. `record` has no work left; if it had some when this call got its turn,
   * `interrupted` is the record as it was then. `decide` is called again if another controller changes the record meanwhile.
   */
  change<R>(
    key: K,
    decide: (record: T | undefined, interrupted: T | undefined) => Change<T, R> | Promise<Change<T, R>>,
  ): Promise<R> {
    return this.#queue.run(idOf(key), async () => {
      const found = await this.#records.get(key)
      const interrupted = found !== undefined && this.#rules.hasWork(found.record) ? found.record : undefined
      for (let attempt = 0; attempt < CONFLICTS_MAX; attempt++) {
        // A missing record has no work, and asking for it again would go to the store.
        const stored = found === undefined && attempt === 0 ? undefined : await this.#finishWork(key)
        const change = await decide(stored?.record, interrupted)
        if (!('next' in change)) return change.answer
        if (!(await this.#write(key, change.next, stored))) continue
        return change.answerFor((await this.#finishWork(key))?.record)
      }
      throw busy(key)
    })
  }

  #finishWork(key: K): Promise<StoredRecord<T> | undefined> {
    const id = idOf(key)
    const work = this.#settle(key)
    const over = (): void => {
      this.#working.delete(id)
    }
    this.#working.set(id, work)
    work.then(over, over)
    return work
  }

  /** Carries out the work of one state after the other until none is left. */
  async #settle(key: K): Promise<StoredRecord<T> | undefined> {
    for (let attempt = 0; attempt < CONFLICTS_MAX; attempt++) {
      const stored = await this.#records.get(key)
      if (stored === undefined || !this.#rules.hasWork(stored.record)) return stored
      await this.#write(key, await this.#rules.carryOut(key, stored.record), stored)
    }
    throw busy(key)
  }

  /** False if the entry is no longer the expected one. */
  async #write(key: K, next: T | undefined, expected: StoredRecord<T> | undefined): Promise<boolean> {
    try {
      let isWritten = true
      if (next !== undefined) isWritten = (await this.#records.put(key, next, expected)) !== undefined
      else if (expected !== undefined) isWritten = await this.#records.remove(key, expected)
      if (isWritten) this.#rules.written?.(key, next)
      else this.#rules.inDoubt?.(key)
      return isWritten
    } catch (error) {
      this.#rules.inDoubt?.(key)
      throw error
    }
  }
}

function busy(key: RecordKey): ControllerError {
  return new ControllerError(
    'aborted',
    `Another controller changed '${key.key}' each of the ${CONFLICTS_MAX} times that this one tried to`,
  )
}
