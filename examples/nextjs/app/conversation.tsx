'use client'

import { Chat, useChat } from '@ai-sdk/react'
import { APICallError, DefaultChatTransport, type UIMessage } from 'ai'
import { useEffect, useState } from 'react'

function createChat(id: string, messages: UIMessage[]): Chat<UIMessage> {
  const question = () => chat.messages.findLast(({ role }) => role === 'user')!
  const transport = new DefaultChatTransport({
    prepareSendMessagesRequest: () => ({ body: { chat: id, question: question() } }),
    prepareReconnectToStreamRequest: () => ({
      api: `/api/chat?${new URLSearchParams({ chat: id, question: question().id })}`,
    }),
  })
  const chat: Chat<UIMessage> = new Chat({ id, messages, transport })
  return chat
}

export function Conversation({ id, stored, resume }: { id: string; stored: UIMessage[]; resume: boolean }) {
  const [chat] = useState(() => createChat(id, stored))
  const { messages, sendMessage, status, error } = useChat({ chat, resume })

  // fetch() reports a broken connection as a TypeError.
  const isOffline = error instanceof TypeError || (APICallError.isInstance(error) && error.isRetryable)
  useEffect(() => {
    if (!isOffline) return
    let isCurrent = true
    async function reconnect() {
      if (isCurrent) await chat.resumeStream()
      if (isCurrent) setTimeout(reconnect, 1000)
    }
    setTimeout(reconnect, 1000)
    return () => {
      isCurrent = false
    }
  }, [chat, isOffline])

  return (
    <main>
      {messages.map(({ id, role, parts }) => (
        <article key={id} style={{ fontWeight: role === 'user' ? 'bold' : 'normal', margin: '1rem 0' }}>
          {parts.map((part) => (part.type === 'text' ? part.text : '')).join('')}
        </article>
      ))}
      <p role="status">{isOffline ? 'Reconnecting…' : error?.message}</p>
      <form action={(form) => void sendMessage({ text: String(form.get('text')) })}>
        <input name="text" aria-label="Question" placeholder="Count to 100" required />
        <button disabled={isOffline || status === 'submitted' || status === 'streaming'}>Ask</button>
      </form>
    </main>
  )
}
