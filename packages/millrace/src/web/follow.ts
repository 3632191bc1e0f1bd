/** Reads server-sent events (HTML standard, section 9.2). `EventSource` can neither change its token nor apply backpressure. */
import { MillraceError } from '../client/millrace-error.ts'
import { type Attempt, errorOf, type Transport } from './transport.ts'

/** An event as the server sends it. */
export interface Received {
  readonly value?: unknown
  readonly base64?: string
  readonly key?: string
  readonly headers?: Readonly<Record<string, string>>
  readonly time?: string
  readonly raw?: {
    readonly key?: string
    readonly headers?: readonly { readonly name: string; readonly value: string | null }[]
  }
  readonly deleted?: boolean
  readonly compacted?: boolean
  readonly error?: object
  readonly stream?: string
  readonly position?: string
}

interface Message {
  id?: string
  event?: string
  data?: string
}

/** Yields each event once, across any number of connections. */
export function follow(
  transport: Transport,
  { stream, query, signal }: { stream: string; query: URLSearchParams; signal: AbortSignal | undefined },
): AsyncIterable<Received> {
  let resume = {}
  return transport.retrying(stream, signal, async function* (attempt) {
    const headers = { accept: 'text/event-stream', ...resume }
    const response = await attempt.fetch(`/api/streams/${stream}/events?${query}`, { headers })
    if (response.headers.get('content-type')?.startsWith(headers.accept) !== true)
      throw new MillraceError(
        'unsupported',
        `${response.url} sent no events. Is it the URL of a Millrace server?`,
        { stream },
      )
    // With many segments, only some events have a position. A new connection would repeat those after the last one.
    const held: Received[] = []
    for await (const { id, event, data } of messagesOf(response, attempt)) {
      if (event === 'error') throw errorOf(stream, data ?? '')
      if (event === 'end') return yield* held
      if (data !== undefined) held.push(JSON.parse(data) as Received)
      // The first message proves nothing: a server that then fails every time must get ever longer pauses.
      if (data !== undefined || id === undefined) attempt.succeeded()
      if (id === undefined) continue
      resume = { 'last-event-id': id }
      yield* held.splice(0)
    }
    throw new MillraceError('unavailable', 'The server closed the connection', { stream })
  })
}

/** A heartbeat is an empty message. An incomplete message at the end is dropped. */
async function* messagesOf(response: Response, attempt: Attempt): AsyncGenerator<Message, void> {
  const reader = response.body!.getReader()
  const decoder = new TextDecoder()
  let message: Message = {}
  for (let rest = ''; ; ) {
    const { done, value } = await attempt.receive(reader.read())
    if (done) return
    // Splits only the new text, because a line can have megabytes.
    const lines = decoder.decode(value as Uint8Array, { stream: true }).split('\n')
    lines[0] = rest + lines[0]
    rest = lines.pop()!
    for (const line of lines) {
      const [prefix, field] = /^(id|event|data): /.exec(line) ?? []
      if (prefix !== undefined) message[field as keyof Message] = line.slice(prefix.length)
      if (line !== '') continue
      yield message
      message = {}
    }
  }
}
