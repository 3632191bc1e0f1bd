/** Creates and deletes single mirrors, and runs a copier for each. */
import { ByteBudget } from '../../base/concurrency/byte-budget.ts'
import { withDeadline } from '../../base/concurrency/waiting.ts'
import { isSegmentError, type Wait } from '../../client/wire/segment-calls.ts'
import type { ScalingPolicy } from '../../protocol/controller/messages.ts'
import { parseRejection, rejection } from '../../protocol/controller/rejection.ts'
import type { Round } from '../../protocol/admin/mirror-rounds.ts'
import type { MirrorStatus } from '../../protocol/admin/mirrors.ts'
import { scopedName, type StreamName } from '../../protocol/names.ts'
import type { History } from '../../controller/stream/history.ts'
import type { Permit, StreamRecord } from '../../controller/stream/lifecycle.ts'
import type { MirrorRecord } from '../../controller/stream/mirror.ts'
import type { Layout } from '../../controller/stream/partitions.ts'
import { rejectionOf } from '../../controller/stream/refusal.ts'
import { newSegment } from '../../controller/stream/segment.ts'
import type { ScopeTable } from '../../controller/stream/streams.ts'
import { releaseCopiedGroups } from '../groups/finished.ts'
import { Copier, type CopierHooks, type CopierParts, type FullRound } from './copier.ts'
import type { MirrorParts } from '../../controller/mirroring.ts'
import type { MirroredRecord } from './replica.ts'
import type { SiteConnection, Sites } from '../sites.ts'
import { type MirrorSource, SourceLost } from '../sources/source.ts'
import { deleteCopies, deleteCopiesWithOutput, rewindProcessing } from '../groups/outdated.ts'
import { TopicCopies } from '../topics.ts'

interface CopiersParts extends MirrorParts {
  readonly sites: Sites
  readonly hooks: readonly CopierHooks[]
  /** Whether the rule of a scope or a set covers the mirror. */
  isSelected(open: ScopeTable, stream: string, record: MirroredRecord): Promise<boolean>
  sourceOf(connection: SiteConnection, name: StreamName): MirrorSource
}

const CALL_MS_MAX = 10_000
/** A read may queue behind all others of its site. */
const READ_MS_MAX = 60_000
const RELEASE_RETRIES = { delayMsMin: 1000, delayMsMax: 60_000, growth: 2 }

export class Copiers {
  readonly #parts: CopiersParts & CopierParts
  /** By `scope/stream`, also the stopped ones. */
  readonly #copiers = new Map<string, Copier>()
  /** Those whose source has expired, and whose copy has stayed. */
  readonly #kept = new Set<Copier>()
  readonly #budgets = new Map<string, ByteBudget>()

