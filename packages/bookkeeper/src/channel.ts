/** A connection that carries requests and answers in frames with an int32 length, as ZooKeeper and bookies both do. */
import { type Context, Unavailable } from './context.ts'
import type { Address, Connection, DependencyRequest, StartTls, Timer } from './contract.ts'

const CONNECT_MS_MAX = 4000
/** A request fails if its server answers nothing at all for this long. */
const SILENCE_MS_MAX = 4000
/** It also fails after this long behind other requests. */
const REQUEST_MS_MAX = 30_000
/** Timeouts count ticks, so that a pause of this process is not blamed on the server. */
const TICK_MS = 500
const FRAME_BYTES_MAX = 16 << 20

export interface Server {
  readonly dependency: DependencyRequest['dependency']
  /** Such as `The bookie HOST:PORT`. */
  readonly name: string
  readonly address: Address
  readonly startTls?: StartTls
  /** What to check if the server accepts a connection, but does not answer the first request. */
  readonly remedy: string
}

interface Pending {
  readonly operation: string
  readonly bytes: number
  readonly startedMs: number
  readonly tick: number
  readonly resolve: (answer: unknown) => void
  readonly reject: (error: Error) => void
}

/** `refusal` says why the server did not execute the request. It may throw for a malformed frame. */
export type Parse<Answer> = (frame: Buffer) => { id: number; answer: Answer; refusal?: string | undefined }

export class Channel<Answer> {
  /** Why the channel is closed. It never opens again. */
  failure: Error | undefined
  /** The size of the requests that have no answer yet. */
  pendingBytes = 0
  #onClosed: () => void = () => undefined
  readonly closed: Promise<void> = new Promise((resolve) => {
    this.#onClosed = resolve
  })
  readonly #context: Context
  readonly #server: Server
  readonly #connection: Connection
  readonly #parse: Parse<Answer>
  readonly #pending = new Map<number, Pending>()
  readonly #length = Buffer.alloc(4)
  /** What is being received: `#length`, or the frame that follows it. */
  #target: Buffer = this.#length
  #filled = 0
  #timer: Timer | undefined
  #tick = 0
  #answeredTick: number | undefined

  static async open<Answer>(
    context: Context,
    server: Server,
    parse: Parse<Answer>,
  ): Promise<Channel<Answer>> {
    context.throwIfStopped()
    const { clock, network } = context.host
    const startedMs = clock.monotonicMs()
    const late = new AbortController()
    const timer = clock.setTimer(CONNECT_MS_MAX, () =>
      late.abort(new Error(`no answer within ${CONNECT_MS_MAX / 1000} s`)),
    )
    const forget = context.onStop((reason) => late.abort(reason))
    try {
      const options = { signal: late.signal, tls: context.tls, startTls: server.startTls }
      return new Channel(context, server, await network.connect(server.address, options), parse)
    } catch (cause) {
      const { name, code, message } = cause as NodeJS.ErrnoException
      const isAway = late.signal.aborted || (name === 'NetworkError' && code !== 'closed')
      const remedy = isAway ? 'check the address, and that the server is running' : server.remedy
      const error = new Unavailable(`${server.name} is unavailable: ${message}; ${remedy}`, { cause })
      const ms = clock.monotonicMs() - startedMs
      context.report({ dependency: server.dependency, operation: 'connect', ms, error })
      throw error
    } finally {
      timer.cancel()
      forget()
    }
  }

  private constructor(context: Context, server: Server, connection: Connection, parse: Parse<Answer>) {
    this.#context = context
    this.#server = server
    this.#connection = connection
    this.#parse = parse
    connection.start({
      data: (chunk) => this.#receive(chunk),
      closed: (error) => this.fail(error?.message ?? 'it has closed the connection'),
    })
  }

