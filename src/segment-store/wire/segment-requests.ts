/** Answers requests about segments, except appends and reads. */
import { ERASURE_PREFIX } from '../../protocol/admin/purge.ts'
import { parentSegmentName, transientSegmentName } from '../../protocol/names.ts'
import { isHoldQuery } from '../../protocol/segment/holds.ts'
import { queryOfAttribute } from '../../protocol/segment/segment-index.ts'
import { randomUuid } from '../../protocol/uuid.ts'
import { type AnyMessage, LONG_MIN, type Message } from '../../protocol/wire/commands.ts'
import {
  ARCHIVE_AFTER,
  CREATION_TIME,
  EVENT_COUNT,
  FORM,
  Form,
  HIDES_ENVELOPES,
  KEEP_LOCAL,
  ORDER_LOG,
  ROLLOVER_BYTES,
  SCALE_RATE,
  SCALE_TYPE,
  VALIDATE,
} from '../../protocol/segment/segment-attributes.ts'
import { UpdateType } from '../state/attributes.ts'
import type { Container } from '../container/container.ts'
import { holdsUsersData } from '../state/deletions.ts'
import { answerOfIndex, answerOfTime } from '../state/segment-index.ts'
import { attributeOf, shownFrom } from '../state/segment.ts'
import { recreatedMarks } from '../state/marks.ts'
import { readOnlyValues } from '../state/read-only.ts'
import type { Request } from '../state/requests.ts'
import { ITEMS_MAX, RUNS_OF_BATCH_MAX, SEGMENT_NAME_BYTES_MAX, TRANSIENTS_MAX } from '../limits.ts'
import type { AttributeValue, SegmentType } from '../state/operation.ts'
import { copy, readArrivals } from './copies.ts'
import { isOfTopic } from './leaders.ts'
import { errorMessage, NULL_ATTRIBUTE, refusalReply, tooManyItems } from './replies.ts'
import { policySegmentOf, validationOf } from './validation.ts'
import type { ClientConnection } from './client-connection.ts'

/** Executes a request. Returns the reply, which has to wait for `whenDurable`; undefined for other messages. */
export function answerSegmentRequest(
  connection: ClientConnection,
  container: Container,
  message: AnyMessage,
): AnyMessage | undefined {
  switch (message.kind) {
    case 'get-stream-segment-info':
      return info(connection, container, message)
    case 'get-segment-attribute':
      if (!message.segment.startsWith(ERASURE_PREFIX)) return attribute(container, message)
      return markForErasure(connection, container, message)
    case 'create-segment':
      return create(connection, container, {
        ...message,
        type: 'stream',
        attributes: [...policyOf(message), { id: ROLLOVER_BYTES, value: message.rolloverBytes }],
      })
    case 'create-transient-segment':
      return createTransient(connection, container, message)
    case 'seal-segment':
      return change(
        container,
        { kind: 'seal', name: message.segment },
        { ...message, kind: 'segment-sealed' },
      )
    case 'delete-segment':
      if (!connection.isInside) markIfDeleting(container, message.segment, Infinity)
      return change(
        container,
        { kind: 'delete', name: message.segment, type: 'stream', mustBeEmpty: false },
        { ...message, kind: 'segment-deleted' },
      )
    case 'truncate-segment':
      // Our client truncates only to compact the log of a state.
      if (connection.isForeign) markIfDeleting(container, message.segment, message.truncationOffset)
      return change(
        container,
        { kind: 'truncate', name: message.segment, offset: message.truncationOffset },
        { ...message, kind: 'segment-truncated' },
      )
    case 'update-segment-policy':
      return change(
        container,
        { kind: 'policy', name: message.segment, values: policyOf(message) },
        { ...message, kind: 'segment-policy-updated' },
      )
    case 'update-segment-attribute':
      return updateAttribute(container, message)
    case 'merge-segments':
      return merge(connection, container, message)
    case 'merge-segments-batch':
      return mergeBatch(connection, container, message)
    case 'read-arrivals':
      return readArrivals(container, message)
    case 'copy-segment':
      return copy(connection, container, message)
    default:
      return undefined
  }
}

