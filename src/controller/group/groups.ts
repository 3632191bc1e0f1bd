/** Creates, updates and deletes reader groups: their records, their state streams and their subscriptions. */
import { unreachable } from '../../base/assert.ts'
import type { Clock } from '../../base/host.ts'
import {
  GroupRetention,
  type ReaderGroupConfiguration,
  type StreamCut,
} from '../../protocol/controller/messages.ts'
import { groupStreamOf, parseScopedName, scopedName, type StreamName } from '../../protocol/names.ts'
import {
  type GroupRecord,
  type Joined,
  type ProcessingRun,
  subscribedMembers,
  subscriptionsOf,
  updateGroup,
  withResults,
} from './record.ts'
import { type KeyedQueue } from '../../base/concurrency/queues.ts'
import { GROUP_STREAM_ROLLOVER_BYTES, TEXT_BYTES_PER_SEGMENT } from '../limits.ts'
import type { Names } from '../names/names.ts'
import type { RecordKey, Records } from '../records/records.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { INHERITED, isSameId, type StreamSubscribers, type Subscriber } from '../stream/subscribers.ts'
import type { Transactions } from '../transaction/transactions.ts'
import { Workflow } from '../records/workflow.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import type { ProcessingResponse } from '../../protocol/steps.ts'
import { OutputIndex } from './output-index.ts'
import { PossibleOutputs } from './possible-outputs.ts'
import { reachedAtReset } from './reached.ts'
import { beginRun, deleteHiddenTable, endRun } from './runs.ts'
import { windowsOf } from './written.ts'
import type { Results } from '../../protocol/admin/mirror-progress.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'

interface GroupKey extends RecordKey {
  readonly scope: string
  readonly group: string
}

export interface ScopeTables {
  open(scope: string): Promise<ScopeTable | undefined>
  /** Also finds a scope that is being deleted. */
  find(scope: string): Promise<ScopeTable | undefined>
  everyScope(): AsyncIterable<ScopeTable>
}

export interface RefusedGroup {
  /** `no-stream` if the group subscribes to a stream that does not exist. */
  readonly refused: 'other-version' | 'no-stream'
}

/** The streams that a name in a group's configuration stands for. See names/resolver.ts. */
type StreamsOf = (scope: ScopeTable, name: string) => AsyncIterable<string>

const GROUP_PREFIX = 'g/'

/** An alias, the stream that it names now, and those that it has named before, each as `scope/name`. */
export interface Pointed {
  readonly alias: string
  readonly target: string
  readonly former: readonly string[]
}

export class Groups {
  readonly outputs: OutputIndex = new OutputIndex(() => this.#indexAll())
  readonly possibleOutputs: PossibleOutputs
  readonly #clock: Clock
  readonly #streams: Streams
  readonly #segments: SegmentCalls
  readonly #transactions: Transactions
  readonly #scopes: ScopeTables
  readonly #names: Names
  readonly #streamsOf: StreamsOf
  readonly #records: Records<GroupRecord>
  readonly #workflow: Workflow<GroupRecord, GroupKey>

  constructor(dependencies: {
    clock: Clock
    streams: Streams
    segments: SegmentCalls
    transactions: Transactions
    scopes: ScopeTables
    queue: KeyedQueue
    records: Records<GroupRecord>
    names: Names
    streamsOf: StreamsOf
  }) {
    const { queue, records } = dependencies
    this.possibleOutputs = new PossibleOutputs(dependencies.clock)
    this.#clock = dependencies.clock
    this.#streams = dependencies.streams
    this.#segments = dependencies.segments
    this.#transactions = dependencies.transactions
    this.#scopes = dependencies.scopes
    this.#names = dependencies.names
    this.#streamsOf = dependencies.streamsOf
    this.#records = records
    this.#workflow = new Workflow(
      { records, queue },
      {
        hasWork: (record) => record.state.kind !== 'active',
        execute: (key, record) => this.#carryOut(key, record),
      },
    )
  }

