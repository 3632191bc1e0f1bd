import { createUIMessageStreamResponse, type UIMessageChunk } from 'ai'
import type { Stream } from 'millrace'
import { after, type NextRequest } from 'next/server'
import { z } from 'zod'
import { readAnswer, writeAnswer } from '../../../lib/answers'
import { type Entry, openChat, readTurns, timeLimit, type Turn } from '../../../lib/chats'

const Id = z.string().min(1).max(64)
const Text = z.object({ type: z.literal('text'), text: z.string().max(100_000) })
const Ask = z.object({
  chat: Id,
  question: z.object({ id: Id, role: z.literal('user'), parts: z.tuple([Text]) }),
})
const Resume = z.object({ chat: Id, question: Id })

export async function POST(request: NextRequest) {
  const { data } = Ask.safeParse(await request.json().catch(() => null))
  if (!data) return new Response('Expected a chat and a question', { status: 400 })

  const chat = await openChat(data.chat, { create: true })
  const id = crypto.randomUUID()
  await chat.write({ turn: id, question: data.question }, timeLimit())
  const turns = await readTurns(chat)
  const nth = turns.findIndex((turn) => turn.question.id === data.question.id)
  // If a browser or a proxy repeats the request, only the first one calls the model.
  if (turns[nth].id === id) after(writeAnswer(chat, id, turns.slice(0, nth + 1)))
  return respond(chat, turns[nth], request.signal)
}

export async function GET(request: NextRequest) {
  const { data } = Resume.safeParse(Object.fromEntries(request.nextUrl.searchParams))
  if (!data) return new Response('Expected the ids of a chat and a question', { status: 400 })

  const chat = await openChat(data.chat)
  const turn = (await readTurns(chat)).find(({ question }) => question.id === data.question)
  return respond(chat, turn, request.signal)
}

function respond(chat: Stream<Entry>, turn: Turn | undefined, signal: AbortSignal): Response {
  // It reads ahead of a slow browser, which must not look like a silent writer. A failure breaks the connection, so the page retries.
  const stream = new ReadableStream<UIMessageChunk>({
    async start(output) {
      if (turn) for await (const chunk of readAnswer(chat, turn, signal)) output.enqueue(chunk)
      else output.enqueue({ type: 'error', errorText: 'The question did not arrive. Ask again.' })
      output.close()
    },
  })
  return createUIMessageStreamResponse({ stream })
}
