/** The source's side of a mirror: it takes cuts between commits, and holds retention back. */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { anyOf, pause } from '../../base/concurrency/waiting.ts'
import { unlessMissing } from '../../client/wire/segment-calls.ts'
import { allQueuesOf } from '../../protocol/admin/queues.ts'
import { type CallContext, ControllerError } from '../../protocol/controller/service.ts'
import { SEGMENTS_MAX } from '../../protocol/limits.ts'
import type {
  HoldRequest,
  Incarnation,
  MirrorSourceService,
  Round,
  RoundRequest,
} from '../../protocol/admin/mirror-rounds.ts'
import { behindOriginMs, type MirrorStatus } from '../../protocol/admin/mirror-health.ts'
import { murmur3OfText } from '../../protocol/murmur3.ts'
import { markStreamOf, scopedName, segmentName, type StreamName } from '../../protocol/names.ts'
import { randomUuid, uuidHex } from '../../protocol/uuid.ts'
import { CALL_CONCURRENCY } from '../../controller/limits.ts'
import { cutOf } from '../../controller/stream/cut.ts'
import { periodOf } from '../../controller/stream/expiry.ts'
import {
  currentEpoch,
  findEpoch,
  firstKnownEpoch,
  firstNumber,
  segmentsBetweenEpochs,
} from '../../controller/stream/history.ts'
import { headOf, type StreamRecord } from '../../controller/stream/lifecycle.ts'
import { markSegmentOf } from '../../controller/stream/marks.ts'
import type { ScopeTable } from '../../controller/stream/streams.ts'
import { MIRROR_SUBSCRIBER } from '../../controller/stream/subscribers.ts'
import { describeSwitches } from '../aliases.ts'
import { comparedRetention } from '../active-active.ts'
import type { MirrorParts } from '../../controller/mirroring.ts'
import { requireStatedFormat } from '../site-formats.ts'
import { SourceTopics } from '../topics.ts'
import { delayMsOf } from './delays.ts'
import { findLoss } from './losses.ts'
import { measureMarks } from './source.ts'

interface RoundsParts extends MirrorParts {
  /** Whether this store's mirror of that name is failing or stopped. */
  statusOf(name: string): MirrorStatus | undefined
}

const WAIT_MS = 1000
const POLL_MS_FIRST = 5
const POLL_MS_MAX = 200
/** A longer history takes several rounds. A staged round must also fit into the mirror's record. */
const EPOCHS_MAX = 256
const CREATED_MAX = 2000

function isHolder(id: unknown): id is string {
  return typeof id === 'string' && /^[\w-]{1,64}$/.test(id)
}

export class Rounds {
  readonly topics: SourceTopics
  readonly #parts: RoundsParts
  readonly #run: string

  constructor(parts: RoundsParts) {
    this.#parts = parts
    this.topics = new SourceTopics(parts)
    this.#run = uuidHex(randomUuid(parts.host.random))
  }

