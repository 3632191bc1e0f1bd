/** Copies one stream in rounds, checks that the source is still the same stream, and knows how far behind it is. */
import { isDeepStrictEqual } from '../../base/equal.ts'
import type { ByteBudget } from '../../base/concurrency/byte-budget.ts'
import { inParallel, mapInParallel } from '../../base/concurrency/queues.ts'
import { anyOf, Backoff, orAborted, pause } from '../../base/concurrency/waiting.ts'
import type { Task } from '../../base/concurrency/tasks.ts'
import { isSegmentError, unlessMissing } from '../../client/wire/segment-calls.ts'
import type { CutMap, ScalingPolicy } from '../../protocol/controller/messages.ts'
import { parseRejection } from '../../protocol/controller/rejection.ts'
import type { Round, RoundSegment } from '../../protocol/admin/mirror-rounds.ts'
import type { MirrorStatus } from '../../protocol/admin/mirrors.ts'
import { isCompacted, partitionSegmentName } from '../../protocol/kafka/topics.ts'
import { scopedName, segmentNameOfId, type StreamName } from '../../protocol/names.ts'
import { incarnationOf } from '../../controller/expiry/mirror-ledger.ts'
import { CALL_CONCURRENCY } from '../../controller/limits.ts'
import { currentEpoch, currentSegments, firstNumber } from '../../controller/stream/history.ts'
import { type StreamRecord, withSettings } from '../../controller/stream/lifecycle.ts'
import { isSourceGone, mayBeOnlyCopy, remedyOf } from '../../controller/stream/mirror.ts'
import type { ScopeTable } from '../../controller/stream/streams.ts'
import { warningOf } from '../active-active.ts'
import type { MirrorParts } from '../../controller/mirroring.ts'
import { type MirroredRecord, NotMirrored, Replica } from './replica.ts'
import type { SiteConnection } from '../sites.ts'
import { type MirrorSource, SourceLost } from '../sources/source.ts'
import { endsAlike, type Part } from './transfer.ts'
import { withSegmentNumbers } from '../../protocol/admin/segment-numbers.ts'
import { eraAt, tagsDiffer } from '../../protocol/era.ts'

export interface CopyContext {
  readonly open: ScopeTable
  readonly name: StreamName
  readonly connection: SiteConnection
  readonly source: MirrorSource
  readonly record: MirroredRecord
  readonly replica: Replica
  /** The last one before this context was made. */
  readonly fullRound: FullRound | undefined
  readonly budget: ByteBudget
  readonly signal: AbortSignal
}

/** Copies what belongs to a stream besides its events. A failure is shown in the status, and the call is repeated. */
export interface CopierHooks {
  /** Runs before a round's bytes are appended. May return hidden segments, from the source's start to its end. */
  beforeRound?(context: CopyContext, round: Round): Promise<readonly Part[] | void>
  afterRound?(context: CopyContext, round: Round): Promise<void>
  /** Runs every 5 s, beside the rounds, with the cut at which the last complete one ended. */
  periodic?(context: CopyContext, cut: CutMap): Promise<void>
  /** Sentences for the status. */
  warnings?(replica: Replica): Iterable<string>
}

export interface CopierParts extends MirrorParts {
  readonly hooks: readonly CopierHooks[]
  /** The calls of the source have time limits. */
  connect(
    site: string,
    name: StreamName,
  ): Promise<Pick<CopyContext, 'connection' | 'source'> & { budget: ByteBudget }>
  /** Called when the stream turns out not to be a mirror any more, or the mirror has stopped. */
  onEnd(copier: Copier): void
}

/** A round that has brought all that the source had. */
export interface FullRound extends Pick<Round, 'run' | 'term' | 'commits' | 'tellsProgress' | 'retention'> {
  /** When the mirror asked for it, on the monotonic clock. */
  readonly askedMs: number
  /** The source has stepped down for this site, so no later round brings more. */
  readonly isFinal: boolean
}

interface RoundOptions {
  readonly signal?: AbortSignal
  /** Lets the source wait for news. */
  readonly waits?: boolean
}

