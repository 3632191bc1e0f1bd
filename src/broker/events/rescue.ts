/**
 * Finds where a topic's homes mislead a rejoin. A held batch reaches its home late, so the homes may have events beyond a
 * fork that the new source has too, and may lack acknowledged ones. See docs/formats/mirrors.md.
 */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { envelopesOf } from '../../protocol/kafka/batch-events.ts'
import { headerOf, isCommitMarker } from '../../protocol/kafka/batch.ts'
import type { ForkedLog, HomeRange, RescuePlan } from '../../protocol/kafka/mirrors.ts'
import { heldPositionOf, Kind, readEntries, type StoredEntry } from '../partition/entries.ts'

const READ_BYTES = 1024 * 1024

interface Transaction {
  /** The same in each partition. */
  readonly id: string
  marker?: { readonly commits: boolean; readonly isShared: boolean }
}

interface Held {
  readonly position: number
  readonly offset: number
  readonly transaction: Transaction | undefined
}

/** See `MirroredTopics.planRescue`. */
export async function planRescue(logs: readonly ForkedLog[]): Promise<RescuePlan> {
  const scans = logs.map((log) => new Scan(log))
  for (const scan of scans) await scan.run()
  // As after a promotion, an open transaction counts as committed only if it has committed in another partition.
  const atFork = new Set(scans.flatMap(({ commitsAtFork }) => [...commitsAtFork.values()]))
  const atEnd = new Set(scans.flatMap(({ commits }) => [...commits.values()]))
  const isCommitted = ({ transaction: one }: Held): boolean =>
    !one || (one.marker?.commits ?? atEnd.has(one.id))
  const isCommittedAtFork = ({ transaction: one }: Held): boolean =>
    !one || one.marker?.isShared === true || atFork.has(one.id)
  return {
    known: scans.flatMap(({ known }) => known),
    earlier: scans.flatMap(({ earlier }) => earlier),
    shared: scans.flatMap(({ released }) => released.filter(isCommittedAtFork)),
    held: scans.flatMap(({ log, held }) =>
      held
        .filter((one) => isCommitted(one) && !(one.position < log.sharedTo && isCommittedAtFork(one)))
        .map(
          ({ position }) =>
            async () =>
              envelopesOf((await read(log, position, 0))[0]!.body).bytes,
        ),
    ),
  }
}

/** Reads a whole order log, because no entry tells which earlier batches are still held. */
class Scan {
  readonly log: ForkedLog
  /** The batches that have not reached a home. */
  held: Held[] = []
  /** The batches before the fork that have reached a home after it. */
  readonly released: (Held & HomeRange)[] = []
  readonly known: HomeRange[] = []
  readonly earlier: HomeRange[] = []
  /** By producer, its last transaction that has committed. */
  readonly commits = new Map<number, string>()
  readonly commitsAtFork = new Map<number, string>()
  readonly #open = new Map<number, Transaction>()
  #copiedTo = 0

  constructor(log: ForkedLog) {
    this.log = log
  }

  async run(): Promise<void> {
    for (let position = this.log.start; position < this.log.end;) {
      for (const entry of await read(this.log, position, READ_BYTES)) {
        if (entry.kind === Kind.held) this.#noteHeld(entry)
        if (entry.kind === Kind.copied) this.#copiedTo = entry.copiedTo
        if (entry.length > 0) this.#noteEvents(entry)
        position = entry.end
      }
      this.held = this.held.filter(({ offset }) => offset >= this.#copiedTo)
    }
  }

  #noteHeld({
    body,
    position,
    offset,
    transaction: number,
  }: StoredEntry & { readonly transaction: number }): void {
    const { producerId, isTransactional, isControl } = headerOf(body)
    let transaction = isTransactional || isControl ? this.#open.get(producerId) : undefined
    if (!isControl) {
      if (isTransactional) {
        transaction ??= { id: `${producerId} ${number}` }
        this.#open.set(producerId, transaction)
      }
      this.held.push({ position, offset, transaction })
    } else if (transaction !== undefined) {
      const [commits, isShared] = [isCommitMarker(body), position < this.log.sharedTo]
      transaction.marker = { commits, isShared }
      this.#open.delete(producerId)
      if (commits) this.commits.set(producerId, transaction.id)
      if (commits && isShared) this.commitsAtFork.set(producerId, transaction.id)
    }
  }

  #noteEvents(entry: StoredEntry): void {
    const { held, known, log } = this
    const range = { id: entry.segment, from: entry.from, to: entry.from + entry.length }
    if (entry.kind === Kind.copied) {
      const position = heldPositionOf(entry)
      if (position < log.start) return
      if (position < log.sharedTo && entry.position >= log.sharedTo) {
        const batch = held[firstIndexWhere(held.length, (nth) => held[nth]!.position >= position)]!
        this.released.push({ ...batch, ...range })
      }
    } else if (entry.kind !== Kind.whole) return
    extend(known, range)
    if (entry.position < log.sharedTo) extend(this.earlier, range)
  }
}

function extend(ranges: HomeRange[], range: HomeRange): void {
  const continues = ranges.at(-1)?.id === range.id && ranges.at(-1)!.to === range.from
  ranges.push(continues ? { ...ranges.pop()!, to: range.to } : range)
}

/** A rescue has only one read at a time, so it reserves no memory. */
function read(log: ForkedLog, position: number, bytes: number): Promise<StoredEntry[]> {
  return readEntries(log, position, bytes, async () => undefined)
}
