/** Controller calls that read the segments of a stream, their order and their location. */
import { assert } from '../../base/assert.ts'
import type {
  NodeUri,
  SegmentId,
  SegmentRange,
  SegmentRanges,
  StreamInfo,
  SuccessorResponse,
} from '../../protocol/controller/messages.ts'
import {
  type CallContext,
  ControllerError,
  type ControllerService,
  EPOCH_SPAN,
  OR_FIRST_KNOWN,
} from '../../protocol/controller/service.ts'
import { segmentNameOfId } from '../../protocol/names.ts'
import type { Scopes } from '../scopes.ts'
import { cutOf, type Frontier, frontierOf, segmentsBetween, tailFrontier } from '../stream/cut.ts'
import { headOf, type StreamRecord } from '../stream/lifecycle.ts'
import {
  currentSegments,
  findEpoch,
  firstKnownEpoch,
  findSegment,
  isForgotten,
  segmentsOfEpoch,
  successorsOf,
} from '../stream/history.ts'
import type { Refused } from '../stream/refusal.ts'
import type { StreamSegment } from '../stream/segment.ts'
import type { Streams } from '../stream/streams.ts'
import { epochSpan } from './epoch-span.ts'

type SegmentQueries = Pick<
  ControllerService,
  | 'getControllerServerList'
  | 'getCurrentSegments'
  | 'getEpochSegments'
  | 'getSegments'
  | 'getSegmentsImmediatelyFollowing'
  | 'getSegmentsImmediatlyFollowing'
  | 'getSegmentsBetween'
  | 'getURI'
  | 'isSegmentValid'
  | 'isStreamCutValid'
>

/** Addresses at which the caller reaches the servers. */
export interface Endpoints {
  /** The segment store that owns the segment. */
  readonly locate: (context: CallContext, segmentName: string) => NodeUri | Promise<NodeUri>
  /** The servers that take controller calls. */
  readonly controllers: (context: CallContext) => NodeUri[]
}

export function segmentQueries(
  scopes: Scopes,
  streams: Streams,
  { locate, controllers }: Endpoints,
): SegmentQueries {
  async function describe({ scope, stream }: StreamInfo): Promise<StreamRecord> {
    return streams.describe(await scopes.open(scope), { scope, stream })
  }

  /** Like `describe`, but loads the history pages that the query needs. */
  async function ask<T>({ scope, stream }: StreamInfo, question: (record: StreamRecord) => T): Promise<T> {
    const open = await scopes.open(scope)
    const record = await streams.describe(open, { scope, stream })
    assert(open !== undefined, 'A stream that is described is in a scope')
    return streams.ask(open, stream, { record, question })
  }

  function successors(streamInfo: StreamInfo, segmentId: bigint, record: StreamRecord): SuccessorResponse {
    // An empty response would mean that the stream ends here.
    if (findSegment(record, segmentId) === undefined && isForgotten(record, segmentId))
      throw new ControllerError(
        'out-of-range',
        `${segmentNameOfId(streamInfo.scope, streamInfo.stream, segmentId)} was truncated away so long ago that its successors are forgotten`,
      )
    return {
      segments: successorsOf(record, segmentId).map(({ segment, predecessors }) => ({
        segment: rangeOf(streamInfo, segment),
        value: predecessors,
      })),
      delegationToken: '',
    }
  }

  const following = ({ streamInfo, segmentId }: SegmentId): Promise<SuccessorResponse> =>
    ask(streamInfo, (record) => successors(streamInfo, segmentId, record))

  return {
    getControllerServerList: async (_request, context = {}) => ({ nodeURI: controllers(context) }),

    async getCurrentSegments(streamInfo) {
      return rangesOf(streamInfo, openSegments(await describe(streamInfo)))
    },

    async getEpochSegments({ streamInfo, epoch }, context = {}) {
      if (epoch < 0) throw new ControllerError('invalid-argument', `There is no epoch ${epoch}`)
      const [fromMs, untilMs] = context.metadata?.[EPOCH_SPAN]?.split(' ').map(Number) ?? []
      if (fromMs !== undefined && untilMs !== undefined) {
        const span = await ask(streamInfo, (record) => epochSpan(record, fromMs, untilMs))
        return { ...rangesOf(streamInfo, []), span }
      }
      const isExact = context.metadata?.[OR_FIRST_KNOWN] === undefined
      const [segments, began] = await ask(streamInfo, (record) => {
        const known = isExact ? epoch : Math.max(epoch, firstKnownEpoch(record))
        return [segmentsOfEpoch(record, known), findEpoch(record, known)] as const
      })
      if (segments === undefined || began === undefined)
        throw new ControllerError(
          'not-found',
          `Stream ${streamInfo.scope}/${streamInfo.stream} has no epoch ${epoch}, or has forgotten it`,
        )
      const { startedAtMs, cause, detail = '' } = began
      const epochInfo = { startedAtMs: BigInt(startedAtMs), cause, detail }
      return { ...rangesOf(streamInfo, segments), epochInfo }
    },

    async getSegments({ streamInfo }) {
      const { scope, stream } = streamInfo
      const segments = [...cutOf(await ask(streamInfo, headOf))].map(([segmentId, offset]) => ({
        segmentId: { streamInfo: { scope, stream }, segmentId },
        offset,
      }))
      return { segments, delegationToken: '' }
    },

    getSegmentsImmediatelyFollowing: following,
    getSegmentsImmediatlyFollowing: following,

    async getSegmentsBetween({ streamInfo, from, to }) {
      const { scope, stream } = streamInfo
      if (from.size === 0 && to.size === 0)
        throw new ControllerError(
          'invalid-argument',
          'At least one of the two stream cuts must name segments',
        )
      const segments = await ask(streamInfo, (record) =>
        segmentsBetween(record, {
          from: from.size === 0 ? headOf(record) : toFrontier(frontierOf(record, from)),
          to: to.size === 0 ? tailFrontier(record) : toFrontier(frontierOf(record, to)),
        }),
      )
      return {
        segments: segments.map(({ id }) => ({ streamInfo: { scope, stream }, segmentId: id })),
        delegationToken: '',
      }
    },

    async getURI({ streamInfo, segmentId }, context = {}) {
      return locate(context, segmentNameOfId(streamInfo.scope, streamInfo.stream, segmentId))
    },

    async isSegmentValid({ streamInfo, segmentId }) {
      const segments = openSegments(await describe(streamInfo))
      return { response: segments.some(({ id }) => id === segmentId) }
    },

    async isStreamCutValid({ streamInfo, cut }) {
      return { response: await ask(streamInfo, (record) => !('refused' in frontierOf(record, cut))) }
    },
  }
}

/** Segments that accept events. A sealed stream has none. */
function openSegments(record: StreamRecord): readonly StreamSegment[] {
  return record.state.kind === 'sealed' ? [] : currentSegments(record)
}

function rangesOf(streamInfo: StreamInfo, segments: readonly StreamSegment[]): SegmentRanges {
  return { segmentRanges: segments.map((segment) => rangeOf(streamInfo, segment)), delegationToken: '' }
}

export function rangeOf({ scope, stream }: StreamInfo, { id, low, high }: StreamSegment): SegmentRange {
  return { segmentId: { streamInfo: { scope, stream }, segmentId: id }, minKey: low, maxKey: high }
}

function toFrontier(frontier: Frontier | Refused): Frontier {
  if ('refused' in frontier) throw new ControllerError('invalid-argument', frontier.refused.reason)
  return frontier
}