const RETRIES = { delayMsMin: 50, delayMsMax: 5000, growth: 2 }
const PERIOD_MS = 5000
/** Periodic work that takes longer counts as failing, although it goes on. */
const OVERDUE_MS = 30_000
/** A source that has stepped down cannot copy until its successor has taken over. For this long, that is not logged. */
const HAND_OVER_MS = 10_000
/** During a long round, the source's tail is asked for this often. */
const PROBE_MS = 2000
/** A source that works answers at least once a second. */
const SILENT_MS = 5000
/** Between rounds that bring nothing, for a source that does not wait for news. */
const IDLE_MS = 200
/** How often `caughtUpAtMs` is saved. After a restart, the lag is too high by at most this. */
const SAVE_MS = 60_000

export class Copier {
  readonly replica: Replica
  fullRound: FullRound | undefined
  readonly #parts: CopierParts
  #record: MirroredRecord
  #loops: { readonly stop: AbortController; readonly ended: Promise<unknown> } | undefined
  /** The last round that was copied in full, and its cut unless it was partial. */
  #last: Round | undefined
  #cut: CutMap | undefined
  #failure: string | undefined
  #periodicFailure: string | undefined
  #warning: string | undefined
  /** The last round's check that the source still has the mirror's bytes is valid for this run of the source. */
  #compared: { readonly run: string | undefined } | undefined
  #isIdle = false
  #lagBytes: number | undefined
  #copiedBytes = 0
  /** On the monotonic clock. */
  #contactMs: number | undefined
  #caughtUpMs: number
  /** The `behindMs` of the round with which it has caught up. */
  #upstreamLagMs: number | undefined
  readonly #startedMs: number

  constructor(parts: CopierParts, open: ScopeTable, stream: string, record: MirroredRecord) {
    this.#parts = parts
    this.#record = record
    this.replica = new Replica(parts, open, stream)
    const nowMs = parts.host.clock.now()
    this.#startedMs = this.#nowMs
    this.#caughtUpMs = this.#nowMs - Math.max(0, nowMs - (record.mirror.caughtUpAtMs ?? nowMs))
  }

  get site(): string {
    return this.#record.mirror.site
  }

  get isStopped(): boolean {
    return this.#record.mirror.stop !== undefined
  }

  get hasExpired(): boolean {
    return this.#record.mirror.stop?.code === 'expired'
  }

