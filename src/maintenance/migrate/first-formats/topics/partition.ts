/** Turns a partition of format 4 into one of a topic: an order log with whole batches, a base if it needs one, and computed homes. */
import { Kind, type Place, type StoredEntry } from '../../../../broker/partition/entries.ts'
import type { Base } from '../../../../broker/partition/snapshot.ts'
import { PartitionState } from '../../../../broker/partition/state.ts'
import { findKey } from '../../../../broker/partition/key-order.ts'
import { headerOf } from '../../../../protocol/kafka/batch.ts'
import { BASE_ID_ATTRIBUTE } from '../../../../protocol/kafka/mirrors.ts'
import type { PartitionPart } from '../../../../protocol/kafka/topics.ts'
import { splitSegmentId } from '../../../../protocol/names.ts'
import type { Part } from '../../image.ts'
import { hasBatch } from '../../order-logs/old-entries.ts'
import { convertInPlace, EventOrder, measure } from './in-place.ts'
import { convertBase, convertMoved, Growth } from './moved.ts'
import { archivedOf, LogWriter, replaceLog } from './new-log.ts'
import { batchOf, entriesIn, type OldEntry, type OldPartition, type OldSegment } from './old-partition.ts'
import type { Survey } from './survey.ts'

export interface Conversion {
  readonly old: OldPartition
  readonly survey: Survey
  /** See in-place.ts and moved.ts. */
  readonly method: 'in-place' | 'moved'
  /** See `Survey`. */
  readonly orphans: readonly OldEntry[]
  readonly backlog: readonly OldEntry[]
  /** A mirror's log that gets no entry of its own is the start of its source's new log, so the mirror can continue. */
  readonly isPrefix: boolean
}

/** The partition's segments in the image. */
export interface Target {
  /** Creates the segment if it is missing. */
  open(which: PartitionPart): Part
  delete(which: PartitionPart): void
  home(id: bigint): Part
}

/** What only a compacted topic needs to know. `isForeign` tells whether Millrace's clients would write a key elsewhere. */
export async function inspectRecords(
  old: OldPartition,
  survey: Survey,
  isForeign: (key: Buffer) => boolean,
): Promise<{ hasTombstone: boolean; hasForeignKey: boolean }> {
  const found = { hasTombstone: false, hasForeignKey: false }
  for (const segment of [baseOf(old, survey), old.log])
    for await (const entry of segment === undefined ? [] : entriesIn(segment)) {
      if (!hasBatch(entry) || headerOf(entry.body).isControl) continue
      const { batch } = await batchOf({ ...old, skipsValues: true }, entry)
      found.hasTombstone ||= measure(batch).hasTombstone
      found.hasForeignKey ||= findKey(batch, isForeign) !== undefined
    }
  return found
}

/** Whether the homes will have ranges without events, which only a compacted topic may have. */
export function leavesGaps({ old, survey, method }: Conversion): boolean {
  const hasEvents = old.homes.values().some(({ segment }) => segment.length > segment.startOffset)
  return method === 'moved' && (hasEvents || survey.state.base !== undefined)
}

