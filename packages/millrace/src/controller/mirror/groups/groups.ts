/**
 * Copies the positions of reader groups to a mirror. It uses only Pravega's public calls, so the source can be either server.
 *
 * A copy is the source's state without its readers, reduced to the streams that both sites have. It keeps the group's id.
 * Once a reader has joined at the mirror, the group is left alone, until the term has risen and readers have used the group
 * at the source. That is how a group continues after a fail-back.
 */
import { inParallel, type KeyedQueue, mapInParallel, toArray } from '../../../base/concurrency/queues.ts'
import { fromMessage, newGroupConfig, startOf, toMessage } from '../../../client/group/state/configuration.ts'
import { StreamMetadata } from '../../../client/metadata/metadata.ts'
import { type SegmentCalls, unlessMissing, type Wait } from '../../../client/wire/segment-calls.ts'
import { namePages } from '../../../protocol/controller/listing.ts'
import { GroupRetention } from '../../../protocol/controller/messages.ts'
import { ControllerError, type ControllerService } from '../../../protocol/controller/service.ts'
import { type KeyRange, shareKeys } from '../../../protocol/key-range.ts'
import {
  groupOfStream,
  groupStreamOf,
  parseScopedName,
  scopedName,
  segmentIdOfName,
  type StreamName,
  streamOfSegment,
} from '../../../protocol/names.ts'
import { encodeGroupChange } from '../../../protocol/reader-group/group-changes.ts'
import { encodeGroupConfig, type GroupConfig } from '../../../protocol/reader-group/group-config.ts'
import { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { CompactGroup } from '../../../protocol/reader-group/group-updates.ts'
import { showUuid, UUID_ZERO } from '../../../protocol/uuid.ts'
import { CALL_CONCURRENCY, CONFLICTS_MAX } from '../../limits.ts'
import { emptyState } from '../../sets/group-log.ts'
import { type GroupSnapshot, readGroup, writeGroup } from './group-log.ts'

interface Side {
  readonly controller: ControllerService
  readonly segments: SegmentCalls
}

export interface GroupTarget extends Side {
  readonly queue: KeyedQueue
  /** The term of a local `scope/stream` that is a mirror or was promoted. Undefined for all others. */
  termOf(stream: string): Promise<number | undefined>
  /** The members of a local `scope/set`, as `scope/stream`. Undefined if there is no such set. */
  membersOf(set: string): Promise<readonly string[] | undefined>
}

export interface GroupCopy extends Wait {
  readonly source: Side
  /** All groups of the stream's scope that read it, or only these. A name is `group` or `scope/group`. */
  readonly groups: true | readonly string[]
  /** The source accepts no more writes, and the mirror has all its events. */
  readonly isFinal?: boolean
}

interface Group extends GroupSnapshot {
  readonly config: GroupConfig
}

/** A group's position in one stream. */
interface Part {
  readonly unassigned: Map<string, number>
  readonly future: CompactGroup['future']
  readonly ranges: Map<string, KeyRange | undefined>
}

export class GroupCopier {
  readonly #local: GroupTarget
  readonly #metadata: StreamMetadata
  /** Positions that were ahead of the data. Under load, fresh ones always are, so these are tried first. */
  readonly #waiting = new Map<string, Group>()

  constructor(local: GroupTarget, name: StreamName) {
    this.#local = local
    this.#metadata = new StreamMetadata(local.controller, name)
  }

  get isWaiting(): boolean {
    return this.#waiting.size > 0
  }

  /** A group that fails does not hold up the others. */
  async copy(copy: GroupCopy): Promise<void> {
    const { source, groups, isFinal = false } = copy
    const { scope } = this.#metadata.info
    for (const [name, group] of this.#waiting) {
      this.#waiting.delete(name)
      if (!isFinal) await this.#store(name, group, copy)
    }
    const names = groups === true ? await listGroups(source.controller, scope, copy) : groups
    const failures: unknown[] = []
    await inParallel([...names], CALL_CONCURRENCY, async (given) => {
      const name = given.includes('/') ? given : scopedName(scope, given)
      try {
        const group = this.#waiting.has(name) ? undefined : await fetchGroup(source, name, copy)
        if (group !== undefined) await this.#store(name, group, copy)
      } catch (error) {
        const isHidden = error instanceof ControllerError && error.code === 'permission-denied'
        if (!isHidden || groups !== true) failures.push(error)
      }
    })
    if (failures.length > 0) throw failures[0]
  }

  #store(name: string, source: Group, copy: GroupCopy): Promise<void> {
    // The mirrors of a group's streams take turns.
    return this.#local.queue.run(`copy group ${name}`, async () => {
      for (let attempt = 0; attempt < CONFLICTS_MAX; attempt++)
        if (await this.#try(name, source, copy)) return
    })
  }

  /** False if the local group changed meanwhile. */
  async #try(name: string, source: Group, copy: GroupCopy): Promise<boolean> {
    const { controller, segments } = this.#local
    const own = this.#metadata.stream
    // The state lags behind the configuration while the group is reset.
    if (source.state?.config.generation !== source.config.generation) return true
    const { config, streams, term } = await this.#shared(source.config, source.state)
    if (!streams.has(own)) return true
    let local = await fetchGroup(this.#local, name, copy)
    if (local !== undefined && !mayReplace(local, source, term)) return true
    const isSameGroup = local?.config.groupId === config.groupId

    const parts: Part[] = []
    for (const stream of streams) {
      const part = await this.#arrived(stream, source.state, copy)
      if (part === undefined && stream === own) {
        this.#waiting.set(name, source)
        return true
      }
      // The mirror of that stream brings its position later.
      const previous = isSameGroup && local?.isUsed === false ? local.state : undefined
      parts.push(part ?? (await this.#fallback(stream, previous, copy)))
    }

    if (local !== undefined && !isSameGroup) await controller.deleteReaderGroup(infoOf(name, local.config))
    if (local === undefined || !isSameGroup)
      await controller.createReaderGroup(toMessage(name, { ...config, generation: 0 }))
    else {
      const wanted = { ...config, generation: local.config.generation }
      // Readers that are still online notice a new generation, as after a reset.
      if (local.isUsed || !encodeGroupConfig(wanted).equals(encodeGroupConfig(local.config)))
        await controller.updateReaderGroup(toMessage(name, wanted))
    }
    local = await fetchGroup(this.#local, name, copy)
    if (local === undefined) throw new Error(`The group ${name} could not be created at the mirror`)
    if (local.config.groupId !== config.groupId || !mayReplace(local, source, term)) return true

    const unassigned = new Map(parts.flatMap((part) => [...part.unassigned]))
    const init: CompactGroup = {
      ...emptyState(local.config),
      unassigned,
      lastRead: unassigned,
      future: new Map(parts.flatMap((part) => [...part.future])),
      ranges: new Map(parts.flatMap((part) => [...part.ranges])),
      endSegments: new Map(
        [...source.state.endSegments].filter(([one]) => streams.has(streamOfSegment(one))),
      ),
    }
    const isCurrent = !local.isUsed && local.copiedTerm === term
    if (isCurrent && local.state !== undefined && bytesOf(local.state.compact()).equals(bytesOf(init)))
      return true
    if (!(await writeGroup(segments, local, { init, term }))) return false
    await this.#release(name, local.config, unassigned)
    return true
  }

  /** The part of a group that both sites have. `term` rises with the term of each of its streams. */
  async #shared(
    config: GroupConfig,
    state: GroupState,
  ): Promise<{ config: GroupConfig; streams: ReadonlySet<string>; term: number }> {
    const names = new Set<string>()
    const terms = new Map<string, number>()
    for (const name of config.startingStreamCuts.keys()) {
      const members = await this.#local.membersOf(name)
      if (members === undefined) continue
      names.add(name)
      for (const member of members) terms.set(member, (await this.#local.termOf(member)) ?? 0)
    }
    for (const stream of [...config.startingStreamCuts.keys(), ...state.positions().keys()]) {
      const term = terms.has(stream) ? undefined : await this.#local.termOf(stream)
      if (term === undefined) continue
      names.add(stream)
      terms.set(stream, term)
    }
    const only = (cuts: GroupConfig['startingStreamCuts']): GroupConfig['startingStreamCuts'] =>
      new Map([...names].map((name) => [name, cuts.get(name)]))
    return {
      config: {
        ...config,
        startingStreamCuts: only(config.startingStreamCuts),
        endingStreamCuts: only(config.endingStreamCuts),
      },
      streams: new Set(terms.keys()),
      term: [...terms.values()].reduce((sum, term) => sum + term, 0),
    }
  }

  /** The position of a source's group in a stream. Undefined if it is ahead of the local data. */
  async #arrived(stream: string, state: GroupState, copy: GroupCopy): Promise<Part | undefined> {
    const metadata = this.#metadata.of(stream)
    const { unassigned, future, ranges } = partOf(state, stream)
    const current = await metadata.current(copy)
    const named = [...unassigned.keys(), ...future.keys()]
    const known = await metadata.rangesOf(named.map(segmentIdOfName), copy)
    const newest = current.reduce((most, { id }) => (id > most ? id : most), -1n)
    const areBehind = await mapInParallel(named, CALL_CONCURRENCY, async (segment) => {
      const id = segmentIdOfName(segment)
      const local = await unlessMissing(this.#local.segments.segmentState(segment, copy))
      // An older segment that is missing was truncated away.
      if (local === undefined) return id < newest || (current.length === 0 && known.has(id))
      return known.has(id) && (unassigned.get(segment) ?? 0) <= local.writeOffset
    })
    if (areBehind.includes(false)) return undefined
    if (state.config.endingStreamCuts.get(stream) !== undefined) return { unassigned, future, ranges }
    // A group forgets the last segments of a sealed source once it has read them, but here they are still open.
    const unread = named.map((segment) => known.get(segmentIdOfName(segment)))
    for (const { name, low, high } of current) {
      if (unread.some((range) => shareKeys(range, { low, high }))) continue
      if (copy.isFinal !== true || stream !== this.#metadata.stream) return undefined
      unassigned.set(name, (await this.#local.segments.segmentState(name, copy)).writeOffset)
      ranges.set(name, { low, high })
    }
    return { unassigned, future, ranges }
  }

  /** The previous copy of a position, or else the head. */
  async #fallback(stream: string, previous: GroupState | undefined, wait: Wait): Promise<Part> {
    if (previous?.positions().has(stream) === true) return partOf(previous, stream)
    const start = await startOf(newGroupConfig(stream, {}, UUID_ZERO), this.#metadata.of(stream), wait)
    return partOf(new GroupState(start), stream)
  }

  /** Lets local retention pass what the group has read, as its readers do at the source. */
  async #release(name: string, config: GroupConfig, offsets: ReadonlyMap<string, number>): Promise<void> {
    if (config.retention !== GroupRetention.AUTOMATIC) return
    const own = [...offsets].filter(([segment]) => streamOfSegment(segment) === this.#metadata.stream)
    const cut = new Map(own.map(([segment, offset]) => [segmentIdOfName(segment), offset]))
    if (cut.size === 0) return
    const { readerGroupId, generation } = infoOf(name, config)
    const streamCut = { streamInfo: this.#metadata.info, cut }
    await this.#local.controller.updateSubscriberStreamCut({
      subscriber: name,
      readerGroupId,
      generation,
      streamCut,
    })
  }
}

function mayReplace(local: Group, source: Group, term: number): boolean {
  const isUnusedCopy = local.copiedAt !== undefined && !local.isUsed
  if (isUnusedCopy || local.config.groupId !== source.config.groupId) return isUnusedCopy
  return local.state === undefined || (source.isUsed && (!local.isUsed || term > (local.copiedTerm ?? 0)))
}

function bytesOf(init: CompactGroup): Buffer {
  return encodeGroupChange({ kind: 'init', init })
}

/** Where readers would continue if all of them failed now. */
function partOf(state: GroupState, stream: string): Part {
  const unassigned = new Map(state.positions().get(stream))
  const waiting = [...state.future].filter(([segment]) => streamOfSegment(segment) === stream)
  const future = new Map(waiting.map(([segment, ids]) => [segment, [...ids]]))
  const ranges = new Map([...unassigned.keys(), ...future.keys()].map((one) => [one, state.rangeOf(one)]))
  return { unassigned, future, ranges }
}

/** No call lists groups, but each has a stream for its state, and the listing of streams includes those. */
export async function listGroups(
  controller: ControllerService,
  scope: string,
  { signal }: Wait,
): Promise<string[]> {
  const pages = await toArray(namePages(controller, { scope, signal }))
  return pages.flat().flatMap((stream) => groupOfStream(stream) ?? [])
}

async function fetchGroup(
  { controller, segments }: Side,
  name: string,
  { signal }: Wait,
): Promise<Group | undefined> {
  const info = infoOf(name, { groupId: UUID_ZERO, generation: 0 })
  const message = (await unlessNotFound(controller.getReaderGroupConfig(info, { signal })))?.config
  if (message === undefined || message.readerGroupName === '') return undefined
  const metadata = new StreamMetadata(controller, {
    scope: info.scope,
    stream: groupStreamOf(info.readerGroup),
  })
  const [segment] = await metadata.current({ signal })
  return segment && { ...(await readGroup(segments, segment.name, { signal })), config: fromMessage(message) }
}

function infoOf(name: string, { groupId, generation }: Pick<GroupConfig, 'groupId' | 'generation'>) {
  const { scope, name: readerGroup } = parseScopedName(name)
  return { scope, readerGroup, readerGroupId: showUuid(groupId), generation: BigInt(generation) }
}

function unlessNotFound<T>(call: Promise<T>): Promise<T | undefined> {
  return call.catch((error: unknown) => {
    if (error instanceof ControllerError && error.code === 'not-found') return undefined
    throw error
  })
}
