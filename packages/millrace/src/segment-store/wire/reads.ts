/**
 * The reads of one connection. A reply is made only when the socket has room for it. All connections share a limit for the memory
 * of replies that are not sent yet. Beyond it, or beyond the share of its user, each connection gets one reply at a time: a short copy that pins
 * no blocks of the cache. So clients that take no replies take little memory, and cannot stop the others.
 */
import type { FairShare } from '../../base/fair-share.ts'
import { encodeSegmentRead, segmentReadBytes, writeSegmentRead } from '../../protocol/wire/bulk.ts'
import type { Message } from '../../protocol/wire/commands.ts'
import type { Container } from '../container/container.ts'
import type { ReadRequest, ReadResult } from '../container/reader.ts'
import type { Segment } from '../state/segment.ts'
import { READ_BYTES_MAX, READ_BYTES_SHORT, READS_FEW, READS_MAX, READS_IN_FLIGHT_MAX } from '../limits.ts'
import { BLOCK_BYTES_MAX, LogError } from '../log/durable-log.ts'
import { damageReply, errorMessage, refusalReply } from './replies.ts'
import type { ClientConnection } from './client-connection.ts'

/** What the reads of all connections share. */
export interface SharedByReads {
  /** Reads that are not answered yet, also those that wait at the end of a segment, by the users who asked. */
  readonly reads: FairShare<string | undefined>
  /** Bytes of replies that clients have not taken yet, by the users who asked. */
  readonly readReplies: FairShare<string | undefined>
}

/**
 * Buffers for short replies, by their size. These are most of what slow clients and readers at the tail get. As garbage, thousands of them would take
 * more memory than the rest of the server. None is more than four times as large as its reply.
 */
const SPARE_FRAMES = [1 / 16, 1 / 4, 1].map((share) => ({
  bytes: (READ_BYTES_SHORT + 1024) * share,
  buffers: [] as Buffer[],
}))
const SPARE_FRAMES_MAX = 64

export class Reads {
  readonly #connection: ClientConnection
  readonly #shared: SharedByReads
  readonly #pending = new Set<PendingRead>()
  #waitingForRoom: (() => void)[] = []
  /** Reads that did not begin at the end of their segment. */
  #underWay = 0
  /** Bytes that were granted to reads whose replies are not in the socket yet. */
  #grantedBytes = 0
  /** Bytes of replies that the socket has not sent yet. */
  #unsentBytes = 0

  constructor(connection: ClientConnection, shared: SharedByReads) {
    this.#connection = connection
    this.#shared = shared
  }

  /** Whether so many reads are under way that no further requests should be taken. */
  get areMany(): boolean {
    return this.#underWay > 0 && this.#underWay >= Math.min(READS_IN_FLIGHT_MAX, this.#readsMax)
  }