/** Answers with the number of containers that need a mark. A pass covers a whole process, so one mark does for a single server. */
function markForErasure(
  { store }: ClientConnection,
  container: Container,
  { requestId }: Message<'get-segment-attribute'>,
): AnyMessage {
  container.markForErasure({ isOfAll: true })
  return { kind: 'segment-attribute', requestId, value: store.isNode ? store.containers.length : 1 }
}

/** A client deletes the bytes of a segment before an offset, without the controller. */
function markIfDeleting(container: Container, name: string, offset: number): void {
  const segment = container.find(name)
  if (segment === undefined || !holdsUsersData(name) || parentSegmentName(name) !== undefined) return
  if (offset > segment.startOffset) container.markForErasure()
}

/**
 * What a quarantined container can still answer with certainty: a sealed segment has its final length and index. Its
 * attributes may have changed, so requests for them are refused. The controller's `requireHealthy` relies on that.
 */
export function finalAnswer(
  connection: ClientConnection,
  container: Container,
  message: AnyMessage,
): AnyMessage | undefined {
  if (container.failure?.code !== 'damaged' || !('segment' in message)) return undefined
  if (container.find(message.segment)?.durablySealed !== true) return undefined
  if (message.kind === 'get-stream-segment-info') return info(connection, container, message)
  const asksIndex =
    message.kind === 'get-segment-attribute' && queryOfAttribute(message.attributeId) !== undefined
  return asksIndex ? attribute(container, message) : undefined
}

/** Whether the answer depends on no pending operation, and so need not wait for the writes to other segments or keys. */
export function isDurableAnswer(container: Container, request: AnyMessage, answer: AnyMessage): boolean {
  const query = request.kind === 'get-segment-attribute' ? queryOfAttribute(request.attributeId) : undefined
  // The answers of the index also depend on the store's time. A tag does not, and the connectors ask for one after each read.
  if (query !== undefined) return query.about === 'tag' && answer.kind === 'segment-attribute'
  if (!('segment' in request) || request.segment.startsWith(ERASURE_PREFIX)) return false
  switch (answer.kind) {
    case 'no-such-segment':
      return container.isDurable('absence')
    case 'table-read': {
      const segment = container.find(request.segment)!
      if (container.isDurable(segment)) return true
      return answer.entries.every(({ version }) => version === -1) && container.isDurable('absence')
    }
    case 'stream-segment-info':
    case 'segment-attribute':
    case 'segment-already-exists':
    case 'table-entries-read':
      return container.isDurable(container.find(request.segment)!)
    default:
      return false
  }
}

/** Submits a change. Returns `done`, or the reply that says why the change was refused. */
export function change(
  container: Container,
  request: Request,
  done: AnyMessage & { readonly requestId: string },
): AnyMessage {
  const outcome = container.submit(request)
  return 'refused' in outcome ? refusalReply(outcome.refused, done.requestId) : done
}

/** Creates a segment under a name that the client chose. */
export function create(
  connection: ClientConnection,
  container: Container,
  segment: {
    readonly requestId: string
    readonly segment: string
    readonly type: SegmentType
    readonly attributes: readonly AttributeValue[]
  },
): AnyMessage {
  const { requestId, segment: name, type } = segment
  const length = Buffer.byteLength(name)
  if (length === 0) return errorMessage(requestId, name, 'A segment needs a name')
  // An unpaired surrogate cannot be stored as it is, and two such names would become the same.
  if (!name.isWellFormed())
    return errorMessage(requestId, name, 'The name of the segment has an unpaired surrogate')
  if (length > SEGMENT_NAME_BYTES_MAX)
    return errorMessage(
      requestId,
      name,
      `The name of the segment has ${length} bytes, but the limit is ${SEGMENT_NAME_BYTES_MAX}`,
    )
  const marks = recreatedMarks(container.find(name), connection.store.era)
  if (marks !== undefined) container.submit({ kind: 'marks', name, marks })
  return change(
    container,
    { kind: 'create', name, type, attributes: [...firstAttributes(connection), ...segment.attributes] },
    { kind: 'segment-created', requestId, segment: name },
  )
}