export async function convertPartition(
  conversion: Conversion,
  target: Target,
): Promise<{ isCompactable: boolean }> {
  const { old, survey, method } = conversion
  const log = target.open('log')
  const position = log.segment.startOffset
  target.delete('base0')
  target.delete('base1')
  const last = [...old.homes].at(-1)
  if (last === undefined) return { isCompactable: true }

  const [lastId, { segment: oldHome }] = last
  const { start, copiedTo, stable, base: oldBase } = survey.state
  // The entries before it are in the base, or are hidden by the log start.
  const hiddenTo = method === 'moved' ? Math.max(oldBase?.to ?? 0, Math.min(start, copiedTo, stable)) : 0
  const offset = await firstOffset(conversion, hiddenTo)
  let tail: Place = method === 'moved' ? { segment: lastId, from: oldHome.length } : { segment: 0n, from: 0 }
  const growth = new Growth(target.home(lastId))
  const order = new EventOrder(copiedTo)
  const onEntry = (entry: StoredEntry): void => (method === 'moved' ? growth : order).add(entry)

  let base: Base | undefined
  if (leavesGaps(conversion)) {
    const source = baseOf(old, survey)
    const { to = 0, tombstoneMs } = oldBase ?? {}
    const first = { position: 0, offset: await offsetOfBase(source, to), tail }
    const part = target.open('base0')
    part.segment.attributes.set(BASE_ID_ATTRIBUTE, position)
    await replaceLog(part, () => convertBase(source, new LogWriter(first)), {
      onEntry,
      archived: archivedOf([source]),
    })
    tail = { segment: lastId, from: growth.length }
    base = { slot: 0, id: position, to, position, cleanTo: to, size: 0, tombstoneMs }
  }
  const generate = (pass: 'measuring' | 'writing'): AsyncGenerator<StoredEntry> => {
    const source = { ...conversion, old: { ...old, skipsValues: pass === 'measuring' } }
    return newEntries(source, new LogWriter({ position, offset, tail }), base)
  }
  await replaceLog(log, generate, {
    onEntry,
    archived: archivedOf([old.log, ...old.homes.values()]),
  })
  return { isCompactable: order.isCompactable }
}

function baseOf({ bases }: OldPartition, { state }: Survey): OldSegment | undefined {
  return state.base && bases[state.base.slot]
}

/** Retention may have removed the first entries of a base, or all. */
async function offsetOfBase(base: OldSegment | undefined, to: number): Promise<number> {
  const first = await (base && entriesIn(base).next())
  return first === undefined || first.done === true ? to : first.value.offset
}

async function* oldEntries({ old, orphans, backlog }: Conversion): AsyncGenerator<OldEntry> {
  yield* orphans
  for await (const entry of old.log === undefined ? [] : entriesIn(old.log))
    if (entry.kind !== Kind.snapshot) yield entry
  yield* backlog
}

/** The offset of the first entry that has records after `hiddenTo`. */
async function firstOffset(conversion: Conversion, hiddenTo: number): Promise<number> {
  for await (const { offset, count } of oldEntries(conversion))
    if (count > 0 && offset + count > hiddenTo) return offset
  return conversion.survey.state.end
}

/** It ends with a snapshot, because the batches of a producer may have been divided. */
async function* newEntries(
  conversion: Conversion,
  log: LogWriter,
  base: Base | undefined,
): AsyncGenerator<StoredEntry> {
  const { old, survey, method } = conversion
  const state = new PartitionState({ isTopic: true })
  for (const part of survey.state.snapshot()) state.restore(part)
  const entries =
    method === 'moved'
      ? convertMoved(old, oldEntries(conversion), { log, state: survey.state })
      : convertInPlace(old, oldEntries(conversion), { log, copiedTo: state.copiedTo })
  let atMs = 0
  for await (const entry of entries) {
    const { kind, offset, segment } = entry
    if (kind === Kind.held) state.heldTo = log.offset
    if (kind === Kind.switched && state.switched?.epoch !== entry.epoch)
      state.switched = { epoch: entry.epoch, offset, carriedTo: 0 }
    if (kind === Kind.finished) {
      state.finished.set(segment, true)
      state.homeEnds = [...(state.homeEnds ?? []), [splitSegmentId(segment).epoch, offset]]
    }
    atMs = entry.atMs
    yield entry
  }
  const isEmpty =
    log.offset === 0 && state.finished.size === 0 && state.switched === undefined && base === undefined
  if (isEmpty || conversion.isPrefix) return

  if (method === 'moved') state.copiedTo = state.open.size === 0 ? log.offset : state.stable
  if (state.copiedTo >= state.heldTo) state.copiedTo = log.offset
  state.end = log.offset
  state.size = log.size
  state.timestampMax = Math.max(state.timestampMax, log.timestampMax)
  state.tail = log.tail
  state.base = base
  state.cursors = new Map()
  for (const [id, { segment }] of old.homes)
    if (!state.finished.has(id)) state.advance(id, id === log.tail.segment ? log.tail.from : segment.length)
  for (const [part, body] of state.snapshot().entries())
    yield log.add({ kind: Kind.snapshot, atMs, part, body })
}
