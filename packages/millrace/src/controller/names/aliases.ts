/**
 * Creates, changes and deletes aliases. The target of an alias is always open: it cannot be sealed or deleted.
 *
 * A switch is a scale across two streams. It first gives the new stream a fresh epoch, which is harmless if nothing
 * follows. One write to the old stream's record then seals it and names that epoch as its successor. The alias's own
 * record does not change, so a crash leaves either no switch, or one that the next call on the old stream finishes.
 */
import type { Clock } from '../../base/host.ts'
import { mapInParallel, toArray } from '../../base/concurrency/queues.ts'
import type { AliasChange, AliasInfo } from '../../protocol/admin/aliases.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'
import { userNameProblem } from '../../protocol/names.ts'
import { STATE_TAG } from '../../protocol/serialization/state-changes.ts'
import { CALL_CONCURRENCY, CONFLICTS_MAX } from '../limits.ts'
import type { Scopes } from '../scopes.ts'
import { requireNoCommonSet } from '../sets/members.ts'
import { currentEpoch, currentSegments, nextSegmentNumber } from '../stream/history.ts'
import {
  changeStream,
  type Continuation,
  type IncarnationGuard,
  matchesIncarnation,
  type StreamChange,
  type StreamRecord,
} from '../stream/lifecycle.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { continuingTopic } from '../topics.ts'
import type { Transactions } from '../transaction/transactions.ts'
import type { AliasRecord, Names } from './names.ts'
import { chainOf } from './through-alias.ts'

type AliasCalls = Pick<ControllerService, 'pointAlias' | 'switchAlias' | 'deleteAlias' | 'listAliases'>

interface Parts {
  readonly scopes: Pick<Scopes, 'open'>
  readonly names: Names
  readonly streams: Streams
  readonly transactions: Transactions
  readonly clock: Clock
  /** A group of the scope that has yet to finish the stream. */
  readonly groupWithin: (open: ScopeTable, stream: string) => Promise<string | undefined>
}

/** How many earlier targets an alias remembers for their writers. */
export const FORMER_MAX = 8
/** The same for a scope, as `ScopeNames.targets`. Those that aliases still have are kept beyond it. */
const TARGETS_MAX = 1000

export class Aliases {
  readonly #with: Parts

  constructor(parts: Parts) {
    this.#with = parts
  }

  readonly calls: AliasCalls = {
    pointAlias: (change) => this.#change(change, (open, record) => this.#point(open, record, change)),
    switchAlias: (change) => this.#change(change, (open, record) => this.#switch(open, record, change)),

    deleteAlias: async ({ scope, alias }) => {
      const { scopes, names } = this.#with
      const open = await scopes.open(scope)
      if (open === undefined) return { wasDeleted: false }
      return names.withLock(open, async () => {
        const wasDeleted = (await names.find(open, alias))?.kind === 'alias'
        if (wasDeleted) await names.remove(open, alias)
        return { wasDeleted }
      })
    },

    listAliases: async ({ scope, alias }) => {
      const open = await this.#with.scopes.open(scope)
      const all = open === undefined ? [] : await this.list(open, alias)
      return { aliases: all.map(({ name, target, streams }) => ({ scope, name, target, streams })) }
    },
  }