/** Creates a segment for the parts of one large event. The client merges it into the parent when all parts are there. */
function createTransient(
  connection: ClientConnection,
  container: Container,
  message: Message<'create-transient-segment'>,
): AnyMessage {
  const { requestId, parentSegment, writerId } = message
  const parent = container.find(parentSegment)
  if (parent === undefined) return missing(parentSegment, requestId)
  if (isOfTopic(parent))
    return errorMessage(
      requestId,
      parentSegment,
      'This stream is a topic, so an event may have at most 8 MiB',
    )
  if (!connection.isInside && validationOf(policySegmentOf(container, parent)) !== undefined)
    return errorMessage(
      requestId,
      parentSegment,
      'This stream validates its events, so an event may have at most 8 MiB',
    )
  // Names would grow with each level.
  if (parent.type === 'transient')
    return errorMessage(requestId, parentSegment, 'The parts of a large event cannot have parts of their own')
  const name = transientSegmentName(parentSegment, writerId, randomUuid(connection.store.host.random))
  // This happens if the parent's name only looks like that of a transaction segment.
  if (connection.store.containerOf(name) !== container)
    return errorMessage(requestId, parentSegment, 'A segment with this name cannot have large events')
  if (!connection.trackTransient(name))
    return errorMessage(
      requestId,
      parentSegment,
      `A connection may have ${TRANSIENTS_MAX} large events in flight`,
    )
  return change(
    container,
    { kind: 'create', name, type: 'transient', attributes: firstAttributes(connection) },
    { kind: 'segment-created', requestId, segment: name },
  )
}

function firstAttributes(connection: ClientConnection): AttributeValue[] {
  return [
    { id: CREATION_TIME, value: connection.store.host.clock.now() },
    { id: EVENT_COUNT, value: 0 },
  ]
}

function policyOf(message: Message<'create-segment' | 'update-segment-policy'>): AttributeValue[] {
  const { tiering } = message
  return [
    { id: SCALE_TYPE, value: message.scaleType },
    { id: SCALE_RATE, value: message.targetRate },
    ...(tiering === undefined
      ? []
      : [
          { id: ARCHIVE_AFTER, value: tiering.archiveAfter },
          { id: KEEP_LOCAL, value: tiering.keepLocal },
          { id: VALIDATE, value: tiering.validate ?? LONG_MIN },
          ...readOnlyValues(tiering.readOnly),
          ...(tiering.form === undefined ? [] : [{ id: FORM, value: tiering.form }]),
          ...(tiering.form === Form.envelopes
            ? [{ id: HIDES_ENVELOPES, value: tiering.hidesEnvelopes ? 1 : LONG_MIN }]
            : []),
          ...(tiering.orderLog === undefined ? [] : [{ id: ORDER_LOG, value: tiering.orderLog }]),
        ]),
  ]
}

function missing(segment: string, requestId: string): AnyMessage {
  return refusalReply({ code: 'no-such-segment', segment }, requestId)
}

function info(
  { isJava, isRust, isInside }: ClientConnection,
  container: Container,
  message: Message<'get-stream-segment-info'>,
): AnyMessage {
  const { requestId, segment: name } = message
  const segment = container.find(name)
  if (segment === undefined) return missing(name, requestId)
  return {
    kind: 'stream-segment-info',
    requestId,
    segment: name,
    exists: true,
    sealed: segment.sealed,
    deleted: false,
    lastModifiedMs: segment.lastModifiedMs,
    writeOffset: segment.length,
    startOffset: isInside ? segment.startOffset : shownFrom(segment),
    ...(!isJava && !isRust && segment.marks.length > 0 && { marks: segment.marks }),
  }
}

