/**
 * Reads and writes stream records. A record is one table value that is rewritten on every change, so it must stay
 * small. The oldest sealed segments therefore move to history pages, which are separate, immutable entries.
 *
 * A page is written before the record that refers to it. Page ids are content hashes, so a retry after a failed record
 * write produces the same page and never overwrites another. Pages are loaded on demand (`ask`), and writers never need
 * them.
 */
import { inParallel } from '../../base/concurrency/queues.ts'
import type { Random } from '../../base/host.ts'
import { isSegmentError, type SegmentCalls, unlessMissing } from '../../client/wire/segment-calls.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { murmur3OfText } from '../../protocol/murmur3.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import { firstNumber, type History } from './history.ts'
import { pageOf, PastContent, type PastPage, UnreadPages } from './past-page.ts'
import { encodeRecord } from '../records/codec.ts'
import { type RecordKey, Records, type StoredRecord, untilKnown, WRITE_ID_BYTES } from '../records/records.ts'
import { inTwoHealthyTables, unlessCorrupt, withFallbacks } from '../records/fallback-tables.ts'
import type { StreamRecord } from './lifecycle.ts'
import type { Epoch } from './segment.ts'
import { PAST_CODEC, STREAM_CODEC } from './codec.ts'
import type { RecordStore } from '../records/workflow.ts'

export const HISTORIES_TABLES: readonly string[] = withFallbacks('_system/_tables/stream-histories')

const PAGES_REMOVED = 500

export class StreamRecords implements RecordStore<StreamRecord> {
  readonly limits: HistoryLimits
  readonly #segments: SegmentCalls
  readonly #containers: number
  readonly #records: Records<StreamRecord>
  readonly #pages: Records<PastContent>

  constructor(
    dependencies: { segments: SegmentCalls; random: Random; containers: number },
    options: { cacheBytesMax: number; limits?: HistoryLimits | undefined },
  ) {
    this.limits = options.limits ?? HISTORY_LIMITS
    this.#segments = dependencies.segments
    this.#containers = dependencies.containers
    const cacheBytesMax = options.cacheBytesMax / 2
    this.#records = new Records(dependencies, { codec: STREAM_CODEC, cacheBytesMax })
    this.#pages = new Records(dependencies, { codec: PAST_CODEC, cacheBytesMax })
  }

  get(key: RecordKey): Promise<StoredRecord<StreamRecord> | undefined> {
    return this.#records.get(key)
  }

  /** Runs a query on a stream record. If the query needs history pages, loads them and runs it again. */
  async ask<T>(
    key: RecordKey,
    record: StreamRecord,
    question: (record: StreamRecord) => T | Promise<T>,
  ): Promise<T> {
    let known = record
    for (;;) {
      try {
        return await question(known)
      } catch (error) {
        if (!(error instanceof UnreadPages)) throw error
        const read = await this.#read(key, record, error.pages)
        const missing = error.pages.find(({ id }) => !read.has(id))
        // Deleting a stream removes its pages before the record.
        if (missing !== undefined && record.state.kind !== 'deleting')
          return this.ask(key, await this.#without(key, missing), question)
        const past = known.past.map((page) => {
          const content = read.get(page.id) ?? (error.pages.includes(page) ? EMPTY : page.content)
          return content === undefined ? page : { ...page, content }
        })
        known = { ...known, past }
      }
    }
  }

  async put(
    key: RecordKey,
    record: StreamRecord,
    expected: StoredRecord<StreamRecord> | undefined,
  ): Promise<StoredRecord<StreamRecord> | undefined> {
    return this.#records.put(key, await this.#withPast(key, record), expected)
  }

  /** Throws as `put` would if the record is too large. */
  requireFit({ key }: RecordKey, record: StreamRecord): void {
    const { pages, rest } = splitPast(record, this.limits)
    const past = [...record.past, ...pages.map((content) => pageOf(pageId(content), content))]
    encodeRecord(STREAM_CODEC, {
      key,
      record: { ...record, ...rest, past },
      writeId: '0'.repeat(2 * WRITE_ID_BYTES),
    })
  }

  async remove(key: RecordKey, expected: StoredRecord<StreamRecord>): Promise<boolean> {
    const { record } = expected
    // The last change may have written a page and then failed, leaving an orphan.
    const { pages } = splitPast(record, { ...this.limits, kept: 0 })
    await this.removePages(key, [...record.past.map(({ id }) => id), ...pages.map(pageId)])
    return this.#records.remove(key, expected)
  }

  /** Idempotent. */
  async removePages(key: RecordKey, ids: readonly string[]): Promise<void> {
    const keys = ids.map((id) => ({ key: Buffer.from(pageKey(key, id)), condition: 'any' as const }))
    for (const table of HISTORIES_TABLES)
      for (let i = 0; i < keys.length; i += PAGES_REMOVED) {
        const some = keys.slice(i, i + PAGES_REMOVED)
        const removed = untilKnown(() => this.#segments.removeFromTable(table, some))
        // Pages in a corrupt container can be left behind, since nothing needs them any more.
        await unlessCorrupt(unlessMissing(removed))
      }
  }

  list(table: string, prefix: string): ReturnType<Records<StreamRecord>['list']> {
    return this.#records.list(table, prefix)
  }

  /** Moves old segments to pages. Strips the page content, which has its own cache. */
  async #withPast(key: RecordKey, record: StreamRecord): Promise<StreamRecord> {
    const { pages, rest } = splitPast(record, this.limits)
    const added = pages.map((content) => pageOf(pageId(content), content))
    try {
      for (const [i, { id }] of added.entries())
        await inTwoHealthyTables(HISTORIES_TABLES, this.#containers, (table) =>
          this.#pages.putWithTable({ table, key: pageKey(key, id) }, pages[i]!, undefined),
        )
    } catch (error) {
      if (!isSegmentError(error, 'data-loss')) throw error
      // While pages cannot be written, the segments stay in the record, which can hold thousands.
      return { ...record, past: record.past.map(withoutContent) }
    }
    return { ...record, ...rest, past: [...record.past, ...added].map(withoutContent) }
  }

  /** Page content by id. Missing pages are omitted. */
  async #read(
    key: RecordKey,
    { state }: StreamRecord,
    pages: readonly PastPage[],
  ): Promise<ReadonlyMap<string, PastContent>> {
    const contents = new Map<string, PastContent>()
    await inParallel(pages, CALL_CONCURRENCY, async ({ id }) => {
      const reading = this.#readPage(pageKey(key, id))
      // A stream can be deleted despite corrupt pages. Segments listed only in those pages are leaked.
      const content = await (state.kind === 'deleting' ? unlessCorrupt(reading) : reading)
      if (content !== undefined) contents.set(id, content)
    })
    return contents
  }