  get #readsMax(): number {
    return this.#mayTakeMore(this.#shared.reads) ? READS_MAX : READS_FEW
  }

  read(message: Message<'read-segment'>): void {
    const connection = this.#connection
    const { segment: name, offset, requestId, suggestedLength } = message
    const container = connection.store.containerOf(name)
    const segment = container.find(name)
    if (segment === undefined) {
      if (connection.refuseShut(container, requestId, name)) return
      const refused = { code: 'no-such-segment', segment: name } as const
      return connection.answer(container, refusalReply(refused, requestId, offset))
    }
    if (suggestedLength < 0 || offset < 0)
      return connection.reply(
        errorMessage(requestId, name, `A read of ${suggestedLength} bytes at ${offset}`),
      )
    const isAtTail = offset >= segment.durableLength && !segment.sealed && !segment.deleted
    if (isAtTail && this.#pending.size >= this.#readsMax) {
      const data = Buffer.alloc(0)
      return connection.reply({
        kind: 'segment-read',
        segment: name,
        offset,
        atTail: true,
        endOfSegment: false,
        data,
        requestId,
      })
    }
    const stillAuthorized = connection.stillAuthorized(message.delegationToken)
    const { user } = connection
    const read = new PendingRead(this, {
      segment,
      offset,
      requestId,
      suggested: suggestedLength,
      user,
      stillAuthorized,
    })
    void this.#answer(container, read, isAtTail)
  }

  /** Waits without the message, whose token may have 64 KiB. */
  async #answer(container: Container, read: PendingRead, isAtTail: boolean): Promise<void> {
    const connection = this.#connection
    const { segment, offset, requestId } = read
    if (!isAtTail) this.#underWay++
    this.#pending.add(read)
    this.#shared.reads.take(read.user, 1)
    try {
      const answer = await container.read(read)
      if (!('refused' in answer)) this.#reply(read, answer)
      else if (container.failure === undefined)
        connection.answer(container, refusalReply(answer.refused, requestId, offset))
      else if (answer.refused.code === 'truncated')
        connection.reply(refusalReply(answer.refused, requestId, offset))
      else connection.refuseShut(container, requestId, segment.name)
    } catch (error) {
      if (!(error instanceof LogError)) {
        // An error in the program. The client would only ask again if it heard nothing of it.
        connection.reply(errorMessage(requestId, segment.name, `The read failed: ${String(error)}`))
        connection.failAfterReply(error as Error)
      } else if (error === container.failure) connection.refuseShut(container, requestId, segment.name)
      else if (error.code === 'damaged') connection.reply(damageReply(error, requestId, segment.name))
      else connection.fail(error)
    }
    this.#pending.delete(read)
    this.#shared.reads.take(read.user, -1)
    if (!isAtTail && this.#underWay-- >= READS_FEW) connection.regulate()
    this.#release(read)
  }

  /** Whether a read has to show another token. */
  get needToken(): boolean {
    for (const read of this.#pending) if (!read.stillAuthorized()) return true
    return false
  }

  /** The socket has room again. */
  resume(): void {
    for (const resume of this.#waitingForRoom.splice(0)) resume()
  }

  /** The connection is closed. */
  cancel(): void {
    for (const read of this.#pending) read.cancel()
    this.resume()
  }

  /** Returns how many bytes a read may reply with now; 0 while earlier replies wait for the socket. */
  grant(read: PendingRead): number {
    const { congested } = this.#connection
    const isCrowded = this.areCrowded
    if (isCrowded && this.#unsentBytes > 0) return 0
    const bytesMax = isCrowded ? READ_BYTES_SHORT : READ_BYTES_MAX
    const bytes = Math.max(Math.min(read.suggested, bytesMax), 1)
    // Until it is answered, a read of a single byte takes a whole block of memory, and the disk as long as for one.
    const held = Math.max(bytes, BLOCK_BYTES_MAX)
    if (congested || (this.#grantedBytes > 0 && this.#grantedBytes + held > bytesMax)) return 0
    read.granted = held
    this.#grantedBytes += held
    this.#count(read, held)
    return bytes
  }

  capacityGrown(): Promise<void> {
    return new Promise((resolve) => {
      this.#waitingForRoom.push(resolve)
    })
  }

  #release(read: PendingRead): void {
    this.#grantedBytes -= read.granted
    this.#count(read, -read.granted)
    this.#resumeNext()
  }

  #resumeNext(): void {
    if (!this.#connection.congested) this.#waitingForRoom.shift()?.()
  }

  /**
   * Whether replies have to be short, since too much memory is in those that clients do not take. Whoever holds most of it is first, so that nobody
   * slows down the reads of others by taking no replies, on however many connections.
   */
  get areCrowded(): boolean {
    return !this.#mayTakeMore(this.#shared.readReplies)
  }

  #mayTakeMore(shares: FairShare<string | undefined>): boolean {
    const { user } = this.#connection
    return user === undefined ? shares.taken < shares.total : shares.mayTakeMore(user)
  }

  #count({ user }: PendingRead, bytes: number): void {
    this.#connection.store.replies.bytes += bytes
    this.#shared.readReplies.take(user, bytes)
  }

  #countReply(read: PendingRead, bytes: number): void {
    this.#unsentBytes += bytes
    this.#count(read, bytes)
    if (bytes < 0) this.#resumeNext()
  }

  #reply(read: PendingRead, result: ReadResult): void {
    const { slices, atTail, endOfSegment, length, release } = result
    const { segment, offset, requestId } = read
    const head = { segment: segment.name, offset, atTail, endOfSegment, requestId }
    const connection = this.#connection
    connection.store.loads.traffic.read(segment, offset, length)
    this.#countReply(read, length)
    // A few bytes on loan would keep whole blocks of the cache in memory.
    if (length <= READ_BYTES_SHORT) {
      const size = segmentReadBytes(head, length)
      const spare = SPARE_FRAMES.find(({ bytes }) => size <= bytes && size >= bytes / 4)
      const buffer =
        spare === undefined
          ? Buffer.allocUnsafe(size)
          : (spare.buffers.pop() ?? Buffer.allocUnsafeSlow(spare.bytes))
      writeSegmentRead(buffer, head, slices)
      release()
      return connection.sendPiece(buffer.subarray(0, size), () => {
        this.#countReply(read, -length)
        if (spare !== undefined && spare.buffers.length < SPARE_FRAMES_MAX) spare.buffers.push(buffer)
      })
    }
    const pieces = encodeSegmentRead(head, slices)
    const last = pieces.length - 1
    const sent = (): void => {
      release()
      this.#countReply(read, -length)
    }
    // The pieces between the first and the last one are blocks of the cache, pinned until the last piece is sent.
    for (const [index, piece] of pieces.entries())
      connection.sendPiece(piece, index === 0 ? undefined : index === last ? sent : onLoan)
  }
}

class PendingRead implements ReadRequest {
  readonly segment: Segment
  readonly offset: number
  readonly requestId: string
  /** See `ClientConnection`. */
  readonly stillAuthorized: () => boolean
  wake: (() => void) | undefined
  /** Bytes that this read may reply with. */
  granted = 0
  #cancelled = false
  readonly suggested: number
  /** Whose memory the reply takes. */
  readonly user: string | undefined
  readonly #reads: Reads

  constructor(
    reads: Reads,
    options: {
      segment: Segment
      offset: number
      requestId: string
      suggested: number
      user: string | undefined
      stillAuthorized: () => boolean
    },
  ) {
    this.#reads = reads
    this.segment = options.segment
    this.offset = options.offset
    this.requestId = options.requestId
    this.suggested = options.suggested
    this.user = options.user
    this.stillAuthorized = options.stillAuthorized
  }

  capacity(): number {
    return this.#reads.grant(this)
  }

  capacityGrown(): Promise<void> {
    return this.#reads.capacityGrown()
  }

  isCancelled(): boolean {
    return this.#cancelled
  }

  cancel(): void {
    this.#cancelled = true
    this.wake?.()
  }
}

function onLoan(): void {
  // `write` needs a callback to know that the piece may change after it was sent.
}
