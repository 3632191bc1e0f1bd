/** Answers the command line's calls about topics and Kafka's groups, on the controller's port. */
import { isMillraceError } from '../client/errors.ts'
import type { Caller } from '../frontends/backend.ts'
import { ControllerError, type ControllerService } from '../protocol/controller/service.ts'
import { type CommandCalls, KAFKA_CALL } from '../protocol/kafka/service.ts'

/** The fields of each request. All are text. */
const FIELDS: Readonly<Record<keyof CommandCalls, readonly string[]>> = {
  topicOfStream: ['scope', 'stream'],
  listGroups: ['scope'],
  describeGroup: ['scope', 'group'],
  deleteGroup: ['scope', 'group'],
}

export function withKafkaCalls(
  service: ControllerService,
  callsOf: (caller: Caller) => Promise<CommandCalls>,
): ControllerService {
  return {
    ...service,
    async getControllerServerList(message, context) {
      const response = await service.getControllerServerList(message, context)
      const text = context?.metadata?.[KAFKA_CALL]
      if (text === undefined) return response
      const { name, request } = parseCall(text)
      const { identity, authorization, peer, remoteAddress } = context!
      const calls = await callsOf({ identity, authorization, peer, remoteAddress })
      const result = await calls[name](request).catch((error: unknown) => {
        // With `unavailable`, the command would report that the server is down.
        throw isMillraceError(error) ? new ControllerError('failed-precondition', error.message) : error
      })
      return { ...response, kafka: JSON.stringify({ result }) }
    },
  }
}

function parseCall(text: string): { name: keyof CommandCalls; request: never } {
  try {
    const call = JSON.parse(Buffer.from(text, 'base64url').toString()) as ReturnType<typeof parseCall>
    if (FIELDS[call.name].every((field) => typeof call.request[field] === 'string')) return call
  } catch {
    // It is refused below.
  }
  throw new ControllerError('invalid-argument', `${KAFKA_CALL} is not a call that this server knows`)
}
