/**
 * Access control on the ports of a server: who calls, what they may do, and the tokens that they show to the segment store. Nothing of it is loaded before
 * the logins are wanted. Programs in the same process or folder may do everything, since they could read its files as well.
 */
import type { DelegationTokens } from '../access/delegation-tokens.ts'
import type { AuditEvent } from '../access/guarded-calls.ts'
import type { OpenLogins } from '../access/identity.ts'
import type { Connection, Host, Timer } from '../base/host.ts'
import type { AuditedRequest, TokenCheck } from '../protocol/access/claims.ts'
import { watchDeletions } from '../protocol/access/deletions.ts'
import {
  type Admit,
  callByName,
  ControllerError,
  type ControllerService,
  type Identify,
  serviceOf,
} from '../protocol/controller/service.ts'
import type { SegmentServer } from '../segment-store/wire/segment-server.ts'
import type { Listeners } from './listeners.ts'

export interface LoginSource {
  /** Asked every second; the logins are opened only when it says so. Absent: at the start. */
  readonly isWanted?: (() => boolean) | undefined
  open(options: {
    /** Called whenever callers may have got or lost rights, with their names: see `DelegationTokens.revokeForPrincipal`. */
    readonly onChange: (names: readonly string[]) => void
    /** The server runs already, so whatever is wrong with the users must not end it. */
    readonly isLate: boolean
  }): Promise<OpenLogins>
  /** The logins could not be opened late, so the server refuses everybody for now. Not called again while that lasts. */
  onFailure?(error: Error): void
}

export interface AccessControlOptions {
  readonly host: Host
  readonly logins: LoginSource
  readonly onAudit: (event: AuditEvent) => void
  /** The ports, once they are open. */
  readonly listeners: () => Pick<Listeners, 'disconnectCallers' | 'onRightsChanged'> | undefined
}

/** How long a client may go on after its token has ended, and how soon a first file of users is found. */
const CHECK_MS = 1000

interface Loaded {
  readonly logins: OpenLogins
  readonly tokens: DelegationTokens
  readonly admit: Admit
  guard(service: ControllerService): ControllerService
}

export class AccessControl {
  readonly #options: AccessControlOptions
  readonly #tokens: TokenCheck
  /** Since the last check. A client can truncate a segment a hundred thousand times a second, which would crowd out the lines of others. */
  readonly #recentChanges = new Set<string>()
  #loaded: Loaded | undefined
  #loading: Promise<void> | undefined
  #segmentServer: SegmentServer | undefined
  #timer: Timer | undefined
  /** The logins are wanted: nobody gets in until they are loaded, and decide that. A first file with a wrong line leaves the server open. */
  #isShut = false
  #wasAuthEnabled = false
  #hasFailed = false
  #closed = false

  static async open(options: AccessControlOptions): Promise<AccessControl> {
    const locks = new AccessControl(options)
    if (options.logins.isWanted?.() ?? true) await locks.#load({ isLate: false })
    return locks
  }