  async read(scope: ScopeTable, group: string): Promise<ReaderGroupConfiguration | undefined> {
    return (await this.#workflow.read(keyOf(scope, group)))?.config
  }

  record(scope: ScopeTable, group: string): Promise<GroupRecord | undefined> {
    return this.#workflow.read(keyOf(scope, group))
  }

  /** Does not wait for the record's pending work. */
  peek(scope: ScopeTable, group: string): Promise<GroupRecord | undefined> {
    return this.#workflow.peek(keyOf(scope, group))
  }

  /** Replaces `joined`, and subscribes to the new members. Does nothing if the group was reset or deleted meanwhile. */
  setJoined(scope: ScopeTable, { config }: GroupRecord, joined: Joined): Promise<void> {
    return this.#workflow.change<void>(keyOf(scope, config.readerGroupName), (record) => {
      if (
        record?.config.generation !== config.generation ||
        record.config.readerGroupId !== config.readerGroupId
      )
        return { answer: undefined }
      const kept = new Set(subscribedMembers({ ...record, joined }))
      const left = subscribedMembers(record).filter((stream) => !kept.has(stream))
      return { next: { ...record, state: { kind: 'updating', left }, joined }, answerFor: () => undefined }
    })
  }

  /** After a `point`, the group holds the alias's new stream until its reset, instead of any that an earlier `point` has named. */
  followAlias(scope: ScopeTable, group: string, { alias, target, former }: Pointed): Promise<void> {
    const key = keyOf(scope, group)
    const name = scopedName(scope.scope, group)
    return this.#workflow.change<void>(key, async (record) => {
      if (record === undefined || !subscriptionsOf(record.config).includes(alias))
        return { answer: undefined }
      const subscriber = { name, groupId: record.config.readerGroupId, generation: INHERITED, cut: undefined }
      await this.#change(key, target, (all) => all.add(subscriber))
      for (const stream of former) await this.#change(key, stream, (all) => all.removeInherited(name))
      return { answer: undefined }
    })
  }

  /** Stores the run that `choose` returns. A reset cannot come between the choice and the run's first entry. */
  startRun(
    scope: ScopeTable,
    group: string,
    {
      outputs,
      change,
    }: Results & { readonly change: ((record: GroupRecord, isNew: boolean) => GroupRecord) | undefined },
    choose: (record: GroupRecord) => Promise<ProcessingRun | 'stale' | 'no-table'>,
  ): Promise<ProcessingResponse> {
    return this.#workflow.change<ProcessingResponse>(keyOf(scope, group), async (record) => {
      if (record === undefined) return { answer: { retry: 'stale' } }
      const run = await choose(record)
      if (typeof run === 'string') return { answer: { retry: run } }
      const isNew = run.id !== record.run?.id
      if (isNew) await beginRun(this.#segments, run)
      const running = this.#withResults(run === record.run ? record : { ...record, run }, { outputs })
      const next = change?.(running, isNew) ?? running
      const start = next.skipped?.find((gap) => gap.run === run.id)
      const answer = {
        run: run.id,
        isNew,
        ...(run.starts && { starts: run.starts }),
        ...(start && { oldestMs: start.afterMs }),
      }
      return next === record ? { answer } : { next, answerFor: () => answer }
    })
  }

  /** For a position that was copied from another site. */
  addResults(scope: ScopeTable, group: string, results: Results): Promise<void> {
    return this.#workflow.change<void>(keyOf(scope, group), (record) => {
      const next = record && this.#withResults(record, results)
      return next === undefined || next === record
        ? { answer: undefined }
        : { next, answerFor: () => undefined }
    })
  }

  #withResults(record: GroupRecord, results: Results): GroupRecord {
    const next = withResults(record, results)
    if (next !== record) this.outputs.add(nameOf(record), next.results)
    return next
  }

  async #indexAll(): Promise<void> {
    const indexScope = async ({ table }: ScopeTable): Promise<void> => {
      for await (const page of this.#records.list(table, GROUP_PREFIX))
        for (const { record } of page) this.outputs.add(nameOf(record), record.results)
    }
    // The groups of a corrupt scope cannot run, and must not stop those of other scopes.
    for await (const open of this.#scopes.everyScope()) await unlessCorrupt(indexScope(open))
  }

  /** Lets a mirror tell a group that replaces its own from one that has only the same name. */
  async #originOf(config: ReaderGroupConfiguration): Promise<Pick<GroupRecord, 'createdIn'>> {
    let terms = 0
    for await (const stream of this.streamsOf(config)) {
      const { scope, name } = parseScopedName(stream)
      const found = await this.#scopes.find(scope)
      const record = found && (await this.#streams.peek(found, name))
      if (record?.mirror !== undefined) return { createdIn: 'mirror' }
      if (record?.continuedIn === undefined) terms += (record?.term ?? 0) + (record?.continues?.terms ?? 0)
    }
    return terms === 0 ? {} : { createdIn: terms }
  }

  /** The streams, as `scope/stream`, that the names in a configuration stand for. */
  streamsOf({ startingStreamCuts }: ReaderGroupConfiguration): AsyncIterable<string> {
    return this.#resolved(
      startingStreamCuts.map(({ streamInfo }) => scopedName(streamInfo.scope, streamInfo.stream)),
    )
  }

  /** Resolves with the stored configuration. */
  create(
    scope: ScopeTable,
    config: ReaderGroupConfiguration,
    joined?: Joined,
  ): Promise<ReaderGroupConfiguration | RefusedGroup> {
    const key = keyOf(scope, config.readerGroupName)
    return this.#streams.reserveWhile(key, (reserve) =>
      this.#workflow.change<ReaderGroupConfiguration | RefusedGroup>(key, async (record) => {
        if (record !== undefined) return { answer: record.config }
        reserve(sizeOf(config))
        if (!(await this.#canSubscribe(config))) return { answer: { refused: 'no-stream' } }
        const origin = await unlessCorrupt(this.#originOf(config))
        return {
          next: { state: { kind: 'creating' }, config, joined, ...origin },
          earlyAnswer: config,
        }
      }),
    )
  }

  /** Resolves with the new generation. */
  update(
    scope: ScopeTable,
    config: ReaderGroupConfiguration,
    joined?: Joined,
  ): Promise<bigint | 'missing' | RefusedGroup> {
    const key = keyOf(scope, config.readerGroupName)
    return this.#streams.reserveWhile(key, (reserve) =>
      this.#workflow.change<bigint | 'missing' | RefusedGroup>(key, async (record) => {
        if (record === undefined) return { answer: 'missing' }
        const { generation, readerGroupId } = record.config
        if (generation !== config.generation || !isSameId(readerGroupId, config.readerGroupId))
          return { answer: { refused: 'other-version' } }
        reserve(sizeOf(config))
        if (!(await this.#canSubscribe(config))) return { answer: { refused: 'no-stream' } }
        await this.#checkCanUnsubscribe(record.config)
        // A reset is how a group gets away from a broken table, so that must not stop it.
        const windows = await windowsOf(this.#segments, record, {}).catch(() => undefined)
        const written = windows?.written ?? record.written
        const parts = { streams: this.#streams, segments: this.#segments }
        const reached = await reachedAtReset(parts, { open: scope, record }).catch(() => [])
        const next = {
          ...updateGroup(record, config, this.#clock.now()),
          joined,
          ...(written && { written }),
          ...(reached && { reached }),
        }
        return { next, answerFor: () => next.config.generation }
      }),
    )
  }

  /** Deletes the group only if it has this id; `undefined` matches any id. */
  delete(
    scope: ScopeTable,
    group: string,
    readerGroupId: string | undefined,
  ): Promise<'deleted' | 'missing'> {
    return this.#workflow.change<'deleted' | 'missing'>(keyOf(scope, group), async (record, interrupted) => {
      const known = record ?? (interrupted?.state.kind === 'deleting' ? interrupted : undefined)
      if (known === undefined) return { answer: 'missing' }
      if (readerGroupId !== undefined && !isSameId(known.config.readerGroupId, readerGroupId))
        return { answer: 'missing' }
      if (record === undefined) return { answer: 'deleted' }
      await this.#checkCanUnsubscribe(record.config)
      return { next: { ...record, state: { kind: 'deleting' } }, answerFor: () => 'deleted' }
    })
  }

  /** Completes the operations that a restart interrupted. */
  async finishAll(scope: ScopeTable, signal: AbortSignal): Promise<void> {
    await this.#workflow.finishAll(this.#records.list(scope.table, GROUP_PREFIX), {
      keyOf: (key) => keyOf(scope, key.slice(GROUP_PREFIX.length)),
      signal,
    })
  }

  /** Names of all groups in the scope. */
  async *list(scope: ScopeTable): AsyncGenerator<string> {
    for await (const page of this.#records.list(scope.table, GROUP_PREFIX))
      for (const { key } of page) yield key.slice(GROUP_PREFIX.length)
  }

  /** The groups in the scope that subscribe to streams of this name. */
  async *subscribersOf({ scope, table }: ScopeTable, stream: StreamName): AsyncGenerator<Subscriber> {
    const subscribed = scopedName(stream.scope, stream.stream)
    for await (const page of this.#records.list(table, GROUP_PREFIX))
      for (const { key, record } of page) {
        const { state, config } = record
        const all = [...subscriptionsOf(config), ...subscribedMembers(record)]
        if (state.kind === 'deleting' || !all.includes(subscribed)) continue
        const name = scopedName(scope, key.slice(GROUP_PREFIX.length))
        yield { name, groupId: config.readerGroupId, generation: config.generation, cut: undefined }
      }
  }

  async #carryOut(key: GroupKey, record: GroupRecord): Promise<GroupRecord | undefined> {
    const { state, config } = record
    const stateStream = groupStreamOf(key.group)
    const { run } = record
    if (run !== undefined && (state.kind === 'deleting' || run.generation !== config.generation))
      await endRun(this.#segments, this.#transactions, run)
    switch (state.kind) {
      case 'active':
        break
      case 'creating': {
        await this.#subscribe(key, config)
        const rolloverSizeBytes =
          config.rolloverSizeBytes > 0n ? config.rolloverSizeBytes : GROUP_STREAM_ROLLOVER_BYTES
        await this.#streams.createInternal(key, stateStream, { rolloverSizeBytes })
        break
      }
      case 'updating': {
        const kept = await this.#subscribe(key, config)
        await this.#unsubscribe(key, [...state.left, ...subscriptionsOf(config)], kept)
        break
      }
      case 'deleting':
        this.outputs.remove(nameOf(record), record.results)
        await this.#unsubscribe(key, [...subscriptionsOf(config), ...subscribedMembers(record)])
        if (run !== undefined) await deleteHiddenTable(this.#segments, key)
        await this.#transactions.barrier.endStream(key, stateStream, {
          kind: 'delete',
          force: true,
          permit: 'deletion',
        })
        return undefined
      default:
        return unreachable(state)
    }
    return { ...record, state: { kind: 'active' } }
  }

  /** False if one of the streams does not exist. Rejects if a subscriber table is corrupt. */
  async #canSubscribe(config: ReaderGroupConfiguration): Promise<boolean> {
    for (const name of subscriptionsOf(config)) {
      const { scope, name: stream } = parseScopedName(name)
      const open = await this.#scopes.open(scope)
      if (open === undefined) return false
      for await (const one of this.#streamsOf(open, stream))
        if (!(await this.#streams.takesSubscribers(open, one))) return false
    }
    return true
  }

  /** Rejects up front if a subscriber table is corrupt. A half-done change would block all readers of the group. */
  async #checkCanUnsubscribe(config: ReaderGroupConfiguration): Promise<void> {
    for (const name of subscriptionsOf(config)) {
      const { scope, name: stream } = parseScopedName(name)
      const found = await this.#scopes.find(scope)
      if (found !== undefined) await this.#streams.takesSubscribers(found, stream)
    }
  }

  /** Resolves with the streams that the group subscribes to. */
  async #subscribe(key: GroupKey, config: ReaderGroupConfiguration): Promise<ReadonlySet<string>> {
    const subscribed = new Set<string>()
    const { readerGroupId: groupId, generation } = config
    const name = scopedName(key.scope, key.group)
    const releases = config.retentionType === GroupRetention.MANUAL
    for await (const stream of this.#resolved(subscriptionsOf(config))) {
      subscribed.add(stream)
      const isOf = ({ streamInfo }: StreamCut): boolean =>
        scopedName(streamInfo.scope, streamInfo.stream) === stream
      const start = config.startingStreamCuts.find(isOf)?.cut
      const cut = start === undefined || start.size === 0 ? undefined : start
      await this.#change(key, stream, (subscribers) =>
        subscribers.add({ name, groupId, generation, cut }, { releases }),
      )
    }
    return subscribed
  }

  async *#resolved(names: readonly string[]): AsyncGenerator<string> {
    for (const { scope, name } of names.map(parseScopedName)) {
      const found = await this.#scopes.find(scope)
      if (found !== undefined)
        for await (const one of this.#streamsOf(found, name)) yield scopedName(scope, one)
    }
  }

  /** An alias may have named other streams when the group subscribed, so this covers all targets in its scope. */
  async #unsubscribe(key: GroupKey, names: readonly string[], kept?: ReadonlySet<string>): Promise<void> {
    const streams = new Set(await Array.fromAsync(this.#resolved(names)))
    for (const scope of new Set(names.map((one) => parseScopedName(one).scope))) {
      const found = await this.#scopes.find(scope)
      if (found !== undefined)
        for (const target of (await this.#names.all(found)).targets) streams.add(scopedName(scope, target))
    }
    const name = scopedName(key.scope, key.group)
    for (const stream of streams)
      if (kept?.has(stream) !== true)
        await this.#change(key, stream, (subscribers) => subscribers.remove(name))
  }

  /** Subscriptions outlive their stream: they apply to the next stream created with the same name. */
  async #change(
    key: GroupKey,
    name: string,
    change: (subscribers: StreamSubscribers) => Promise<void>,
  ): Promise<void> {
    const { scope, name: stream } = parseScopedName(name)
    // Deleting a scope removes its streams first. Groups must still unsubscribe, or the subscriber table would leak.
    const found = await this.#scopes.find(scope)
    if (found !== undefined) await this.#streams.subscribers(found, { stream, groupScope: key.scope }, change)
  }
}

/** Upper bound of a group's state memory, in units of one segment: two streams, its subscriptions and its cuts. */
function sizeOf(config: ReaderGroupConfiguration): number {
  const cuts = [...config.startingStreamCuts, ...config.endingStreamCuts]
  const offsets = cuts.reduce((sum, { cut }) => sum + cut.size, 0)
  const nameBytes = Buffer.byteLength(
    JSON.stringify(cuts.map(({ streamInfo }) => [streamInfo.scope, streamInfo.stream])),
  )
  const ofCuts = cuts.length / 4 + offsets / 32 + nameBytes / TEXT_BYTES_PER_SEGMENT
  return 4 + subscriptionsOf(config).length + Math.ceil(ofCuts)
}

function nameOf({ config }: GroupRecord): string {
  return scopedName(config.scope, config.readerGroupName)
}

function keyOf({ scope, table }: ScopeTable, group: string): GroupKey {
  return { table, key: GROUP_PREFIX + group, scope, group }
}
