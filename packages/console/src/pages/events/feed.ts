/** Turns a reader into a bounded list of rows, and updates it a few times a second at most. */
import { useEffect, useState } from 'react'
import { ApiError } from '../../api/http.ts'
import { type Item, msOf, PAGE, type Reader, sleep } from './sources.ts'

export interface Feed {
  /** Oldest first. */
  readonly rows: readonly Item[]
  /** Matches that no longer fit. */
  readonly dropped: number
  /** How many items the server has checked against the filter. */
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
export function useFeed(open: () => Reader, isTail: boolean) {
  const [feed, setFeed] = useState(EMPTY)
  const [run, setRun] = useState<Run>()
  useEffect(() => {
    const created = new Run(open, isTail, setFeed)
    setRun(created)
    setFeed(EMPTY)
    void created.start()
    return () => created.close()
  }, [open, isTail])
  return { feed, start: () => void run?.start(), stop: () => run?.stop() }
}

class Run {
  readonly #open: () => Reader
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

  constructor(open: () => Reader, isTail: boolean, onChange: (feed: Feed) => void) {
    this.#open = open
    this.#isTail = isTail
    this.#onChange = onChange
    if (isTail) document.addEventListener('visibilitychange', this.#onVisibility)
  }

  async start(): Promise<void> {
    this.#running.abort()
    this.#running = new AbortController()
    const { signal } = this.#running
    if (this.#isTail) [this.#feed, this.#reader, this.#skippedAt] = [EMPTY, undefined, 0]
    this.#reader ??= this.#open()
    const reader = this.#reader
    if (this.#feed.state !== 'opening') this.#publish({ state: 'reading', error: undefined })
    for (; !signal.aborted; await sleep(1000))
      try {
        const state = await this.#read(reader, signal)
        if (!signal.aborted) this.#publish({ state, error: undefined })
        return
      } catch (error) {
        if (signal.aborted) return
        // The shell reports a server that is away. The reader continues where it was.
        if (error instanceof ApiError && error.status === 0) continue
        // Behind a proxy, the next request may reach another node.
        if (this.#isTail && error instanceof ApiError && error.status === 503) {
          this.#publish({ state: 'reading', error })
          continue
        }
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
      else if ('scanned' in items) {
        const { scanned, reachedMs } = this.#feed
        this.#feed = {
          ...this.#feed,
          scanned: scanned + items.scanned,
          reachedMs: msOf(items.reached) ?? reachedMs,
        }
      } else
        for (const item of items) {
          this.#added.push(item)
          item.ack?.()
          if (--wanted <= 0 && item.ack !== undefined) return 'idle'
        }
      const delayMs = this.#isTail && this.#feed.state === 'opening' ? 20 : UPDATE_MS
      this.#timer ??= window.setTimeout(() => this.#publish({ state: 'reading', error: undefined }), delayMs)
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
        added.sort(
          (one, other) => (one.arrivedMs ?? one.timeMs ?? 0) - (other.arrivedMs ?? other.timeMs ?? 0),
        )
      const all = [...rows, ...added]
      rows = all.slice(this.#isTail ? -PAGE : -HISTORY_ROWS_MAX)
      dropped += all.length - rows.length
    }
    this.#feed = { ...this.#feed, rows, dropped, isSampled: this.#skippedAt > dropped, ...change }
    this.#onChange?.(this.#feed)
  }
}
