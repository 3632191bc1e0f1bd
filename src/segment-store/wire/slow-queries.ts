/** Answers the queries on an index that may read stored bytes. */
import { isHoldQuery } from '../../protocol/segment/holds.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'
import { queryOfAttribute } from '../../protocol/segment/segment-index.ts'
import type { Message } from '../../protocol/wire/commands.ts'
import type { Container } from '../container/container.ts'
import { LogError } from '../log/durable-log.ts'
import { formOf, isComputed } from '../state/segment.ts'
import type { ClientConnection } from './client-connection.ts'
import { answerOfHold } from './holds.ts'
import { corruptionReply, errorMessage, NULL_ATTRIBUTE } from './replies.ts'

/** Memory of a query without a reply yet. */
const PENDING_BYTES = 4096

/** Answers a `BorderQuery` or a `HoldQuery` later. Returns false for any other attribute, and for a segment without such an answer. */
export function answerSlowQuery(
  connection: ClientConnection,
  container: Container,
  { requestId, segment: name, attributeId }: Message<'get-segment-attribute'>,
): boolean {
  const { store } = connection
  const query = queryOfAttribute(attributeId)
  const segment = query && container.find(name)
  if (query === undefined || segment === undefined) return false
  const hasBorder = query.about === 'border' && isComputed(segment) && formOf(segment) !== Form.compacted
  if (!hasBorder && !isHoldQuery(query)) return false
  const findBorder = async (): Promise<number | undefined> => {
    // A batch that has arrived counts, also if it is not durable yet.
    await new Promise((settle) => container.whenDurable({ settle }))
    return store.topics?.border(segment, container.time.ofWall(query.value))
  }
  const answer = async (): Promise<void> => {
    const found = await (isHoldQuery(query)
      ? answerOfHold({ store, container, segment }, query)
      : findBorder())
    if (connection.refuseIfFailed(container, requestId, name)) return
    connection.answer(container, { kind: 'segment-attribute', requestId, value: found ?? NULL_ATTRIBUTE })
  }
  const refuse = (error: unknown): void => {
    if (connection.refuseIfFailed(container, requestId, name)) return
    if (!(error instanceof LogError)) connection.reply(errorMessage(requestId, name, String(error)))
    else if (error.code === 'damaged') connection.reply(corruptionReply(error, requestId, name))
    else connection.fail(error)
  }
  connection.charge(PENDING_BYTES)
  void answer()
    .catch(refuse)
    .finally(() => connection.charge(-PENDING_BYTES))
  return true
}
