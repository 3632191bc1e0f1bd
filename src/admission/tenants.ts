/**
 * Enforces the rules of tenants in one process, for all protocols. Bytes are charged where they reach the store: in the wire
 * protocol's requests, and in Kafka's partitions.
 */
import type { Clock } from '../base/host.ts'
import { untilAborted } from '../base/concurrency/waiting.ts'
import {
  groupOfStream,
  isGroupOrMarkStream,
  primarySegmentName,
  scopedName,
  type StreamName,
  SYSTEM_SCOPE,
} from '../protocol/names.ts'
import type {
  Restriction,
  ScopeDemand,
  ScopeRules,
  TenantDemand,
  TenantRules,
} from '../protocol/admin/tenants.ts'
import { OUTAGE_MS_MIN, type OutageCause } from '../protocol/segment/holds.ts'
import type { Backlog } from './flow.ts'
import { MClock, Rate, RESERVED_PER_GUARANTEED, type Write, WriteQueue } from './mclock.ts'

/** A write within its guarantee that takes longer than this to become durable has missed it. */
const GUARANTEE_LAG_MS = 1000
/** Pacing ends so long after the last write to a segment with a guarantee. */
const PACED_MS = 10_000
/** What is known of an idle scope or segment is dropped after this time. */
const IDLE_MS = 10 * 60_000
/** The groups of a scope write their state at this rate without waiting, so that its writers cannot stall its readers. */
const GROUPS_BYTES_PER_SECOND = 256 * 1024
/** A rate limit throttles without a break if its writers are free for less than this. A throttled client may pause that long. */
const THROTTLE_BREAK_MS = 1000

/** Learns that the writers of a scope have been refused or throttled for `lastedMs`, which goes on while `lasts` returns true. */
export type OnOutage = (cause: OutageCause, scope: string, lasts: () => boolean, lastedMs?: number) => void

export type Direction = 'write' | 'read'

export interface Capacity {
  /** `--capacity`. Without it, weights and guarantees have no effect. */
  readonly bytesPerSecond: number
  /** The log takes writes for this long ahead of its fsyncs. It must exceed the log's latency, or the log would idle. */
  readonly windowMs: number
  /** Whether the capacity is a limit while a guarantee is in use. A long window needs that: see `mclock.ts`. */
  readonly isPaced: boolean
}

/** The place of one write in the schedule. */
export interface Turn {
  /** Whether the write must not enter the log yet. */
  readonly isWaiting: boolean
  /** For the flow that has received the write. */
  readonly backlog: Backlog
  /** Call it when the write is durable, has failed or is given up. Further calls do nothing. */
  readonly end: () => void
}

/** Totals since the scope became active in this process. */
export interface TenantStats {
  readonly scope: string
  /** The sum of the times that requests have waited. */
  readonly delayedMs: Readonly<Record<Direction, number>>
  readonly guaranteeMissedMs: number
}

interface Reservation extends Backlog {
  readonly rate: Rate
  usedMs: number
}

class Tenant implements TenantStats {
  readonly scope: string
  readonly queue = new WriteQueue()
  /** Of the events from Kafka's inboxes. Those have passed the rate limit already. */
  readonly deliveries = new WriteQueue()
  /** By segment. */
  readonly reservations = new Map<string, Reservation>()
  /** Of the segments without a guarantee. */
  readonly backlog: Backlog = { hasGuarantee: false, waitingBytes: 0 }
  readonly groupsReservation = withRate(undefined, GROUPS_BYTES_PER_SECOND)
  readonly delayedMs = { write: 0, read: 0 }
  rules: ScopeRules | undefined
  readLimit: Rate | undefined
  /** Since the last call of `demand`. */
  bytes = { write: 0, read: 0 }
  guaranteeMissedMs = 0
  missedUntilMs = 0
  /** The last time in which its writers were throttled without a break. It may end in the future. */
  throttled = { fromMs: 0, untilMs: -Infinity }
  usedMs = 0

  constructor(scope: string) {
    this.scope = scope
  }

  setRules(rules: ScopeRules | undefined): void {
    this.rules = rules
    this.queue.weight = rules?.weight ?? 1
    this.deliveries.weight = this.queue.weight
    this.queue.limit = withRate(this.queue.limit, rules?.writeBytesPerSecond)
    this.readLimit = withRate(this.readLimit, rules?.readBytesPerSecond)
  }

