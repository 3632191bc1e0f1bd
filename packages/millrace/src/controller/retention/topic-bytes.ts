/**
 * Measures what a topic stores after a cut. Its offsets count uncompressed values, but limits by size are about its batches. The
 * result is exact where a range of the order log's index begins, and interpolated between those.
 */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import { PLACE_END, placeOfEntry } from '../../protocol/kafka/mirrors.ts'
import { PARTITION_SEGMENTS, type PartitionRange, partitionSegmentName } from '../../protocol/kafka/topics.ts'
import type { StreamName } from '../../protocol/names.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import { readAtLeast, unlessGone } from './boundaries.ts'

/** Numbers the bytes of a partition's homes as if these were one segment. */
interface Homes {
  readonly end: number
  /** -Infinity in a home that is truncated away. */
  offsetOf(place: { readonly segment: bigint; readonly from: number }): number
}

/** The result gets the bytes of events that each home has after the cut. */
export async function measureTopic(
  segments: SegmentCalls,
  topic: StreamName & { readonly partitions: readonly PartitionRange[] },
  live: readonly { readonly id: bigint; readonly low: number; readonly end: number }[],
): Promise<(left: ReadonlyMap<bigint, number>) => Promise<number>> {
  const byLow = Map.groupBy(live, ({ low }) => low)
  const partitions = await mapInParallel(topic.partitions, CALL_CONCURRENCY, async ({ low, home }) => {
    const own = byLow.get(low) ?? []
    const homes: Homes = {
      end: sum(own.map(({ end }) => end)),
      offsetOf: ({ segment, from }) =>
        from > 0 && own.every(({ id }) => id > segment)
          ? -Infinity
          : from + sum(own.map(({ id, end }) => (id < segment ? end : 0))),
    }
    const [log, ...bases] = await Promise.all(
      PARTITION_SEGMENTS.map((which) =>
        unlessGone(Entries.open(segments, partitionSegmentName(topic, home, which), homes)),
      ),
    )
    return { own, homes, log, bases: bases.filter((base) => base !== undefined) }
  })
  return async (left) =>
    sum(
      await mapInParallel(partitions, CALL_CONCURRENCY, async ({ own, homes, log, bases }) => {
        const offset = homes.end - sum(own.map(({ id }) => left.get(id) ?? 0))
        if (log === undefined || offset === homes.end) return 0
        const inLog = await log.bytesBetween(offset, Infinity)
        if (bases.length === 0) return inLog
        // While a compaction runs, its records are stored twice. That must not delete any.
        const until = await log.firstOffset()
        return inLog + Math.min(...(await Promise.all(bases.map((base) => base.bytesBetween(offset, until)))))
      }),
    )
}

/** An order log or a base. */
class Entries {
  /** Where some entries begin, and where the last one ends. */
  readonly #positions: readonly number[]
  readonly #offsets = new Map<number, number>()
  readonly #read: (position: number) => Promise<number | undefined>
  readonly #end: number

  static async open(segments: SegmentCalls, name: string, homes: Homes): Promise<Entries> {
    const { startOffset: from, writeOffset: to } = await segments.segmentState(name)
    const inner = (await segments.arrivals(name, { from, to }))
      .map(({ offset }) => offset)
      .filter((at) => at > from)
    return new Entries(from === to ? [to] : [from, ...inner, to], homes.end, async (position) => {
      for (let at = position; at < to; ) {
        const head = await unlessGone(readAtLeast(segments, name, { offset: at, bytes: PLACE_END }))
        if (head === undefined) return undefined
        const place = placeOfEntry(head)
        if (place !== undefined) return homes.offsetOf(place)
        at += 8 + head.readInt32BE(4)
      }
      return homes.end
    })
  }

  private constructor(
    positions: readonly number[],
    end: number,
    read: (position: number) => Promise<number | undefined>,
  ) {
    this.#positions = positions
    this.#end = end
    this.#read = read
  }

  firstOffset(): Promise<number> {
    return this.#offsetAt(0)
  }

  /** The stored bytes for the events between two offsets. A base has no events after `to`, unless it is not in use yet. */
  async bytesBetween(from: number, to: number): Promise<number> {
    if (from >= to) return 0
    const end = Math.min(to, this.#end)
    const last = to === Infinity ? this.#positions.at(-1)! : await this.#positionOf(to, end)
    // The usual case for a topic within its limit reads nothing.
    return Math.max(0, last - (from === 0 ? this.#positions[0]! : await this.#positionOf(from, end)))
  }

  async #positionOf(offset: number, end: number): Promise<number> {
    const positions = this.#positions
    const last = positions.length - 1
    // Most cuts are near the head, and each entry that is read may cost a request to the archive.
    let [low, high] = [-1, 0]
    while (high < last && (await this.#offsetAt(high)) <= offset)
      [low, high] = [high, Math.min(2 * high + 1, last)]
    while (high - low > 1) {
      const middle = (low + high) >>> 1
      if ((await this.#offsetAt(middle)) <= offset) low = middle
      else high = middle
    }
    if (low < 0) return positions[0]!
    const [before, after] = [await this.#offsetAt(low), high === last ? end : await this.#offsetAt(high)]
    const part = before === -Infinity || after <= offset ? 1 : (offset - before) / (after - before)
    return Math.ceil(positions[low]! + part * (positions[high]! - positions[low]!))
  }

  /** An unreadable entry counts as before every cut. The topic then looks smaller, and keeps more. */
  async #offsetAt(nth: number): Promise<number> {
    if (!this.#offsets.has(nth))
      this.#offsets.set(nth, (await this.#read(this.#positions[nth]!)) ?? -Infinity)
    return this.#offsets.get(nth)!
  }
}

function sum(numbers: readonly number[]): number {
  return numbers.reduce((total, one) => total + one, 0)
}