  /** Sorted by name. With `only`, at most the alias of that name. */
  async list(open: ScopeTable, only?: string): Promise<(AliasInfo & AliasRecord)[]> {
    const found = [...(await this.#with.names.all(open)).byName]
      .flatMap(([name, record]) =>
        record.kind === 'alias' && name === (only ?? name) ? [{ name, record }] : [],
      )
      .toSorted((one, other) => (one.name < other.name ? -1 : 1))
    return mapInParallel(found, CALL_CONCURRENCY, async ({ name, record }) => {
      const streams = await toArray(chainOf(this.#with.streams, open, record.first))
      return { ...record, name, target: streams.at(-1)!, streams }
    })
  }

  /** Seals or deletes a stream by calling `end`, unless an alias needs the stream. */
  endStream<T>(
    open: ScopeTable,
    { stream, kind, ...which }: { stream: string; kind: 'seal' | 'delete' } & IncarnationGuard,
    end: () => Promise<T>,
  ): Promise<T> {
    const { names, streams } = this.#with
    return names.withSharedLock(open, async () => {
      const record = (await names.all(open)).targets.includes(stream)
        ? await streams.read(open, stream)
        : undefined
      if (record === undefined || !matchesIncarnation(record, which)) return end()
      const using = (await this.list(open)).filter((alias) => alias.streams.includes(stream))
      for (const { name, first, target } of using) {
        const start = `Cannot ${kind} stream ${open.scope}/${stream}: the alias ${open.scope}/${name}`
        if (target === stream)
          throw rejection('conflict', `${start} points at it. Point, switch or delete the alias first`)
        if (kind === 'delete' && first !== stream)
          throw rejection('conflict', `${start} reads through it. Delete ${open.scope}/${first} first`)
      }
      const group = kind === 'delete' && using.length > 0 && (await this.#with.groupWithin(open, stream))
      if (typeof group === 'string')
        throw rejection(
          'conflict',
          `Cannot delete stream ${open.scope}/${stream}: the group ${open.scope}/${group} has not passed the switch, and would not find the next stream. Run, reset or delete the group first`,
        )
      // Only this stream's record names the next one, so the aliases must move on before it goes.
      if (kind === 'delete' && using.length > 0)
        await names.change(open, (all) => {
          const byName = new Map(all.byName)
          for (const { name, deleted, former, streams: chain } of using)
            byName.set(name, { kind: 'alias', first: chain[1]!, deleted: deleted + 1, former })
          return { ...all, byName }
        })
      return end()
    })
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
    const open = await this.#with.scopes.open(scope)
    if (open === undefined) throw rejection('not-found', `Scope ${scope} does not exist`)
    return this.#with.names.withLock(open, async () => {
      await change(open, (await this.list(open, alias))[0])
      const [after] = await this.list(open, alias)
      if (after === undefined) throw rejection('not-found', `Scope ${scope} was deleted during the call`)
      return { name: alias, target: after.target, streams: after.streams }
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
    await this.#requireUsable(open, target)
    const earlier = new Set([...(before?.streams.toReversed() ?? []), ...(before?.former ?? [])])
    const former = [...earlier].filter((stream) => stream !== target).slice(0, FORMER_MAX)
    const record = { kind: 'alias', first: target, deleted: 0, former } as const
    await this.#with.names.put(open, alias, record, await this.#targetsWith(open, target))
  }

  async #switch(open: ScopeTable, before: AliasInfo | undefined, change: AliasChange): Promise<void> {
    const { names, streams, transactions } = this.#with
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
    await this.#requireUsable(open, target)
    await requireNoCommonSet(this.#with, open, { earlier: before.streams, target })
    const targets = await this.#targetsWith(open, target)
    await names.change(open, (all) => ({ ...all, targets }))
    for (let attempt = 0; attempt < CONFLICTS_MAX; attempt++) {
      const old = await streams.describe(open, { scope, stream: from })
      const continuedIn = await this.#addFreshEpoch(open, target, { from, old })
      const outcome = await transactions.endStream(open, from, { kind: 'seal', continuedIn })
      if (outcome === 'done') return
      // Try again only if the old stream has scaled meanwhile, and has used numbers of the fresh epoch.
      if (outcome === 'missing' || outcome.refused.code !== 'wrong-segments')
        throw rejection('conflict', `Stream ${scope}/${from} was sealed or deleted during the call`)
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
    { from, old }: { from: string; old: StreamRecord },
  ): Promise<Continuation> {
    const { streams, clock } = this.#with
    let continuation: Continuation | undefined
    const to = (record: StreamRecord): StreamChange => {
      const [epoch, segments] = [currentEpoch(record) + 1, currentSegments(record)]
      const number = Math.max(nextSegmentNumber(old), nextSegmentNumber(record))
      continuation = { stream, epoch, number }
      const { scope } = open
      const asTopic = continuingTopic({ scope, stream: from, record: old }, { scope, stream, record }, epoch)
      if ('refused' in asTopic) return asTopic
      return changeStream(
        { ...asTopic.record, continues: { stream: from, epoch } },
        {
          kind: 'scale',
          seal: segments.map(({ id }) => id),
          into: segments.map(({ low, high }) => ({ low, high })),
          leastNumber: number,
          nowMs: clock.now(),
          cause: 'manual',
          detail: `switch from ${from}`,
        },
      )
    }
    const outcome = await streams.apply(open, stream, { kind: 'change', to })
    if (outcome === 'done') return continuation!
    const reason = outcome === 'missing' ? 'It was deleted' : outcome.refused.reason
    throw rejection('conflict', `Cannot switch to stream ${open.scope}/${stream}. ${reason}`)
  }

  async #requireUsable(open: ScopeTable, target: string): Promise<void> {
    const name = `${open.scope}/${target}`
    const other = await this.#with.names.find(open, target)
    if (other !== undefined)
      throw new ControllerError(
        'invalid-argument',
        `The target of an alias must be a stream, not the ${other.kind} ${name}`,
      )
    const record = await this.#with.streams.read(open, target)
    if (record === undefined) throw rejection('not-found', `Stream ${name} does not exist`)
    if (record.state.kind === 'sealed')
      throw rejection('stream-sealed', `Stream ${name} is sealed, and cannot be the target of an alias`)
    if (record.mirror !== undefined)
      throw rejection('read-only', `Stream ${name} is a mirror, and cannot be the target of an alias`)
    if (record.settings.tags.includes(STATE_TAG))
      throw new ControllerError('invalid-argument', `${name} is a shared state, which cannot have an alias`)
  }

  async #targetsWith(open: ScopeTable, target: string): Promise<readonly string[]> {
    const targets = [...(await this.#with.names.all(open)).targets.filter((one) => one !== target), target]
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
