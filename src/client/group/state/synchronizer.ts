/**
 * This process's replica of a group's state. All readers of one `Group` share it, so they see each other's changes
 * immediately, and those of other processes after the next fetch.
 */
import type { Host } from '../../../base/host.ts'
import type { Era } from '../../../protocol/era.ts'
import { ProtocolError } from '../../../protocol/protocol-error.ts'
import { decodeGroupChange } from '../../../protocol/reader-group/group-changes.ts'
import { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { GroupInit, GroupUpdate } from '../../../protocol/reader-group/group-updates.ts'
import { MillraceError } from '../../errors.ts'
import {
  type Proposal as AnyProposal,
  type StateModel,
  Synchronizer,
  type SynchronizerOptions,
} from '../../state/synchronizer.ts'
import { Heartbeats } from '../reader/heartbeats.ts'
import { Loads } from './loads.ts'
import type { GroupLog } from './log.ts'
import { Notes } from './notes.ts'
import { StuckEvents } from '../../../protocol/reader-group/stuck-events.ts'

const PAUSE_MS_PER_READER = 10
const PAUSE_MS_MAX = 1000

export type Proposal<R> = AnyProposal<GroupUpdate, R>

export class GroupSynchronizer extends Synchronizer<GroupState, GroupInit, GroupUpdate> {
  readonly heartbeats: Heartbeats
  readonly notes: Notes
  readonly stuck: StuckEvents
  readonly loads: Loads
  /** The segment with the state. */
  readonly log: string

  constructor(
    host: Host,
    log: GroupLog,
    options: SynchronizerOptions & { eraNumber?: () => Era | undefined } = {},
  ) {
    const heartbeats = new Heartbeats(host.processes, options.eraNumber)
    const notes = new Notes()
    const stuck = new StuckEvents()
    const loads = new Loads()
    super(host, log, groupModel(host, log, { heartbeats, notes, stuck, loads }), options)
    this.log = log.segment
    this.stuck = stuck
    this.loads = loads
    this.notes = notes
    this.heartbeats = heartbeats
  }
}

function groupModel(
  { clock }: Host,
  { group }: GroupLog,
  { heartbeats, notes, stuck, loads }: Pick<GroupSynchronizer, 'heartbeats' | 'notes' | 'stuck' | 'loads'>,
): StateModel<GroupState, GroupInit, GroupUpdate> {
  return {
    decode: decodeGroupChange,
    create(init) {
      const state = new GroupState(init)
      notes.clear()
      stuck.clear()
      loads.prune(state)
      heartbeats.loaded(state, clock.monotonicMs())
      return state
    },
    apply(state, update) {
      notes.apply(update, state)
      stuck.apply(update, state)
      state.apply(update)
      const nowMs = clock.monotonicMs()
      heartbeats.applied(update, state, nowMs)
      loads.applied(update, state, nowMs)
      return state
    },
    snapshot(state) {
      // A process does not read its own snapshot, and its readers must write their notes again too.
      stuck.clear()
      // A full state does not say which stream the group has finished.
      return state.isEndOfData ? undefined : state.compact()
    },
    invalid(cause, offset) {
      if (!(cause instanceof ProtocolError)) return cause
      const problem = `The state of the group ${group} has an invalid change at ${offset}: ${cause.message}`
      return new MillraceError('internal', problem, { group, cause })
    },
    // Every reader's writes reach all others, so batching matters in a large group.
    pauseMs: ({ readers }) => Math.min(readers.length * PAUSE_MS_PER_READER, PAUSE_MS_MAX),
    observer: heartbeats,
  }
}