  async #readPage(key: string): Promise<PastContent | undefined> {
    let corruption: unknown
    for (const table of HISTORIES_TABLES)
      try {
        const found = await this.#pages.get({ table, key })
        if (found !== undefined) return found.record
      } catch (error) {
        if (!isSegmentError(error, 'data-loss')) throw error
        corruption ??= error
      }
    if (corruption !== undefined) throw corruption
    return undefined
  }

  /** Rereads the record, in case a concurrent truncation or deletion removed the missing page. */
  async #without(key: RecordKey, { id }: PastPage): Promise<StreamRecord> {
    const now = (await this.get(key))?.record
    if (now === undefined || now.state.kind === 'deleting')
      throw new ControllerError('not-found', 'The stream was deleted during the call')
    if (now.past.some((page) => page.id === id)) throw missingPage(key, id)
    return now
  }
}

const EMPTY = new PastContent({ segments: [], epochs: [] })

function withoutContent({ id, createdFirst, sealedLast, epochsUntil }: PastPage): PastPage {
  return { id, createdFirst, sealedLast, epochsUntil }
}

function missingPage(key: RecordKey, id: string): ControllerError {
  return new ControllerError('data-loss', `Stream history page ${pageKey(key, id)} is missing`)
}

/** 48 bits of a hash. */
function pageId(content: PastContent): string {
  const value = encodeRecord(PAST_CODEC, { key: 'past', record: content, writeId: '' })
  const { firstHigh, firstLow } = murmur3OfText(value.toString('latin1'), 0)
  const id = Buffer.alloc(6)
  id.writeInt32BE(firstHigh)
  id.writeUInt16BE(firstLow & 0xffff, 4)
  return id.toString('hex')
}

function pageKey(key: RecordKey, id: string): string {
  return `${key.table}/${key.key}/${id}`
}

interface PageLimits {
  /** The minimum number of sealed segments that stay in the record. */
  readonly kept: number
  /** Segments in a page. */
  readonly page: number
}

/** How a stream's history is split between record and pages. Only tests override `HISTORY_LIMITS`. */
export interface HistoryLimits extends PageLimits {
  /** See `forgetPassed`. */
  readonly pagesKept?: number
}

const HISTORY_LIMITS: HistoryLimits = { kept: 256, page: 512 }

/**
 * Splits old segments and epochs off into pages. `pages` is empty while the history is short. A page depends only on
 * the history that precedes it, so a retry produces the same page.
 */
export function splitPast(
  history: History,
  { kept, page }: PageLimits,
): { readonly pages: readonly PastContent[]; readonly rest: History } {
  const sealed = history.segments.filter(({ sealedIn }) => sealedIn !== undefined)
  sealed.sort((a, b) => a.sealedIn! - b.sealedIn!)
  const pages: PastContent[] = []
  let { epochs } = history
  for (let end = page; end + kept <= sealed.length; end += page) {
    const isPast = ({ epoch }: Epoch): boolean => epoch < sealed[end - 1]!.sealedIn!
    pages.push(new PastContent({ segments: sealed.slice(end - page, end), epochs: epochs.filter(isPast) }))
    epochs = epochs.filter((each) => !isPast(each))
  }
  if (pages.length === 0) return { pages, rest: history }
  const left = new Set(sealed.slice(0, pages.length * page))
  const segments = history.segments.filter((segment) => !left.has(segment))
  const forgotten = history.forgotten ?? { before: 0, firstNumber: firstNumber(history) }
  return { pages, rest: { forgotten, past: history.past, segments, epochs } }
}