  /** Transactions and large events use the reservation of the segment that they will be merged into. */
  reservationOf(
    stream: string,
    segment: string,
    nowMs: number,
    isDelivery: boolean,
  ): Reservation | undefined {
    const bytesPerSecond = this.rules?.guarantees.get(stream)
    if (bytesPerSecond === undefined) return undefined
    const name = isDelivery ? `${segment} deliveries` : primarySegmentName(segment)
    const reservation = this.reservations.get(name) ?? {
      rate: new Rate(),
      usedMs: 0,
      hasGuarantee: true,
      waitingBytes: 0,
    }
    // Guarantees may add up to the scope's limit, and reserved writes do not wait for that.
    const isAtLimit = (this.queue.limit?.delayMs(nowMs) ?? 0) > 0
    withRate(reservation.rate, (isAtLimit ? 1 : RESERVED_PER_GUARANTEED) * bytesPerSecond)
    reservation.usedMs = nowMs
    this.reservations.set(name, reservation)
    return reservation
  }
}

export class Tenants {
  /** `--capacity`, in bytes per second. */
  readonly capacity: number | undefined
  onOutage: OnOutage = () => undefined
  readonly #clock: Clock
  readonly #mclock: MClock
  readonly #isPaced: boolean
  readonly #tenants = new Map<string, Tenant>()
  #rules: TenantRules = new Map()
  #hasGuarantees = false
  #demandSinceMs: number
  #sweptMs = 0

  constructor(clock: Clock, capacity?: Capacity) {
    this.#clock = clock
    this.capacity = capacity?.bytesPerSecond
    this.#isPaced = capacity?.isPaced === true
    this.#mclock = new MClock(clock, capacity?.bytesPerSecond ?? Infinity, capacity?.windowMs ?? 1)
    this.#demandSinceMs = clock.monotonicMs()
  }

  /** False without rules and without a capacity. Nothing is delayed or refused then, so a hot path need not ask. */
  get isActive(): boolean {
    return this.capacity !== undefined || this.#rules.size > 0
  }

  /** The bytes per second to which all writes together are limited now, for the sake of a guarantee. */
  get writeLimit(): number | undefined {
    return this.#clock.monotonicMs() < this.#mclock.pacedUntilMs ? this.capacity : undefined
  }

  /**
   * The rate beyond which chunks must not be uploaded concurrently. It holds on every node as soon as there is a guarantee,
   * because uploads take seconds, and a guaranteed segment can move here at any time.
   */
  get uploadLimit(): number | undefined {
    return this.#hasGuarantees ? this.capacity : undefined
  }

