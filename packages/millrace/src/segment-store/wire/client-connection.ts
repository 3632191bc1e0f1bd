/** The connection of one client, as the parts that serve its requests use it. */
import type { Container } from '../container/container.ts'
import type { AnyMessage } from '../../protocol/wire/commands.ts'
import type { SegmentStore } from '../segment-store.ts'

export interface ClientConnection {
  readonly store: SegmentStore
  /** Whether the client is in this process, as the controller is. */
  readonly isInside: boolean
  /** Whether it is Pravega's client for Rust, which Python uses, too. */
  readonly isRust: boolean
  /** Whose token the client has shown first; undefined if it needs none. */
  readonly user: string | undefined
  /** Whether replies have to wait. */
  readonly congested: boolean
  /** Sends a reply, or queues it while replies have to wait. Replies keep their order. */
  reply(reply: Buffer | AnyMessage): void
  /** The client waits for the reply, so the timer keeps the process alive until it is sent. */
  replyLater(reply: AnyMessage, delayMs: number): void
  /** Hands a part of a reply to the socket, which calls `release` when it has sent it. */
  sendPiece(piece: Uint8Array, release?: () => void): void
  /** Sends a reply when everything that the container has accepted is durable, and after a pause if there is one. */
  answer(container: Container, message: AnyMessage, pauseMs?: number): void
  /** Why the client may not add to what is always in memory; undefined if it may. */
  memoryShortage(segment: string): string | undefined
  /** If the container has failed, replies so or closes the connection, and returns true. */
  refuseShut(container: Container, requestId: string, segment: string): boolean
  /** Notes who writes to the states of reader groups, or cannot, since others were faster. */
  noteGroupWrite(segment: string, events: readonly Uint8Array[], outcome: { isOvertaken: boolean }): void
  /** Has the segment deleted when the connection is closed. False if it has too many, which would take too long then. */
  noteTransient(name: string): boolean
  /** Calls `flush` of the session after the current batch of appends has become durable. */
  acknowledgeSoon(session: { flush(): void }): void
  /** Tells a writer or a read whether it may go on with the token that it was admitted with. */
  stillAuthorized(token: string): () => boolean
  /** Counts memory that a request takes until it is answered, and a negative number then. */
  charge(bytes: number): void
  /** Counts the memory of so many writers more or fewer. May close this connection or another one. */
  countWriters(change: number): void
  /** Stops or restarts taking requests from the client. */
  regulate(): void
  fail(error: Error): void
  failAfterReply(error: Error): void
}
