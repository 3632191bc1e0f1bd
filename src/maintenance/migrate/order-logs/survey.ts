/** The first pass over an old order log. It measures and indexes the new entries, and finds the partition's state. It keeps no entry. */
import type { Fifo } from '../../../base/concurrency/queues.ts'
import { type Entry, ENTRY_HEADER_BYTES, Kind } from '../../../broker/partition/entries.ts'
import { PartitionState } from '../../../broker/partition/state.ts'
import { SNAPSHOT_ATTRIBUTE } from '../../../protocol/kafka/mirrors.ts'
import { LogError } from '../../../segment-store/log/durable-log.ts'
import { eventsIn } from '../../../segment-store/state/attributes.ts'
import { type IndexedRange, SparseIndex } from '../../../segment-store/state/sparse-index.ts'
import { Batches, entryOfBatch } from './batches.ts'
import { Conversion, type Span } from './conversion.ts'
import { type OldLog, pagesOf } from './old-entries.ts'
import type { OldStream } from './streams.ts'

/** Only whole chunks are read from the archive, and one is in memory while it is stored. */
export const CHUNK_BYTES: number = 8 * 1024 * 1024

export interface Survey {
  /** The size of the new entries. */
  readonly bytes: number
  /** Its positions count from the first new entry. */
  readonly index: SparseIndex
  /** Where its chunks end, counted in the same way. They have the entries that were only in the archive. */
  readonly chunkEnds: readonly number[]
  /** After the last entry. */
  readonly state: PartitionState
  /** False for a mirror that has skipped entries, and has not got a snapshot since. `state` is then incomplete. */
  readonly hasState: boolean
  /** See `Conversion`. */
  readonly waiting: ReadonlyMap<bigint, Fifo<Span>>
  /** Whether a Kafka producer is known to have written to the partition. */
  readonly hasProducers: boolean
  /** When the last entry was written. */
  readonly lastMs: number
}

export async function surveyOf(stream: OldStream, log: OldLog): Promise<Survey> {
  const { startOffset, localFrom, length, attributes, sparseIndex } = log.segment
  const state = new PartitionState({ isTopic: false })
  const snapshotEnd = await restoreSnapshot(log, state)
  const hasState = snapshotEnd !== undefined || startOffset === 0
  const batches = new Batches(stream)
  const index = new SparseIndex()
  const chunkEnds: number[] = []
  const ranges = sparseIndex.between(startOffset, length)
  let nthRange = 0
  let bytes = 0
  let archivedBytes = 0
  let hasBatches = false
  let isReplayed = false
  let lastMs = 0

  const count = (entry: Entry, bodyBytes: number): void => {
    index.arrive(bytes, entry.offset, arrivalOf(entry, ranges[nthRange]))
    bytes += ENTRY_HEADER_BYTES + bodyBytes
    if (isReplayed) state.apply(entry)
  }
  const conversion = new Conversion(state, {
    entry: (entry) => count(entry, entry.body.length),
    batch(old) {
      hasBatches = true
      // The state needs only the header of a batch, which a skeleton has too.
      count(entryOfBatch(old, old.body, undefined), batches.bytesOf(old))
    },
  })

  if (!hasState) state.end = eventsIn(attributes)
  for await (const page of pagesOf(log))
    for (const old of page) {
      while ((ranges[nthRange + 1]?.offset ?? Infinity) <= old.position) nthRange++
      isReplayed = old.position >= (snapshotEnd ?? 0)
      if (isReplayed && old.kind === Kind.lost) throw unrecovered(log)
      conversion.add(old)
      lastMs = old.atMs
      if (old.position < localFrom) archivedBytes = bytes
      if (archivedBytes - (chunkEnds.at(-1) ?? 0) >= CHUNK_BYTES) chunkEnds.push(archivedBytes)
    }
  if (archivedBytes > (chunkEnds.at(-1) ?? 0)) chunkEnds.push(archivedBytes)
  return {
    bytes,
    index,
    chunkEnds,
    state: withPresentFields(state, stream),
    hasState,
    waiting: conversion.waiting,
    hasProducers: hasBatches || state.producers.size > 0,
    lastMs,
  }
}

/** Loads the last complete snapshot, and resolves with its end. Undefined if the log has none. */
async function restoreSnapshot(log: OldLog, state: PartitionState): Promise<number | undefined> {
  let end = Number(log.segment.attributes.get(SNAPSHOT_ATTRIBUTE) ?? -1)
  if (end < log.segment.startOffset) return undefined
  let part = 0
  for await (const page of pagesOf(log, end))
    for (const old of page) {
      if (old.kind === Kind.lost) throw unrecovered(log)
      if (old.kind !== Kind.snapshot || old.part !== part) return end
      state.restore(old.body)
      end = old.end
      part++
    }
  return end
}

/** A leader writes a snapshot once it has passed a hole. */
function unrecovered({ segment }: OldLog): LogError {
  return new LogError(
    'damaged',
    `The order log ${segment.name} has not been opened since its loss was accepted. Read the stream with a Kafka client and the earlier version`,
  )
}

/** An entry of a mirror has the time of its source, and that of a run can be much earlier than the entry. */
function arrivalOf({ atMs }: Entry, range: IndexedRange | undefined): number {
  return range === undefined ? atMs : Math.min(Math.max(atMs, range.fromMs), range.untilMs)
}

/** An old cursor has more fields, which the next snapshot would keep. */
function withPresentFields(state: PartitionState, { hasBatchEnvelopes }: OldStream): PartitionState {
  state.cursors = new Map(Array.from(state.cursors, ([segment, { at }]) => [segment, { at }]))
  // Only a topic uses it, and it must not depend on which entries this site has.
  state.tail = { segment: 0n, from: 0 }
  if (hasBatchEnvelopes) state.batchEnvelopes = true
  return state
}
