/** Controller calls that create, change, scale, delete and describe streams. */
import type { Clock } from '../../base/host.ts'
import { checkPolicy } from '../../client/metadata/policy.ts'
import { type PolicyUpdate, updatedConfig } from '../../client/metadata/policy-patch.ts'
import { showProblem } from '../../protocol/admin/activity.ts'
import { allQueuesOf, DEAD_LETTER_TAG } from '../../protocol/admin/queues.ts'
import { problemsOfStream } from '../../protocol/admin/scaling-problems.ts'
import {
  CreateStreamStatus,
  type CutMap,
  DeleteStreamStatus,
  type RetentionPolicy,
  SubscribersResponse,
  ScaleResponse,
  ScaleStatusResponse,
  type StreamInfo,
  UpdateStreamStatus,
  UpdateSubscriberStatus,
  type StreamConfig,
} from '../../protocol/controller/messages.ts'
import {
  type CallContext,
  ControllerError,
  type ControllerService,
  SEGMENT_NUMBER,
  WITH_WATERMARK,
  WITHOUT_SEAL,
} from '../../protocol/controller/service.ts'
import { parseRejection } from '../../protocol/controller/rejection.ts'
import { PREPARED_WAIT_MS } from '../limits.ts'
import {
  anyNameProblem,
  isGroupOrMarkStream,
  isInternalName,
  isMarkStream,
  isReservedStreamName,
  splitSegmentId,
  streamOfMarks,
  SYSTEM_SCOPE,
} from '../../protocol/names.ts'
import { NEVER } from '../../protocol/segment/segment-attributes.ts'
import type { Aliases } from '../aliases/aliases.ts'
import type { AutoScaler } from '../autoscale/auto-scaler.ts'
import { streamsBefore } from '../names/chain.ts'
import { NoTableError } from '../records/records.ts'
import { cutFromJson, orInvalid, settingsOf } from '../requests.ts'
import {
  configOfRecord,
  kindOfNew,
  patchedSettings,
  patchedTopic,
  replacedRetention,
  replacedSettings,
} from './stream-settings.ts'
import type { DefaultKind } from '../../protocol/admin/policy.ts'
import type { Retainer } from '../retention/retainer.ts'
import type { Scopes } from '../scopes.ts'
import type { Sets } from '../sets/sets.ts'
import { toControllerError } from './failures.ts'
import { rangeOf } from './segments.ts'
import {
  bordersOfScales,
  changeStream,
  type IncarnationGuard,
  isSealed,
  isSwitched,
  type SettingsPatch,
  type StreamChange,
  type StreamRecord,
} from '../stream/lifecycle.ts'
import { refuse, type Refused, rejectionOf } from '../stream/refusal.ts'
import { cutOf, tailFrontier } from '../stream/cut.ts'
import { obstacleOf } from '../stream/expiry.ts'
import { currentEpoch } from '../stream/history.ts'
import { configOfMarks, isUnusedMarks, openMarks } from '../stream/marks.ts'
import type { ScopeTable, StreamOutcome, Streams } from '../stream/streams.ts'
import type { StreamSubscribers } from '../stream/subscribers.ts'
import { withKafkaPolicy } from '../stream/topic-configs.ts'
import type { Tenants } from '../tenant/tenants.ts'
import type { FormatGate } from '../../protocol/store-format.ts'
import { problemOfKeys } from '../transaction/key-budget.ts'
import { TRANSACTION_LIMITS } from '../transaction/lifecycle.ts'
import type { Transactions } from '../transaction/transactions.ts'
import type { Watermarks } from '../watermark/watermarks.ts'

type StreamCalls = Pick<
  ControllerService,
  | 'createStream'
  | 'updateStream'
  | 'patchStream'
  | 'truncateStream'
  | 'truncateSealedStream'
  | 'sealStream'
  | 'deleteStream'
  | 'scale'
  | 'checkScale'
  | 'checkStreamExists'
  | 'describeName'
  | 'getStreamConfiguration'
  | 'listSubscribers'
  | 'updateSubscriberStreamCut'
  | 'getDelegationToken'
>

