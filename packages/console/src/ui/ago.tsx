import { useEffect, useState } from 'react'
import { duration } from './format.ts'

/** `5 min ago`. It has its own timer, because a poll that brings the same data renders nothing. */
export function Ago({ when }: { when: number | string }) {
  const [, setTicks] = useState(0)
  useEffect(() => {
    const timer = setInterval(() => setTicks((ticks) => ticks + 1), 1000)
    return () => clearInterval(timer)
  }, [])
  const ms = Date.now() - new Date(when).getTime()
  return ms < 1000 ? 'just now' : `${duration(ms)} ago`
}
