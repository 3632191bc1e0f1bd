/** For HTTP and the command line, which name a queue without its stream. */
import type { QueueDefinition, QueueName, QueueSource } from '../admin/queues.ts'
import { storedName } from '../names.ts'
import type { QueueService } from './queues.ts'
import { rejection } from './rejection.ts'
import { ControllerError } from './service.ts'

export function noQueue({ scope, queue }: QueueName): ControllerError {
  return rejection('not-found', `There is no queue ${scope}/${queue}`)
}

export async function existingQueue(
  service: QueueService,
  { scope, queue }: QueueName,
): Promise<QueueDefinition> {
  const [definition] = (await service.listQueues({ scope, queue })).definitions
  if (definition === undefined) throw noQueue({ scope, queue })
  return definition
}

/** Without `stream`, it asks the controller for the queue's only stream. `option` is how the caller can name one. */
export async function queueSource(
  service: QueueService,
  { scope, queue, stream }: QueueName & { readonly stream?: string | undefined },
  option: string,
): Promise<QueueSource> {
  if (stream !== undefined) return { scope, queue, stream: storedName(stream) }
  const { streams } = await existingQueue(service, { scope, queue })
  if (streams.length === 1) return { scope, queue, stream: streams[0]! }
  if (streams.length === 0) throw rejection('not-found', `The queue ${scope}/${queue} reads no stream`)
  throw new ControllerError(
    'invalid-argument',
    `The queue ${scope}/${queue} reads several streams. Choose one with ${option}`,
  )
}
