/** Shows the events that a group has to finish next, and skips one of them. */
import { within } from '../../base/concurrency/waiting.ts'
import { previewOf } from '../../protocol/admin/event-preview.ts'
import { type Assignment, UNFINISHED_MAX, type UnfinishedEvent } from '../../protocol/admin/resource-views.ts'
import { eraAt } from '../../protocol/era.ts'
import { type EventPointer, parseEventPointer, showEventPointer } from '../../protocol/event-pointer.ts'
import { parseScopedName, streamOfSegment } from '../../protocol/names.ts'
import { isJobGroup } from '../../protocol/reader-group/group-config.ts'
import type { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { GroupUpdate } from '../../protocol/reader-group/group-updates.ts'
import { unpack } from '../../protocol/segment/envelope.ts'
import { invalidArgument, MillraceError } from '../errors.ts'
import { skipInRun, withProcessed } from './processed-offsets.ts'
import { checkPointer, renamedPointer } from '../metadata/cuts.ts'
import { EventWalker } from '../events/event-walker.ts'
import { SegmentReaders } from '../read/segment-readers.ts'
import { openPool } from '../context.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { assignmentOf, factsOfGroup, unreadOfGroup, type UnreadPart } from './lag.ts'
import { shownReader } from './reader/reader-id.ts'
import type { GroupIdentity } from './state/access.ts'
import { noteOf } from './state/notes.ts'
import { progressOf } from './state/progress.ts'
import type { GroupSynchronizer } from './state/synchronizer.ts'
import { showWatermark } from './watermark-status.ts'

/** Options of `group.skip()`. */
export interface SkipOptions extends Wait {
  /** Also skips the unfinished events before this one in its segment. */
  readonly andEarlier?: boolean | undefined
}

/** A description does without the hosts and the events that cannot be read in this time. */
const DETAILS_MS = 3000
const READ_AHEAD_BYTES = 256 * 1024
/** Only a reader can move a segment. This one joins and leaves in one write. No application can use its id. */
const OPERATOR = '@operator'

export async function describeGroup(
  identity: GroupIdentity,
  { state, notes }: GroupSynchronizer,
  wait: Wait,
): Promise<Assignment> {
  const { controllerOnce, host } = identity.context
  const { scope, name: group } = parseScopedName(identity.name)
  const facts = await factsOfGroup(identity, state, wait)
  const { unread, nowMs } = facts
  const readable = new Set(state.readable())
  const first = unread
    .filter(({ segment, bytes }) => bytes > 0 && readable.has(segment))
    .map((part) => ({
      part,
      ageMs: Math.max(0, Math.round(nowMs - (part.sinceMs ?? nowMs))),
      stuck: notes.started.get(part.segment)?.offset === part.from,
    }))
    .toSorted((a, b) => Number(b.stuck) - Number(a.stuck) || b.ageMs - a.ageMs)
    .slice(0, UNFINISHED_MAX)
  const hosts = new Map<string, string>()
  const events: UnfinishedEvent[] = []
  await within(host.clock, DETAILS_MS, (signal) =>
    Promise.allSettled([
      controllerOnce.locateReaders({ scope, group }, { signal }).then(({ readers }) => {
        for (const one of readers) hosts.set(one.reader, one.host)
      }),
      ...first.map(async ({ part, ...known }, nth) => {
        const found = await findEvent(identity, part, part.from, { signal })
        const owner = ownerOf(state, part.segment)
        if (found) events[nth] = { ...found.shown, ...known, worker: owner && shownReader(owner) }
      }),
    ]),
  )
  const assignment = await assignmentOf(identity, state, { unread, hosts }, wait)
  const { watermark, ...shown } = await showWatermark(identity, facts, wait)
  return {
    ...assignment,
    ...(watermark && { watermark: watermark.toJSON() }),
    ...shown,
    unfinished: events.filter(Boolean),
  }
}

/**
 * The write is conditional on the position, so a repeated or late call skips nothing else. It removes the segment's reader,
 * which would otherwise save its own position again.
 */
export async function skipEvent(
  identity: GroupIdentity,
  group: GroupSynchronizer,
  text: string,
  { andEarlier = false, signal }: SkipOptions,
): Promise<void> {
  const streams = [...group.state.positions().keys()].map((stream) => identity.metadata.of(stream))
  const pointer = await renamedPointer(pointerOf(text), streams, { signal })
  const { segment, offset, lengthBytes } = pointer
  const refusal = (why: string): MillraceError =>
    new MillraceError('conflict', `The group ${identity.name} did not skip ${text}: ${why}`, {
      group: identity.name,
    })
  const positionIn = (state: GroupState): number | undefined =>
    progressOf(state, streamOfSegment(segment)).positions.get(segment)
  if (isJobGroup(group.state.config))
    throw refusal('it only shows the position of a job. Skip the event in the job')
  for (let isDone = false; !isDone;) {
    const position = positionIn(group.state)
    const { config } = group.state
    const part = (await unreadOfGroup(identity, group.state, { signal })).find(
      (one) => one.segment === segment,
    )
    if (position === undefined || part === undefined) throw refusal('it is not reading that segment now')
    await checkPointer(identity.metadata, identity.context.segments, pointer, { signal })
    if (part.from > offset) throw refusal('it has already passed that event')
    const processed = (
      await withProcessed(identity, config, new Map([[segment, part.from]]), { signal })
    ).get(segment)!
    const from = processed > offset ? part.from : processed
    const found = await findEvent(identity, { ...part, from, bytes: part.from + part.bytes - from }, offset, {
      signal,
    })
    if (found?.shown.event.split('@')[0] !== showEventPointer({ segment, offset, lengthBytes }))
      throw invalidArgument(`There is no event ${text}. Use the pointer of an event, as readers get it`)
    if (found.earlier > 0 && processed < offset && !andEarlier)
      throw refusal(
        `its segment has earlier unfinished events (${found.earlier}). Wait for them, or skip them too with andEarlier (--and-earlier)`,
      )
    signal?.throwIfAborted()
    const outcome = await skipInRun(identity, config, pointer, { signal })
    if (outcome === 'passed') throw refusal('it has already passed that event')
    isDone = await group.update((state) => {
      // A worker of `process()` may have followed the table already.
      if (outcome === 'skipped' && (positionIn(state) ?? Infinity) > offset)
        return { updates: [], result: true }
      const result = positionIn(state) === position
      return { updates: result ? moveTo(state, segment, offset + lengthBytes, { isSkip: true }) : [], result }
    })
  }
}

/** Removes the segment's reader, which would otherwise save its own position again. */
export function moveTo(
  state: GroupState,
  segment: string,
  offset: number,
  { isSkip }: { isSkip?: true } = {},
): GroupUpdate[] {
  const reader = ownerOf(state, segment) ?? OPERATOR
  const removal = { kind: 'remove-reader', reader, owned: new Map([[segment, offset]]) } as const
  return reader === OPERATOR
    ? [{ kind: 'add-reader', reader }, { kind: 'acquire-segment', reader, segment }, removal]
    : [...(isSkip ? [noteOf('skipped', { reader, segment, offset })] : []), removal]
}

function ownerOf(state: GroupState, segment: string): string | undefined {
  return state.readers.find((reader) => state.segmentsOf(reader)!.has(segment))
}

function pointerOf(text: string): EventPointer {
  try {
    return parseEventPointer(text)
  } catch {
    throw invalidArgument('Name the event to skip by its pointer, such as shop/orders/0.#epoch.0:120-40')
  }
}

/** The part's first event at or after the offset. It reads from the part's start, which is known to be between two events. */
export async function findEvent(
  { context }: GroupIdentity,
  { segment, from, bytes }: Pick<UnreadPart, 'segment' | 'from' | 'bytes'>,
  offset: number,
  { signal, skipCorrupt = false }: Wait & { skipCorrupt?: boolean },
): Promise<{ shown: Pick<UnfinishedEvent, 'event' | 'key' | 'preview'>; earlier: number } | undefined> {
  if (offset >= from + bytes) return undefined
  const { host, locations } = context
  using pool = openPool(context)
  const options = { skipCorrupt, bytesMax: READ_AHEAD_BYTES }
  using readers = new SegmentReaders<string>({ host, locations, pool }, options)
  readers.add(segment, { segment, offset: from, endOffset: from + bytes })
  for (let earlier = 0; ;) {
    const { chunk } = (await readers.next(signal))!
    if (chunk.kind === 'failed') throw chunk.error
    if (chunk.kind === 'gap' || chunk.kind === 'compacted') continue
    if (chunk.kind !== 'events') return undefined
    for (const walker = new EventWalker(chunk); walker.next(); earlier++) {
      if (walker.offset < offset) continue
      const { start, valueStart, end, endOffset } = walker
      const content =
        valueStart > start
          ? unpack(chunk.data, start, end)
          : { key: null, value: chunk.data.subarray(start, end) }
      const event = showEventPointer({
        segment,
        offset: walker.offset,
        lengthBytes: endOffset - walker.offset,
        era: eraAt(chunk.marks, endOffset),
      })
      return { shown: { event, ...previewOf(content) }, earlier }
    }
  }
}
