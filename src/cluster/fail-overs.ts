/** Tells a node's store of the changes of the roster for which the writers of any segment may have waited. */
import type { SegmentStore } from '../segment-store/segment-store.ts'
import { ALL_SCOPES } from '../segment-store/outages/outages.ts'
import { CONTROLLER_CONTAINER, type Roster } from './roster.ts'

/** Kafka's default `request.timeout.ms`. A producer waits that long for a silent node before it looks for the new leader. */
const PRODUCER_TIMEOUT_MS = 30_000

/** Writers wait for the controller at a start and at a scale. They also wait for an inbox, or for another of their segments. */
export function noteFailOver({ outages, host }: SegmentStore, roster: Roster, before: Roster): void {
  const failed = before.members.filter(
    ({ id }) =>
      !roster.members.some((one) => one.id === id) && before.owners.some(({ member }) => member === id),
  )
  const termOf = ({ owners }: Roster): number => owners[CONTROLLER_CONTAINER]!.term
  if (failed.length === 0 && termOf(roster) === termOf(before)) return
  const timedOutMs = host.clock.monotonicMs() + PRODUCER_TIMEOUT_MS
  if (failed.every(({ broker }) => broker === undefined)) outages.note('restart')
  else outages.watch('restart', ALL_SCOPES, () => host.clock.monotonicMs() < timedOutMs)
}