export function streamCalls(
  scopes: Scopes,
  streams: Streams,
  parts: {
    aliases: Pick<Aliases, 'endStream'>
    sets: Pick<Sets, 'tagCheck' | 'inheritedLimits'>
    transactions: Transactions
    tenants: Tenants
    clock: Clock
    retentionOfNew: () => RetentionPolicy | undefined
    retainer: Pick<Retainer, 'holdingQueue'> | undefined
    autoScaler: Pick<AutoScaler, 'problemsOf'> | undefined
    watermarks: Pick<Watermarks, 'describe'>
    defaultKind: DefaultKind
    format: FormatGate
    hasArchive: boolean
    isCluster: boolean
  },
): StreamCalls {
  const { aliases, sets, tenants, transactions, clock, retentionOfNew, hasArchive, isCluster } = parts

  function supportedSettingsOf(config: StreamConfig): ReturnType<typeof settingsOf> {
    if (isCluster && config.tiering?.archiveAfterMs === BigInt(NEVER))
      throw new ControllerError(
        'unimplemented',
        "A cluster archives every stream, because its nodes keep no data. Set a duration instead of 'never'",
      )
    return settingsOf(config)
  }

  function requireFormatFor({ idempotencyMs = 0 }: SettingsPatch): void {
    if (idempotencyMs > TRANSACTION_LIMITS.keysKeptMs) parts.format.require('longIdempotency')
  }

  async function change<R>(
    { scope, stream }: StreamInfo,
    call: CallContext | undefined,
    changed: (open: ScopeTable, stream: string, which: IncarnationGuard) => Promise<R>,
  ): Promise<R | 'missing'> {
    const open = await scopes.open(scope)
    if (open === undefined) return 'missing'
    // A change is a first use. Without room the mark stream counts as missing, so that its scope can still be deleted.
    if (await isUnusedMarks(streams, open, stream))
      await openMarks(streams, open, streamOfMarks(stream)!).catch((error: unknown) => {
        const failure = toControllerError(error)
        if (!(failure instanceof ControllerError) || failure.code !== 'resource-exhausted') throw error
      })
    const number = call?.metadata?.[SEGMENT_NUMBER]
    return changed(open, stream, number === undefined ? {} : { segmentNumber: Number(number) })
  }

  /** `patchOf` runs under the stream's lock. */
  async function configure(
    name: StreamInfo,
    call: CallContext | undefined,
    patchOf: (record: StreamRecord) => SettingsPatch | Refused,
    update?: PolicyUpdate,
  ): Promise<UpdateStreamStatus> {
    const checkTags = await sets.tagCheck(name, call)
    const inheritedLimits = await sets.inheritedLimits(name)
    const to = (record: StreamRecord): StreamChange => {
      let settings = patchOf(record)
      if ('refused' in settings) return settings
      requireFormatFor(settings)
      const { kind, hidesEnvelopes } = record.settings
      if (kind === 'metadata' && 'hidesEnvelopes' in settings && settings.hidesEnvelopes !== hidesEnvelopes) {
        if (record.mirror !== undefined)
          return refuse(
            'is-mirror',
            `${name.scope}/${name.stream} is a mirror, and takes \`exposeEnvelopes\` from its source. Update it at site ${record.mirror.site}`,
          )
      }
      const { idempotencyMs } = { ...record.settings, ...settings }
      if (record.mirror !== undefined && idempotencyMs !== record.settings.idempotencyMs)
        return refuse(
          'is-mirror',
          `${name.scope}/${name.stream} is a mirror, and takes \`idempotencyMs\` from its source. Update it at site ${record.mirror.site}`,
        )
      const { tags = record.settings.tags } = settings
      if (tags.includes(DEAD_LETTER_TAG)) {
        if (!record.settings.tags.includes(DEAD_LETTER_TAG))
          settings = { ...inheritedLimits(record), ...settings }
      } else if (
        record.settings.tags.includes(DEAD_LETTER_TAG) &&
        update?.policy.tags?.[DEAD_LETTER_TAG] !== null
      )
        // A caller that replaces the tags does not mean to expose dead letters to the limits of a set.
        settings = { ...settings, tags: [...tags, DEAD_LETTER_TAG] }
      if (settings.tags !== undefined) checkTags?.(record.settings.tags, settings.tags)
      const nowMs = clock.now()
      const changed = changeStream(record, { kind: 'configure', settings, nowMs })
      return 'refused' in changed || update === undefined
        ? changed
        : patchedTopic(record, changed.record, update, nowMs)
    }
    const partitions = update?.policy.partitions
    const grows =
      partitions !== undefined && partitions > ((await read(name))?.topic?.layout?.partitions.length ?? 0)
    const outcome = await change(name, call, (open, stream, which) =>
      streams.apply(open, stream, {
        ...which,
        kind: 'change',
        as: grows ? 'addPartitions' : 'configure',
        to,
      }),
    )
    return { status: updateStatus(outcome) }
  }

  async function truncate(
    name: StreamInfo,
    cut: CutMap,
    call: CallContext | undefined,
  ): Promise<UpdateStreamStatus> {
    const inUseSince = (): number => transactions.barrier.firstEpoch(name)
    const outcome = await change(name, call, (open, stream, which) =>
      streams.truncate(open, stream, { ...which, cut, inUseSince, permit: 'truncation' }),
    )
    return { status: updateStatus(outcome) }
  }

  async function read({ scope, stream }: StreamInfo): Promise<StreamRecord | undefined> {
    const open = await scopes.open(scope)
    return open === undefined ? undefined : streams.read(open, stream)
  }

  async function isUnused({ scope, stream }: StreamInfo): Promise<boolean> {
    const open = isMarkStream(stream) ? await scopes.open(scope) : undefined
    return open !== undefined && isUnusedMarks(streams, open, stream)
  }

  async function withSubscribers<T>(
    { scope, stream }: StreamInfo,
    use: (subscribers: StreamSubscribers) => Promise<T>,
    groupScope?: string,
  ): Promise<T | 'missing'> {
    const open = await scopes.open(scope)
    if (open === undefined) return 'missing'
    return streams.subscribers(open, { stream, groupScope }, async (all, exists) =>
      exists ? use(all) : 'missing',
    )
  }

  /** Clients report no cut for a stream that they have left. A cut that is wholly after a switch has passed all earlier streams. */
  async function releaseEarlier(
    name: StreamInfo,
    ...[report, requireCapacity]: Parameters<StreamSubscribers['recordCut']>
  ): Promise<void> {
    const { scope } = name
    const [open, switchEpoch] = [await scopes.open(scope), (await read(name))?.continues?.epoch]
    if (open === undefined || switchEpoch === undefined) return
    if ([...report.cut.keys()].some((id) => splitSegmentId(id).epoch < switchEpoch)) return
    for (const stream of await streamsBefore(streams, open, name.stream)) {
      const record = await streams.peek(open, stream)
      const cut = record && cutOf(tailFrontier(record))
      if (cut)
        await withSubscribers({ scope, stream }, (all) => all.recordCut({ ...report, cut }, requireCapacity))
    }
  }

  return {
    async createStream(config, call) {
      const { scope, stream } = config.streamInfo
      const given = supportedSettingsOf(config)
      requireFormatFor(given)
      const kind = kindOfNew(config, given, parts.defaultKind)
      const asked = { ...given, ...kind }
      const isOwn =
        asked.retentionPolicy !== undefined ||
        config.hasUnlimitedRetention ||
        isInternalName(stream) ||
        asked.tags.includes(DEAD_LETTER_TAG)
      const settings = isOwn
        ? asked
        : { ...asked, retentionPolicy: retentionOfNew(), hasDefaultAge: true as const }
      if (
        anyNameProblem('stream', stream) !== undefined ||
        isReservedStreamName(stream) ||
        scope === SYSTEM_SCOPE
      )
        return { status: CreateStreamStatus.INVALID_STREAM_NAME }
      const open = await scopes.open(scope)
      if (open === undefined) return { status: CreateStreamStatus.SCOPE_NOT_FOUND }
      const checkTags = settings.tags.length > 0 ? await sets.tagCheck(config.streamInfo, call) : undefined
      checkTags?.((await streams.peek(open, stream))?.settings.tags, settings.tags)
      if (settings.guaranteedBytesPerSecond !== undefined) await tenants.prepareGuarantee(scope)
      try {
        const { SUCCESS, STREAM_EXISTS } = CreateStreamStatus
        const cleanup = asked.retentionPolicy === undefined ? 'compact' : 'compact,delete'
        const complete =
          config.expireAfterMs === undefined
            ? await streams.withDefaultExpiry(open, stream, settings)
            : settings
        const compacted = config.compact ? { configs: { 'cleanup.policy': cleanup } } : undefined
        const topic = withKafkaPolicy(compacted, config)
        const origin = {
          wasMissing: call?.wasMissing,
          ...(isGroupOrMarkStream(stream) && { isOfClient: true }),
          ...(topic && { topic }),
        }
        return {
          status:
            (await streams.create(open, stream, complete, origin)) === 'created' ? SUCCESS : STREAM_EXISTS,
        }
      } catch (error) {
        if (error instanceof NoTableError) return { status: CreateStreamStatus.SCOPE_NOT_FOUND }
        throw error
      }
    },

    async updateStream(config, call) {
      const { streamInfo } = config
      const settings = supportedSettingsOf(config)
      if (settings.guaranteedBytesPerSecond !== undefined) await tenants.prepareGuarantee(streamInfo.scope)
      const replace = (retentionOf: (record: StreamRecord) => SettingsPatch): Promise<UpdateStreamStatus> =>
        configure(streamInfo, call, (record) =>
          isSealed(record)
            ? refuse('sealed', "Pravega's protocol cannot update a sealed stream")
            : { ...replacedSettings(config, settings), ...retentionOf(record) },
        )
      return replace((record) => replacedRetention(record, settings.retentionPolicy)).catch(
        (error: unknown) => {
          // Pravega's clients replace the whole configuration to change a tag. Without a retention, that of a set stays.
          if (settings.retentionPolicy !== undefined || parseRejection(error)?.code !== 'conflict')
            throw error
          return replace(() => ({}))
        },
      )
    },

    async patchStream({ scope, stream, ...asked }, call) {
      const update: PolicyUpdate = asked
      orInvalid(() => checkPolicy(update.policy))
      if (update.policy.guarantee) await tenants.prepareGuarantee(scope)
      return configure(
        { scope, stream },
        call,
        (record) => {
          const config = orInvalid(() => updatedConfig(configOfRecord({ scope, stream }, record), update))
          return patchedSettings(update, supportedSettingsOf(config))
        },
        update,
      )
    },

    async truncateStream({ streamInfo, cut }, call) {
      const open = await scopes.open(streamInfo.scope)
      const record = open && (await streams.peek(open, streamInfo.stream))
      // As in Pravega. A stream that a switch has sealed is still the start of a live one.
      if (record && isSealed(record) && !record.continuedIn)
        return { status: UpdateStreamStatus.STREAM_SEALED }
      return truncate(streamInfo, cut, call)
    },

    truncateSealedStream: async ({ scope, stream, cut }, call) =>
      truncate({ scope, stream }, cutFromJson(cut), call),

    async sealStream(streamInfo, call) {
      const isForDeletion = call?.metadata?.[WITHOUT_SEAL] === 'true'
      const outcome = await change(streamInfo, call, async (open, stream, which) => {
        const event = { ...which, kind: 'seal' } as const
        const record = isForDeletion ? await streams.peek(open, stream) : undefined
        // A seal would wait until the inboxes are delivered.
        if (record?.topic?.hasInboxes && record.state.kind !== 'sealed')
          return refuse('conflict', "Kafka's producers have used the stream. Delete it without a seal")
        return transactions.barrier.retryWhilePrepared(streamInfo, isForDeletion ? 0 : PREPARED_WAIT_MS, () =>
          aliases.endStream(open, stream, event, () => transactions.barrier.endStream(open, stream, event)),
        )
      })
      return { status: updateStatus(outcome) }
    },

    async deleteStream(streamInfo, call) {
      // It needs no seal, because a repeated deletion finds the mark stream unused again.
      if (await isUnused(streamInfo)) return { status: DeleteStreamStatus.SUCCESS }
      const outcome = await change(streamInfo, call, (open, stream, which) => {
        const event =
          call?.metadata?.[WITHOUT_SEAL] === 'true'
            ? ({ ...which, kind: 'delete', force: true, permit: 'deletion', as: 'sealAndDelete' } as const)
            : ({ ...which, kind: 'delete', force: false, permit: 'deletion' } as const)
        return aliases.endStream(open, stream, event, () =>
          event.force
            ? transactions.barrier.endStream(open, stream, event)
            : transactions.outcomes.deleteStream(open, stream, () => streams.apply(open, stream, event)),
        )
      })
      if (outcome === 'done') return { status: DeleteStreamStatus.SUCCESS }
      if (outcome === 'missing') return { status: DeleteStreamStatus.STREAM_NOT_FOUND }
      if (outcome.refused.code === 'not-sealed') return { status: DeleteStreamStatus.STREAM_NOT_SEALED }
      throw rejectionOf(outcome)
    },

    async scale({ streamInfo, sealedSegments, newKeyRanges }, call) {
      const into = newKeyRanges.map(({ start, end }) => ({ low: start, high: end }))
      const asked = { seal: sealedSegments, into, cause: 'manual' } as const
      const outcome = await change(streamInfo, call, (open, stream, which) =>
        streams.scale(open, stream, { ...asked, ...which }),
      )
      if (outcome === 'missing') return { status: ScaleResponse.FAILURE, segments: [], epoch: 0 }
      if ('refused' in outcome) return { status: refusedScale(outcome), segments: [], epoch: 0 }
      const segments = outcome.created.map((segment) => rangeOf(streamInfo, segment))
      return { status: ScaleResponse.STARTED, segments, epoch: outcome.epoch }
    },

    async checkScale({ streamInfo, epoch }) {
      if (epoch < 0) throw new ControllerError('invalid-argument', `There is no epoch ${epoch}`)
      const record = await read(streamInfo)
      if (record === undefined || epoch > currentEpoch(record))
        return { status: ScaleStatusResponse.INVALID_INPUT }
      const isOver = epoch < currentEpoch(record)
      return { status: isOver ? ScaleStatusResponse.SUCCESS : ScaleStatusResponse.IN_PROGRESS }
    },

    // The resolver answers for aliases and sets.
    describeName: async () => ({ kind: 'stream' }),

    async checkStreamExists(streamInfo) {
      return { exists: (await isUnused(streamInfo)) || (await read(streamInfo)) !== undefined }
    },

    async getStreamConfiguration({ scope, stream }, call) {
      if (await isUnused({ scope, stream })) return configOfMarks({ scope, stream })
      const open = await scopes.open(scope)
      const record = await streams.describe(open, { scope, stream })
      const { createdAtMs, truncatedWriteMs } = record
      const expiryBlockedBy = obstacleOf(record)
      const holder = parts.retainer?.holdingQueue({ scope, stream }) ?? record.expiry?.queue
      const found = parts.autoScaler?.problemsOf({ scope, stream }) ?? []
      const ofKeys = problemOfKeys(transactions.outcomes.keys.budget.usageOf(scope)) ?? []
      const ofScaling = problemsOfStream({ scope, stream }, found, call?.identity)
      const problems = ofScaling.concat(ofKeys).map(showProblem).join('\n')
      return {
        ...configOfRecord({ scope, stream }, record),
        // It also tells the connectors that all nodes take a negative length for this kind.
        ...(record.settings.kind === 'metadata' && { exposeEnvelopes: !record.settings.hidesEnvelopes }),
        createdAtMs: BigInt(Math.floor(createdAtMs)),
        transactionLifetimeMs: BigInt(Math.floor(transactions.lifetimeMs)),
        ...(truncatedWriteMs !== undefined && { truncatedWriteMs: BigInt(Math.floor(truncatedWriteMs)) }),
        ...(expiryBlockedBy && { expiryBlockedBy }),
        ...(allQueuesOf(record.queues).some(({ queue }) => queue === holder) && { heldByQueue: holder }),
        ...(problems && { problems }),
        ...(record.topic && record.settings.kind !== 'topic' && { borders: bordersOfScales(record) }),
        ...(record.continues && { earlierEpochs: BigInt(record.continues.epochs ?? 0) }),
        ...(record.dottedBelow !== undefined && { dottedBelow: record.dottedBelow }),
        ...(record.hasSteps && { hasSteps: true }),
        ...(hasArchive && { hasArchive }),
        ...(record.mirror && { isMirror: true }),
        ...(call?.metadata?.[WITH_WATERMARK] && (await parts.watermarks.describe(open!, stream, record))),
      }
    },

    async listSubscribers(streamInfo) {
      const subscribers = await withSubscribers(streamInfo, (all) => all.names())
      if (subscribers === 'missing') return { subscribers: [], status: SubscribersResponse.STREAM_NOT_FOUND }
      return { subscribers, status: SubscribersResponse.SUCCESS }
    },

    async updateSubscriberStreamCut({ subscriber, generation, readerGroupId, streamCut }) {
      const { streamInfo, cut } = streamCut
      const report = { name: subscriber, groupId: readerGroupId, generation, cut }
      const [groupScope = ''] = subscriber.split('/')
      const requireCapacity = (): void => streams.requireForCut(groupScope)
      const outcome = await withSubscribers(
        streamInfo,
        (all) => all.recordCut(report, requireCapacity),
        groupScope,
      )
      if (outcome === 'done') await releaseEarlier(streamInfo, report, requireCapacity)
      // A group that is crossing a switch reports each stream with only some keys. Its previous cut stays in force.
      const record =
        typeof outcome === 'object' && outcome.refused.code === 'invalid-cut' && (await read(streamInfo))
      return { status: subscriberStatus(record && isSwitched(record) ? 'done' : outcome) }
    },

    // The response when access control is off. Clients that get an empty token do not request another.
    getDelegationToken: async () => ({ delegationToken: '' }),
  }
}