  constructor(parts: CopiersParts) {
    this.#parts = {
      ...parts,
      connect: (site, name) => this.#connect(site, name),
      onEnd: ({ replica: { open, name } }) => {
        const task = { name: 'mirror-release', subject: scopedName(name.scope, name.stream) } as const
        void parts.tasks.retry(task, RELEASE_RETRIES, () =>
          this.paused(open, name.stream, async () => undefined),
        )
      },
    }
  }

  /** Sorted by name. A copy that is about to be deleted needs no administrator, and is left out. */
  statuses(): MirrorStatus[] {
    return [...this.#copiers.keys()]
      .toSorted()
      .map((name) => this.#copiers.get(name)!)
      .filter((copier) => !copier.hasExpired || this.#kept.has(copier))
      .map((copier) => copier.status())
  }

  /** Whether the stream is a mirror that has not stopped. */
  isRunning(name: string): boolean {
    return this.#copiers.get(name)?.isStopped === false
  }

  /** The last one since this controller started. */
  fullRoundOf(name: string): FullRound | undefined {
    return this.#copiers.get(name)?.fullRound
  }

  statusOf(name: string): MirrorStatus | undefined {
    return this.#copiers.get(name)?.status()
  }

  /** Continues a mirror of an earlier controller. */
  resume(open: ScopeTable, stream: string): Promise<void> {
    return this.#locked(open, stream, () => this.#reconcile(open, stream))
  }

  /** Rejects if the source is unreachable or has no such stream, or if the name is taken here by anything but this mirror. */
  create(
    open: ScopeTable,
    stream: string,
    { site, groups, isRestore, isKept }: Pick<MirrorRecord, 'site' | 'groups' | 'isRestore' | 'isKept'>,
  ): Promise<'created' | 'exists'> {
    const { streams, closing } = this.#parts
    const name = scopedName(open.scope, stream)
    const taken = rejection(
      'conflict',
      `${name} exists here, and is not a mirror of site ${site}. Delete it first`,
    )
    return this.#locked(open, stream, async () => {
      try {
        const known = await streams.read(open, stream)
        if (known?.mirror?.site === site) return 'exists'
        if (known !== undefined) throw taken
        const { source } = await this.#connect(site, { scope: open.scope, stream })
        const round = await source.round({}, { signal: closing }).catch((error: unknown) => {
          const code = error instanceof SourceLost && error.code === 'deleted' ? 'not-found' : 'unavailable'
          const text = parseRejection(error)?.text ?? (error as Error).message
          throw rejection(
            code,
            code === 'not-found'
              ? `Site ${site} has no stream ${name}`
              : `Cannot copy ${name} from site ${site}: ${text}`,
          )
        })
        // Two sites may mirror each other's scope. A stream that has just expired here must not come back as a mirror.
        if (!isKept && !isRestore && round.isMirror && round.originId === this.#parts.storeId)
          throw rejection('not-found', `Site ${site} has only a copy of ${name}, which was deleted here`)
        const { scalingPolicy, tags, validate, kind, hidesEnvelopes, wasCompacted, isProtected } =
          round.settings
        // After a switch, this site's policy for the alias goes on in the new stream.
        const before = round.continues && (await streams.peek(open, round.continues.stream))
        const own = before?.mirror && before.settings
        const settings = {
          scalingPolicy: scalingPolicy as ScalingPolicy,
          retentionPolicy: own?.retentionPolicy,
          tags,
          timestampAggregationTimeout: BigInt(round.settings.timestampAggregationTimeout ?? 0),
          rolloverSizeBytes: 0n,
          ...(validate && { validate }),
          ...(kind && { kind }),
          ...(hidesEnvelopes && { hidesEnvelopes }),
          ...(wasCompacted && { wasCompacted }),
          ...(isProtected && { isProtected }),
          ...(round.settings.idempotencyMs && { idempotencyMs: round.settings.idempotencyMs }),
          ...(own?.tiering && { tiering: own.tiering }),
        }
        const fields = {
          ...beginningOf(round, { stream: name, containers: this.#parts.containers }),
          ...(round.dottedBelow !== undefined && { dottedBelow: round.dottedBelow }),
          mirror: {
            site,
            groups,
            tags,
            isComplete: false,
            ...(isRestore && { isRestore }),
            ...(isKept && { isKept }),
          },
        }
        await this.#parts.transactions.outcomes.forgetKeys({
          table: open.table,
          stream,
          firstNumber: round.firstNumber,
        })
        if ((await streams.create(open, stream, settings, fields)) === 'exists') throw taken
        return 'created'
      } finally {
        await this.#reconcile(open, stream)
      }
    })
  }

  /** Deletes the local copy. Resolves with false if the stream is not a mirror. */
  delete(open: ScopeTable, stream: string): Promise<boolean> {
    return this.#halted(open, stream, async () => {
      await this.#dropProgress(open, stream)
      return this.#delete(open, stream, 'deletion')
    })
  }

  /** The next mirror of this name has the same segment numbers and topic id, but may have other events. */
  async #dropProgress(open: ScopeTable, stream: string): Promise<void> {
    const parts = this.#parts
    const { mirror, continuedIn } = (await parts.streams.peek(open, stream)) ?? {}
    if (mirror === undefined || mirror.isRestore) return
    await parts.streams.requireAllowed(open, stream, 'deleteMirror')
    // Deleting a mirror is the way out of corruption, so a failure here must not prevent it.
    if (mirror.stop?.code === 'forked' && !continuedIn)
      await rewindProcessing(parts, open, stream).catch(parts.onFailure)
    if (mirror.stop?.code === 'restored' || mirror.stop?.code === 'forked')
      await deleteCopiesWithOutput(parts, scopedName(open.scope, stream)).catch(parts.onFailure)
    await deleteCopies(parts, open, stream).catch(parts.onFailure)
    await new TopicCopies(parts).deleteOffsets({ scope: open.scope, stream }).catch(parts.onFailure)
  }

  /** Decides again about the copies of expired streams that have stayed, because a rule or a holder may have changed. */
  async reviewExpired(open: ScopeTable): Promise<void> {
    for (const { replica } of this.#kept)
      if (replica.open.table === open.table) await this.resume(open, replica.name.stream)
  }

  /**
   * Runs `work` while nothing is copied and no round is staged. `copier` is undefined if the stream is not a mirror.
   * `work` may add or remove the record's `mirror`, and copying then goes on as the record says.
   */
  paused<T>(open: ScopeTable, stream: string, work: (copier: Copier | undefined) => Promise<T>): Promise<T> {
    return this.#halted(open, stream, async () => {
      const copier = (await this.#find(open, stream))?.copier
      await copier?.replica.settle()
      return work(copier)
    })
  }

  /** Call after `closing` has aborted. */
  async close(): Promise<void> {
    await Promise.all([...this.#copiers.values()].map((copier) => copier.halt()))
  }

  async #delete(open: ScopeTable, stream: string, permit: Permit): Promise<boolean> {
    const { streams, barrier, aliases } = this.#parts
    if ((await streams.peek(open, stream))?.mirror === undefined) return false
    const event = { kind: 'delete', force: true, as: 'deleteMirror', permit } as const
    const outcome = await aliases.endStream(open, stream, event, () => barrier.endStream(open, stream, event))
    if (typeof outcome === 'object') throw rejectionOf(outcome)
    return true
  }

  /** Deletes the copy of an expired stream, if it only exists as a part of a scope or a set. */
  async #followExpiry(copier: Copier, record: MirroredRecord): Promise<void> {
    const { holds, tasks, isSelected } = this.#parts
    const { open, name } = copier.replica
    const subject = scopedName(name.scope, name.stream)
    const isObsolete = (): boolean => this.#copiers.get(subject) !== copier
    let isUnread = false
    await tasks.run({ name: 'mirroring', subject, part: 'expiry', isObsolete }, async () => {
      if (record.mirror.isKept || record.mirror.isRestore || !(await isSelected(open, name.stream, record)))
        return
      const at = { ...open, stream: name.stream }
      await releaseCopiedGroups(this.#parts, at, record)
      const { holder, failure, permit } = await holds.mayDelete(at, record, 'stream', 'expiry')
      if (failure !== undefined) throw failure
      isUnread = holder?.kind === 'unread'
      if (holder !== undefined) return
      await this.#delete(open, name.stream, permit)
      await this.#find(open, name.stream)
    })
    if (isObsolete() || this.#kept.has(copier)) return
    this.#kept.add(copier)
    if (!isUnread) this.#parts.onFailure(new Error(`A mirror has stopped: ${record.mirror.stop!.reason}`))
    void this.#release(copier)
  }

  #locked<T>(open: ScopeTable, stream: string, work: () => Promise<T>): Promise<T> {
    return this.#parts.queue.run(`copier\0${scopedName(open.scope, stream)}`, work)
  }

  #halted<T>(open: ScopeTable, stream: string, work: () => Promise<T>): Promise<T> {
    return this.#locked(open, stream, async () => {
      await this.#copiers.get(scopedName(open.scope, stream))?.halt()
      try {
        return await work()
      } finally {
        await this.#reconcile(open, stream).catch((error: unknown) => {
          // The copier reads the record itself, and retries.
          this.#copiers.get(scopedName(open.scope, stream))?.start()
          throw error
        })
      }
    })
  }

  /** Makes the copier match the record. */
  async #reconcile(open: ScopeTable, stream: string): Promise<void> {
    const found = await this.#find(open, stream)
    found?.copier.start(found.record)
    if (found?.copier.hasExpired) return this.#followExpiry(found.copier, found.record)
    if (found !== undefined) this.#kept.delete(found.copier)
    if (found?.record.mirror.stop !== undefined) void this.#release(found.copier)
  }

  /** Replaces a copier whose stream is no longer the same mirror. */
  async #find(
    open: ScopeTable,
    stream: string,
  ): Promise<{ copier: Copier; record: MirroredRecord } | undefined> {
    const name = scopedName(open.scope, stream)
    const found = await this.#parts.streams.peek(open, stream)
    const record = found?.mirror && found.state.kind !== 'deleting' ? (found as MirroredRecord) : undefined
    const known = this.#copiers.get(name)
    if (record && known?.isOf(open, record)) return { copier: known, record }
    await known?.halt()
    this.#copiers.delete(name)
    if (known !== undefined) this.#kept.delete(known)
    const copier = record && new Copier(this.#parts, open, stream, record)
    if (copier !== undefined) this.#copiers.set(name, copier)
    if (known !== undefined) void this.#release(known)
    return record && copier && { copier, record }
  }

  /** Ends the hold on the source's retention, unless a running mirror needs it. Retries while the site is known. */
  #release({ site, replica: { name } }: Copier): Promise<void> {
    const { tasks, closing } = this.#parts
    const subject = scopedName(name.scope, name.stream)
    const isObsolete = (): boolean => this.#copiers.get(subject)?.site === site && this.isRunning(subject)
    return tasks.retry(
      { name: 'mirror-release', subject, part: site, isObsolete },
      RELEASE_RETRIES,
      async () => {
        try {
          await (await this.#connect(site, name)).source.hold('none', { signal: closing })
        } catch (error) {
          if (parseRejection(error)?.code !== 'not-found') throw error
        }
      },
    )
  }

  async #connect(site: string, name: StreamName): ReturnType<CopierParts['connect']> {
    const { sites, host, siteBytes } = this.#parts
    const connection = await sites.connect(site)
    const source = this.#parts.sourceOf(connection, name)
    const budget = this.#budgets.getOrInsertComputed(site, () => new ByteBudget({ bytesMax: siteBytes }))
    const timed = <T>(ms: number, wait: Wait | undefined, call: (wait: Wait) => Promise<T>): Promise<T> => {
      const error = (): Error => new Error(`Site ${site} has not answered within ${ms / 1000} s`)
      const deadline = { ms, error, signal: wait?.signal, weak: true }
      return withDeadline(host.clock, deadline, (signal) => call({ signal })).catch((cause: unknown) => {
        throw isSegmentError(cause, 'data-loss')
          ? new SourceLost('corrupt', `is corrupt: ${cause.message}`)
          : cause
      })
    }
    return {
      connection,
      budget,
      source: {
        round: (request, wait) => timed(CALL_MS_MAX, wait, (limit) => source.round(request, limit)),
        hold: (cut, wait) => timed(CALL_MS_MAX, wait, (limit) => source.hold(cut, limit)),
        segments: {
          readSegment: (segment, part, wait) =>
            timed(READ_MS_MAX, wait, (limit) => source.segments.readSegment(segment, part, limit)),
          arrivals: (segment, part, wait) =>
            timed(READ_MS_MAX, wait, (limit) => source.segments.arrivals(segment, part, limit)),
          ask: (segment, query, wait) =>
            timed(READ_MS_MAX, wait, (limit) => source.segments.ask(segment, query, limit)),
        },
      },
    }
  }
}

