/** Assembles the parts of mirroring, and answers its admin calls. */
import { within } from '../base/concurrency/waiting.ts'
import { rejection } from '../protocol/controller/rejection.ts'
import { STATED_FORMAT } from '../protocol/controller/store-identity.ts'
import type { MirrorService, MirrorStatus } from '../protocol/admin/mirrors.ts'
import { WITH_SITE } from '../controller/stream/indexes.ts'
import type { ScopeTable } from '../controller/stream/streams.ts'
import { setOfSites } from './active-active.ts'
import { AliasCopies } from './aliases.ts'
import { Copiers } from './copying/copiers.ts'
import { WatermarkCopies } from './copying/watermarks.ts'
import { Failover } from './failover.ts'
import { GroupCopies } from './groups/group-copies.ts'
import { LaterRounds } from './groups/later-rounds.ts'
import { QueueCopies } from './queues/copies.ts'
import { queueSourceCalls } from './queues/source.ts'
import { millraceSource } from './sources/millrace-source.ts'
import type { Mirroring, MirrorParts } from '../controller/mirroring.ts'
import { pravegaSourceOf } from './sources/pravega-source.ts'
import { restoreStream } from './restore/restore.ts'
import { Rounds } from './sources/rounds.ts'
import { followsExpiry, type Rule, Rules } from './rules.ts'
import { schemaHooks } from './schemas.ts'
import { SecondWriters } from './second-writers.ts'
import { selectionCalls } from './selection.ts'
import { requireStatedFormat } from './site-formats.ts'
import { Sites } from './sites.ts'
import { TopicCopies } from './topics.ts'
import { KeyCopies } from './copying/keys.ts'
import { progressCalls } from './sources/progress.ts'

/** `site add` waits this long for the comparison of terms, which then continues in the background. */
const COMPARISON_WAIT_MS = 3000

export class Mirrors implements Mirroring {
  readonly sites: Sites
  readonly copiers: Copiers
  readonly calls: MirrorService
  readonly #parts: MirrorParts
  readonly #failover: Failover
  readonly #rules: Rules
  readonly #secondWriters: SecondWriters
  #resumed: Promise<void> | undefined

  constructor(parts: MirrorParts) {
    this.#parts = parts
    const sites = new Sites(parts)
    this.sites = sites
    const laterRounds: LaterRounds = new LaterRounds({
      ...parts,
      sites,
      copiers: () => copiers,
      rules: () => this.#rules,
    })
    const groupCopies = new GroupCopies({ ...parts, laterRounds })
    const keyCopies = new KeyCopies({ ...parts, sites, laterRounds })
    const topicCopies = new TopicCopies(parts)
    const queueCopies = new QueueCopies({ ...parts, sites, laterRounds })
    const failover: Failover = new Failover({
      ...parts,
      queueCopies,
      sites,
      copiers: () => copiers,
      awaitOutputs: (context) => groupCopies.awaitOutputs(context),
      async leftBehind(context) {
        await topicCopies.periodic(context)
        return [...(await groupCopies.leftBehind(context)), ...topicCopies.warnings(context.replica)]
      },
      async copyGroups(copier, options) {
        await groupCopies.copy(await copier.context(), options)
        await topicCopies.periodic(await copier.context())
        await keyCopies.copy(await copier.context(), options)
      },
    })
    this.#failover = failover
    this.#secondWriters = new SecondWriters({ ...parts, sites, failover })
    const secondWriters = this.#secondWriters
    this.copiers = new Copiers({
      ...parts,
      sites,
      hooks: [
        // First, because `failover` may end the mirror.
        new WatermarkCopies({ ...parts, isRunning: (name) => copiers.isRunning(name) }),
        failover,
        schemaHooks(parts, sites),
        topicCopies,
        groupCopies,
        queueCopies,
        new AliasCopies({ ...parts, sites, copiers: () => copiers, rules: () => this.#rules }),
        keyCopies,
      ],
      isSelected: (...mirror) => this.#rules.covers(...mirror),
      sourceOf: ({ info, context, holder }, name) =>
        (info.kind === 'pravega' ? pravegaSourceOf : millraceSource)(context, name, holder),
    })
    const copiers: Copiers = this.copiers
    const create = (rule: Rule, stream: string): Promise<'created' | 'exists'> =>
      copiers.create({ scope: rule.scope, table: rule.table }, stream, {
        site: rule.site,
        groups: rule.groups,
        isKept: followsExpiry(rule) ? undefined : true,
      })
    this.#rules = new Rules({
      ...parts,
      sites,
      create,
      followExpiry: (open, stream) => copiers.resume(open, stream),
      reviewExpired: (open) => copiers.reviewExpired(open),
    })
    const rules = this.#rules
    const mirrors = (): Promise<MirrorStatus[]> => this.resume().then(() => this.statuses())
    this.calls = {
      ...new Rounds({ ...parts, statusOf: (name) => copiers.statusOf(name) }).calls,
      ...progressCalls(parts),
      ...queueSourceCalls(parts),
      stepDown: (request, call) =>
        requireStatedFormat(parts, request).then(() => failover.stepDown(request, call)),
      restoreStream: (request, call) =>
        restoreStream(
          { ...parts, sites, copiers, failover, keyCopies, queueCopies, groupCopies },
          request,
          call,
        ),
      describeStore: async () => ({
        storeId: parts.storeId,
        era: parts.era(),
        isRescue: parts.isRescue,
        format: STATED_FORMAT,
      }),
      addSite: async ({ site, ...settings }) => {
        const info = await sites.add(site, settings)
        if (info.kind === 'pravega') secondWriters.forget(site)
        else await within(parts.host.clock, COMPARISON_WAIT_MS, () => secondWriters.watch(site))
        return info
      },
      listSites: async () => ({ sites: await sites.list() }),
      removeSite: async ({ site }) => {
        const user = (await mirrors()).find((one) => one.site === site)?.name
        const scope = (await rules.all()).find((rule) => rule.site === site)?.scope
        if (user === undefined && scope === undefined) {
          // In this order, repeating the call after a failure finishes it.
          const storeId = (await sites.list()).find(({ name }) => name === site)?.storeId
          if (storeId !== undefined) await this.#endHoldsOf(storeId)
          const wasRemoved = await sites.remove(site)
          secondWriters.forget(site)
          return { wasRemoved }
        }
        const mirror = user === undefined ? `A mirror in scope ${scope}` : `The mirror ${user}`
        throw rejection('conflict', `${mirror} uses site ${site}. Promote or delete it first`)
      },
      ...selectionCalls({
        ...parts,
        sites,
        rules,
        mirrors,
        create,
        refresh: (open, stream) =>
          copiers.paused(open, stream, async (copier) => copier?.round().catch(() => undefined)),
        promote: (...call) => failover.promote(...call),
        checkProgress: (...call) => failover.checkProgress(...call),
        checkQueues: (...call) => failover.checkQueues(...call),
        rejoin: (...call) => failover.rejoin(...call),
        rejoinOne: (...call) => failover.rejoinOne(...call),
        delete: (open, stream) => copiers.delete(open, stream),
      }),
    }
  }

