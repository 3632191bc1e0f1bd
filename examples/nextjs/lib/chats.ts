/** Stores each chat in a stream. A turn is one question with its answer. */
import { createUIMessageStream, readUIMessageStream, type UIMessage, type UIMessageChunk } from 'ai'
import { isMillraceError, nameFor, type Stream, type StreamCut } from 'millrace'
import { getStore } from './store'

export type Turn = { id: string; question: UIMessage; start: StreamCut; chunks: UIMessageChunk[] }

/** An entry with neither a question nor a chunk is a heartbeat. */
export type Entry = { turn: string; question?: UIMessage; chunk?: UIMessageChunk }

export async function openChat(id: string, { create = false } = {}): Promise<Stream<Entry>> {
  const store = await getStore()
  return store.stream<Entry>(`chats/${nameFor(id)}`, { create: create && { expireAfterMs: 30 * 86_400_000 } })
}

/** Without a signal, a call waits for as long as the store is down. */
export function timeLimit(): { signal: AbortSignal } {
  return { signal: AbortSignal.timeout(10_000) }
}

export function endsAnswer(chunk: UIMessageChunk | undefined): boolean {
  return chunk?.type === 'finish' || chunk?.type === 'error' || chunk?.type === 'abort'
}

/** Ignores a repeated question, and the chunks after the end of an answer. */
export async function readTurns(chat: Stream<Entry>): Promise<Turn[]> {
  const turns: Turn[] = []
  try {
    for await (const event of chat.read({ until: 'tail', ...timeLimit() })) {
      const { turn: id, question, chunk } = event.value
      if (question && !turns.some((turn) => turn.question.id === question.id))
        turns.push({ id, question, start: event.position, chunks: [] })
      const chunks = turns.findLast((turn) => turn.id === id)?.chunks
      if (chunk && chunks && !endsAnswer(chunks.at(-1))) chunks.push(chunk)
    }
  } catch (error) {
    if (!isMillraceError(error) || error.code !== 'stream-not-found') throw error
  }
  return turns
}

export async function messagesOf(turns: Turn[]): Promise<UIMessage[]> {
  const messages: UIMessage[] = []
  for (const { question, chunks } of turns) {
    const stream = createUIMessageStream({
      execute: ({ writer }) => chunks.forEach((chunk) => writer.write(chunk)),
    })
    let answer: UIMessage | undefined
    for await (answer of readUIMessageStream({ stream }));
    messages.push(question, ...(answer?.parts.length ? [answer] : []))
  }
  return messages
}