function attribute(container: Container, message: Message<'get-segment-attribute'>): AnyMessage {
  const { requestId, segment: name } = message
  const { time } = container
  const question = queryOfAttribute(message.attributeId)
  if (question?.about === 'clock' || question?.about === 'moment')
    return {
      kind: 'segment-attribute',
      requestId,
      value: answerOfTime(question, time),
    }
  const segment = container.find(name)
  if (segment === undefined) return missing(name, requestId)
  // Only a quarantined container leaves these to it. Without an answer, the client asks for the arrival.
  if (question !== undefined && isHoldQuery(question))
    return { kind: 'segment-attribute', requestId, value: NULL_ATTRIBUTE }
  const known =
    question === undefined
      ? attributeOf(segment, message.attributeId)
      : question.about === 'compacted'
        ? container.compactedTo(segment)
        : answerOfIndex(segment, question, time)
  const value = known ?? NULL_ATTRIBUTE
  return { kind: 'segment-attribute', requestId, value }
}

function updateAttribute(container: Container, message: Message<'update-segment-attribute'>): AnyMessage {
  const { requestId, segment: name, attributeId: id, newValue: value, expectedValue: expected } = message
  return change(
    container,
    { kind: 'attribute', name, update: { id, type: UpdateType.replaceIfEquals, value, expected } },
    { kind: 'segment-attribute-updated', requestId, success: true },
  )
}

function merge(
  connection: ClientConnection,
  container: Container,
  message: Message<'merge-segments'>,
): AnyMessage {
  const { requestId, target, source } = message
  const problem = sourceProblem(connection, container, target, [source])
  if (problem !== undefined) return errorMessage(requestId, target, problem)
  const updates = message.attributeUpdates.map((update) => ({
    id: update.attributeId,
    type: update.updateType,
    value: update.newValue,
    expected: update.oldValue,
  }))
  const outcome = container.submit({ kind: 'merge', target, source, updates, isOwn: connection.isInside })
  if ('refused' in outcome) return refusalReply(outcome.refused, requestId)
  const newTargetWriteOffset = container.find(target)!.length
  return { kind: 'segments-merged', requestId, target, source, newTargetWriteOffset }
}

/** A source that does not exist was merged by an earlier request: its reply names the present end of the target. */
function mergeBatch(
  connection: ClientConnection,
  container: Container,
  message: Message<'merge-segments-batch'>,
): AnyMessage {
  const { requestId, target, sources } = message
  const segment = container.find(target)
  if (segment === undefined) return missing(target, requestId)
  const problem = sourceProblem(connection, container, target, sources)
  if (problem !== undefined) return errorMessage(requestId, target, problem)
  // The batches of the controller are small.
  const runs = sources.reduce((sum, source) => sum + (container.find(source)?.runs.length ?? 0), 0)
  if (runs > RUNS_OF_BATCH_MAX && !connection.isInside)
    return errorMessage(
      requestId,
      target,
      `The segments of one request have at most ${RUNS_OF_BATCH_MAX} merged parts`,
    )
  const merges: { source: string; newTargetWriteOffset: number }[] = []
  for (const source of sources) {
    if (container.find(source) !== undefined) {
      const outcome = container.submit({
        kind: 'merge',
        target,
        source,
        updates: [],
        isOwn: connection.isInside,
      })
      if ('refused' in outcome) return refusalReply(outcome.refused, requestId)
    }
    merges.push({ source, newTargetWriteOffset: segment.length })
  }
  return { kind: 'segments-batch-merged', requestId, target, merges }
}

function sourceProblem(
  connection: ClientConnection,
  container: Container,
  target: string,
  sources: readonly string[],
): string | undefined {
  if (sources.length > ITEMS_MAX) return tooManyItems(sources.length)
  // The controller merges only transactions, whose events were checked as they were written.
  const segment = connection.isInside ? undefined : container.find(target)
  if (segment !== undefined && validationOf(policySegmentOf(container, segment)) !== undefined)
    return `The stream of ${target} validates its events, so clients cannot merge segments into it`
  const foreign = sources.find((source) => connection.store.containerOf(source) !== container)
  if (foreign === undefined) return undefined
  return `${foreign} is in another container than ${target}, so they cannot be merged`
}