  /** Whether the record continues the mirror that this copier knows. */
  isOf(open: ScopeTable, { mirror, createdAtMs }: MirroredRecord): boolean {
    const isSame = open.table === this.replica.open.table && createdAtMs === this.#record.createdAtMs
    return isSame && mirror.site === this.site && (mirror.isComplete || !this.#record.mirror.isComplete)
  }

  status(): MirrorStatus {
    const { mirror, term } = this.#record
    const { scope, stream } = this.replica.name
    const silentMs = Math.round(this.#nowMs - (this.#contactMs ?? this.#startedMs))
    const silence = silentMs > SILENT_MS ? `Site ${mirror.site} does not answer` : undefined
    const upstream = this.#last?.isStalled
      ? `The source is itself a mirror, and is failing or stopped. See its status at site ${mirror.site}`
      : undefined
    const promotion = this.#parts.tasks.failureOf({ name: 'promotion', subject: scopedName(scope, stream) })
    const takeOver = promotion && `Cannot finish the promotion: ${messageOf(promotion.error)}`
    const failure =
      this.#failure ?? silence ?? takeOver ?? this.#lostPromotion ?? upstream ?? this.#periodicFailure
    const reason = mirror.stop?.reason ?? failure
    const isSwitching = this.#last?.continuedIn !== undefined && this.#record.continuedIn === undefined
    const working = mirror.isComplete && this.#cut !== undefined && !isSwitching ? 'following' : 'copying'
    const isCurrent = this.#isIdle && this.#failure === undefined && silentMs <= PROBE_MS && !mirror.stop
    const warnings = this.#parts.hooks.flatMap((hook) => [...(hook.warnings?.(this.replica) ?? [])])
    if (this.#warning !== undefined) warnings.unshift(this.#warning)
    return {
      name: scopedName(scope, stream),
      site: mirror.site,
      state: mirror.stop ? 'stopped' : failure === undefined ? working : 'failing',
      reason: reason && withSegmentNumbers(reason),
      ...(mirror.stop && { remedy: remedyOf(mirror) }),
      ...(mayBeOnlyCopy(mirror) && { mayBeOnlyCopy: true }),
      ...(warnings.length > 0 && { warning: warnings.join('. ') }),
      term: term ?? 0,
      isComplete: mirror.isComplete,
      // The name may belong to a new stream, of any size.
      lagBytes: isSourceGone(mirror) ? undefined : this.#lagBytes,
      lagMs: isCurrent ? 0 : Math.round(this.#nowMs - this.#caughtUpMs),
      ...(this.#upstreamLagMs !== undefined && { upstreamLagMs: this.#upstreamLagMs }),
      lastContactAgoMs: this.#contactMs === undefined ? undefined : silentMs,
      copiedBytes: this.#copiedBytes,
    }
  }

  /** After a rollback to before its promotion, this mirror copies from its own mirror. */
  get #lostPromotion(): string | undefined {
    const { isMirror, originId, successor = this.#record.mirror.successor } = this.#last ?? {}
    if (!isMirror || successor !== undefined || originId !== this.#parts.storeId) return undefined
    return `No site accepts writes: site ${this.site} mirrors this one, which has lost its promotion. Run \`millrace mirror promote --force\` here`
  }

  /** Copies in the background, unless the mirror has stopped. */
  start(record: MirroredRecord = this.#record): void {
    this.#record = record
    if (record.mirror.stop !== undefined || this.#loops !== undefined) return
    this.replica.forgetLengths()
    const stop = new AbortController()
    const signal = anyOf(stop.signal, this.#parts.closing)
    const ended = Promise.all([this.#follow(signal).finally(() => stop.abort()), this.#tend(signal)])
    this.#loops = { stop, ended }
  }

  /** Resolves when nothing is copied any more. */
  async halt(): Promise<void> {
    this.#loops?.stop.abort()
    await this.#loops?.ended
    this.#loops = undefined
  }

  async context(signal: AbortSignal = this.#parts.closing): Promise<CopyContext> {
    const { open, name } = this.replica
    const record = await this.replica.record()
    return {
      open,
      name,
      record,
      signal,
      replica: this.replica,
      fullRound: this.fullRound,
      ...(await this.#parts.connect(record.mirror.site, name)),
    }
  }

  /** Copies what the source has now. Rejects with `SourceLost` after it has recorded the stop. */
  async round({ signal = this.#parts.closing, waits = false }: RoundOptions = {}): Promise<Round> {
    const attempt = new AbortController()
    try {
      const round = await this.#round(anyOf(signal, attempt.signal), waits)
      this.#failure = undefined
      return round
    } catch (error) {
      this.replica.forgetLengths()
      this.#compared = undefined
      const isExpired = error instanceof SourceLost && error.code === 'expired'
      if (!signal.aborted && !isExpired) this.#failure = messageOf(error)
      if (error instanceof SourceLost) {
        const { scope, stream } = this.replica.name
        const reason = `${scopedName(scope, stream)} at site ${this.site} ${error.message}`
        await this.replica.settle()
        await this.replica.update({ stop: { code: error.code, reason } })
        this.#record = await this.replica.record()
        if (!isExpired) this.#parts.onFailure(new Error(`A mirror has stopped: ${reason}`))
      }
      throw error
    } finally {
      attempt.abort()
    }
  }

  async #follow(signal: AbortSignal): Promise<void> {
    const { host, tasks, onEnd } = this.#parts
    const task = this.#task('rounds', () => signal.aborted || this.#failure === undefined)
    const backoff = new Backoff(host, RETRIES)
    while (!signal.aborted) {
      const copied = this.#copiedBytes
      let delayMs = 0
      try {
        const { digest } = await this.round({ signal, waits: true })
        tasks.clear(task)
        backoff.reset()
        if (digest === undefined && this.#copiedBytes === copied) delayMs = IDLE_MS
      } catch (error) {
        if (error instanceof NotMirrored || this.#record.mirror.stop !== undefined) return onEnd(this)
        const isHandingOver =
          this.#record.mirror.successor !== undefined && this.#nowMs - this.#startedMs < HAND_OVER_MS
        if (!isHandingOver) tasks.fail(task, error)
        if (this.#copiedBytes > copied) backoff.reset()
        delayMs = backoff.nextDelayMs()
      }
      if (delayMs > 0) await pause(host.clock, delayMs, signal, { weak: true })
    }
  }

  /** Moves the hold on the source's retention, and runs the periodic hooks. */
  async #tend(signal: AbortSignal): Promise<void> {
    const { host, tasks } = this.#parts
    const task = this.#task('periodic', () => signal.aborted)
    const fail = (error: unknown): void => {
      if (!signal.aborted) this.#periodicFailure = messageOf(error)
      tasks.fail(task, error)
    }
    const onOverdue = (): void =>
      fail(new Error(`The groups of site ${this.site} were not copied within ${OVERDUE_MS / 1000} s`))
    let held: unknown
    for (; !signal.aborted; await pause(host.clock, PERIOD_MS, signal, { weak: true })) {
      const overdue = host.clock.setTimer(OVERDUE_MS, onOverdue, { weak: true })
      try {
        const cut = this.#cut
        const context = await this.context(signal)
        const hold = cut ?? (context.record.mirror.isComplete ? undefined : 'head')
        // A restore of the source takes the hold back, and begins another era.
        const wanted = { hold, era: this.#last?.era }
        if (hold !== undefined && !isDeepStrictEqual(wanted, held))
          await context.source.hold(hold, { signal })
        held = wanted
        this.#warning = this.#last && (await warningOf(this.#parts, context, this.#last))
        if (cut !== undefined && context.fullRound !== undefined)
          for (const hook of this.#parts.hooks) await hook.periodic?.(context, cut)
        this.#periodicFailure = undefined
        tasks.clear(task)
      } catch (error) {
        fail(error)
      }
      overdue.cancel()
    }
  }

  #task(part: string, isObsolete: () => boolean): Task {
    const { scope, stream } = this.replica.name
    return { name: 'mirroring', subject: scopedName(scope, stream), part, isObsolete }
  }

  async #round(signal: AbortSignal, waits: boolean): Promise<Round> {
    const { replica } = this
    const { segments, hooks } = this.#parts
    await replica.settle()
    const context = await this.context(signal)
    const { record, source, budget } = context
    this.#record = record
    if (record.mirror.stop !== undefined) throw new Error(record.mirror.stop.reason)
    // The lengths come first. Another controller may copy beyond this round, which is no sign of a restore.
    const lengths = new Map<string, number>()
    const logs = (record.topic?.layout?.partitions ?? []).map(({ home }) =>
      partitionSegmentName(replica.name, home, 'log'),
    )
    const growing = [...currentSegments(record).map((segment) => replica.nameOf(segment)), ...logs]
    await inParallel(growing, CALL_CONCURRENCY, async (segment) => {
      lengths.set(segment, await replica.lengthOf(segment))
    })
    const sinceEpoch = currentEpoch(record)
    const unless = waits && this.#failure === undefined ? this.#last?.digest : undefined
    const askedMs = this.#nowMs
    const given = await source.round({ sinceEpoch, unless, copied: incarnationOf(record) }, { signal })
    // A restore copies only this stream, and links it to the next one at the end.
    const round =
      record.mirror.isRestore && given.continuedIn && !record.continuedIn
        ? { ...given, continuedIn: undefined, aliases: [] }
        : given
    this.#contactMs = this.#nowMs
    const takenMs = this.#contactMs
    // Until this round is copied, the last one says what the mirror has. Its `behindMs` is lost at a restart.
    if (this.fullRound === undefined && record.mirror.isComplete)
      this.#upstreamLagMs = Number.MAX_SAFE_INTEGER
    if (round.behindMs !== undefined) this.#upstreamLagMs = Math.max(this.#upstreamLagMs ?? 0, round.behindMs)
    if (this.#upstreamLagMs !== undefined && round.digest !== this.#last?.digest) this.#isIdle = false
    await this.#check(context, round, lengths)

    const isTopic = record.settings.kind === 'topic'
    // The source is an incomplete mirror, so it has no entries to give yet.
    if (isTopic && round.topic === undefined) {
      this.#isIdle = false
      this.#last = round
      return round
    }

    const progress = new Map(lengths)
    const events = this.#partsOf(round)
    const stored = this.#storedParts(round)
    this.#noteLag(stored, progress)
    void this.#probe(context, sinceEpoch, progress)
    const gone = this.#missedSegments(round, lengths)
    const hasGap =
      gone.length > 0 ||
      [...events, ...stored].some(({ segment, from }) => from > (lengths.get(segment) ?? 0))
    requireHistoryKept(record, round, {
      hasGap,
      hasNewBase: await this.#hasNewBase(round),
      isEmpty: sinceEpoch === 0 && ![...lengths.values()].some(Boolean),
    })
    const isExact = [record, round].some(({ topic }) => isCompacted(topic?.configs ?? {}))
    const skips = hasGap && !(isExact && record.mirror.isComplete && !round.isPartial)
    if ((skips && !record.mirror.hasGap) || (round.isPartial && record.mirror.isComplete))
      await replica.update({ isComplete: false, hasGap: skips || record.mirror.hasGap })
    this.#record = await replica.record()
    const parts = [...events]
    for (const hook of hooks)
      for (const part of (await orAborted(Promise.resolve(hook.beforeRound?.(context, round)), signal)) ?? [])
        parts.push({ ...part, isHidden: true })

    const onCopied = (segment: string, bytes: number): void => {
      progress.set(segment, (progress.get(segment) ?? 0) + bytes)
      this.#lagBytes = Math.max(0, (this.#lagBytes ?? 0) - bytes)
      this.#copiedBytes += bytes
    }
    const route = { source: source.segments, segments, budget, signal, onCopied }
    for (const { segment, from } of stored) progress.set(segment, Math.max(from, lengths.get(segment) ?? 0))
    const changes = {
      epochs: round.epochs.slice(1),
      segments: round.segments
        .filter(({ epoch }) => epoch > sinceEpoch)
        .map(({ number, epoch, low, high }) => ({ number, epoch, low, high })),
      ...(gone.length > 0 && { gone }),
      ...((isExact || this.#record.mirror.hasGap) && !round.isPartial && { head: round.head }),
    }
    // The entries of a topic and the lengths of its homes must arrive together, as the events of a commit must.
    const isAtomic = isTopic || (round.commits !== undefined && round.commits !== this.#last?.commits)
    if (isAtomic && this.#record.mirror.isComplete && (hasGap || (await replica.missing(parts)).length > 0))
      await replica.stage(route, parts, changes)
    else await replica.copy(route, parts, changes)
    await replica.markEmpty(events)

    if (!round.isPartial) await this.#complete(round)
    for (const hook of hooks) await hook.afterRound?.({ ...context, record: this.#record }, round)
    this.#last = round
    if (!round.isPartial) {
      const { run, term, commits, tellsProgress, retention, successor } = round
      this.fullRound = {
        askedMs,
        run,
        term,
        commits,
        tellsProgress,
        retention,
        isFinal: successor === this.#parts.storeId,
      }
      this.#upstreamLagMs = round.behindMs
      await this.#noteCaughtUp(takenMs)
    }
    this.#isIdle = !round.isPartial && this.#lagBytes === 0
    return round
  }

  async #noteCaughtUp(takenMs: number): Promise<void> {
    this.#caughtUpMs = takenMs
    const caughtUpAtMs = Math.floor(this.#parts.host.clock.now() - (this.#nowMs - takenMs))
    if (Math.abs(caughtUpAtMs - (this.#record.mirror.caughtUpAtMs ?? -Infinity)) >= SAVE_MS)
      await this.replica.update({ caughtUpAtMs })
  }

  /** Takes over what the source has decided besides epochs, now that all its events have arrived. */
  async #complete(round: Round): Promise<void> {
    const { replica } = this
    if (this.#record.mirror.hasGap) await replica.update({ hasGap: undefined })
    const { hidesEnvelopes, idempotencyMs } = round.settings
    const completed = (record: MirroredRecord): StreamRecord => {
      const isSame =
        hidesEnvelopes === record.settings.hidesEnvelopes && idempotencyMs === record.settings.idempotencyMs
      const followed = isSame ? record : withSettings(record, { hidesEnvelopes, idempotencyMs })
      const scalingPolicy = round.settings.scalingPolicy as ScalingPolicy
      const expireAfterMs = followedPeriod(record, round)
      const isNewPeriod = expireAfterMs !== record.mirror.expireAfterMs
      const period = { expireAfterMs: expireAfterMs === undefined ? undefined : BigInt(expireAfterMs) }
      const settings = {
        ...(isNewPeriod ? withSettings(followed, period) : followed).settings,
        scalingPolicy,
        timestampAggregationTimeout: BigInt(round.settings.timestampAggregationTimeout ?? 0),
        tags: followedTags(record, round.settings.tags),
      }
      const next = {
        ...followed,
        ...((round.term ?? 0) > (record.term ?? 0) && { term: round.term! }),
        ...(round.hasSteps && { hasSteps: round.hasSteps }),
        ...(!isDeepStrictEqual(settings, record.settings) && { settings }),
        ...(round.isSealed &&
          round.continuedIn === undefined &&
          !record.mirror.isMigrating &&
          record.state.kind === 'active' && { state: { kind: 'sealing' } as const }),
        mirror: {
          ...record.mirror,
          isComplete: true,
          tags: round.settings.tags,
          ...(isNewPeriod && { expireAfterMs }),
          ...(round.originId && { originId: round.originId }),
        },
      }
      return isDeepStrictEqual(next, record) ? record : next
    }
    const before = await replica.record()
    if (completed(before) !== before) await replica.change(completed)
    this.#record = await replica.record()
    const ends = new Map(round.segments.map((segment) => [replica.nameOf(segment), segment.bytes?.end]))
    const cut = currentSegments(this.#record).map((one) => [one.id, ends.get(replica.nameOf(one))] as const)
    if (cut.every(([, end]) => end !== undefined)) this.#cut = new Map(cut) as CutMap
  }

  /** Throws `SourceLost` unless the source's stream continues the mirror. */
  async #check(context: CopyContext, round: Round, lengths: ReadonlyMap<string, number>): Promise<void> {
    const { record, source, signal } = context
    const epoch = record.epochs.at(-1)!
    const first = round.epochs[0]!
    const restored = (how: string): Error =>
      round.isPartial
        ? new Error(`The source is incomplete: ${how}`)
        : new SourceLost('restored', `was restored, or has taken another course: ${how}`)
    if (
      round.firstNumber !== firstNumber(record) ||
      (round.createdAtMs ?? record.createdAtMs) !== record.createdAtMs
    )
      throw new SourceLost('recreated', 'was deleted and created again')
    if (round.settings.kind !== record.settings.kind)
      throw new SourceLost('recreated', 'is another kind of stream than the mirror')
    if (round.isMirror && (round.term ?? 0) < (record.term ?? 0))
      throw new Error(`Site ${this.site} has not taken over yet`)
    if (first.epoch > epoch.epoch)
      throw new SourceLost('forgotten', `was truncated so far that it no longer knows epoch ${epoch.epoch}`)
    if (first.epoch < epoch.epoch) throw restored(`it has no epoch ${epoch.epoch}`)
    const shapeOf = (segments: readonly RoundSegment[]): readonly string[] =>
      segments.map(({ number, epoch, low, high }) => [number, epoch, low, high].join()).toSorted()
    const open = round.segments.filter((segment) => segment.epoch <= epoch.epoch)
    const isSameStart = round.run === undefined || first.startedAtMs === epoch.startedAtMs
    if (!isSameStart || !isDeepStrictEqual(shapeOf(open), shapeOf(currentSegments(record))))
      throw restored(`its epoch ${epoch.epoch} differs`)
    if (record.state.kind === 'sealed' && !round.isSealed) throw restored('it is no longer sealed')
    // A stream that has only lost its step-down can repeat it, and then has the mirror's term again.
    const lostTermsMax = record.settings.kind === 'topic' ? 0 : 1
    if (!round.isMirror && (round.term ?? 0) + lostTermsMax < (record.term ?? 0))
      throw restored(`it has no term ${record.term}`)
    const isCompared = this.#compared !== undefined && this.#compared.run === round.run
    // A restore can change order logs without changing an event. Across a forced promotion, its fork decides.
    const logs = round.topic?.forcedTerm === record.topic?.forcedTerm ? this.#logsOf(round) : []
    const parts = [...this.#partsOf({ segments: open }), ...logs]
    await inParallel(parts, CALL_CONCURRENCY, async ({ segment, from, to, eventsAtEnd, eras }) => {
      const length = lengths.get(segment) ?? 0
      if (to < length) throw restored(`${segment} has ${to} bytes, and the mirror has ${length}`)
      if (isCompared) return
      // The home of a topic has only its marks. Those outlast the compaction of the order log.
      const hasBytes = eventsAtEnd === undefined
      if (hasBytes && 0 < length && length <= from && needsProof(record, round))
        throw restored(
          `it has compacted the part of ${segment} that would show whether it has the mirror's records`,
        )
      // A source that was restored may have grown beyond its earlier length again.
      const { startOffset: start = length, marks } =
        (await unlessMissing(this.#parts.segments.segmentState(segment))) ?? {}
      const isOtherEra = length > 0 && tagsDiffer(eraAt(marks, length), eraAt(eras, length))
      const shared = { segment, from: Math.max(from, start), to: length }
      if (
        isOtherEra ||
        (hasBytes && !(await endsAlike([this.#parts.segments, source.segments], shared, signal)))
      )
        throw restored(`${segment} has other bytes before offset ${length}`)
    })
    if (round.topic !== undefined || record.topic?.layout === undefined) this.#compared = { run: round.run }
  }

  /** Measures the lag against the source's present tail, until the round ends. */
  async #probe(
    { source, signal }: CopyContext,
    sinceEpoch: number,
    progress: Map<string, number>,
  ): Promise<void> {
    for (;;) {
      const copied = this.#copiedBytes
      await pause(this.#parts.host.clock, PROBE_MS, signal, { weak: true })
      if (signal.aborted) return
      // The round itself reports failures, and silence shows in the status.
      const round = await source.round({ sinceEpoch }, { signal }).catch(() => undefined)
      if (round === undefined || signal.aborted) continue
      this.#contactMs = this.#nowMs
      this.#noteLag(this.#storedParts(round), progress)
      if (this.#copiedBytes > copied) this.#failure = undefined
    }
  }

  #noteLag(parts: readonly Part[], progress: ReadonlyMap<string, number>): void {
    const missing = ({ segment, from, to }: Part): number => to - Math.max(from, progress.get(segment) ?? 0)
    this.#lagBytes = parts.reduce((sum, part) => sum + Math.max(0, missing(part)), 0)
    if (this.#lagBytes > 0) this.#isIdle = false
  }

  #partsOf({ segments }: Pick<Round, 'segments'>): readonly Part[] {
    return segments.flatMap((one) =>
      one.bytes
        ? [
            {
              segment: this.replica.nameOf(one),
              from: one.bytes.start,
              to: one.bytes.end,
              eventsAtEnd: one.eventsAtEnd,
              eras: one.eras,
            },
          ]
        : [],
    )
  }

  /** The segments that the source has deleted. A fork records final lengths, and so can prove that the mirror has all of one. */
  #missedSegments({ segments, forks = [] }: Round, lengths: ReadonlyMap<string, number>): readonly string[] {
    const { scope, stream } = this.replica.name
    const missed = new Set(segments.filter(({ bytes }) => !bytes).map((one) => this.replica.nameOf(one)))
    if (missed.size === 0) return []
    for (const [id, length] of forks.flatMap((fork) => fork.lengths)) {
      const segment = segmentNameOfId(scope, stream, BigInt(id))
      if (lengths.get(segment) === length) missed.delete(segment)
    }
    return [...missed]
  }

  async #hasNewBase({ topic }: Round): Promise<boolean> {
    const { replica } = this
    const bases = (topic?.cuts ?? []).flatMap(({ base }, nth) =>
      base ? [{ ...base, home: topic!.partitions[nth]!.home }] : [],
    )
    const arePresent = await mapInParallel(bases, CALL_CONCURRENCY, ({ home, slot, id }) =>
      replica.hasBase(partitionSegmentName(replica.name, home, `base${slot}`), id),
    )
    return arePresent.includes(false)
  }

  #logsOf({ topic }: Round): readonly Part[] {
    return (topic?.partitions ?? []).map(({ home }, nth) => ({
      segment: partitionSegmentName(this.replica.name, home, 'log'),
      ...topic!.cuts[nth]!.log,
    }))
  }

  /** The segments that hold the stream's data. */
  #storedParts(round: Round): readonly Part[] {
    return round.settings.kind === 'topic' ? this.#logsOf(round) : this.#partsOf(round)
  }

  get #nowMs(): number {
    return this.#parts.host.clock.monotonicMs()
  }
}

/** Skipping a gap deletes the events before it. Only a first copy may do that, or the exact copy of a compacted topic. */
function requireHistoryKept(
  { mirror, topic, settings }: MirroredRecord,
  round: Round,
  { hasGap, hasNewBase, isEmpty }: Readonly<Record<'hasGap' | 'hasNewBase' | 'isEmpty', boolean>>,
): void {
  const isFirstCopy = !mirror.isComplete && mirror.caughtUpAtMs === undefined
  if (isFirstCopy || isCompacted(topic?.configs ?? {})) return
  // The source may have added `compact` and removed it again since the last round.
  const compacts =
    hasNewBase ||
    isCompacted(round.topic?.configs ?? {}) ||
    (round.settings.wasCompacted && !settings.wasCompacted)
  if (compacts && (hasGap || !isEmpty))
    throw new SourceLost('compacted', 'has become a compacted topic, which would delete events of the mirror')
  if (hasGap) throw new SourceLost('truncated', 'was truncated beyond what the mirror is known to have')
}

/** The source's base replaces the mirror's records. So a source that was restored must show that it has had them. */
function needsProof({ mirror, topic, term = 0 }: MirroredRecord, round: Round): boolean {
  const isRestored = (mirror.originId ?? round.originId) !== round.originId && (round.term ?? 0) <= term
  return isRestored && isCompacted(topic?.configs ?? {})
}

/** A promotion must not start a period that the source's protection suspends. A restore leaves the period out. */
function followedPeriod({ mirror, settings }: MirroredRecord, round: Round): number | undefined {
  const { expireAfterMs, isProtected } = round.settings
  return mirror.isRestore || (isProtected && !settings.isProtected) ? undefined : expireAfterMs
}

/** Tags decide the members of sets, so a set must select the same streams at both sites. */
function followedTags({ mirror, settings }: MirroredRecord, now: readonly string[]): readonly string[] {
  const before = mirror.tags ?? now
  const kept = settings.tags.filter((tag) => now.includes(tag) || !before.includes(tag))
  return [...new Set([...kept, ...now.filter((tag) => !before.includes(tag))])]
}

function messageOf(error: unknown): string {
  if (isSegmentError(error, 'data-loss')) return `The mirror's own copy is corrupt: ${error.message}`
  return parseRejection(error)?.text ?? (error instanceof Error ? error.message : String(error))
}
