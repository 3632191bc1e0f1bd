/** Turns a reader into a bounded list of rows, and updates it a few times a second at most. */
import { useEffect, useState } from 'react'
import { ApiError } from '../../api/http.ts'
import { matcherOf, textOf } from './bytes.ts'
import { type Item, PAGE, PREVIEW_BYTES, type Reader, sleep } from './sources.ts'

export interface Feed {
  /** Oldest first. */
  readonly rows: readonly Item[]
  /** Matches that no longer fit. */
  readonly dropped: number
  readonly scanned: number
  /** The time of the latest item that was scanned. */
  readonly reachedMs?: number
  /** Whether a tail has skipped events since the oldest row. */
  readonly isSampled: boolean
  readonly state: 'opening' | 'reading' | 'idle' | 'ended'
  readonly error?: Error
}

const EMPTY: Feed = { rows: [], dropped: 0, scanned: 0, isSampled: false, state: 'opening' }
const HISTORY_ROWS_MAX = 5 * PAGE
const UPDATE_MS = 250

/** A tail reads until it is stopped. A history stops after each page of matches. Another `open` starts over. */
export function useFeed(open: () => Reader, filter: string, isTail: boolean) {
  const [feed, setFeed] = useState(EMPTY)
  const [run, setRun] = useState<Run>()
  useEffect(() => {
    const created = new Run(open, filter, isTail, setFeed)
    setRun(created)
    setFeed(EMPTY)
    void created.start()
    return () => created.close()
  }, [open, filter, isTail])
  return { feed, start: () => void run?.start(), stop: () => run?.stop() }
}

class Run {
  readonly #open: () => Reader
  readonly #matches: (item: Item) => boolean
  readonly #isTail: boolean
  #onChange: ((feed: Feed) => void) | undefined
  #reader: Reader | undefined
  #feed = EMPTY
  /** Matches that are not in `#feed` yet. */
  #added: Item[] = []
  /** How many rows must be dropped until none is older than the last skip. */
  #skippedAt = 0
  #timer: number | undefined
  #running = new AbortController()
  #isHidden = false

  constructor(open: () => Reader, filter: string, isTail: boolean, onChange: (feed: Feed) => void) {
    const matches = matcherOf(filter)
    this.#open = open
    this.#matches = (item) =>
      filter === '' || matches(item.decoded?.json ?? textOf(item.bytes), othersOf(item))
    this.#isTail = isTail
    this.#onChange = onChange
    if (isTail) document.addEventListener('visibilitychange', this.#onVisibility)
  }

  async start(): Promise<void> {
    this.#running.abort()
    const { signal } = (this.#running = new AbortController())
    if (this.#isTail) [this.#feed, this.#reader, this.#skippedAt] = [EMPTY, undefined, 0]
    const reader = (this.#reader ??= this.#open())
    if (this.#feed.state !== 'opening') this.#publish({ state: 'reading', error: undefined })
    for (; !signal.aborted; await sleep(1000))
      try {
        const state = await this.#read(reader, signal)
        if (!signal.aborted) this.#publish({ state })
        return
      } catch (error) {
        if (signal.aborted) return
        // The shell reports a server that is away. The reader continues where it was.
        if (error instanceof ApiError && error.status === 0) continue
        return this.#publish({ state: 'idle', error: error as Error })
      }
  }

  stop(): void {
    this.#running.abort()
    this.#publish({ state: 'idle' })
  }

  close(): void {
    this.#onChange = undefined
    document.removeEventListener('visibilitychange', this.#onVisibility)
    this.stop()
  }

  /** A hidden tab would hold one of the browser's six connections. */
  readonly #onVisibility = () => {
    const wasHidden = this.#isHidden
    this.#isHidden = document.hidden && ['opening', 'reading'].includes(this.#feed.state)
    if (this.#isHidden) this.stop()
    else if (wasHidden) void this.start()
  }

  async #read(reader: Reader, signal: AbortSignal): Promise<Feed['state']> {
    let [wanted, yieldedMs] = [this.#isTail ? Infinity : PAGE, performance.now()]
    for await (const items of reader(signal)) {
      signal.throwIfAborted()
      if (items === 'skipped')
        this.#skippedAt = this.#feed.dropped + this.#feed.rows.length + this.#added.length + 1
      else {
        let { scanned, reachedMs } = this.#feed
        let isFull = false
        for (const item of items) {
          scanned++
          reachedMs = item.timeMs
          if (this.#matches(item)) {
            const decoded = item.size > PREVIEW_BYTES ? undefined : item.decoded
            this.#added.push({ ...item, decoded, bytes: item.bytes.slice(0, PREVIEW_BYTES) })
            wanted--
          }
          item.ack?.()
          isFull = wanted <= 0 && item.ack !== undefined
          if (isFull) break
        }
        this.#feed = { ...this.#feed, scanned, reachedMs }
        if (isFull) return 'idle'
      }
      const delayMs = this.#isTail && this.#feed.state === 'opening' ? 20 : UPDATE_MS
      this.#timer ??= window.setTimeout(() => this.#publish({ state: 'reading' }), delayMs)
      // Buffered chunks arrive without a pause, which would block input and painting.
      if (performance.now() - yieldedMs < 15) continue
      await sleep(0)
      yieldedMs = performance.now()
    }
    return 'ended'
  }

  #publish(change: Partial<Feed>): void {
    clearTimeout(this.#timer)
    this.#timer = undefined
    let { rows, dropped } = this.#feed
    const added = this.#added.splice(0)
    if (added.length > 0) {
      // Segments and partitions have no common order.
      if (added.some(({ place }) => place !== added[0]!.place))
        added.sort((one, other) => (one.timeMs ?? 0) - (other.timeMs ?? 0))
      const all = [...rows, ...added]
      rows = all.slice(this.#isTail ? -PAGE : -HISTORY_ROWS_MAX)
      dropped += all.length - rows.length
    }
    this.#feed = { ...this.#feed, rows, dropped, isSampled: this.#skippedAt > dropped, ...change }
    this.#onChange?.(this.#feed)
  }
}

function othersOf({ record }: Item): string {
  if (record === undefined) return ''
  const shown = (bytes: Uint8Array | null) => (bytes === null ? '' : textOf(bytes))
  return [shown(record.key), ...record.headers.map(({ key, value }) => `${key}: ${shown(value)}`)].join('\n')
}
