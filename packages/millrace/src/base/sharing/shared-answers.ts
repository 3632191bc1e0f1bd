import { untilAborted } from '../waiting.ts'

interface Running<T> {
  readonly callers: Set<(answer: Promise<T>) => void>
  readonly unwanted: AbortController
}

/** Those who ask the same question at the same time share the work for it. Nothing is kept for callers that have gone. */
export class SharedAnswers<T> {
  readonly #running = new Map<string, Running<T>>()

  /** The signal that `work` gets is aborted when nobody waits for the answer any more. */
  async ask(
    question: string,
    work: (unwanted: AbortSignal) => Promise<T>,
    signal: AbortSignal | undefined,
  ): Promise<T> {
    const { callers, unwanted } = this.#running.get(question) ?? this.#begin(question, work)
    return untilAborted<T | Promise<T>>(
      (resolve) => {
        callers.add(resolve)
        return () => {
          callers.delete(resolve)
          if (callers.size > 0) return
          this.#running.delete(question)
          unwanted.abort()
        }
      },
      [signal],
    )
  }

  #begin(question: string, work: (unwanted: AbortSignal) => Promise<T>): Running<T> {
    const running: Running<T> = { callers: new Set(), unwanted: new AbortController() }
    this.#running.set(question, running)
    const answer = work(running.unwanted.signal)
    const tell = (): void => {
      if (this.#running.get(question) === running) this.#running.delete(question)
      for (const resolve of running.callers) resolve(answer)
    }
    answer.then(tell, tell)
    return running
  }
}