type UpdateOutcome = UpdateStreamStatus['status']

function updateStatus(outcome: StreamOutcome): UpdateOutcome {
  if (outcome === 'done') return UpdateStreamStatus.SUCCESS
  if (outcome === 'missing') return UpdateStreamStatus.STREAM_NOT_FOUND
  const { code, reason } = outcome.refused
  if (code === 'out-of-numbers') throw new ControllerError('out-of-range', reason)
  if (code === 'is-mirror' || code === 'conflict' || code === 'prepared') throw rejectionOf(outcome)
  if (code === 'is-topic') throw new ControllerError('invalid-argument', reason)
  return code === 'sealed' ? UpdateStreamStatus.STREAM_SEALED : UpdateStreamStatus.FAILURE
}

/** As in Pravega, whose clients treat `PRECONDITION_FAILED` as "not scaled" and `FAILURE` as an error. */
function refusedScale(refusal: Refused): ScaleResponse['status'] {
  const { code, reason } = refusal.refused
  switch (code) {
    case 'wrong-segments':
    case 'below-minimum':
      return ScaleResponse.PRECONDITION_FAILED
    case 'is-mirror':
    case 'conflict':
      throw rejectionOf(refusal)
    case 'is-topic':
    case 'too-many-segments':
      throw new ControllerError('invalid-argument', reason)
    case 'out-of-numbers':
      throw new ControllerError('out-of-range', reason)
    default:
      return ScaleResponse.FAILURE
  }
}

function subscriberStatus(outcome: StreamOutcome): UpdateSubscriberStatus['status'] {
  if (outcome === 'done') return UpdateSubscriberStatus.SUCCESS
  if (outcome === 'missing') return UpdateSubscriberStatus.STREAM_NOT_FOUND
  const { code } = outcome.refused
  if (code === 'no-such-subscriber') return UpdateSubscriberStatus.SUBSCRIBER_NOT_FOUND
  if (code === 'other-generation') return UpdateSubscriberStatus.GENERATION_MISMATCH
  if (code === 'invalid-cut' || code === 'backwards-cut') return UpdateSubscriberStatus.STREAM_CUT_NOT_VALID
  return UpdateSubscriberStatus.FAILURE
}
