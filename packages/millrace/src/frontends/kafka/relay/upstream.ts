/** A connection to a leader, on which a relay sends Kafka's requests with its client's credentials. */
import { type Deferred, deferred } from '../../../base/concurrency/deferred.ts'
import { type Connection, NetworkError } from '../../../base/host.ts'
import { decodeResponse, encodeRequest, type RequestHeader } from '../../../protocol/kafka/codec.ts'
import type { Call, Session } from '../apis/call.ts'

export class Upstream {
  readonly node: number
  readonly #session: Session
  readonly #authorization: string | undefined
  readonly #closed = new AbortController()
  /** Responses arrive in the order of the requests. */
  readonly #waiting: Deferred<Buffer>[] = []
  #socket: Connection | undefined
  /** The requests from before the connection was open. */
  #unsent: Buffer[] = []
  #chunks: Buffer[] = []
  #bytes = 0
  #isRetired = false

  constructor(session: Session, node: number) {
    const { scope, caller, broker } = session
    const { authorization, peer, remoteAddress } = caller
    this.node = node
    this.#session = session
    this.#authorization = authorization
    broker.env
      .cluster!.relayTo(node, { scope, authorization, peer, remoteAddress }, this.#closed.signal)
      .then(
        (socket) => this.#start(socket),
        () => this.close(),
      )
  }

  /** After a re-authentication, the leader still has the credentials that are about to expire. */
  get isUsable(): boolean {
    return !this.#closed.signal.aborted && this.#authorization === this.#session.caller.authorization
  }

  /** Sends the request behind all earlier ones, and charges the response. Rejects with `NetworkError` if the outcome is unknown. */
  async request(
    { api: name, version, clientId, charges }: Call,
    request: object,
  ): Promise<Record<string, unknown>> {
    const frame = await this.#exchange({ name, version, clientId, correlationId: 0 }, request)
    charges.addResponse(frame.length)
    return decodeResponse(name, version, frame) as unknown as Record<string, unknown>
  }

  /** Makes a waiting Fetch respond now. See `Session.relayed`. */
  endWait(): void {
    this.#exchange({ name: 'ApiVersions', version: 0, clientId: '', correlationId: 0 }, {}).catch(
      () => undefined,
    )
  }

  closeWhenIdle(): void {
    this.#isRetired = true
    if (this.#waiting.length === 0) this.close()
  }

  close(): void {
    this.#closed.abort(new NetworkError('closed', "The connection to the partition's leader has closed"))
    this.#socket?.destroy()
    this.#unsent = []
    for (const { reject } of this.#waiting.splice(0)) reject(this.#closed.signal.reason)
  }

  async #exchange(header: RequestHeader, request: object): Promise<Buffer> {
    this.#closed.signal.throwIfAborted()
    const pieces = encodeRequest(header, request)
    const response = deferred<Buffer>()
    this.#waiting.push(response)
    for (const piece of pieces)
      if (this.#socket === undefined) this.#unsent.push(piece)
      else this.#socket.write(piece)
    return response.promise
  }

  #start(socket: Connection): void {
    this.#socket = socket
    socket.start({ data: (chunk) => this.#onData(chunk), closed: () => this.close() })
    if (this.#closed.signal.aborted) return socket.destroy()
    for (const piece of this.#unsent.splice(0)) socket.write(piece)
  }

  #onData(chunk: Buffer): void {
    this.#chunks.push(Buffer.from(chunk))
    this.#bytes += chunk.length
    while (this.#bytes >= 4) {
      const length = 4 + Buffer.concat(this.#chunks, 4).readInt32BE()
      if (this.#bytes < length) return
      const all = this.#chunks.length === 1 ? this.#chunks[0]! : Buffer.concat(this.#chunks)
      this.#bytes -= length
      this.#chunks = this.#bytes === 0 ? [] : [all.subarray(length)]
      this.#waiting.shift()?.resolve(all.subarray(4, length))
    }
    if (this.#isRetired) this.closeWhenIdle()
  }
}
