/**
 * The tokens that clients with credentials show to segment stores, one for each stream. The controller gives them out. A store closes the connection, or says that a
 * token has ended, some minutes later: then the client connects again, and asks for new ones.
 */
import type { Clock } from '../../base/host.ts'
import { LruCache } from '../../base/lru.ts'
import { AccessOperation, type StreamInfo } from '../../protocol/controller/messages.ts'
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'
import { segmentsOf } from '../../protocol/access/rights.ts'
import type { AnyMessage, Message } from '../../protocol/wire/commands.ts'

/** A new connection does not begin with a token that is older. Stores take them for ten minutes at least, unless the client has shown something that ends before. */
const YOUNG_MS = 5 * 60_000

/** A store that refuses a token which is as new as this will refuse the next one as well. */
const NEW_MS = 10_000

const KNOWN_MAX = 10_000

/** The code of a refusal because the token has ended. */
export const TOKEN_ENDED = 1

interface Known {
  readonly token: Promise<string>
  readonly askedMs: number
  text: string
  /** A new one has to be asked for. Until it is there, other connections show this one, and hear that it has ended. */
  isOver: boolean
}

export class Tokens {
  readonly #clock: Clock
  readonly #controller: ControllerService
  /** By `scope/stream`, the oldest first. */
  readonly #known = new LruCache<string, Known>(KNOWN_MAX)

  constructor(clock: Clock, controller: ControllerService) {
    this.#clock = clock
    this.#controller = controller
  }

  /** Resolves when there is a token for this segment. Rejects as the controller does. */
  async prepare(segment: string): Promise<void> {
    const stream = streamOf(segment)
    const nowMs = this.#clock.monotonicMs()
    const known = this.#known.peek(stream)
    if (known?.isOver === false && nowMs - known.askedMs < YOUNG_MS) return void (await known.token)
    const asked = { token: this.#ask(stream), askedMs: nowMs, text: known?.text ?? '', isOver: false }
    this.#known.set(stream, asked)
    try {
      asked.text = await asked.token
    } catch (error) {
      asked.isOver = true
      throw error
    }
  }

  /** The token that a request shows. */
  of(request: object): string {
    const [segment = ''] = segmentsOf(request as AnyMessage)
    return this.#known.peek(streamOf(segment))?.text ?? ''
  }

  /** Whether a client whose token was refused should ask again, with a new one. */
  renewAfter({ errorCode }: Message<'auth-token-check-failed'>): boolean {
    const nowMs = this.#clock.monotonicMs()
    let isOld = errorCode === TOKEN_ENDED
    for (const { askedMs, isOver } of this.#known.values()) isOld ||= !isOver && nowMs - askedMs > NEW_MS
    if (isOld) for (const known of this.#known.values()) known.isOver = true
    return isOld
  }

  /** Without a purpose, Millrace gives out a token for all that the client may do, but Pravega only to those who may write. */
  async #ask(name: string): Promise<string> {
    const [scope = '', stream = ''] = name.split('/')
    const ask = async (accessOperation?: StreamInfo['accessOperation']): Promise<string> => {
      const asked = { scope, stream, accessOperation }
      return (await this.#controller.getDelegationToken(asked)).delegationToken
    }
    try {
      return await ask()
    } catch (error) {
      if (!(error instanceof ControllerError) || error.code !== 'permission-denied') throw error
      return ask(AccessOperation.READ)
    }
  }
}

function streamOf(segment: string): string {
  const end = segment.indexOf('/', segment.indexOf('/') + 1)
  return end < 0 ? segment : segment.slice(0, end)
}
