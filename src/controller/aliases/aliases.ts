/**
 * Creates, changes and deletes aliases. The target of an alias is always open: it cannot be sealed or deleted.
 *
 * A switch is a scale across two streams. It first gives the new stream a fresh epoch, which is harmless if nothing
 * follows. One write to the old stream's record then seals it and names that epoch as its successor. The alias's own
 * record does not change, so a crash leaves either no switch, or one that the next call on the old stream finishes.
 *
 * A switch aborts open transactions, but waits for a moment at which none is prepared. It blocks nothing while it waits:
 * a job commits its prepared transactions only after its other tasks have begun and prepared theirs.
 */
import { isDeepStrictEqual } from '../../base/equal.ts'
import type { Clock } from '../../base/host.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import type { AliasChange, AliasInfo, Continuation } from '../../protocol/admin/aliases.ts'
import type { RoundAlias } from '../../protocol/admin/mirror-rounds.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'
import { cutAt } from '../../protocol/key-range.ts'
import { parseScopedName, scopedName, type StreamName, userNameProblem } from '../../protocol/names.ts'
import { STATE_TAG } from '../../protocol/serialization/state-changes.ts'
import type { FormatGate } from '../../protocol/store-format.ts'
import { CALL_CONCURRENCY, CONFLICTS_MAX, PREPARED_WAIT_MS } from '../limits.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'
import type { Scopes } from '../scopes.ts'
import { requireNoCommonSet } from '../sets/members.ts'
import { currentEpoch, currentSegments, nextSegmentNumber } from '../stream/history.ts'
import {
  changeStream,
  matchesIncarnation,
  type StreamChange,
  type StreamEvent,
  type StreamRecord,
} from '../stream/lifecycle.ts'
import { TRANSACTION_LIMITS } from '../transaction/lifecycle.ts'
import { mayHangJavaWriter, partsOf } from '../stream/plan.ts'
import { rejectionOf } from '../stream/refusal.ts'
import type { NamedRoles } from '../stream/rules.ts'
import type { ScopeTable, StreamOutcome, Streams } from '../stream/streams.ts'
import { awaitsBare, continuingTopic } from '../topics.ts'
import type { TransactionBarrier } from '../transaction/barrier.ts'
import { type AliasRecord, FORMER_MAX, type Names } from '../names/names.ts'
import { chainOf, streamsBefore } from '../names/chain.ts'

type AliasCalls = Pick<ControllerService, 'pointAlias' | 'switchAlias' | 'deleteAlias' | 'listAliases'>

interface Parts {
  readonly scopes: Pick<Scopes, 'open' | 'groups' | 'subscribersOf'>
  readonly names: Names
  readonly streams: Streams
  readonly barrier: TransactionBarrier
  readonly clock: Clock
  readonly format: FormatGate
  /** A group of the scope that has yet to finish the stream. */
  readonly groupWithin: (open: ScopeTable, stream: string) => Promise<string | undefined>
  /** See `TopicLeaders`. */
  readonly catchUp: (name: StreamName, record: StreamRecord) => Promise<void>
}

/** The same for a scope, as `ScopeNames.targets`. Those that aliases still have are kept beyond it. */
const TARGETS_MAX = 1000

export class Aliases {
  readonly #parts: Parts

  constructor(parts: Parts) {
    this.#parts = parts
  }

  readonly calls: AliasCalls = {
    pointAlias: async (change) => {
      const alias = await this.#change(change, (open, record) => this.#point(open, record, change))
      await this.#moveHolds(change)
      return alias
    },

    switchAlias: async (change) => {
      const { barrier, clock } = this.#parts
      await this.#findBare(change)
      for (const untilMs = clock.monotonicMs() + PREPARED_WAIT_MS; ;) {
        const alias = await this.#change(change, (open, record) => this.#switch(open, record, change))
        if (alias.target === change.target) return this.#wakeOld(change.scope, alias).then(() => alias)
        const old = { scope: change.scope, stream: alias.target }
        await barrier.untilNonePrepared(old, untilMs)
        const refusal = barrier.refusalIfPrepared(old, `switch the alias ${old.scope}/${change.alias}`)
        if (refusal !== undefined && clock.monotonicMs() >= untilMs) throw rejectionOf(refusal)
      }
    },

    deleteAlias: async ({ scope, alias }) => {
      const { scopes, names } = this.#parts
      const open = await scopes.open(scope)
      if (open === undefined) return { wasDeleted: false }
      return names.withLock(open, async () => {
        const wasDeleted = (await names.find(open, alias))?.kind === 'alias'
        if (wasDeleted) await this.#requireOwn(open, alias).then(() => names.remove(open, alias))
        return { wasDeleted }
      })
    },

    listAliases: async ({ scope, alias }) => {
      const open = await this.#parts.scopes.open(scope)
      const all = open === undefined ? [] : await this.list(open, alias)
      return {
        aliases: all.map(({ name, target, streams }) => ({
          scope,
          name,
          target,
          streams,
        })),
      }
    },
  }

