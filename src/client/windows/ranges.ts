/** Reads events beside the group, to learn their times. */
import { segmentIdOfName, showSegmentId, streamOfSegment } from '../../protocol/names.ts'
import type { GroupIdentity } from '../group/state/access.ts'
import type { Event, EventForm } from '../read/events.ts'
import { type HandleParts, openReader } from '../stream-reads.ts'
import { KindGuard } from '../write/kind-guard.ts'

export interface Range {
  readonly segment: string
  readonly from: number
  readonly until: number
}

/** Leaves out what cannot be decoded. The group's own reader reports that. */
export function eventsIn<T>(
  {
    identity,
    form,
    signal,
  }: { identity: GroupIdentity; form: EventForm<T>; signal: AbortSignal | undefined },
  { segment, from, until }: Range,
): AsyncIterable<Event<T>> {
  const context = { ...identity.context, report: (): void => undefined }
  const metadata = identity.metadata.of(streamOfSegment(segment))
  const creation = { create: false, guard: new KindGuard(metadata.stream, undefined) } as const
  const handle: HandleParts<T> = { context, form, metadata, creation }
  const segments = [{ id: showSegmentId(segmentIdOfName(segment)), from, until }]
  return openReader(handle, { segments, tombstones: true, onDecodeError: 'skip', signal })
}
