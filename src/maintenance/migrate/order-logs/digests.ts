/** An inbox tells a producer's retry from other records with the same sequence by a digest. The old formats compared the batches. */
import { checkForStream } from '../../../broker/inbox/records.ts'
import { Kind } from '../../../broker/partition/entries.ts'
import { PRODUCERS_PER_ENTRY } from '../../../broker/partition/log-state.ts'
import type { Producer } from '../../../broker/partition/snapshot.ts'
import { headerOf, Records } from '../../../protocol/kafka/batch.ts'
import { KafkaError } from '../../../protocol/kafka/errors.ts'
import { Batches } from './batches.ts'
import { hasBatch, pagesOf, positionOf } from './old-entries.ts'
import type { OldPartition } from './partition.ts'

/** The digest of a batch is the same in each kind of stream, and this kind refuses the fewest. */
const ANY_STREAM = { topic: { scope: '', stream: '', name: '', configs: {} }, hasEnvelopes: true }

/** Adds the digests of each producer's last batches, as far as the partition still has all their records. */
export async function addDigests(partition: OldPartition, nowMs: number): Promise<void> {
  const producers = [...partition.state.producers]
  const offsets = producers.flatMap(([, { batches }]) => batches.map(([, , offset]) => offset))
  const digests = await digestsAt(
    partition,
    offsets.toSorted((one, other) => one - other),
  )
  const changed = producers
    .filter(([, { batches }]) => batches.some(([, , offset]) => digests.has(offset)))
    .map(([id, producer]) => [id, withDigests(producer, digests)])
  for (let at = 0; at < changed.length; at += PRODUCERS_PER_ENTRY) {
    const body = Buffer.from(JSON.stringify(changed.slice(at, at + PRODUCERS_PER_ENTRY)))
    partition.append({ kind: Kind.producers, body, atMs: nowMs })
  }
}

function withDigests(producer: Producer, digests: ReadonlyMap<number, number>): Producer {
  const batches = producer.batches.map((batch): Producer['batches'][number] => {
    const [sequence, count, offset, timestamp] = batch
    const digest = digests.get(offset)
    return digest === undefined ? batch : [sequence, count, offset, timestamp, digest]
  })
  return { ...producer, batches }
}

/** By offset. It skips the ranges of the log's index that have none of the offsets, which ascend. */
async function digestsAt(
  { stream, log, state }: OldPartition,
  offsets: readonly number[],
): Promise<Map<number, number>> {
  const digests = new Map<number, number>()
  const batches = new Batches(stream)
  // A producer that a switch has handed over has the offsets of another stream, moved to before the switch.
  const wanted = new Set(offsets.filter((offset) => offset >= (state.switched?.offset ?? 0)))
  let position = 0
  let passedTo = 0
  for (const next of wanted) {
    if (next < passedTo) continue
    for await (const page of pagesOf(log, Math.max(position, positionOf(log, next)))) {
      for (const old of page) {
        if (!wanted.has(old.offset) || !hasBatch(old)) continue
        await batches.load(old)
        const digest = digestOf(batches.batchOf(old), old.count)
        if (digest !== undefined) digests.set(old.offset, digest)
      }
      const last = page.at(-1)!
      position = last.end
      passedTo = last.offset + last.count
      if (next < passedTo) break
    }
  }
  return digests
}

/** Undefined if the batch has lost records, or if an inbox would refuse its retry. */
function digestOf(batch: Buffer, count: number): number | undefined {
  try {
    const checked = checkForStream(Records.borrowing(batch), headerOf(batch), ANY_STREAM)
    return checked.eventCount === count ? checked.digest : undefined
  } catch (error) {
    if (error instanceof KafkaError) return undefined
    throw error
  }
}