  /** The pieces are the frame without its length, and must never change. Rejects with `Unavailable`. */
  request(id: number, operation: string, pieces: readonly Buffer[]): Promise<Answer> {
    if (this.failure !== undefined) return Promise.reject(this.failure)
    const { clock } = this.#context.host
    const bytes = pieces.reduce((sum, piece) => sum + piece.length, 0)
    this.#connection.write(int32(bytes))
    for (const piece of pieces) if (piece.length > 0) this.#connection.write(piece)
    this.pendingBytes += bytes
    this.#timer ??= clock.setTimer(TICK_MS, () => this.#watch())
    return new Promise<unknown>((resolve, reject) => {
      const startedMs = clock.monotonicMs()
      this.#pending.set(id, { operation, bytes, startedMs, tick: this.#tick, resolve, reject })
    }) as Promise<Answer>
  }

  /** Closes the channel because of its server. Only the oldest pending request is reported, since all have one cause. */
  fail(cause: string): void {
    if (this.failure !== undefined) return
    const remedy = this.#answeredTick === undefined ? `; ${this.#server.remedy}` : ''
    const error = new Unavailable(`${this.#server.name} is unavailable: ${cause}${remedy}`)
    const [oldest] = this.#pending.values()
    if (oldest !== undefined) this.#report(oldest, { error })
    this.close(error)
  }

  close(reason: Error = new Unavailable(`${this.#server.name} was disconnected`)): void {
    if (this.failure !== undefined) return
    this.failure = reason
    this.#timer?.cancel()
    this.#connection.destroy()
    for (const { reject } of this.#pending.values()) reject(reason)
    this.#pending.clear()
    this.#onClosed()
  }

  #watch(): void {
    this.#timer = undefined
    this.#tick++
    const [oldest] = this.#pending.values()
    if (oldest === undefined) return
    if ((this.#tick - Math.max(oldest.tick, this.#answeredTick ?? 0)) * TICK_MS > SILENCE_MS_MAX)
      this.fail(`no answer within ${SILENCE_MS_MAX / 1000} s`)
    else if ((this.#tick - oldest.tick) * TICK_MS > REQUEST_MS_MAX)
      this.fail(`no answer within ${REQUEST_MS_MAX / 1000} s`)
    else this.#timer = this.#context.host.clock.setTimer(TICK_MS, () => this.#watch())
  }

  #receive(chunk: Buffer): void {
    for (let at = 0; at < chunk.length && this.failure === undefined;) {
      const copied = chunk.copy(this.#target, this.#filled, at)
      at += copied
      this.#filled += copied
      if (this.#filled < this.#target.length) return
      const complete = this.#target
      this.#filled = 0
      this.#target = this.#length
      if (complete !== this.#length) {
        this.#answer(complete)
        continue
      }
      const length = complete.readUInt32BE()
      if (length === 0 || length > FRAME_BYTES_MAX) return this.fail('it speaks another protocol')
      this.#target = Buffer.allocUnsafe(length)
    }
  }

  #answer(frame: Buffer): void {
    let parsed: ReturnType<Parse<Answer>>
    try {
      parsed = this.#parse(frame)
    } catch {
      return this.fail('it speaks another protocol')
    }
    const pending = this.#pending.get(parsed.id)
    if (pending === undefined) return
    this.#pending.delete(parsed.id)
    this.pendingBytes -= pending.bytes
    this.#answeredTick = this.#tick
    if (parsed.refusal === undefined) {
      this.#report(pending, { bytes: pending.bytes + frame.length })
      return pending.resolve(parsed.answer)
    }
    const error = new Unavailable(`${this.#server.name} has refused a request: ${parsed.refusal}`)
    this.#report(pending, { error })
    pending.reject(error)
  }

  #report({ operation, startedMs }: Pending, outcome: { bytes: number } | { error: Error }): void {
    const ms = this.#context.host.clock.monotonicMs() - startedMs
    this.#context.report({ dependency: this.#server.dependency, operation, ms, ...outcome })
  }
}

export function int32(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(4)
  bytes.writeInt32BE(value)
  return bytes
}

/** Parses `HOST:PORT` or `[IPV6]:PORT`. */
export function parseAddress(text: string): Address | undefined {
  const [, ipv6, name, digits] = /^(?:\[([\da-f:.]+)\]|([\w.-]+)):(\d+)$/i.exec(text) ?? []
  const [host, port] = [ipv6 ?? name, Number(digits)]
  return host !== undefined && port > 0 && port < 65_536 ? { host, port } : undefined
}
