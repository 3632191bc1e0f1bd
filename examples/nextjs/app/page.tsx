import { redirect } from 'next/navigation'
import { messagesOf, openChat, readTurns } from '../lib/chats'
import { Conversation } from './conversation'

export default async function Page({
  searchParams,
}: {
  searchParams: Promise<{ chat?: string | string[] }>
}) {
  const { chat: id } = await searchParams
  if (!id || typeof id !== 'string') redirect(`/?chat=${crypto.randomUUID()}`)

  const turns = await readTurns(await openChat(id))
  const last = turns.at(-1)
  const resume = last !== undefined && last.chunks.at(-1)?.type !== 'finish'
  return <Conversation key={id} id={id} stored={await messagesOf(turns)} resume={resume} />
}
