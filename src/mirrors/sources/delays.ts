/** Finds the events that are still on their way to a mirror's source. The mirror lacks them too, so its windows wait for them. */
import { AssertionError } from '../../base/assert.ts'
import { greatestOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { withDeadline } from '../../base/concurrency/waiting.ts'
import { waitingIn } from '../../client/windows/holds.ts'
import type { Wait } from '../../client/wire/segment-calls.ts'
import { inputOf, storedGroup } from '../../controller/calls/group-input.ts'
import { CALL_CONCURRENCY } from '../../controller/limits.ts'
import type { MirrorParts } from '../../controller/mirroring.ts'
import type { Round, RoundSegment } from '../../protocol/admin/mirror-rounds.ts'
import { scopedName, segmentName, type StreamName } from '../../protocol/names.ts'

/** A check that fails or takes longer holds the mirror's windows, but not its copying. */
const CHECK_MS_MAX = 1000

/** For how long the oldest event that the round lacks has been on its way. Undefined if none is. */
export async function delayMsOf(
  parts: MirrorParts,
  name: StreamName,
  round: Round,
): Promise<number | undefined> {
  const check = async (signal: AbortSignal): Promise<number> => {
    // Once steps have written, the mirror refuses windows.
    const groups = round.hasSteps
      ? []
      : parts.scopes.groups.possibleOutputs.groupsOf(scopedName(name.scope, name.stream))
    const inGroups = await mapInParallel(groups, CALL_CONCURRENCY, (one) => backlogMs(parts, one, { signal }))
    const inSegments = await mapInParallel(round.segments, CALL_CONCURRENCY, (one) =>
      heldMs(parts, { ...name, ...one }, { signal }),
    )
    return greatestOf([...inGroups, ...inSegments])
  }
  const deadline = { ms: CHECK_MS_MAX, error: (): Error => new Error('The check takes too long'), weak: true }
  const ms = await withDeadline(parts.host.clock, deadline, check).catch((error: unknown) => {
    if (error instanceof AssertionError) throw error
    return Infinity
  })
  return ms > 0 ? Math.min(Math.ceil(ms), Number.MAX_SAFE_INTEGER) : undefined
}

/** By an outage or a Kafka transaction, which may have ended since the round. */
async function heldMs(
  { segments }: MirrorParts,
  one: StreamName & RoundSegment,
  wait: Wait,
): Promise<number> {
  if (one.bytes === undefined) return 0
  const [segment, { end }] = [segmentName(one), one.bytes]
  const sinceMs = await waitingIn(segments, segment, { offset: end, length: end }, wait)
  if (sinceMs === undefined) return 0
  return ((await segments.ask(segment, { about: 'clock', value: 0 }, wait)) ?? Infinity) - sinceMs
}

/** Of a starting `process()`. Only its own events count, or two sites could wait for each other. */
async function backlogMs(mirrorParts: MirrorParts, group: string, wait: Wait): Promise<number> {
  const parts = { ...mirrorParts, clock: mirrorParts.host.clock }
  const stored = await storedGroup(parts, group)
  if (stored === undefined || stored.record.run?.windowMs !== undefined) return 0
  const { nowMs, sinceMs, oldest } = await inputOf(parts, stored, wait)
  return oldest?.offset === undefined ? 0 : nowMs - sinceMs
}
