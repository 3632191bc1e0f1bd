/**
 * Carries out each call once, although it may arrive several times: clients repeat a call if its answer does not come, and what they
 * gave up may arrive minutes later, when other programs have made new changes. All of these get the same answer, as long as there is
 * memory for it; after a restart nothing is known.
 */
import { messageOfText, textOfMessage } from '../../protocol/controller/local-messages.ts'
import { ControllerError, RETRYABLE_CODES } from '../../protocol/controller/service.ts'
import { RESPONSE_CACHE_BYTES } from '../limits.ts'

/** What an answer takes besides its text. */
const ANSWER_BYTES = 200

type Outcome = { readonly answer: object } | Pick<ControllerError, 'code' | 'message'>

/** The outcomes of one account's calls, the oldest first. */
interface Outcomes {
  /** As texts: objects, and errors with their stacks, take several times as much, and nobody knows how much. */
  readonly texts: Map<string, string>
  bytes: number
}

export class ResponseCache {
  readonly #running = new Map<string, Promise<object>>()
  readonly #byAccount = new Map<string | undefined, Outcomes>()
  #bytes = 0

  /** Clients repeat a call after some errors, which are not kept. A call without an id is always carried out. */
  async answer(id: string | undefined, call: () => Promise<object>, account?: string): Promise<object> {
    if (id === undefined) return call()
    const known = this.#byAccount.get(account)?.texts.get(id)
    if (known !== undefined) return answerOf(messageOfText(known) as Outcome)
    // Nobody gets the answer to another user's call.
    const key = `${account} ${id}`
    const begun = this.#running.get(key)
    if (begun !== undefined) return begun
    const running = call()
    this.#running.set(key, running)
    try {
      const answer = await running
      this.#keep(account, id, { answer })
      return answer
    } catch (error) {
      if (error instanceof ControllerError && isFinal(error))
        this.#keep(account, id, { code: error.code, message: error.message })
      throw error
    } finally {
      this.#running.delete(key)
    }
  }

  #keep(account: string | undefined, id: string, outcome: Outcome): void {
    const text = textOfMessage(outcome)
    const bytes = bytesOf(id, text)
    if (bytes > RESPONSE_CACHE_BYTES / 2) return
    const own = this.#byAccount.get(account) ?? { texts: new Map<string, string>(), bytes: 0 }
    this.#byAccount.set(account, own)
    own.texts.set(id, text)
    own.bytes += bytes
    this.#bytes += bytes
    while (this.#bytes > RESPONSE_CACHE_BYTES) this.#forgetOne()
  }

  /** Of the account that has the most, so that nobody can make the controller carry out the late calls of others again. */
  #forgetOne(): void {
    const [account, most] = [...this.#byAccount].reduce((one, other) =>
      other[1].bytes > one[1].bytes ? other : one,
    )
    const [id, text] = most.texts.entries().next().value!
    most.texts.delete(id)
    most.bytes -= bytesOf(id, text)
    this.#bytes -= bytesOf(id, text)
    if (most.texts.size === 0) this.#byAccount.delete(account)
  }
}

function bytesOf(id: string, text: string): number {
  return ANSWER_BYTES + id.length + text.length
}

function answerOf(outcome: Outcome): object {
  if ('answer' in outcome) return outcome.answer
  throw new ControllerError(outcome.code, outcome.message)
}

function isFinal({ code }: ControllerError): boolean {
  return code !== 'unavailable' && code !== 'cancelled' && !RETRYABLE_CODES.has(code)
}
