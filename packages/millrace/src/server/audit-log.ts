/** Keeps a record of each change, each refused call and each wrong password: in a file, or in a stream of the store itself. */
import { appendFile } from 'node:fs/promises'
import type { Clock, Timer } from '../base/host.ts'
import { useReservedFile } from '../base/node/file-room.ts'
import { pause } from '../base/waiting.ts'
import { dateOf } from '../base/date.ts'
import type { AuditEvent } from '../access/guarded-calls.ts'
import { parentOf } from '../protocol/access/identity.ts'
import type { Server } from './server.ts'

export interface AuditLine {
  readonly time: string
  /** Missing if they have not said it. */
  readonly who?: string
  /** Of somebody whom a company's login knows: its name for them that is only theirs. */
  readonly account?: string
  /** The address. */
  readonly from?: string
  readonly call: string
  readonly resource: string
  readonly outcome: AuditEvent['outcome']
  /** How often the same was refused since the last time that refusals were written. */
  readonly times?: number
}

/** Where the lines go. */
export interface AuditTarget {
  write(lines: readonly AuditLine[]): Promise<void>
  close(): Promise<void>
}

/** While the target takes nothing, further lines are only counted. */
const WAITING_MAX = 10_000
/** What follows the first refusal or failure is merged for so long, or longer if there were many: each line that was written takes `LINE_MS`. Strangers fill no disk by them. */
const MERGE_MS = 1000
const LINE_MS = 200
/** A server stops even if the volume with the log is full. */
const CLOSE_MS_MAX = 2000
/** So many refusals have a line of their own. Then only the first ones of each call do, and the others of a call share one. */
const DIFFERENT_MAX = 200
const FIRST = 5
const OTHERS = 'several others'
/** What a caller claims to be, and asks for, may be long. */
const WHO_LENGTH_MAX = 100
const RESOURCE_LENGTH_MAX = 200
/** Nothing that exists has a longer name. */
const NAME_LENGTH_MAX = 600

interface Merged {
  readonly line: AuditLine
  times: number
}

export class AuditLog {
  readonly #clock: Clock
  readonly #target: AuditTarget
  readonly #onFailure: (error: Error, lost: number) => void
  /** Refusals that are not written yet, by the call. Somebody may try thousands of times. */
  readonly #refusals = new Map<string, Map<string, Merged>>()
  #different = 0
  #waiting: AuditLine[] = []
  #lost = 0
  #writing: Promise<void> | undefined
  #timer: Timer | undefined

  /** `onFailure` hears how many lines were lost. */
  constructor(options: {
    readonly clock: Clock
    readonly target: AuditTarget
    readonly onFailure: (error: Error, lost: number) => void
  }) {
    this.#clock = options.clock
    this.#target = options.target
    this.#onFailure = options.onFailure
  }

  add(event: AuditEvent): void {
    if (event.outcome === 'done' || event.outcome === 'unknown')
      return this.#write(this.#lineOf({ ...event, resource: cut(event.resource, NAME_LENGTH_MAX) }))
    const who = event.who === undefined ? undefined : cut(event.who, WHO_LENGTH_MAX)
    const line = this.#lineOf({ ...event, who, resource: cut(event.resource, RESOURCE_LENGTH_MAX) })
    if (this.#timer !== undefined) return this.#merge(line)
    this.#write(line)
    this.#timer = this.#clock.setTimer(MERGE_MS, () => this.#onTime(), { weak: true })
  }

  async close(): Promise<void> {
    this.#timer?.cancel()
    this.#writeRefusals()
    const written = new AbortController()
    await Promise.race([this.#writing, pause(this.#clock, CLOSE_MS_MAX, written.signal, { weak: true })])
    written.abort()
    await this.#target.close()
  }

  #lineOf({ who, account, from, call, resource, outcome }: AuditEvent): AuditLine {
    return {
      time: dateOf(this.#clock.now()).toISOString(),
      ...(who === undefined ? {} : { who }),
      // The name of a token has that of its owner already.
      ...(account === undefined || account === parentOf(who ?? '') ? {} : { account }),
      ...(from === undefined ? {} : { from: from.host }),
      call,
      resource,
      outcome,
    }
  }

  #merge(line: AuditLine): void {
    const { time, who, account, from, call, resource, outcome } = line
    const ofCall = this.#refusals.get(call) ?? new Map<string, Merged>()
    this.#refusals.set(call, ofCall)
    const hasOwnLine = this.#different < DIFFERENT_MAX || ofCall.size < FIRST
    const key = JSON.stringify([who, account, from, resource, outcome])
    const same = ofCall.get(key) ?? (hasOwnLine ? undefined : ofCall.get(OTHERS))
    if (same !== undefined) return void same.times++
    this.#different++
    if (hasOwnLine) ofCall.set(key, { line, times: 1 })
    else ofCall.set(OTHERS, { line: { time, call, resource: OTHERS, outcome }, times: 1 })
  }

  #onTime(): void {
    const written = this.#writeRefusals()
    const pauseMs = Math.max(MERGE_MS, written * LINE_MS)
    this.#timer =
      written === 0 ? undefined : this.#clock.setTimer(pauseMs, () => this.#onTime(), { weak: true })
  }

  /** Returns how many lines there were. */
  #writeRefusals(): number {
    const refusals = [...this.#refusals.values()].flatMap((ofCall) => [...ofCall.values()])
    this.#refusals.clear()
    this.#different = 0
    for (const { line, times } of refusals) this.#write(times === 1 ? line : { ...line, times })
    return refusals.length
  }

  #write(line: AuditLine): void {
    if (this.#waiting.length >= WAITING_MAX) this.#lost++
    else this.#waiting.push(line)
    this.#writing ??= this.#writeAll().finally(() => {
      this.#writing = undefined
    })
  }

  async #writeAll(): Promise<void> {
    // All lines of one turn are written together.
    await Promise.resolve()
    while (this.#waiting.length > 0) {
      const lines = this.#waiting
      this.#waiting = []
      try {
        await this.#target.write(lines)
        if (this.#lost > 0) this.#onFailure(new Error('It has not taken its lines in time'), this.#lost)
      } catch (error) {
        this.#onFailure(error as Error, lines.length + this.#lost)
      }
      this.#lost = 0
    }
  }
}

function cut(text: string, length: number): string {
  return text.length <= length ? text : `${text.slice(0, length)}…`
}

/** Opens the file for each write, so that it can be moved away at any time. Only its owner can read it. */
export function auditFile(path: string): AuditTarget {
  return {
    async write(lines) {
      const text = lines.map((line) => `${JSON.stringify(line)}\n`).join('')
      for (;;)
        try {
          return await appendFile(path, text, { mode: 0o600 })
        } catch (error) {
          // Connections may have all other files.
          if ((error as NodeJS.ErrnoException).code !== 'EMFILE' || !useReservedFile()) throw error
        }
    },
    close: async () => undefined,
  }
}

/** The stream is created with the first line, which may come while the server is starting. */
export function auditStream(starting: Promise<Server>, name: string): AuditTarget {
  const opening = starting.then(async (server) => {
    // Otherwise a server needs little of the client.
    const { createStore } = await import('../client/store.ts')
    const store = createStore({ host: server.host, controller: server.connectController() })
    return { store, stream: store.stream<AuditLine>(name, { key: ({ who = '' }) => who }) }
  })
  // The failure of the start is reported elsewhere.
  opening.catch(() => undefined)
  return {
    write: async (lines) => (await opening).stream.writeAll(lines),
    close: async () => opening.then(({ store }) => store.close()).catch(() => undefined),
  }
}
