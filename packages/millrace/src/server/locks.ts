/**
 * Access control on the ports of a server: who calls, what they may do, and the tokens that they show to the segment store. Nothing of it is asked while
 * there are no users. Programs in the same process or folder may do everything, since they could read its files as well.
 */
import type { Clock, Connection, Host, Timer } from '../base/host.ts'
import { DelegationTokens } from '../access/delegation-tokens.ts'
import { admitCallers, type AuditEvent, endTokensOfDeleted, guardCalls } from '../access/guarded-calls.ts'
import type { OpenLogins } from '../access/identity.ts'
import type { AuditedRequest } from '../protocol/access/claims.ts'
import type { Admit, ControllerService, Identify } from '../protocol/controller/service.ts'
import type { SegmentServer } from '../segment-store/wire/segment-server.ts'

/** `onChange` is called whenever callers may have got or lost rights, with their names: see `DelegationTokens.endThoseOf`. */
export type OpeningLogins = (onChange: (names: readonly string[]) => void) => Promise<OpenLogins>

/** How long a client may go on after its token has ended. */
const CHECK_MS = 1000

export class Locks {
  readonly tokens: DelegationTokens
  readonly identify: Identify
  readonly admit: Admit
  /**
   * Programs in the same folder need not say who they are. One that does has changed the users, and waits until that is in force.
   */
  readonly identifyNeighbour: Identify
  readonly #clock: Clock
  readonly #logins: OpenLogins
  readonly #onAudit: (event: AuditEvent) => void
  /** Since the last check. A client can truncate a segment a hundred thousand times a second, which would crowd out the lines of others. */
  readonly #recentChanges = new Set<string>()
  #segmentServer: SegmentServer | undefined
  #timer: Timer | undefined

  static async open(options: {
    readonly host: Host
    readonly openLogins: OpeningLogins
    readonly onAudit: (event: AuditEvent) => void
  }): Promise<Locks> {
    let onChange = (_names: readonly string[]): void => undefined
    const logins = await options.openLogins((names) => onChange(names))
    const locks = new Locks(options.host, logins, options.onAudit)
    onChange = (names) => locks.renew(names)
    return locks
  }

  private constructor(host: Host, logins: OpenLogins, onAudit: (event: AuditEvent) => void) {
    this.#clock = host.clock
    this.#logins = logins
    this.#onAudit = onAudit
    this.tokens = new DelegationTokens(host, () => logins.isLocked)
    this.admit = admitCallers({ tokens: this.tokens, onAudit })
    this.identify = (...call) => logins.identify(...call)
    this.identifyNeighbour = async (authorization) => {
      if (authorization !== undefined) await logins.refresh()
      return undefined
    }
  }

  /** The calls as clients of the ports may make them. */
  guard(service: ControllerService): ControllerService {
    return guardCalls({ clock: this.#clock, service, tokens: this.tokens, onAudit: this.#onAudit })
  }

  /** The same calls, but tokens for whatever they delete end. */
  watchDeletions(service: ControllerService): ControllerService {
    return endTokensOfDeleted(service, this.tokens)
  }

  /** Serves a connection to the port of the segment store. */
  take(connection: Connection): void {
    const onAudit = (request: AuditedRequest): void => {
      if (request.outcome !== 'refused') {
        const change = JSON.stringify(request)
        if (this.#recentChanges.has(change)) return
        this.#recentChanges.add(change)
      }
      this.#onAudit({ ...request, from: connection.remote })
    }
    this.#segmentServer?.take(connection, this.tokens, onAudit)
  }

  /** From now on, clients of the segment server whose tokens end have to show others. */
  watch(segmentServer: SegmentServer): void {
    this.#segmentServer = segmentServer
    this.#check()
  }

  /** These callers have to show new tokens, and get them if they still have the rights. */
  renew(names: readonly string[]): void {
    for (const name of names) this.tokens.endThoseOf(name)
    this.#check()
  }

  close(): void {
    this.#timer?.cancel()
    this.#segmentServer = undefined
    this.#logins.close()
  }

  #check(): void {
    this.#timer?.cancel()
    this.#recentChanges.clear()
    if (this.#segmentServer === undefined || !this.tokens.areNeeded) return
    this.#segmentServer.checkTokens()
    this.#timer = this.#clock.setTimer(CHECK_MS, () => this.#check(), { weak: true })
  }
}
