/** Java's consumer sends its next Fetch only when it has processed the last response. In a backlog, the next read runs meanwhile. */
import type { Timer } from '../../base/host.ts'
import type { BrokerEnv } from '../env.ts'
import type { OrderLog } from './order-log.ts'
import { mayBeTruncated, type Read, readBatches } from './reader.ts'

/** A smaller read takes less time than a round trip. */
const BYTES_MIN = 256 * 1024
/** A consumer that takes longer would gain little. */
const KEPT_MS = 1000

type Range = Omit<Parameters<typeof readBatches>[1], 'onRun'>

interface Ahead {
  readonly range: Range
  /** As of the start of the read. */
  readonly state: Pick<OrderLog['state'], 'start' | 'base'>
  /** Undefined if it has failed. */
  readonly read: Promise<Read | undefined>
  readonly expiry: Timer
}

export class ReadAhead {
  readonly #env: BrokerEnv
  /** One for each partition. */
  readonly #reads = new Map<OrderLog, Ahead>()
  #bytes = 0

  constructor(env: BrokerEnv) {
    this.#env = env
  }

  /** Like `readBatches`. */
  read(log: OrderLog, range: Range): Promise<Read> {
    const ahead = this.#reads.get(log)
    if (ahead?.range.from !== range.from || ahead.range.isUncommitted !== range.isUncommitted)
      return readBatches(log, range)
    this.#remove(log)
    return ahead.read.then((read) => {
      const isCurrent = ahead.state.start === log.state.start && ahead.state.base === log.state.base
      const fits =
        read !== undefined && read.bytes > 0 && read.bytes <= range.bytesMax && read.end <= range.until
      return isCurrent && fits && isRetained(log, read) ? read : readBatches(log, range)
    })
  }

  /** Returns a function that begins the read after `last`, which was one of `range`. Undefined unless that is worth it. */
  after(log: OrderLog, range: Range, last: Read): (() => void) | undefined {
    if (last.bytes < BYTES_MIN || last.end >= range.until || !isRetained(log, last)) return undefined
    const next = { ...range, from: last.end, atLeastOne: false }
    return () => this.#begin(log, next)
  }

  #begin(log: OrderLog, range: Range): void {
    const { budget, host } = this.#env
    if (this.#reads.has(log) || this.#bytes + range.bytesMax > budget.readAhead) return
    this.#bytes += range.bytesMax
    const read = readBatches(log, range).catch(() => undefined)
    // A read that hangs keeps its place, so that such reads cannot add up.
    const expire = (): void => void read.then(() => this.#reads.get(log)?.read === read && this.#remove(log))
    const expiry = host.clock.setTimer(KEPT_MS, expire, { weak: true })
    this.#reads.set(log, { range, state: { start: log.state.start, base: log.state.base }, read, expiry })
  }

  #remove(log: OrderLog): void {
    const { range, expiry } = this.#reads.get(log)!
    expiry.cancel()
    this.#bytes -= range.bytesMax
    this.#reads.delete(log)
  }
}

/** False if some of its events may be deleted, which includes those on other nodes. */
function isRetained(log: OrderLog, { entries, isTruncated }: Read): boolean {
  const isFirst = ({ segment }: Read['entries'][number], nth: number): boolean =>
    segment !== entries[nth - 1]?.segment
  return !isTruncated && !entries.some((entry, nth) => isFirst(entry, nth) && mayBeTruncated(log, entry))
}
