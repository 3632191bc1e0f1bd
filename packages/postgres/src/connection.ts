/** One connection, which runs one transaction at a time. A pooler may give each to another backend. */
import { randomUUID } from 'node:crypto'
import { connect, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import type { ConnectionOptions } from 'node:tls'
import pg from 'pg'
import { passwordFor, transportsFor } from './credentials.ts'
import { codeOf, Failure, hasNoTls } from './errors.ts'
import type { Address, Settings } from './settings.ts'

/** SQL and its parameters. Buffers are the pieces of one binary value, and must not change afterwards. */
export type Statement = readonly [text: string, ...values: (string | readonly Buffer[])[]]
export type Row = readonly (string | null)[]

interface BackendKey {
  readonly processID: number
  readonly secretKey: number
}

const TEXT_RESULTS = Buffer.alloc(2)
/** Execute of the unnamed portal without a row limit, and Sync. */
const EXECUTE = Buffer.from([0x45, 0, 0, 0, 9, 0, 0, 0, 0, 0])
const SYNC = Buffer.from([0x53, 0, 0, 0, 4])
/** A socket takes longer for the pieces of a smaller transaction than a copy of them does. */
const JOINED_BYTES_MAX = 32 * 1024
const CANCEL_REQUEST = 80_877_102
const CANCEL = { attempts: 6, everyMs: 500 }
const KEEPALIVE_MS = 30_000

const ignore = (): void => undefined

export class Connection {
  /** Begins each statement, so that `pg_stat_activity` shows which connection sent it. */
  readonly tag: string = `/* ${randomUUID()} */`
  readonly address: Address
  onClose: () => void = ignore
  readonly #settings: Settings
  #client: pg.Client | undefined
  /** The names of prepared statements, by their SQL. Undefined behind a pooler. */
  #prepared: Map<string, string> | undefined
  #closedBy: Error | undefined
  #reject: ((error: Error) => void) | undefined

  constructor(settings: Settings, address: Address) {
    this.#settings = settings
    this.address = address
  }

  get isClosed(): boolean {
    return this.#closedBy !== undefined
  }

  get bytesRead(): number {
    return this.#socket.bytesRead
  }

  get #key(): BackendKey {
    return this.#client as unknown as BackendKey
  }

  get #socket(): Socket {
    return this.#client!.connection.stream as Socket
  }

  /** Resolves the host's name again. It has no timeout, but `close` ends it. */
  async open(): Promise<void> {
    const [first = false, second] = await transportsFor(this.#settings, this.address)
    await this.#logIn(first).catch(async (error: unknown) => {
      if (second === undefined || !(hasNoTls(error) || codeOf(error) === '28000')) throw error
      await this.#logIn(second).catch((later: unknown) => {
        // If the server refuses both ways, its reason for the preferred one says more.
        throw hasNoTls(later) || codeOf(later) === codeOf(error) ? error : later
      })
    })
    this.#client!.on('error', (error) => this.close(error))
    // While a caller waits, its timeout keeps the process alive.
    this.#socket.unref()
    // A pooler announces a process id of its own making.
    const [rows] = await this.transact([['SELECT pg_backend_pid()']])
    if (Number(rows![0]![0]) === this.#key.processID) this.#prepared = new Map()
  }

  async #logIn(ssl: ConnectionOptions | false): Promise<void> {
    if (this.#closedBy !== undefined) throw this.#closedBy
    const { user, database, parameters } = this.#settings
    // `pg` uses channel binding where it can, but cannot insist on it.
    const binding = { isOffered: false, isDone: false }
    const insist = (isBound: boolean): void => {
      if (parameters.channel_binding === 'require' && !isBound)
        throw new Failure(
          'denied',
          'the server offers no channel binding. Use TLS and SCRAM, or remove channel_binding=require',
        )
    }
    const client = new pg.Client({
      ...this.address,
      user,
      database,
      ssl,
      password: () => {
        insist(binding.isOffered)
        return passwordFor(this.#settings, this.address)
      },
      options: parameters.options,
      application_name: parameters.application_name ?? 'millrace',
      enableChannelBinding: ssl !== false && parameters.channel_binding !== 'disable',
      sslnegotiation: ssl !== false && parameters.sslnegotiation === 'direct' ? 'direct' : 'postgres',
      keepAlive: true,
      keepAliveInitialDelayMillis: KEEPALIVE_MS,
    })
    this.#client = client.on('error', ignore)
    client.connection.once('authenticationSASL', ({ mechanisms }: { mechanisms: string[] }) => {
      binding.isOffered = ssl !== false && mechanisms.includes('SCRAM-SHA-256-PLUS')
    })
    client.connection.once('authenticationSASLFinal', () => {
      binding.isDone = binding.isOffered
    })
    try {
      await client.connect()
      insist(binding.isDone)
    } catch (error) {
      this.#socket.destroy()
      throw this.#closedBy ?? error
    }
  }

  /**
   * Runs the statements as one transaction in one round trip, and returns the rows of each. PostgreSQL commits at the
   * Sync message, unless a statement has failed.
   */
  transact(statements: readonly Statement[]): Promise<Row[][]> {
    if (this.#closedBy !== undefined) return Promise.reject(this.#closedBy)
    const client = this.#client!
    const results: Row[][] = []
    let rows: Row[] = []
    let isUnconfirmed = false
    // A commit whose wait for the standby is cancelled reports success, with only a warning.
    const onNotice = ({ routine }: { routine?: string | undefined }): void => {
      isUnconfirmed ||= routine === 'SyncRepWaitForLSN'
    }
    client.on('notice', onNotice)
    return new Promise<Row[][]>((resolve, reject) => {
      this.#reject = reject
      client.query({
        submit: (wire: pg.Connection) => this.#send(wire, statements),
        handleDataRow: ({ fields }: { fields: Row }) => rows.push(fields),
        handleCommandComplete: () => {
          results.push(rows)
          rows = []
        },
        handleError: (error: Error) => {
          // The server has skipped the rest of the messages, which may have prepared statements.
          this.#prepared?.clear()
          reject(error)
        },
        handleReadyForQuery: () =>
          isUnconfirmed
            ? reject(
                new Failure(
                  'unavailable',
                  'the synchronous standby has not confirmed the commit. Check the standby',
                ),
              )
            : resolve(results),
      })
    }).finally(() => {
      this.#reject = undefined
      client.off('notice', onNotice)
    })
  }

  #send(wire: pg.Connection, statements: readonly Statement[]): void {
    const pieces: Buffer[] = []
    const flush = (): void => {
      const joined = bytesOf(pieces) <= JOINED_BYTES_MAX ? [Buffer.concat(pieces)] : pieces
      for (const piece of joined) wire.stream.write(piece)
      pieces.length = 0
    }
    wire.stream.cork()
    for (const [text, ...values] of statements) {
      const known = this.#prepared?.get(text)
      const name = known ?? (this.#prepared === undefined ? '' : `s${this.#prepared.size}`)
      if (known === undefined) {
        flush()
        if (name !== '') wire.close({ type: 'S', name }, true)
        wire.parse({ name, text: `${this.tag} ${text}`, types: [] }, true)
        this.#prepared?.set(text, name)
      }
      pieces.push(...bindMessage(name, values), EXECUTE)
    }
    pieces.push(SYNC)
    flush()
    wire.stream.uncork()
  }

  /** A call that is in flight rejects with `reason`. */
  close(reason: Error = new Failure('unavailable', 'the connection was closed. Try again')): void {
    if (this.#closedBy !== undefined) return
    this.#closedBy = reason
    this.#reject?.(reason)
    this.onClose()
    if (this.#client === undefined) return
    if (this.#reject !== undefined && !this.#socket.destroyed) return void this.#cancel()
    this.#client.connection.end()
    this.#socket.destroy()
  }

  /** A backend that waits for a lock or a standby does not notice that its client has left, and would keep its slot. */
  async #cancel(): Promise<void> {
    const { processID, secretKey } = this.#key
    const request = Buffer.alloc(16)
    for (const [index, value] of [request.length, CANCEL_REQUEST, processID, secretKey].entries())
      request.writeInt32BE(value, 4 * index)
    const { host, port } = this.address
    const target = host.startsWith('/')
      ? { path: `${host}/.s.PGSQL.${port}` }
      : { port, host: this.#socket.remoteAddress ?? host }
    this.#client!.connection.once('readyForQuery', () => this.#socket.destroy())
    // A pooler forwards the request only while the client is connected, and once the transaction has left its queue.
    for (let left = CANCEL.attempts; left > 0 && !this.#socket.destroyed; left--) {
      const signal = AbortSignal.timeout(CANCEL.attempts * CANCEL.everyMs)
      connect({ ...target, signal })
        .on('error', ignore)
        .unref()
        .write(request)
      await sleep(CANCEL.everyMs, undefined, { ref: false })
    }
    this.#socket.destroy()
  }
}

/** `pg` would copy each value three times. See Bind in https://www.postgresql.org/docs/current/protocol-message-formats.html. */
function bindMessage(statement: string, values: readonly (string | readonly Buffer[])[]): Buffer[] {
  const head = Buffer.allocUnsafe(11 + statement.length + 2 * values.length)
  // The length is filled in below, and the portal has no name.
  let at = head.writeInt16BE(values.length, head.write(`B....\0${statement}\0`))
  const pieces: Buffer[] = [head]
  for (const value of values) {
    at = head.writeInt16BE(typeof value === 'string' ? 0 : 1, at)
    const content = typeof value === 'string' ? [Buffer.from(value)] : value
    const length = Buffer.allocUnsafe(4)
    length.writeInt32BE(bytesOf(content))
    pieces.push(length, ...content)
  }
  head.writeInt16BE(values.length, at)
  pieces.push(TEXT_RESULTS)
  head.writeInt32BE(bytesOf(pieces) - 1, 1)
  return pieces
}

function bytesOf(pieces: readonly Buffer[]): number {
  return pieces.reduce((sum, { length }) => sum + length, 0)
}
