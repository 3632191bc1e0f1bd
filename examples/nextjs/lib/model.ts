/** A model that needs no API key. Replace it with that of your provider. */
import { simulateReadableStream } from 'ai'
import { MockLanguageModelV4 } from 'ai/test'

/** Counts to the number in the question, or to 100. The word "think" delays the answer, and "fail" makes it fail. */
export const model = new MockLanguageModelV4({
  async doStream({ prompt }) {
    console.info('Calling the model')
    const question = JSON.stringify(prompt.at(-1)?.content)
    if (question.includes('fail')) throw new Error('The model is overloaded')
    const length = Number(/\d{1,4}/.exec(question) ?? 100)
    const words = [`Answer to message ${prompt.length}:`, ...Array.from({ length }, (_, n) => ` ${n + 1}`)]
    return {
      stream: simulateReadableStream({
        initialDelayInMs: question.includes('think') ? 20_000 : 0,
        chunkDelayInMs: 100,
        chunks: [
          { type: 'text-start', id: 'text' },
          ...words.map((delta) => ({ type: 'text-delta' as const, id: 'text', delta })),
          { type: 'text-end', id: 'text' },
          {
            type: 'finish',
            finishReason: { unified: 'stop', raw: undefined },
            usage: {
              inputTokens: { total: 0, noCache: 0, cacheRead: 0, cacheWrite: 0 },
              outputTokens: { total: length, text: length, reasoning: 0 },
            },
          },
        ],
      }),
    }
  },
})
