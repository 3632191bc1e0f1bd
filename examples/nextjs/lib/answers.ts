/** One process writes an answer, and any number of processes read it. */
import { convertToModelMessages, streamText, toUIMessageStream, type UIMessageChunk } from 'ai'
import type { Stream } from 'millrace'
import { endsAnswer, type Entry, messagesOf, timeLimit, type Turn } from './chats'
import { model } from './model'

const HEARTBEAT_MS = 3000
const SILENCE_MS = 15_000
const INTERRUPTED: UIMessageChunk = { type: 'error', errorText: 'The answer was interrupted. Ask again.' }

export async function writeAnswer(chat: Stream<Entry>, turn: string, history: Turn[]): Promise<void> {
  const messages = await convertToModelMessages(await messagesOf(history), {
    ignoreIncompleteToolCalls: true,
  })
  const { stream } = streamText({ model, messages, timeout: 600_000 })
  const chunks = toUIMessageStream({ stream, originalMessages: [], generateMessageId: () => turn })

  const writer = chat.writer()
  const heartbeat = setInterval(() => chat.write({ turn }).catch(console.error), HEARTBEAT_MS)
  try {
    await chunks.pipeTo(new WritableStream({ write: (chunk) => writer.push({ turn, chunk }) }))
  } finally {
    clearInterval(heartbeat)
    await writer.close()
  }
}

/** Yields the stored chunks, and then each new one. Ends the answer for all readers if its writer has fallen silent. */
export async function* readAnswer(chat: Stream<Entry>, turn: Turn, disconnected: AbortSignal) {
  const failed = new AbortController()
  const silence = setTimeout(() => {
    chat.write({ turn: turn.id, chunk: INTERRUPTED }, timeLimit()).catch((error) => failed.abort(error))
  }, SILENCE_MS)
  const signal = AbortSignal.any([disconnected, failed.signal])
  try {
    for await (const { value } of chat.read({ from: turn.start, signal })) {
      if (value.turn !== turn.id) continue
      silence.refresh()
      if (value.chunk) yield value.chunk
      if (endsAnswer(value.chunk)) return
    }
  } finally {
    clearTimeout(silence)
  }
}