  /** Sorted by name. With `only`, at most the alias of that name. */
  async list(open: ScopeTable, only?: string): Promise<(AliasInfo & AliasRecord)[]> {
    const found = [...(await this.#parts.names.all(open)).byName]
      .flatMap(([name, record]) =>
        record.kind === 'alias' && name === (only ?? name) ? [{ name, record }] : [],
      )
      .toSorted((one, other) => (one.name < other.name ? -1 : 1))
    return mapInParallel(found, CALL_CONCURRENCY, async ({ name, record }) => {
      const streams = await Array.fromAsync(chainOf(this.#parts.streams, open, record.first))
      return { ...record, name, target: streams.at(-1)!, streams }
    })
  }

  async rolesOf(open: ScopeTable, stream: string, { continuedIn }: StreamRecord): Promise<NamedRoles> {
    const using = await this.#parts.names.aliasesOf(open, stream)
    const pointing = continuedIn === undefined ? using[0] : undefined
    const passing = using.find(({ first }) => first !== stream)
    return {
      aliasTarget: pointing && scopedName(open.scope, pointing.name),
      successor: passing && scopedName(open.scope, passing.first),
    }
  }

  /** Calls `end`, which applies the event, while no alias can change. No alias names a stream that it deletes. */
  endStream(
    open: ScopeTable,
    stream: string,
    event: StreamEvent,
    end: () => Promise<StreamOutcome>,
  ): Promise<StreamOutcome> {
    const { names, streams } = this.#parts
    return names.withSharedLock(open, async () => {
      const wasTarget = event.kind === 'delete' && (await names.all(open)).targets.includes(stream)
      const record = wasTarget ? await streams.read(open, stream) : undefined
      if (record === undefined || !matchesIncarnation(record, event)) return end()
      const refusal = await streams.refusalOf(open, stream, event)
      if (refusal !== undefined) return refusal
      const using = await names.aliasesOf(open, stream)
      // The mirrors of a whole chain are deleted without regard to their copied groups.
      if (record.mirror === undefined) await this.requirePassed(open, stream)
      await this.releaseLater(open, stream)
      if (using.length === 0) return end()
      // Only this stream's record names the next one, so the aliases must move on before it goes.
      const first = record.continuedIn?.stream
      await names.change(open, (all) => {
        const byName = new Map(all.byName)
        for (const { name, switches: _, ...alias } of using)
          if (first === undefined) byName.delete(name)
          else byName.set(name, { ...alias, first, deleted: alias.deleted + 1 })
        return { ...all, byName }
      })
      return end()
    })
  }

  /** Rejects if the stream is an old one of an alias, and a group is still in it. */
  async requirePassed(open: ScopeTable, stream: string): Promise<void> {
    const { names, streams, groupWithin } = this.#parts
    const isOld =
      (await streams.peek(open, stream))?.continuedIn && (await names.aliasesOf(open, stream)).length > 0
    const group = isOld ? await groupWithin(open, stream) : undefined
    if (group !== undefined)
      throw rejection(
        'conflict',
        `Cannot delete stream ${open.scope}/${stream}: the group ${open.scope}/${group} has not passed the switch, and would not find the next stream. Run, reset or delete the group first`,
      )
  }

  /** Ends the holds that switches have passed on, for mirrors that will never get beyond this stream: all, or only one. */
  async releaseLater(open: ScopeTable, stream: string, only?: string): Promise<void> {
    const { streams } = this.#parts
    for (const next of (await Array.fromAsync(chainOf(streams, open, stream))).slice(1))
      await streams.subscribers(open, { stream: next }, (subscribers) => subscribers.removeInherited(only))
  }

  /**
   * Gives a mirror the aliases that its source has. It leaves alone a name that this site uses for something of its own.
   * `kept` names aliases that the source has pointed elsewhere, and that another mirror is about to take over.
   */
  async copy(
    open: ScopeTable,
    stream: string,
    wanted: readonly RoundAlias[],
    kept: readonly string[],
  ): Promise<void> {
    const { names, streams } = this.#parts
    const differences = async (): Promise<Map<string, AliasRecord | undefined>> => {
      const { mirror, continuedIn } = (await streams.peek(open, stream)) ?? {}
      const changes = new Map<string, AliasRecord | undefined>()
      if (mirror === undefined || continuedIn !== undefined) return changes
      for (const { name } of await names.aliasesOf(open, stream))
        if (!kept.includes(name)) changes.set(name, undefined)
      const chain = [stream, ...(await streamsBefore(streams, open, stream))]
      for (const { name, switches, former } of wanted) {
        const here = Math.min(switches, chain.length - 1)
        const record = {
          kind: 'alias',
          first: chain[here]!,
          deleted: switches - here,
          former,
        } as const
        const found = await names.find(open, name)
        changes.delete(name)
        if (isDeepStrictEqual(found, record)) continue
        const isFree = found === undefined && (await streams.peek(open, name)) === undefined
        if (isFree || (await this.#mirrorBehind(open, name))?.site === mirror.site) changes.set(name, record)
      }
      return changes
    }
    if ((await differences()).size === 0) return
    await names.withLock(open, async () => {
      for (const [name, record] of await differences())
        if (record === undefined) await names.remove(open, name)
        else await names.put(open, name, record, await this.#targetsWith(open, stream))
    })
  }

  /** Repeats the switch of a mirror's source. The mirror must have all its events, and the next stream their successors. */
  copySwitch(open: ScopeTable, stream: string, continuedIn: Continuation): Promise<void> {
    const { names, streams } = this.#parts
    return names.withLock(open, async () => {
      const targets = await this.#targetsWith(open, stream, continuedIn.stream)
      await names.change(open, (all) => ({ ...all, targets }))
      const to = (record: StreamRecord): StreamChange => {
        const { mirror } = record
        if (mirror?.continuesIn === undefined || mirror.stop?.code === 'promoting') return { record }
        const state = { kind: 'sealing' } as const
        return { record: { ...record, state, continuedIn, mirror: { ...mirror, continuesIn: undefined } } }
      }
      await streams.apply(open, stream, { kind: 'change', as: 'progress', to })
    })
  }

  /** Gives a restored stream back to those of its `saved` aliases that now begin at `next`, which continues it. */
  prepend(open: ScopeTable, stream: string, next: string, saved: readonly RoundAlias[]): Promise<void> {
    const { names, streams } = this.#parts
    return names.withLock(open, async () => {
      const targets = await this.#targetsWith(open, stream, next)
      const earlier = await streamsBefore(streams, open, next)
      await names.change(open, (all) => {
        const byName = new Map(all.byName)
        for (const { name } of saved) {
          const alias = byName.get(name)
          if (alias?.kind !== 'alias' || alias.first !== next) continue
          const back = earlier.slice(0, alias.deleted)
          byName.set(name, { ...alias, first: back.at(-1) ?? next, deleted: alias.deleted - back.length })
        }
        return { byName, targets }
      })
    })
  }

  async #mirrorBehind(open: ScopeTable, alias: string): Promise<StreamRecord['mirror']> {
    const [found] = await this.list(open, alias)
    return found && (await this.#parts.streams.peek(open, found.target))?.mirror
  }

  /** The mirror's next round would bring the alias back. */
  async #requireOwn(open: ScopeTable, alias: string): Promise<void> {
    const mirror = await this.#mirrorBehind(open, alias)
    if (mirror !== undefined && mirror.stop === undefined)
      throw rejection(
        'read-only',
        `The alias ${open.scope}/${alias} is copied from site ${mirror.site}. Delete it there, or delete the mirror`,
      )
  }

  async #change(
    { scope, alias, target, ifTarget }: AliasChange,
    change: (open: ScopeTable, before: (AliasInfo & AliasRecord) | undefined) => Promise<void>,
  ): Promise<AliasInfo> {
    const problem =
      userNameProblem('scope', scope) ?? userNameProblem('stream', alias) ?? userNameProblem('stream', target)
    if (problem !== undefined) throw new ControllerError('invalid-argument', problem)
    if (typeof (ifTarget ?? '') !== 'string')
      throw new ControllerError('invalid-argument', 'ifTarget must be the name of a stream, or null')
    const open = await this.#parts.scopes.open(scope)
    if (open === undefined) throw rejection('not-found', `Scope ${scope} does not exist`)
    return this.#parts.names.withLock(open, async () => {
      await change(open, (await this.list(open, alias))[0])
      const [after] = await this.list(open, alias)
      if (after === undefined) throw rejection('not-found', `Scope ${scope} was deleted during the call`)
      return {
        name: alias,
        target: after.target,
        streams: after.streams,
      }
    })
  }

  async #point(
    open: ScopeTable,
    before: (AliasInfo & AliasRecord) | undefined,
    change: AliasChange,
  ): Promise<void> {
    const { alias, target } = change
    // A retry after a restart finds its own result.
    if (before?.first === target && before.target === target) return
    requireExpected(change, before)
    await this.#requireUsable(open, target, 'point')
    const earlier = new Set([...(before?.streams.toReversed() ?? []), ...(before?.former ?? [])])
    const former = [...earlier].filter((stream) => stream !== target).slice(0, FORMER_MAX)
    const record = { kind: 'alias', first: target, deleted: 0, former } as const
    await this.#parts.names.put(open, alias, record, await this.#targetsWith(open, target))
  }

  /** Groups with `keeps` must find all of the new stream at their reset. A repeated `point` completes this after a crash. */
  async #moveHolds({ scope, alias }: AliasChange): Promise<void> {
    const { scopes, names } = this.#parts
    const own = await scopes.open(scope)
    const record = own && (await names.find(own, alias))
    if (record?.kind !== 'alias') return
    const former = record.former.map((stream) => scopedName(scope, stream))
    const pointed = { alias: scopedName(scope, alias), target: scopedName(scope, record.first), former }
    for (const { name } of (await unlessCorrupt(scopes.subscribersOf({ scope, stream: alias }))) ?? []) {
      const group = parseScopedName(name)
      const open = await scopes.open(group.scope)
      if (open !== undefined) await unlessCorrupt(scopes.groups.followAlias(open, group.name, pointed))
    }
  }

  /** The new stream must know which partition gets the events without an envelope. Call it without a lock, which leaders may need. */
  async #findBare({ scope, alias, target }: AliasChange): Promise<void> {
    const { scopes, streams, catchUp } = this.#parts
    const open = await scopes.open(scope)
    const [before] = open === undefined ? [] : await this.list(open, alias)
    if (before === undefined || before.target === target) return
    const record = await streams.read(open!, before.target)
    if (record !== undefined && record.mirror === undefined && awaitsBare(record))
      await catchUp({ scope, stream: before.target }, record)
  }

