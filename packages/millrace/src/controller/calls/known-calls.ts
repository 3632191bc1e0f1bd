/**
 * Carries out each call once, although it may arrive several times: clients repeat a call if its answer does not come, and what they
 * gave up may arrive minutes later, when other programs have made new changes. All of these get the same answer, as long as there is
 * memory for it; after a restart nothing is known.
 */
import { messageOfText, textOfMessage } from '../../protocol/controller/local-messages.ts'
import { ControllerError, TEMPORARY } from '../../protocol/controller/service.ts'
import { KNOWN_ANSWER_BYTES } from '../limits.ts'
import { RecordCache } from '../records/records.ts'

/** What an answer takes besides its text. */
const ANSWER_BYTES = 200

type Outcome = { readonly answer: object } | Pick<ControllerError, 'code' | 'message'>

export class KnownCalls {
  readonly #running = new Map<string, Promise<object>>()
  /** As texts: objects, and errors with their stacks, take several times as much, and nobody knows how much. */
  readonly #outcomes = new RecordCache<string>(KNOWN_ANSWER_BYTES)

  /** Clients repeat a call after some errors, which are not kept. A call without an id is always carried out. */
  async answer(id: string | undefined, call: () => Promise<object>): Promise<object> {
    if (id === undefined) return call()
    const known = this.#outcomes.get(id)
    if (known !== undefined) return answerOf(messageOfText(known) as Outcome)
    const begun = this.#running.get(id)
    if (begun !== undefined) return begun
    const running = call()
    this.#running.set(id, running)
    try {
      const answer = await running
      this.#keep(id, { answer })
      return answer
    } catch (error) {
      if (error instanceof ControllerError && isFinal(error))
        this.#keep(id, { code: error.code, message: error.message })
      throw error
    } finally {
      this.#running.delete(id)
    }
  }

  #keep(id: string, outcome: Outcome): void {
    const text = textOfMessage(outcome)
    this.#outcomes.set(id, text, ANSWER_BYTES + id.length + text.length)
  }
}

function answerOf(outcome: Outcome): object {
  if ('answer' in outcome) return outcome.answer
  throw new ControllerError(outcome.code, outcome.message)
}

function isFinal({ code }: ControllerError): boolean {
  return code !== 'unavailable' && code !== 'cancelled' && !TEMPORARY.has(code)
}