  /** Pravega has no schemas, and one site registers for all members of a set. */
  async ownsSchemas(open: ScopeTable, stream: string, site: string): Promise<boolean> {
    const kind = (await this.sites.list()).find(({ name }) => name === site)?.kind
    return kind !== 'pravega' && (await setOfSites(this.#parts, open, stream, site)) === undefined
  }

  /** Of all mirrors, also those that wait for their source. Sorted by name. */
  statuses(): MirrorStatus[] {
    const missing = new Map(this.#rules.statuses().map((status) => [status.name, status]))
    const running = this.copiers.statuses().map((status) => {
      const more = status.state === 'stopped' ? missing.get(status.name)?.reason : undefined
      return more === undefined ? status : { ...status, reason: `${status.reason}. ${more}` }
    })
    const names = new Set(running.map(({ name }) => name))
    const waiting = [...missing.values()].filter(({ name }) => !names.has(name))
    return [...running, ...waiting].sort((one, other) => (one.name < other.name ? -1 : 1))
  }

  /** Continues the mirrors and rules of an earlier controller. After a failure, the next call tries again. */
  resume(): Promise<void> {
    this.#resumed ??= Promise.all([
      this.#resumeStreams(),
      this.#rules.resume(),
      this.#secondWriters.resume(),
    ]).then(
      () => undefined,
      (error: unknown) => {
        this.#resumed = undefined
        throw error
      },
    )
    return this.#resumed
  }

  /** Call after `closing` has aborted. */
  async close(): Promise<void> {
    await this.#rules.close()
    await this.copiers.close()
    await this.#parts.tasks.close()
    await this.sites.close()
  }

  /** A site that is gone for good cannot end them itself. One that still copies sets them again. */
  async #endHoldsOf(storeId: string): Promise<void> {
    const { scopes, streams, ledger } = this.#parts
    for await (const open of scopes.everyScope()) {
      await ledger.holdScope(open.scope, storeId, false)
      // This also makes retention look again at a stream that has waited for the scope's mirror.
      for await (const page of streams.everyRecord(open))
        for (const { stream, record } of page)
          if (record.wasMirrored || record.settings.retentionPolicy !== undefined)
            await this.calls.holdForMirror({ scope: open.scope, stream, holder: storeId, cut: 'none' })
    }
  }

  async #resumeStreams(): Promise<void> {
    const { scopes, streams } = this.#parts
    const found: [ScopeTable, string][] = []
    for await (const open of scopes.everyScope())
      for await (const page of streams.everyRecord(open, { index: WITH_SITE }))
        for (const { stream, record } of page) {
          if (record.mirror !== undefined) found.push([open, stream])
          if (record.promotesNext !== undefined) this.#failover.promoteNext(open, stream)
          if (record.fencing !== undefined) void this.#failover.fence(open, stream)
        }
    for (const [open, stream] of found) await this.copiers.resume(open, stream)
  }
}