  /** Idle partitions are closed, and must hand over before their stream is deleted. If this fails, their leaders notice the switch later. */
  async #wakeOld(scope: string, alias: AliasInfo): Promise<void> {
    const { scopes, streams, catchUp } = this.#parts
    const [open, stream] = [await scopes.open(scope), alias.streams.at(-2)]
    const record = open && stream !== undefined ? await streams.read(open, stream) : undefined
    if (record?.topic?.layout !== undefined)
      await catchUp({ scope, stream: stream! }, record).catch(() => undefined)
  }

  /** Leaves the alias as it is while its target has a prepared transaction. */
  async #switch(open: ScopeTable, before: AliasInfo | undefined, change: AliasChange): Promise<void> {
    const { names, streams, barrier } = this.#parts
    const { scope, alias, target, ifTarget } = change
    if (before === undefined)
      throw rejection(
        'not-found',
        `There is no alias ${scope}/${alias}. Create it by pointing it at a stream`,
      )
    const from = before.target
    // A retry after a restart finds its own result.
    if (
      from === target &&
      before.streams.length > 1 &&
      [from, before.streams.at(-2)].includes(ifTarget ?? '')
    )
      return
    requireExpected(change, before)
    if (before.streams.includes(target))
      throw rejection('conflict', `${scope}/${target} is already a stream of the alias ${scope}/${alias}`)
    await streams.requireAllowed(open, from, 'switchFrom')
    await this.#requireUsable(open, target, 'switchTo')
    // A record names one predecessor, and that link outlasts its alias.
    const [other] = await streamsBefore(streams, open, target)
    if (other !== undefined)
      throw rejection('conflict', `${scope}/${target} already continues ${scope}/${other}. Use a new stream`)
    await requireNoCommonSet(this.#parts, open, { earlier: before.streams, target })
    for (let attempt = 0; attempt < CONFLICTS_MAX; attempt++) {
      const outcome = await barrier.switchStream(open, from, async (commits) => {
        const targets = await this.#targetsWith(open, target)
        await names.change(open, (all) => ({ ...all, targets }))
        const old = await streams.describe(open, { scope, stream: from })
        return this.#addFreshEpoch(open, target, { from, old, commits })
      })
      if (outcome === 'done' || outcome === 'prepared') return
      if (outcome === 'missing')
        throw rejection('conflict', `Stream ${scope}/${from} was deleted during the call`)
      // Try again only if the old stream has scaled meanwhile, and has used numbers of the fresh epoch.
      if (outcome.refused.code !== 'wrong-segments') throw rejectionOf(outcome)
    }
    throw rejection('conflict', `Stream ${scope}/${from} keeps scaling. Try the switch again`)
  }

  /**
   * Java's readers start a successor at offset 0, so it must be empty. They tell predecessors apart by id only, so its
   * number must be one that the old stream has not used.
   */
  async #addFreshEpoch(
    open: ScopeTable,
    stream: string,
    { from, old, commits }: { from: string; old: StreamRecord; commits: number },
  ): Promise<Continuation> {
    const { streams, clock } = this.#parts
    // A commit after a scale adds two epochs.
    const epochs = (old.continues?.epochs ?? 0) + currentEpoch(old) + 2 * commits
    let continuation: Continuation | undefined
    const to = (record: StreamRecord): StreamChange => {
      const [epoch, segments] = [currentEpoch(record) + 1, currentSegments(record)]
      const number = Math.max(nextSegmentNumber(old), nextSegmentNumber(record))
      continuation = { stream, epoch, number }
      const { scope } = open
      const asTopic = continuingTopic(
        { scope, stream: from, record: old },
        { scope, stream, record },
        { epoch, format: this.#parts.format },
      )
      if ('refused' in asTopic) return asTopic
      const { borders = [] } = asTopic
      const change = { from: currentSegments(old), to: segments.flatMap((one) => cutAt(borders, one)) }
      const isSplit = record.settings.kind !== 'topic' && mayHangJavaWriter(old, change)
      const [nowMs, cause, detail] = [clock.now(), 'manual', `switch from ${from}`] as const
      return changeStream(
        {
          ...withKeysOf(old, asTopic.record),
          ...(isSplit && { nextScale: { into: change.to, began: { startedAtMs: nowMs, cause, detail } } }),
          continues: { stream: from, epoch, epochs, terms: (old.term ?? 0) + (old.continues?.terms ?? 0) },
        },
        {
          kind: 'scale',
          seal: segments.map(({ id }) => id),
          into: isSplit ? partsOf(change).flat() : change.to,
          leastNumber: number,
          nowMs,
          cause,
          detail,
        },
      )
    }
    const outcome = await streams.apply(open, stream, { kind: 'change', as: 'switchTo', to })
    if (outcome === 'done') return continuation!
    const reason = outcome === 'missing' ? 'It was deleted' : outcome.refused.reason
    throw rejection('conflict', `Cannot switch to stream ${open.scope}/${stream}. ${reason}`)
  }

  async #requireUsable(open: ScopeTable, target: string, change: 'point' | 'switchTo'): Promise<void> {
    const name = `${open.scope}/${target}`
    const other = await this.#parts.names.find(open, target)
    if (other !== undefined)
      throw new ControllerError(
        'invalid-argument',
        `The target of an alias must be a stream, not the ${other.kind} ${name}`,
      )
    const record = await this.#parts.streams.read(open, target)
    if (record === undefined) throw rejection('not-found', `Stream ${name} does not exist`)
    await this.#parts.streams.requireAllowed(open, target, change)
    if (record.settings.tags.includes(STATE_TAG))
      throw new ControllerError('invalid-argument', `${name} is a shared state, which cannot have an alias`)
  }

  async #targetsWith(open: ScopeTable, ...added: string[]): Promise<readonly string[]> {
    const targets = [
      ...(await this.#parts.names.all(open)).targets.filter((one) => !added.includes(one)),
      ...added,
    ]
    if (targets.length <= TARGETS_MAX) return targets
    const inUse = new Set((await this.list(open)).flatMap(({ streams }) => streams))
    return targets.filter((one, nth) => nth >= targets.length - TARGETS_MAX || inUse.has(one))
  }
}

function requireExpected({ scope, alias, ifTarget }: AliasChange, before: AliasInfo | undefined): void {
  if (ifTarget === undefined || ifTarget === (before?.target ?? null)) return
  const state = before === undefined ? 'does not exist' : `points at ${scope}/${before.target}`
  const expected = ifTarget === null ? 'it not to exist' : `${scope}/${ifTarget}`
  throw rejection('conflict', `The alias ${scope}/${alias} ${state}, but the call expected ${expected}`)
}

/** The new stream gets the keys when the old one is deleted. Unless it has a time of its own, it must keep them as long. */
function withKeysOf({ settings: { idempotencyMs = 0 } }: StreamRecord, record: StreamRecord): StreamRecord {
  if (record.settings.idempotencyMs !== undefined || idempotencyMs <= TRANSACTION_LIMITS.keysKeptMs)
    return record
  return { ...record, settings: { ...record.settings, idempotencyMs } }
}
