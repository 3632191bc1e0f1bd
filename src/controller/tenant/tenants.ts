/**
 * Decides what each tenant may do, and publishes that as `TenantRules` for the processes to enforce.
 *
 * A tenant is a scope whose record has settings. It gets them with its first quota, weight or guarantee. Other scopes are
 * neither counted nor measured, so a store without tenants does no work here. A tenant with a quota outlives its scope.
 */
import type { Clock } from '../../base/host.ts'
import { CoalescedRuns } from '../../base/concurrency/queues.ts'
import type { Tasks } from '../../base/concurrency/tasks.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import type { StreamName } from '../../protocol/names.ts'
import type {
  ScopeRules,
  ScopeSettings,
  ScopeUpdate,
  ScopeUsage,
  SoftLimit,
  StoredBytes,
  StoredKind,
  TenantRules,
} from '../../protocol/admin/tenants.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { type Counts, countsOf, Ledger, type StreamRecords } from './ledger.ts'
import {
  allowanceOf,
  hasGraceEnded,
  NO_SETTINGS,
  observed,
  refusalOf,
  refusalsOf,
  limitedBytesOf,
  bytesBesideWindows,
  SOFT_LIMITS,
  takesDeadLetters,
  type TenantRecord,
  type TenantScope,
  updated,
} from './settings.ts'

/** What differs between one server and a cluster. */
export interface TenantEnv {
  /** For each container, the bytes that these scopes store in it. */
  measure(scopes: readonly string[]): Promise<Iterable<ReadonlyMap<string, StoredBytes>>>
  /** Resolves when the processes that can be reached have the rules. The rates are those of the whole store. Never rejects. */
  publish(rules: TenantRules): Promise<void>
}

export interface QuotaEvent {
  /** `exceeded`: the grace period starts. `enforced`: it has ended. `met`: the scope is within the limit again. */
  readonly kind: 'exceeded' | 'enforced' | 'met'
  readonly scope: string
  readonly limit: SoftLimit
  readonly used: number
  readonly quota: number | undefined
}

export interface TenantOptions extends TenantEnv {
  /** `--capacity`. Without it, guarantees are refused. */
  readonly capacity?: number | undefined
  readonly onEvent?: ((event: QuotaEvent) => void) | undefined
}

/** See `Scopes`. */
interface TenantScopes {
  open(scope: string): Promise<ScopeTable | undefined>
  find(scope: string): Promise<ScopeTable | undefined>
  everyTenant(): AsyncIterable<readonly [scope: string, record: TenantScope]>
  changeTenant(
    scope: string,
    change: (before?: TenantRecord) => TenantRecord | undefined,
  ): Promise<TenantRecord | undefined>
}

interface Parts extends TenantOptions {
  readonly clock: Clock
  readonly tasks: Tasks
  /** Store time. */
  readonly now: () => number
  readonly scopes: TenantScopes
  readonly streams: Pick<Streams, 'everyRecord'>
  /** Called when the size limit of a scope is loaded, set or removed. */
  readonly watchSize: (scope: string) => void
}

interface Tenant {
  readonly scope: string
  readonly ledger: Ledger
  record: TenantRecord
  state: TenantScope['state']['kind']
  bytes: number
  /** The parts of `bytes`. */
  stored: StoredBytes
  /** The last event of each limit. */
  readonly reported: { [Limit in SoftLimit]?: QuotaEvent['kind'] }
}

const CHECK_MS = { min: 1000, max: 10_000 }
/** A check visits every segment of the store. If that takes long, the pause after it is this many times longer. */
const PAUSE_FACTOR = 10

export class Tenants {
  readonly #parts: Parts
  readonly #tenants = new Map<string, Tenant>()
  readonly #checks = new CoalescedRuns(() => this.#check())
  #loaded: Promise<void> | undefined
  #isChecking = false

  constructor(parts: Parts) {
    this.#parts = parts
  }