  /** Whether a write waits for its turn. */
  get hasWaitingWrites(): boolean {
    return [...this.#tenants.values()].some((one) => one.queue.waitingBytes + one.deliveries.waitingBytes > 0)
  }

  /** Replaces all rules. Debts carry over. */
  setRules(rules: TenantRules): void {
    this.#rules = rules
    this.#hasGuarantees = rules.values().some(({ guarantees }) => guarantees.size > 0)
    for (const scope of rules.keys()) {
      const isRefused = (): boolean => this.#rules.get(scope)?.refusals?.data !== undefined
      if (isRefused()) this.onOutage('quota', scope, isRefused)
    }
    for (const tenant of this.#tenants.values()) tenant.setRules(rules.get(tenant.scope))
    this.#mclock.dispatchSoon()
  }

  /** The rates since the previous call. A scope that is at its limit asks for twice as much, so that its share can grow. */
  demand(): TenantDemand {
    const nowMs = this.#clock.monotonicMs()
    const seconds = Math.max(nowMs - this.#demandSinceMs, 1) / 1000
    const demand = new Map<string, ScopeDemand>()
    this.#demandSinceMs = nowMs
    for (const tenant of this.#tenants.values()) {
      const rateOf = (bytes: number, limit: Rate | undefined): number => {
        const isLimited = limit !== undefined && limit.delayMs(nowMs, limit.bytesPerSecond / 4) > 0
        return Math.ceil(isLimited ? 2 * limit.bytesPerSecond : bytes / seconds)
      }
      const writeBytesPerSecond = rateOf(tenant.bytes.write, tenant.queue.limit)
      const readBytesPerSecond = rateOf(tenant.bytes.read, tenant.readLimit)
      tenant.bytes = { write: 0, read: 0 }
      if (writeBytesPerSecond + readBytesPerSecond > 0)
        demand.set(tenant.scope, { writeBytesPerSecond, readBytesPerSecond })
    }
    return demand
  }

  /** Why writes to a scope, or to a segment in it, are refused with `quota-exceeded`. Undefined if they are not. */
  refusalOf(name: string, kind: Restriction = 'data'): string | undefined {
    const user = this.#rules.size === 0 ? undefined : userPartsOf(name)
    const rules = user && this.#rules.get(user.scope)
    return kind === 'data' && rules?.exempt?.includes(user!.stream) ? undefined : rules?.refusals?.[kind]
  }

  limitsReads(scope: string): boolean {
    return this.#rules.get(scope)?.readBytesPerSecond !== undefined
  }

  /** Whether a scope, or that of a segment, has a limit on its write rate. */
  limitsWrites(name: string): boolean {
    const user = this.#rules.size === 0 ? undefined : userPartsOf(name)
    return user !== undefined && this.#rules.get(user.scope)?.writeBytesPerSecond !== undefined
  }

  hasGuarantee(scope: string, stream: string): boolean {
    return this.#rules.get(scope)?.guarantees.has(stream) === true
  }

  /** Writers with different keys should not share a connection. Undefined for a segment that can share any. */
  connectionKeyOf(segment: string): string | undefined {
    const user = this.#scheduled(segment)
    if (user === undefined || isGroupOrMarkStream(user.stream)) return undefined
    const isGuaranteed = this.hasGuarantee(user.scope, user.stream)
    return isGuaranteed ? scopedName(user.scope, user.stream) : user.scope
  }

  /** How long the scope needs to get back within its rate limit, in whole ms. It charges nothing. */
  delayMs(scope: string, direction: Direction): number {
    const tenant = this.#tenants.get(scope)
    const limit = direction === 'write' ? tenant?.queue.limit : tenant?.readLimit
    return (
      limit?.delayMs(this.#clock.monotonicMs(), direction === 'write' ? tenant!.queue.waitingBytes : 0) ?? 0
    )
  }

  /**
   * Charges a write to a segment. If the turn is waiting, `resume` is called later, and must pass the write to the log at once.
   * Undefined for a write that is not scheduled. A delivery is the second write of its bytes, so it uses neither the rate limit nor
   * the reservation of the first.
   */
  enter(segment: string, bytes: number, resume: () => void, isDelivery = false): Turn | undefined {
    const user = this.#scheduled(segment)
    if (user === undefined) return undefined
    const clock = this.#clock
    const sinceMs = clock.monotonicMs()
    const tenant = this.#tenantOf(user.scope, sinceMs)
    const isOfGroup = groupOfStream(user.stream) !== undefined
    const reservation = isOfGroup
      ? undefined
      : tenant.reservationOf(user.stream, segment, sinceMs, isDelivery)
    const isGuaranteed = reservation?.rate.delayMs(sinceMs) === 0
    const backlog = reservation ?? tenant.backlog
    if (reservation !== undefined && this.#isPaced) this.#mclock.pacedUntilMs = sinceMs + PACED_MS
    const write: Write = {
      queue: isDelivery ? tenant.deliveries : tenant.queue,
      reservation: isOfGroup ? tenant.groupsReservation : reservation?.rate,
      bytes,
      resume: () => {
        turn.isWaiting = false
        backlog.waitingBytes -= bytes
        tenant.delayedMs.write += clock.monotonicMs() - sinceMs
        this.#noteThrottling(tenant, clock.monotonicMs() - sinceMs)
        resume()
      },
    }
    let hasEnded = false
    const end = (): void => {
      if (hasEnded) return
      hasEnded = true
      if (turn.isWaiting) backlog.waitingBytes -= bytes
      this.#mclock.leave(write)
      const nowMs = clock.monotonicMs()
      if (!isGuaranteed || nowMs - sinceMs <= GUARANTEE_LAG_MS) return
      tenant.guaranteeMissedMs += nowMs - Math.max(sinceMs + GUARANTEE_LAG_MS, tenant.missedUntilMs)
      tenant.missedUntilMs = nowMs
    }
    if (!isDelivery) tenant.bytes.write += bytes
    const turn = { isWaiting: !this.#mclock.enter(write), backlog, end }
    if (turn.isWaiting) backlog.waitingBytes += bytes
    this.#noteThrottling(tenant)
    return turn
  }

  /** Like `enter`, and resolves when the write may enter the log. Rejects with the signal's reason. */
  async turn(
    segment: string,
    bytes: number,
    signal: AbortSignal,
    isDelivery = false,
  ): Promise<Turn | undefined> {
    let resume = (): void => undefined
    const turn = this.enter(segment, bytes, () => resume(), isDelivery)
    if (turn?.isWaiting !== true) return turn
    try {
      await untilAborted<void>(
        (resolve) => {
          resume = resolve
        },
        [signal],
      )
      return turn
    } catch (error) {
      turn.end()
      throw error
    }
  }

  /** Charges a write that has not waited for a turn. Returns how long its answer must wait. The delay is counted. */
  chargeWrite(segment: string, bytes: number, delayMsMax: number): number {
    if (!this.limitsWrites(segment)) return 0
    const nowMs = this.#clock.monotonicMs()
    const tenant = this.#tenantOf(userPartsOf(segment)!.scope, nowMs)
    const limit = tenant.queue.limit!
    limit.charge(nowMs, bytes)
    tenant.bytes.write += bytes
    const delayMs = Math.min(limit.delayMs(nowMs), delayMsMax)
    tenant.delayedMs.write += delayMs
    this.#noteThrottling(tenant)
    return delayMs
  }

  /** Charges bytes that were read from `scope/stream`, or from a segment of it. */
  chargeRead(name: string, bytes: number): void {
    const tenant = this.#readLimited(name)
    if (tenant === undefined) return
    tenant.bytes.read += bytes
    tenant.readLimit!.charge(this.#clock.monotonicMs(), bytes)
  }

  /**
   * How long a read of `scope/stream`, or of a segment of it, must wait, and how long its reply should be at most.
   * Undefined without a limit. The delay is counted.
   */
  throttleRead(name: string): { readonly delayMs: number; readonly bytesMax: number } | undefined {
    const tenant = this.#readLimited(name)
    if (tenant === undefined) return undefined
    const delayMs = this.delayMs(tenant.scope, 'read')
    tenant.delayedMs.read += delayMs
    return { delayMs, bytesMax: Math.ceil(tenant.readLimit!.bytesPerSecond / 4) }
  }

  /** Counts a delay that a front end has imposed itself, such as Kafka's `throttle_time_ms`. */
  countDelay(scope: string, direction: Direction, ms: number): void {
    const tenant = this.#tenants.get(scope)
    if (tenant !== undefined) tenant.delayedMs[direction] += ms
  }

  stats(): TenantStats[] {
    return [...this.#tenants.values()]
  }

  /** Call after a write was charged or queued. `waitedMs` is how long it has waited for its turn, which a lack of capacity also delays. */
  #noteThrottling(tenant: Tenant, waitedMs = 0): void {
    const delayMs = this.delayMs(tenant.scope, 'write')
    if (delayMs === 0 && waitedMs <= OUTAGE_MS_MIN) return
    const nowMs = this.#clock.monotonicMs()
    const { throttled } = tenant
    if (nowMs - waitedMs >= throttled.untilMs + THROTTLE_BREAK_MS) throttled.fromMs = nowMs - waitedMs
    throttled.untilMs = nowMs + delayMs
    if (throttled.untilMs - throttled.fromMs <= OUTAGE_MS_MIN) return
    const lasts = (): boolean => this.delayMs(tenant.scope, 'write') > 0
    this.onOutage('rate-limit', tenant.scope, lasts, nowMs - throttled.fromMs)
  }

  #scheduled(segment: string): StreamName | undefined {
    const user = this.isActive ? userPartsOf(segment) : undefined
    if (user && groupOfStream(user.stream) !== undefined && !this.limitsWrites(segment)) return undefined
    return user && (this.capacity !== undefined || this.#rules.has(user.scope)) ? user : undefined
  }

  #readLimited(name: string): Tenant | undefined {
    const user = this.#rules.size === 0 ? undefined : userPartsOf(name)
    if (user === undefined || this.#rules.get(user.scope)?.readBytesPerSecond === undefined) return undefined
    return isGroupOrMarkStream(user.stream)
      ? undefined
      : this.#tenantOf(user.scope, this.#clock.monotonicMs())
  }

  #tenantOf(scope: string, nowMs: number): Tenant {
    if (nowMs - this.#sweptMs > IDLE_MS) this.#sweep(nowMs)
    let tenant = this.#tenants.get(scope)
    if (tenant === undefined) {
      tenant = new Tenant(scope)
      this.#tenants.set(scope, tenant)
      tenant.setRules(this.#rules.get(scope))
    }
    tenant.usedMs = nowMs
    return tenant
  }

  #sweep(nowMs: number): void {
    this.#sweptMs = nowMs
    for (const { scope, rules, reservations, usedMs } of this.#tenants.values()) {
      if (rules === undefined && nowMs - usedMs > IDLE_MS) this.#tenants.delete(scope)
      for (const [name, one] of reservations) if (nowMs - one.usedMs > IDLE_MS) reservations.delete(name)
    }
  }
}

/** Keeps the debt of `rate`. */
function withRate(rate: Rate | undefined, bytesPerSecond: number | undefined): Rate | undefined {
  if (bytesPerSecond === undefined) return undefined
  const kept = rate ?? new Rate()
  kept.bytesPerSecond = Math.max(bytesPerSecond, 1)
  return kept
}

/** Undefined for the server's own scope. */
function userPartsOf(name: string): StreamName | undefined {
  const [scope = '', stream = ''] = name.split('/', 2)
  return scope === SYSTEM_SCOPE ? undefined : { scope, stream }
}