/** A mirror begins with the first epoch that its source knows. */
export function beginningOf(
  round: Round,
  place: Omit<Layout, 'partitions'>,
): History & Partial<StreamRecord> {
  const { firstNumber, createdAtMs, term, deletedLengths } = round
  const { partitions } = round.settings
  const first = round.epochs[0]!
  const segments = round.segments.filter(({ epoch }) => epoch <= first.epoch).map(newSegment)
  const isWhole = first.epoch === 0 && segments.some(({ number }) => number === firstNumber)
  return {
    ...(createdAtMs !== undefined && { createdAtMs }),
    ...(term !== undefined && { term }),
    ...(round.forks && { forks: round.forks }),
    ...(round.hasSteps && { hasSteps: true }),
    ...(deletedLengths && { deletedLengths: new Map(deletedLengths.map(([id, to]) => [BigInt(id), to])) }),
    ...(partitions && { topic: { configs: {}, layout: { ...place, partitions } } }),
    forgotten: isWhole ? undefined : { before: first.epoch, firstNumber },
    past: [],
    segments: segments.toSorted((one, other) => (one.id < other.id ? -1 : 1)),
    epochs: [first],
    truncatedAt: first.epoch === 0 ? undefined : new Map(segments.map(({ id }) => [id, 0])),
  }
}