  /** Reads the tenants and publishes their rules, once. A grace period that has ended is enforced from the start. */
  load(): Promise<void> {
    this.#loaded ??= this.#load().catch((error: unknown) => {
      this.#loaded = undefined
      throw error
    })
    return this.#loaded
  }

  async #load(): Promise<void> {
    for await (const [scope, record] of this.#parts.scopes.everyTenant()) this.onScope(scope, record)
    await this.#loadLedgers()
    // In a cluster this may wait for a failed node.
    void this.#publish()
  }

  /** A corrupt scope must not stop the others. The calls on it report the error. */
  async #loadLedgers(): Promise<void> {
    for (const { ledger } of this.#tenants.values()) await ledger.load().catch(() => undefined)
  }

  /** Call it after each write of a scope's record. */
  onScope(scope: string, stored: TenantScope | undefined): void {
    const sizeBefore = this.#tenants.get(scope)?.record.quota.retentionBytesMax
    if (stored?.tenant === undefined) {
      if (this.#tenants.delete(scope)) void this.#publish()
    } else {
      const tenant = this.#tenants.get(scope) ?? this.#newTenant(scope)
      tenant.record = stored.tenant
      tenant.state = stored.state.kind
      this.#tenants.set(scope, tenant)
      if (!this.#isChecking) void this.#keepChecking()
    }
    if (stored?.tenant?.quota.retentionBytesMax !== sizeBefore) this.#parts.watchSize(scope)
  }

  /** The bytes of events beyond which the scope's oldest are deleted. Undefined if there is no limit. */
  async sizeOf(scope: string): Promise<number | undefined> {
    await this.load()
    return this.#tenants.get(scope)?.record.quota.retentionBytesMax
  }

  /** Call it after each write of a stream's record. */
  onStream({ scope, stream }: StreamName, record: StreamRecord | undefined): void {
    const ledger = this.#tenants.get(scope)?.ledger
    if (ledger === undefined) return
    const hadGuarantee = ledger.guarantees.has(stream)
    ledger.set(stream, countsOf(stream, record))
    if (hadGuarantee || ledger.guarantees.has(stream)) void this.#publish()
  }

  /** Call it after a write of a stream's record has failed. */
  invalidate({ scope }: StreamName): void {
    this.#tenants.get(scope)?.ledger.invalidate()
  }

  /**
   * Call it before a stream gets a guarantee, so that the next controller finds the guarantee. Not under the stream's lock:
   * the deletion of a scope takes the scope's lock first.
   */
  async prepareGuarantee(scope: string): Promise<void> {
    if (this.#parts.capacity === undefined) return
    await this.load()
    if (!this.#tenants.has(scope))
      await this.#parts.scopes.changeTenant(scope, (record) => record ?? NO_SETTINGS)
  }

  /**
   * Call it under the stream's lock, before `next` is written. Rejects `quota-exceeded` or `no-capacity`. An admitted change
   * counts at once, so that concurrent ones cannot take the same room.
   */
  async admit(
    name: StreamName,
    record: StreamRecord | undefined,
    next: StreamRecord,
    isOptional = false,
  ): Promise<void> {
    const { scope, stream } = name
    const [before, after] = [countsOf(stream, record), countsOf(stream, next)]
    const grows = (count: keyof Counts): boolean => after[count] > before[count]
    if (!grows('streams') && !grows('segments') && !grows('guaranteedBytesPerSecond')) return
    await this.load()
    const tenant = this.#tenants.get(scope)
    await tenant?.ledger.load()
    if (grows('guaranteedBytesPerSecond')) this.#requireCapacity(name, after)
    if (tenant === undefined) return
    const { quota } = tenant.record
    const total = tenant.ledger.totalWith(stream, after)
    if (isOptional && total.segments > (quota.segments ?? Infinity) / 2)
      throw rejection(
        'quota-exceeded',
        `Splits for slow readers stop at half of the quota of ${quota.segments} segments of the scope ${scope}`,
      )
    for (const limit of ['streams', 'segments'] as const) {
      if (!grows(limit) || total[limit] <= (quota[limit] ?? Infinity)) continue
      const isOver = tenant.ledger.total[limit] > quota[limit]!
      if (quota.graceMs === 0 || (isOver && hasGraceEnded(tenant.record, limit, this.#parts.now())))
        throw rejection('quota-exceeded', refusalOf(scope, quota, limit))
    }
    tenant.ledger.set(stream, after)
  }

  /** Call it before the controller stores more for a scope. Throws `quota-exceeded`. */
  requireRoom(scope: string, kind: StoredKind): void {
    const refusal = this.#refusalsOf(scope)?.[kind]
    if (refusal !== undefined) throw rejection('quota-exceeded', refusal)
  }

  #refusalsOf(scope: string): ScopeRules['refusals'] {
    const tenant = this.#tenants.get(scope)
    if (tenant === undefined || !hasGraceEnded(tenant.record, 'bytes', this.#parts.now())) return undefined
    return refusalsOf(scope, tenant.record.quota, tenant.stored)
  }

  /** Containers move, and one node may come to own all guaranteed segments. So a cluster has the room of one node. */
  #requireCapacity({ scope, stream }: StreamName, counts: Counts): void {
    const { capacity } = this.#parts
    const { segments, guaranteedBytesPerSecond: needed } = counts
    const problem = `Cannot guarantee ${needed / segments} bytes/s to ${segments === 1 ? 'the segment' : `each of ${segments} segments`} of ${scope}/${stream}`
    if (capacity === undefined)
      throw rejection('no-capacity', `${problem}: the server was started without --capacity`)
    const own = this.#tenants.get(scope)
    const ofScope = (own?.ledger.totalWith(stream, counts).guaranteedBytesPerSecond ?? needed) - needed
    let ofAll = ofScope
    for (const other of this.#tenants.values())
      if (other !== own) ofAll += other.ledger.total.guaranteedBytesPerSecond
    const [inQuota, inCapacity] = [
      allowanceOf(own?.record.quota ?? {}) - ofScope,
      Math.floor(capacity / 2) - ofAll,
    ]
    const left = Math.max(0, Math.min(inQuota, inCapacity))
    if (needed <= left) return
    const bound = inQuota < inCapacity ? "the scope's quota" : "half of the server's capacity"
    throw rejection('no-capacity', `${problem}: ${bound} leaves ${left} bytes/s for the stream`)
  }

  /** Resolves when the new settings are in force. Rejects `not-found`, `invalid-argument` or `conflict`. */
  async update(scope: string, update: ScopeUpdate): Promise<ScopeSettings> {
    await this.load()
    await this.#tenants.get(scope)?.ledger.load()
    const record = await this.#parts.scopes.changeTenant(scope, (before = NO_SETTINGS) => {
      const next = updated(before, update)
      const guaranteed = this.#tenants.get(scope)?.ledger.total.guaranteedBytesPerSecond ?? 0
      if (guaranteed <= allowanceOf(next.quota)) return next
      const problem = `The streams of ${scope} have guarantees of ${guaranteed} bytes/s, more than the new quota allows`
      throw rejection('conflict', `${problem}. Lower the guarantees first`)
    })
    if (record === undefined) throw noScope(scope)
    await this.#checks.run()
    return { quota: record.quota, weight: record.weight }
  }

  /** Measures the scope now. Rejects `not-found`. */
  async usage(scope: string): Promise<ScopeUsage> {
    await this.load()
    const open = await this.#parts.scopes.open(scope)
    const known = this.#tenants.get(scope)
    if (open === undefined && known === undefined) throw noScope(scope)
    const tenant = known ?? this.#newTenant(scope)
    await tenant.ledger.load()
    if (known !== undefined) await this.#checks.run()
    else await this.#measure([tenant])
    return this.#usageOf(tenant)
  }

  /** The usage of all tenants, as of the last check. */
  all(): ScopeUsage[] {
    return Array.from(this.#tenants.values(), (tenant) => this.#usageOf(tenant))
  }

  /** The deleted scopes that still have a quota, sorted. */
  async deleted(): Promise<string[]> {
    await this.load()
    return [...this.#tenants.values()]
      .flatMap(({ scope, state }) => (state === 'deleted' ? scope : []))
      .toSorted()
  }

  async close(): Promise<void> {
    await this.#parts.tasks.close()
    await this.#checks.settle()
  }

  #newTenant(scope: string): Tenant {
    const ledger = new Ledger(() => this.#streamsOf(scope))
    const stored = { data: 0, metadata: 0, queues: 0, windows: 0 }
    return { scope, record: NO_SETTINGS, state: 'active', ledger, bytes: 0, stored, reported: {} }
  }

  async *#streamsOf(scope: string): StreamRecords {
    const open = await this.#parts.scopes.find(scope)
    if (open !== undefined) yield* this.#parts.streams.everyRecord(open)
  }

  #usageOf({ scope, record, state, ledger, bytes }: Tenant): ScopeUsage {
    const exceeded = SOFT_LIMITS.flatMap((limit) => {
      const sinceMs = record.exceededSinceMs[limit]
      const isEnforced = hasGraceEnded(record, limit, this.#parts.now())
      return sinceMs === undefined ? [] : [{ limit, sinceMs: Math.round(sinceMs), isEnforced }]
    })
    const { streams, segments, guaranteedBytesPerSecond } = ledger.total
    return {
      scope,
      quota: record.quota,
      weight: record.weight,
      bytes,
      streams,
      segments,
      guaranteedBytesPerSecond,
      exceeded,
      isDeleted: state === 'deleted',
    }
  }

  /** Ends with the last tenant. */
  async #keepChecking(): Promise<void> {
    const { clock, tasks } = this.#parts
    const task = { name: 'quotas', isObsolete: () => this.#tenants.size === 0 } as const
    this.#isChecking = true
    for (let tookMs = 0; !task.isObsolete() && !tasks.signal.aborted;) {
      await tasks.pause(Math.min(Math.max(PAUSE_FACTOR * tookMs, CHECK_MS.min), CHECK_MS.max))
      const startMs = clock.monotonicMs()
      await tasks.run(task, () => this.#checks.run())
      tookMs = clock.monotonicMs() - startMs
    }
    this.#isChecking = false
  }

  /** Measures all tenants, starts and ends their grace periods, and publishes the rules. */
  async #check(): Promise<void> {
    if (this.#parts.tasks.signal.aborted) return
    const tenants = [...this.#tenants.values()]
    await this.#measure(tenants)
    for (const tenant of tenants) {
      const isObsolete = (): boolean => this.#tenants.get(tenant.scope) !== tenant
      await this.#parts.tasks.run({ name: 'quotas', subject: tenant.scope, isObsolete }, () =>
        this.#observe(tenant),
      )
    }
    await this.#publish()
  }

  async #measure(tenants: readonly Tenant[]): Promise<void> {
    const containers = [...(await this.#parts.measure(tenants.map(({ scope }) => scope)))]
    for (const tenant of tenants) {
      const sumOf = (kind: StoredKind): number =>
        containers.reduce((sum, bytes) => sum + (bytes.get(tenant.scope)?.[kind] ?? 0), 0)
      const stored = {
        data: sumOf('data'),
        metadata: sumOf('metadata'),
        queues: sumOf('queues'),
        windows: sumOf('windows'),
      }
      tenant.stored = stored
      tenant.bytes = bytesBesideWindows(stored) + stored.windows
    }
  }

  async #observe(tenant: Tenant): Promise<void> {
    const { scope, ledger, reported } = tenant
    await ledger.load()
    // A deletion can hold the scope's lock for minutes, and the other tenants must not wait for it.
    if (this.#tenants.get(scope) !== tenant || tenant.state === 'deleting') return
    const [used, nowMs] = [{ ...ledger.total, bytes: limitedBytesOf(tenant.stored) }, this.#parts.now()]
    if (observed(tenant.record, used, nowMs) !== tenant.record)
      await this.#parts.scopes.changeTenant(scope, (record) => record && observed(record, used, nowMs))
    const { record } = tenant
    for (const limit of SOFT_LIMITS) {
      const isMet = record.exceededSinceMs[limit] === undefined
      const kind = isMet ? 'met' : hasGraceEnded(record, limit, nowMs) ? 'enforced' : 'exceeded'
      if (kind !== (reported[limit] ?? 'met'))
        this.#report({
          kind,
          scope,
          limit,
          used: limit === 'bytes' ? tenant.bytes : used[limit],
          quota: record.quota[limit],
        })
      reported[limit] = kind
    }
  }

  #publish(): Promise<void> {
    const rules = Array.from(this.#tenants.values(), ({ scope, record, ledger, stored }) => {
      const { quota, weight } = record
      const { writeBytesPerSecond, readBytesPerSecond } = quota
      const refusals = this.#refusalsOf(scope)
      const exempt = refusals && takesDeadLetters(quota, stored) ? ledger.deadLetterStreams : undefined
      const guarantees = new Map(ledger.guarantees)
      return [
        scope,
        { weight, writeBytesPerSecond, readBytesPerSecond, refusals, exempt, guarantees },
      ] as const
    })
    return this.#parts.publish(new Map(rules))
  }

  #report(event: QuotaEvent): void {
    if (!this.#parts.tasks.signal.aborted) this.#parts.onEvent?.(event)
  }
}

function noScope(scope: string): Error {
  return rejection('not-found', `There is no scope ${scope}`)
}
