/** Controller calls that create, change, scale, delete and describe streams. */
import type { Clock } from '../../base/host.ts'
import {
  CreateStreamStatus,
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
  KEEPS_RETENTION,
  KEEPS_SCALING,
  SEGMENT_NUMBER,
} from '../../protocol/controller/service.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { anyNameProblem, isReservedStreamName, isInternalName, SYSTEM_SCOPE } from '../../protocol/names.ts'
import { NEVER } from '../../protocol/segment/segment-attributes.ts'
import type { Aliases } from '../names/aliases.ts'
import { NoTableError } from '../records/records.ts'
import { settingsOf } from './requests.ts'
import type { Scopes } from '../scopes.ts'
import { rangeOf } from './segments.ts'
import { type IncarnationGuard, isSwitched, type StreamRecord } from '../stream/lifecycle.ts'
import type { Refused } from '../stream/refusal.ts'
import { currentEpoch } from '../stream/history.ts'
import type { ScopeTable, StreamOutcome, Streams } from '../stream/streams.ts'
import type { StreamSubscribers } from '../stream/subscribers.ts'
import type { Tenants } from '../tenant/tenants.ts'
import type { Transactions } from '../transaction/transactions.ts'

type StreamCalls = Pick<
  ControllerService,
  | 'createStream'
  | 'updateStream'
  | 'truncateStream'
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
    aliases: Aliases
    transactions: Transactions
    tenants: Tenants
    clock: Clock
    retentionOfNew: RetentionPolicy | undefined
    hasArchive: boolean
    isCluster: boolean
  },
): StreamCalls {
  const { aliases, tenants, transactions, clock, retentionOfNew, hasArchive, isCluster } = parts

  function supportedSettingsOf(config: StreamConfig): ReturnType<typeof settingsOf> {
    if (isCluster && config.tiering?.archiveAfterMs === BigInt(NEVER))
      throw new ControllerError(
        'unimplemented',
        "A cluster archives every stream, because its nodes keep no data. Set a duration instead of 'never'",
      )
    return settingsOf(config)
  }

  async function change<R>(
    { scope, stream }: StreamInfo,
    call: CallContext | undefined,
    changed: (open: ScopeTable, stream: string, which: IncarnationGuard) => Promise<R>,
  ): Promise<R | 'missing'> {
    const open = await scopes.open(scope)
    if (open === undefined) return 'missing'
    const number = call?.metadata?.[SEGMENT_NUMBER]
    return changed(open, stream, number === undefined ? {} : { segmentNumber: Number(number) })
  }

  async function read({ scope, stream }: StreamInfo): Promise<StreamRecord | undefined> {
    const open = await scopes.open(scope)
    return open === undefined ? undefined : streams.read(open, stream)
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

  return {
    async createStream(config, call) {
      const { scope, stream } = config.streamInfo
      const asked = supportedSettingsOf(config)
      const keepsAll = isInternalName(stream) || call?.metadata?.[KEEPS_RETENTION] !== undefined
      const own = asked.retentionPolicy ?? (keepsAll ? undefined : retentionOfNew)
      const settings = { ...asked, retentionPolicy: own }
      if (
        anyNameProblem('stream', stream) !== undefined ||
        isReservedStreamName(stream) ||
        scope === SYSTEM_SCOPE
      )
        return { status: CreateStreamStatus.INVALID_STREAM_NAME }
      const open = await scopes.open(scope)
      if (open === undefined) return { status: CreateStreamStatus.SCOPE_NOT_FOUND }
      if (settings.guaranteedBytesPerSecond !== undefined) await tenants.prepareGuarantee(scope)
      try {
        const { SUCCESS, STREAM_EXISTS } = CreateStreamStatus
        return {
          status: (await streams.create(open, stream, settings)) === 'created' ? SUCCESS : STREAM_EXISTS,
        }
      } catch (error) {
        if (error instanceof NoTableError) return { status: CreateStreamStatus.SCOPE_NOT_FOUND }
        throw error
      }
    },

    async updateStream(config, call) {
      const settings = supportedSettingsOf(config)
      const keepsScaling = call?.metadata?.[KEEPS_SCALING] !== undefined
      const keepsRetention = call?.metadata?.[KEEPS_RETENTION] !== undefined
      const setsTiering = config.tiering !== undefined
      if (settings.guaranteedBytesPerSecond !== undefined)
        await tenants.prepareGuarantee(config.streamInfo.scope)
      const event = {
        kind: 'configure',
        settings,
        keepsScaling,
        keepsRetention,
        setsTiering,
        setsValidate: config.validate !== undefined,
        setsGuarantee: config.guaranteedBytesPerSecond !== undefined,
        nowMs: clock.now(),
      } as const
      const outcome = await change(config.streamInfo, call, (open, stream, which) =>
        streams.apply(open, stream, { ...event, ...which }),
      )
      return { status: updateStatus(outcome) }
    },

    async truncateStream({ streamInfo, cut }, call) {
      const inUseSince = (): number => transactions.firstEpoch(streamInfo)
      const truncate = (open: ScopeTable, stream: string, which: IncarnationGuard): Promise<StreamOutcome> =>
        streams.truncate(open, stream, { ...which, cut, inUseSince })
      return { status: updateStatus(await change(streamInfo, call, truncate)) }
    },

    async sealStream(streamInfo, call) {
      const outcome = await change(streamInfo, call, (open, stream, which) =>
        aliases.endStream(open, { stream, kind: 'seal', ...which }, () =>
          transactions.endStream(open, stream, { ...which, kind: 'seal' }),
        ),
      )
      return { status: updateStatus(outcome) }
    },

    async deleteStream(streamInfo, call) {
      const event = { kind: 'delete', force: false } as const
      const outcome = await change(streamInfo, call, (open, stream, which) =>
        aliases.endStream(open, { stream, kind: 'delete', ...which }, () =>
          transactions.deleteStream(open, stream, () => streams.apply(open, stream, { ...event, ...which })),
        ),
      )
      if (outcome === 'done') return { status: DeleteStreamStatus.SUCCESS }
      if (outcome === 'missing') return { status: DeleteStreamStatus.STREAM_NOT_FOUND }
      if (outcome.refused.code === 'is-mirror') throw rejection('read-only', outcome.refused.reason)
      const isOpen = outcome.refused.code === 'not-sealed'
      return { status: isOpen ? DeleteStreamStatus.STREAM_NOT_SEALED : DeleteStreamStatus.FAILURE }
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
      return { exists: (await read(streamInfo)) !== undefined }
    },

    async getStreamConfiguration({ scope, stream }) {
      const { settings, mirror } = await streams.describe(await scopes.open(scope), { scope, stream })
      const { tags, ...rest } = settings
      return {
        ...rest,
        streamInfo: { scope, stream },
        tags: { tag: tags },
        ...(hasArchive && { hasArchive }),
        ...(mirror && { isMirror: true }),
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
  if (code === 'is-mirror') throw rejection('read-only', reason)
  if (code === 'is-topic') throw new ControllerError('invalid-argument', reason)
  return code === 'sealed' ? UpdateStreamStatus.STREAM_SEALED : UpdateStreamStatus.FAILURE
}

/** As in Pravega, whose clients treat `PRECONDITION_FAILED` as "not scaled" and `FAILURE` as an error. */
function refusedScale({ refused: { code, reason } }: Refused): ScaleResponse['status'] {
  switch (code) {
    case 'wrong-segments':
    case 'below-minimum':
      return ScaleResponse.PRECONDITION_FAILED
    case 'is-mirror':
      throw rejection('read-only', reason)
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
