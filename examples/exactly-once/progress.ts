/**
 * The worker's progress, stored as entries in a stream. An entry is written atomically, and the order of the entries
 * fences old workers: those that overlap with a new one, and late writes of dead ones.
 *
 * A worker writes an entry and then reads the stream up to it. The entry is valid if no other worker has written
 * `begun` since this worker did. A worker whose entry is invalid has been replaced, and stops.
 */
import { randomUUID } from 'node:crypto'
import type { Checkpoint, Event, Store, Stream } from 'millrace'

/** Where to continue reading. */
export type Position = 'head' | Checkpoint

/** A transaction with all results for the input between the last settled position and `to`. It has to be committed. */
export interface Prepared {
  readonly transaction: string
  readonly to: Checkpoint
}

interface Signed {
  readonly by: string
  /** The number that the entry has in the stream, starting with 1, or a lower one if another worker has written meanwhile. */
  readonly number: number
}

type Entry = Signed &
  (
    | { readonly kind: 'begun' }
    | ({ readonly kind: 'prepared' } & Prepared)
    /** All input before the position is done, and no transaction is open. */
    | { readonly kind: 'settled'; readonly position: Position }
  )

export class Progress {
  readonly #stream: Stream<Entry>
  readonly #entries: AsyncIterator<Event<Entry>>
  readonly #worker: string = randomUUID()
  /** Number of entries so far, including those that `compact` removed. */
  #count = 0
  /** The last worker that has begun. */
  #owner: string | undefined
  #position: Position = 'head'
  #prepared: Prepared | undefined

  /** Replaces the previous worker, and reads its progress. */
  static async begin(store: Store, name: string): Promise<Progress> {
    const progress = new Progress(
      store.stream<Entry>(name, { key: () => 'progress', create: { scaling: { segments: 1 } } }),
    )
    await progress.#append({ kind: 'begun' })
    return progress
  }

  private constructor(stream: Stream<Entry>) {
    this.#stream = stream
    this.#entries = stream.read()[Symbol.asyncIterator]()
  }

  /** The last settled position. */
  get position(): Position {
    return this.#position
  }

  /** The transaction that was prepared after it, if there is one. */
  get prepared(): Prepared | undefined {
    return this.#prepared
  }

  async prepare(prepared: Prepared): Promise<void> {
    await this.#append({ kind: 'prepared', ...prepared })
  }

  async settle(position: Position): Promise<void> {
    await this.#append({ kind: 'settled', position })
  }

  /** Replaces all entries by one. May only be called while no transaction is prepared. */
  async compact(): Promise<void> {
    const before = await this.#stream.cut('tail')
    const { isNext } = await this.#append({ kind: 'settled', position: this.#position })
    // The new entry is valid, contains all information, and is the first one after the cut.
    if (isNext) await this.#stream.truncate(before)
  }

  /** Stops reading entries. */
  async close(): Promise<void> {
    await this.#entries.return?.()
  }

  /** `isNext`: no other worker has written an entry since the last call. */
  async #append(what: DistributiveOmit<Entry, keyof Signed>): Promise<{ readonly isNext: boolean }> {
    const number = this.#count + 1
    await this.#stream.write({ by: this.#worker, number, ...what })
    for (;;) {
      const next = await this.#entries.next()
      if (next.done === true) throw new Error('The progress was closed')
      const entry = next.value.value
      this.#take(entry)
      // A worker writes one entry at a time, so the next one of its own is the new one.
      if (entry.by === this.#worker) break
    }
    if (this.#owner !== this.#worker) throw new Error('Another worker has begun: this one stops')
    return { isNext: this.#count === number }
  }

  #take(entry: Entry): void {
    // If entries before this one are missing, `compact` removed them, and this is the entry that replaces them.
    const isMissing = entry.number > this.#count + 1
    this.#count = Math.max(this.#count + 1, entry.number)
    if (isMissing || entry.kind === 'begun') this.#owner = entry.by
    if (entry.by !== this.#owner) return
    if (entry.kind === 'prepared') this.#prepared = { transaction: entry.transaction, to: entry.to }
    if (entry.kind !== 'settled') return
    this.#position = entry.position
    this.#prepared = undefined
  }
}

/** `Omit` for each member of a union. */
type DistributiveOmit<U, K extends PropertyKey> = U extends unknown ? Omit<U, K> : never