  readonly calls: Omit<MirrorSourceService, 'stepDown' | 'listSourceQueues' | 'readSourceQueue'> = {
    getMirrorRound: async (request, call) => {
      await requireStatedFormat(this.#parts, request)
      if (request.finishesSteps)
        await this.#parts.transactions.finishSteps({ scope: request.scope, stream: request.stream })
      const found = await this.#next(request, call)
      if (await this.#hasExpired(request, found.round)) return { isExpired: true }
      const loss = found.round && request.findsLoss && (await findLoss(this.#parts, request, call?.signal))
      return loss ? { ...found, loss } : found
    },
    getTopicOffsets: ({ scope, stream }, call) => this.topics.offsets({ scope, stream }, call),
    holdForMirror: (request) => this.#hold(request),
    holdScopeForMirror: async ({ scope, holder, isHeld }) => {
      if (!isHolder(holder) || typeof isHeld !== 'boolean')
        throw new ControllerError('invalid-argument', 'A hold needs the id of a store, and `isHeld`')
      const { scopes, ledger } = this.#parts
      if (!isHeld || (await scopes.open(scope))) await ledger.holdScope(scope, holder, isHeld)
      return {}
    },
  }

  async #hasExpired({ copied, holder, ...name }: StreamName & RoundRequest, now?: Round): Promise<boolean> {
    if (!copied || !isHolder(holder)) return false
    const isCopied = (one: Round | Incarnation): boolean =>
      one.createdAtMs === copied.createdAtMs && one.firstNumber === copied.firstNumber
    if (now !== undefined && isCopied(now)) return false
    const expired = await this.#parts.ledger.findExpired(name, holder)
    if (expired === undefined || !isCopied(expired)) return false
    // After a fork or a restore, the copy may have events that the expired stream never had.
    const originId = expired.originId ?? this.#parts.storeId
    return expired.term === copied.term && (copied.originId ?? originId) === originId
  }

  async #next(request: StreamName & RoundRequest, call?: CallContext): Promise<{ round?: Round }> {
    const { scope, stream, sinceEpoch = 0, unless } = request
    const { host, scopes, streams, segments, closing } = this.#parts
    if (!Number.isSafeInteger(sinceEpoch))
      throw new ControllerError('invalid-argument', '`sinceEpoch` must be an integer')
    const signal = anyOf(closing, call?.signal)
    const endMs = host.clock.monotonicMs() + WAIT_MS
    let measured: { record: StreamRecord; marks: Round['marks'] } | undefined
    const take = async (open: ScopeTable, record: StreamRecord): Promise<Round | 'committing'> => {
      // Watermarks are not worth polling for, but a step-down must come with the last one.
      if (measured?.record !== record) {
        const segment = markSegmentOf(request, await streams.peek(open, markStreamOf(stream)))
        measured = { record, marks: await measureMarks(segments, segment) }
      }
      return this.#take(open, stream, record, { sinceEpoch, marks: measured.marks })
    }
    for (let delayMs = POLL_MS_FIRST; ; delayMs = Math.min(2 * delayMs, POLL_MS_MAX)) {
      const open = await scopes.open(scope)
      await this.topics.open({ scope, stream })
      // Commits, scales and truncations take the same lock.
      const round = open && (await streams.hold(open, stream, async (record) => record && take(open, record)))
      if (round === undefined) return {}
      const isLate = host.clock.monotonicMs() >= endMs || signal.aborted
      if (round !== 'committing' && (isLate || round.digest !== unless)) {
        const behindMs = round.behindMs ?? (await delayMsOf(this.#parts, { scope, stream }, round))
        return { round: { ...round, behindMs } }
      }
      if (isLate)
        throw new ControllerError('unavailable', `A commit to ${scopedName(scope, stream)} is unfinished`)
      await pause(host.clock, delayMs, signal)
    }
  }

  async #take(
    open: ScopeTable,
    stream: string,
    record: StreamRecord,
    { sinceEpoch, marks }: { sinceEpoch: number; marks: Round['marks'] },
  ): Promise<Round | 'committing'> {
    const name = { scope: open.scope, stream }
    const { segments, transactions } = this.#parts
    // A mirror that got the new epoch of a forced promotion before its fork would take that epoch for its own.
    if (record.mirror?.stop?.code === 'promoting') return 'committing'
    // Before the lengths, so that those include all that the status counts as copied.
    const status = record.mirror && this.#parts.statusOf(scopedName(name.scope, name.stream))
    const current = currentEpoch(record)
    const first = Math.min(Math.max(sinceEpoch, firstKnownEpoch(record)), current)
    const bound = Math.min(current, first + EPOCHS_MAX)
    const near = [...segmentsBetweenEpochs(record, { first, last: bound })].toSorted(
      (a, b) => a.epoch - b.epoch,
    )
    const excess = near.filter(({ epoch }) => epoch > first)[CREATED_MAX]
    const last = excess === undefined ? bound : Math.max(excess.epoch - 1, first + 1)
    const epochs = Array.from({ length: last - first + 1 }, (_, i) => findEpoch(record, first + i)!)
    const head = [...cutOf(headOf(record))].map(([id, offset]) => [String(id), offset] as const)
    const deleted = sinceEpoch === 0 ? record.deletedLengths : undefined
    const listed = near.filter(({ epoch }) => epoch <= last)
    const isPartial = last < current || record.mirror?.isComplete === false
    const isTopic = record.settings.kind === 'topic'
    const hasCut = isTopic ? record.mirror?.isComplete !== false : !isPartial
    const topic = hasCut ? await this.topics.cut(name, record) : undefined
    if (topic === 'retry') return 'committing'
    // A value must not arrive without its entry, or a promotion would take it for another protocol's event.
    const homes = new Map(topic?.cuts.map(({ home }) => [home?.id, home]))
    const isWritable = record.mirror === undefined
    let lacksEntries = false
    const measured = await mapInParallel(
      listed,
      CALL_CONCURRENCY,
      async ({ id, number, epoch, low, high, sealedIn }) => {
        const segment = { number, epoch, low, high }
        const state = await unlessMissing(segments.segmentState(segmentName({ ...name, ...segment })))
        if (state === undefined && sealedIn === undefined)
          throw new ControllerError('data-loss', `Segment ${segmentName({ ...name, ...segment })} is missing`)
        if (state === undefined) return segment
        const home = homes.get(String(id))
        const bytes = { start: state.startOffset, end: home?.length ?? state.writeOffset }
        if (!isTopic) return { ...segment, bytes, eras: state.marks }
        // The leader has learnt of this home only after its cut.
        if (isWritable && home === undefined && !state.sealed && bytes.end > 0) lacksEntries = true
        const query = { about: 'offset', value: bytes.end } as const
        const eventsAtEnd = home?.events ?? (await segments.ask(segmentName({ ...name, ...segment }), query))
        return { ...segment, bytes, eras: state.marks, eventsAtEnd }
      },
    )
    const commits = transactions.outcomes.countCommits(name)
    if (lacksEntries || commits === undefined || record.mirror?.staged?.filled !== undefined)
      return 'committing'
    const { scalingPolicy, tags, validate, kind, wasCompacted, isProtected } = record.settings
    const partitions = kind === 'topic' ? record.topic?.layout?.partitions : undefined
    const round: Round = {
      // After the lengths: a round with events from after a switch must know of that switch.
      ...(await describeSwitches(this.#parts, { open, stream }, record)),
      createdAtMs: record.createdAtMs,
      firstNumber: firstNumber(record),
      dottedBelow: record.dottedBelow,
      term: record.term,
      originId: isWritable ? this.#parts.storeId : record.mirror.originId,
      forks: record.forks,
      hasSteps: record.hasSteps,
      isMirror: record.mirror !== undefined,
      isStalled: record.mirror && (status?.state === 'failing' || status?.state === 'stopped'),
      successor: record.mirror?.successor,
      epochs,
      segments: measured,
      head,
      deletedLengths: deleted && [...deleted].map(([id, length]) => [String(id), length] as const),
      marks,
      isSealed: record.state.kind === 'sealed' && last === current,
      isPartial,
      topic,
      era: this.#parts.era(),
      run: this.#run,
      tellsProgress: true,
      commits: [this.#run, commits, ...(topic?.cuts ?? []).map(({ log }) => log.to)].join('/'),
      queues: { version: record.queues?.version ?? 0, count: allQueuesOf(record.queues).length },
      retention: comparedRetention(record),
      settings: {
        scalingPolicy,
        tags,
        validate,
        kind,
        hidesEnvelopes: record.settings.hidesEnvelopes,
        wasCompacted,
        isProtected,
        partitions,
        timestampAggregationTimeout: String(record.settings.timestampAggregationTimeout),
        expireAfterMs: periodOf(record),
        idempotencyMs: record.settings.idempotencyMs,
      },
    }
    const digest = Object.values(murmur3OfText(JSON.stringify(round), 0)).join()
    return { ...round, digest, behindMs: record.mirror && behindOriginMs(status) }
  }

  async #hold({ scope, stream, holder, cut }: HoldRequest): Promise<object> {
    const { scopes, streams } = this.#parts
    const isEntry = (entry: unknown): boolean =>
      Array.isArray(entry) && /^\d{1,19}$/.test(String(entry[0])) && Number.isSafeInteger(entry[1])
    const isCut = Array.isArray(cut) && cut.length <= SEGMENTS_MAX && cut.every(isEntry)
    if (!isHolder(holder) || !(isCut || cut === 'head' || cut === 'none'))
      throw new ControllerError('invalid-argument', 'A hold needs the id of a store, and a cut')
    if (cut === 'none') await this.#parts.ledger.removeExpired({ scope, stream }, holder)
    const open = await scopes.open(scope)
    if (open === undefined) return {}
    const name = MIRROR_SUBSCRIBER + holder
    if (cut !== 'none' && !(await streams.peek(open, stream))?.wasMirrored)
      await streams.apply(open, stream, {
        kind: 'change',
        as: 'progress',
        to: (now) => ({ record: { ...now, wasMirrored: true } }),
      })
    await streams.subscribers(open, { stream }, async (subscribers, exists) => {
      if (!exists) return
      if (cut === 'none') return subscribers.remove(name)
      const held = cut === 'head' ? undefined : new Map(cut.map(([id, offset]) => [BigInt(id), offset]))
      await subscribers.set({ name, groupId: holder, generation: 0n, cut: held }, () =>
        streams.requireForCut(scope),
      )
    })
    if (cut === 'none') await this.#parts.aliases.releaseLater(open, stream, name)
    return {}
  }
}