  private constructor(options: AccessControlOptions) {
    this.#options = options
    const tokens = (): DelegationTokens | undefined => this.#loaded?.tokens
    const isShut = (): boolean => this.#isShut
    this.#tokens = {
      get areNeeded(): boolean {
        return tokens()?.areNeeded ?? isShut()
      },
      check: (token) => tokens()?.check(token) ?? 'ended',
    }
  }

  readonly identify: Identify = async (...call) => {
    if (this.#loaded === undefined && this.#isShut) {
      await this.#loading?.catch(() => undefined)
      if (this.#loaded === undefined)
        throw new ControllerError('unavailable', 'The server cannot read its users')
    }
    return this.#loaded?.logins.identify(...call)
  }

  readonly admit: Admit = (rpc, caller) => this.#loaded?.admit(rpc, caller)

  /** Programs in the same folder need not say who they are. One that does has changed the users, and waits until that is in force. */
  readonly identifyNeighbour: Identify = async (authorization) => {
    if (authorization === undefined) return undefined
    await this.#loadIfWanted()
    await this.#loaded?.logins.refresh()
    return undefined
  }

  /** The calls as clients of the ports may make them. */
  guard(service: ControllerService): ControllerService {
    let guarded: ControllerService | undefined
    return serviceOf((rpc, request, context) =>
      callByName((guarded ??= this.#loaded?.guard(service)) ?? service, { rpc, request, context }),
    )
  }

  /** The same calls, but tokens end for whatever they delete. */
  watchDeletions(service: ControllerService): ControllerService {
    return watchDeletions(service, (resource) => this.#loaded?.tokens.revokeForResource(resource))
  }

  /** Serves a connection to the port of the segment store. */
  take(connection: Connection): void {
    const onAudit = (request: AuditedRequest): void => {
      if (this.#loaded === undefined) return
      if (request.outcome !== 'refused') {
        const change = JSON.stringify(request)
        if (this.#recentChanges.has(change)) return
        this.#recentChanges.add(change)
      }
      this.#options.onAudit({ ...request, from: connection.remote })
    }
    this.#segmentServer?.take(connection, this.#tokens, onAudit)
  }

  /** From now on, clients of the segment server whose tokens end have to show others. */
  watch(segmentServer: SegmentServer): void {
    this.#wasAuthEnabled = this.#tokens.areNeeded
    this.#segmentServer = segmentServer
    this.#check()
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
    this.#segmentServer = undefined
    this.#loaded?.logins.close()
  }

  async #loadIfWanted(): Promise<void> {
    if (this.#loaded !== undefined) return
    this.#isShut ||= this.#options.logins.isWanted?.() === true
    if (!this.#isShut) return
    try {
      await (this.#loading ??= this.#load({ isLate: true }).finally(() => (this.#loading = undefined)))
    } catch (error) {
      // They may have all the files that the process can open.
      this.#disconnectAll()
      if (!this.#hasFailed) this.#options.logins.onFailure?.(error as Error)
      this.#hasFailed = true
    }
  }

  async #load({ isLate }: { readonly isLate: boolean }): Promise<void> {
    const { host, logins: source, onAudit } = this.#options
    const { DelegationTokens } = await import('../access/delegation-tokens.ts')
    const { admitCallers, guardCalls } = await import('../access/guarded-calls.ts')
    const logins = await source.open({ onChange: (names) => this.#renew(names), isLate })
    if (this.#closed) return logins.close()
    const tokens = new DelegationTokens(host, () => logins.isAuthEnabled)
    this.#loaded = {
      logins,
      tokens,
      admit: admitCallers({ tokens, onAudit }),
      guard: (service) => guardCalls({ clock: host.clock, service, tokens, onAudit }),
    }
  }

  /** These callers have to show new tokens, and get them if they still have the rights. */
  #renew(names: readonly string[]): void {
    for (const name of names) this.#loaded?.tokens.revokeForPrincipal(name)
    // Whoever has connected so far counts for no user, and could keep all the connections that there are.
    if (!this.#wasAuthEnabled && this.#tokens.areNeeded) this.#disconnectAll()
    this.#wasAuthEnabled = this.#tokens.areNeeded
    const changed = new Set(names)
    this.#options.listeners()?.onRightsChanged(changed)
    this.#check(changed)
  }

  #disconnectAll(): void {
    // Until the server has started, all clients wait.
    if (this.#segmentServer === undefined) return
    this.#options.listeners()?.disconnectCallers()
    this.#segmentServer.disconnectOutside()
  }

  #check(changed?: ReadonlySet<string>): void {
    this.#timer?.cancel()
    this.#recentChanges.clear()
    if (this.#segmentServer === undefined) return
    if (this.#tokens.areNeeded) this.#segmentServer.checkTokens(changed)
    void this.#loadIfWanted()
    this.#timer = this.#options.host.clock.setTimer(CHECK_MS, () => this.#check(), { weak: true })
  }
}
