/** The states that the controller writes for a set's reader group, to which it adds the segments of new members. */
import { GroupCheckpoints } from '../../protocol/reader-group/group-checkpoints.ts'
import type { GroupConfig } from '../../protocol/reader-group/group-config.ts'
import { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { CompactGroup, GroupInit } from '../../protocol/reader-group/group-updates.ts'

/** The state with the segments of groups that start on other streams. Java has no update that adds a segment. */
export function withStarts(state: GroupState, starts: readonly GroupInit[]): CompactGroup {
  const base = state.compact()
  const all = [base, ...starts.map((start) => new GroupState(start).compact())]
  return {
    ...base,
    unassigned: new Map(all.flatMap(({ unassigned }) => [...unassigned])),
    future: new Map(all.flatMap(({ future }) => [...future])),
    lastRead: new Map(all.flatMap(({ lastRead }) => [...lastRead])),
    ranges: new Map(all.flatMap(({ ranges }) => [...ranges])),
  }
}

/** The first state of a group on an empty set. Clients cannot write it, because a start needs a segment. */
export function emptyState(config: GroupConfig): CompactGroup {
  return {
    kind: 'compact',
    config,
    checkpoints: new GroupCheckpoints().record(),
    distanceToTail: new Map(),
    future: new Map(),
    assigned: new Map(),
    unassigned: new Map(),
    endSegments: new Map(),
    lastRead: new Map(),
    ranges: new Map(),
    updatingConfig: false,
  }
}
