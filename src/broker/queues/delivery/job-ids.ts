/**
 * The id of a job is `partition:offset:tag`. Offsets repeat after a restore, a recreation or in another store, and the tag does not.
 * Nothing in it depends on the site or the stream's name, so a job keeps its id wherever it is copied. See docs/formats/queues.md.
 */
import { eraAt, type Marks, showTag } from '../../../protocol/era.ts'
import type { KafkaRecord } from '../../../protocol/kafka/batch.ts'
import { murmur3OfText } from '../../../protocol/murmur3.ts'
import { endOffsetOf, type Entry, Kind } from '../../partition/entries.ts'
import type { OrderLog } from '../../partition/order-log.ts'
import type { RunEvents } from '../../partition/reader.ts'

const TAGS = 2 ** 48

export interface JobRecord extends KafkaRecord {
  /** Tells the record from any other that has had its offset in this stream. */
  origin: number
  /** The offset in its id. It is lower than `offset` if a forced promotion came before the event had one. */
  idOffset: number
}

/** Returns a function that gives the ids of one partition. A job whose record cannot be read gets no tag. */
export function jobIdsOf({
  index,
  topic,
}: OrderLog): (offset: number, record: JobRecord | undefined) => string {
  const seed = hashOf(String(topic.createdAtMs))
  return (offset, record) =>
    record === undefined
      ? `${index}:${offset}`
      : `${index}:${record.idOffset}:${showTag((seed + record.origin) % TAGS)}`
}

/** The origins of the records of one read. */
export class Origins {
  /** By the offset of its first event. Truncation or a loss can leave only parts of a run. */
  readonly #runs = new Map<number, RunEvents>()
  readonly #marks = new Map<bigint, Marks | undefined>()

  readonly onRun = (run: RunEvents): void => void this.#runs.set(run.offset, run)

  /** Call after the read, so that the marks cover its bytes. False if a segment was deleted meanwhile. */
  async load({ source }: OrderLog): Promise<boolean> {
    const load = async (segment: bigint): Promise<boolean> => {
      const state = await source.state(segment)
      this.#marks.set(segment, state?.marks)
      return state !== undefined
    }
    const segments = new Set(Array.from(this.#runs.values(), ({ segment }) => segment))
    return (await Promise.all(Array.from(segments, load))).every(Boolean)
  }

  /** Changes the records in place. */
  assign(records: readonly KafkaRecord[], entries: readonly Entry[]): readonly JobRecord[] {
    const all = records as readonly JobRecord[]
    let nth = 0
    for (const entry of entries) {
      const shift = entry.kind === Kind.run ? entry.skipped : 0
      for (const end = endOffsetOf(entry); nth < all.length && all[nth]!.offset < end; nth++) {
        all[nth]!.origin = entry.atMs
        all[nth]!.idOffset = all[nth]!.offset - shift
      }
    }
    nth = 0
    // Events get their offsets again if a restore has lost those, perhaps in other runs. Their places stay the same.
    for (const { segment, offset: first, places } of [...this.#runs.values()].toSorted(
      (a, b) => a.offset - b.offset,
    )) {
      const marks = this.#marks.get(segment)
      let [era, base] = [-1, 0]
      for (let offset = first; offset < first + places.length; offset++) {
        const place = places[offset - first]!
        while (nth < all.length && all[nth]!.offset < offset) nth++
        const own = eraAt(marks, place + 1)
        if (own !== era) {
          era = own
          base = hashOf(`${segment}@${era}`)
        }
        if (all[nth]?.offset === offset) all[nth]!.origin = (base + place) % TAGS
      }
    }
    return all
  }
}

function hashOf(text: string): number {
  const { firstHigh, firstLow } = murmur3OfText(text, 0)
  return (firstHigh >>> 0) * 2 ** 16 + (firstLow >>> 16)
}
