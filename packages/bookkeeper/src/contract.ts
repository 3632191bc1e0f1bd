/**
 * The types of `millrace` that this package uses and implements. Its segment-store/shared-log/backend.ts and base/host.ts
 * document them. index.test.ts checks that both sides agree.
 */
export const FILES_PER_MEMBER: number = 2 ** 28

export interface Position {
  readonly file: number
  readonly record: number
}

export interface Journals {
  readonly pace: Readonly<
    Record<'recordBytes' | 'inFlightMax' | 'eagerBytes' | 'intervalMs' | 'recordCost', number>
  >
  readonly open: (member: number) => JournalWriter
  readonly fence: (member: number) => Promise<Position>
  readonly read: (from: Position, until?: number) => AsyncIterable<Buffer>
  readonly list: () => Promise<readonly number[]>
  readonly remove: (file: number) => Promise<void>
}

export interface JournalWriter {
  readonly append: (record: Buffer, options: { readonly isLast: boolean }) => Promise<Position>
  readonly close: () => void
}

export interface Membership<Roster> {
  readonly read: () => Promise<Roster | undefined>
  readonly propose: (next: Roster) => Promise<boolean>
  readonly lastIntact: () => Promise<{ roster: Roster | undefined; version: number }>
  readonly replace: (next: Roster) => Promise<boolean>
  readonly isAlive: (member: number) => Promise<boolean>
}

export interface ClusterBackend<Roster> {
  readonly journals: Journals
  readonly membership: Membership<Roster>
  readonly close: () => Promise<void>
}

export interface DependencyRequest {
  readonly dependency: 'bookies' | 'zookeeper'
  readonly operation: string
  readonly ms: number
  readonly bytes?: number
  readonly error?: Error
}

export type LogErrorCode = 'damaged' | 'unknown-version' | 'not-found' | 'io' | 'fenced'

export interface BookKeeperOptions {
  readonly host: Host
  readonly url: string
  readonly clusterId: string
  readonly quorum: { readonly write: number; readonly ack: number }
  readonly tls: Tls | undefined
  readonly closing: AbortSignal
  readonly onRequest: (request: DependencyRequest) => void
  readonly LogError: new (
    code: LogErrorCode,
    message: string,
    options?: { path?: string; remedy?: string },
  ) => Error
}

export interface Tls {
  readonly ca?: string
  readonly cert?: string
  readonly key?: string
}

export interface Address {
  readonly host: string
  readonly port: number
}

export interface Timer {
  readonly cancel: () => void
}

export interface StartTls {
  readonly request: Uint8Array
  readonly isAccepted: (received: Buffer) => boolean
}

export interface Connection {
  readonly start: (handler: { data(chunk: Buffer): void; closed(error: Error | undefined): void }) => void
  readonly write: (data: Uint8Array) => boolean
  readonly destroy: () => void
}

export interface Host {
  readonly clock: {
    readonly now: () => number
    readonly monotonicMs: () => number
    readonly setTimer: (delayMs: number, callback: () => void) => Timer
  }
  readonly network: {
    readonly connect: (
      address: Address,
      options: { signal: AbortSignal; tls: Tls | undefined; startTls: StartTls | undefined },
    ) => Promise<Connection>
  }
  readonly random: {
    readonly integer: (bound: number) => number
    readonly bytes: (length: number) => Buffer
  }
}
