/** The jobs that one worker holds. It watches and renews their leases, and settles them in batches. */
import { type Deferred, deferred } from '../../base/concurrency/deferred.ts'
import { Backoff, orAborted } from '../../base/concurrency/waiting.ts'
import { QUEUE_LIMITS, type QueueSource, type Verdict } from '../../protocol/admin/queues.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { asMillraceError, MillraceError } from '../errors.ts'
import type { StoreContext } from '../store-context.ts'

const CHECKS_PER_LEASE = 10
/** A lease is renewed when this share of it is left, so that there is time for a fail-over. */
const RENEW_BELOW = 0.7

export class Lease {
  readonly receipt: string
  readonly jobId: string
  readonly lengthMs: number
  /** On the monotonic clock. */
  endMs: number
  isRenewing = false
  /** Set by the first verdict other than `renew`. */
  settlement: { readonly outcome: Verdict['outcome']; readonly done: Promise<void> } | undefined
  /** Made on first use, because it costs more than the rest of a job. */
  #aborter: AbortController | undefined

  constructor(receipt: string, jobId: string, lengthMs: number, nowMs: number) {
    this.receipt = receipt
    this.jobId = jobId
    this.lengthMs = lengthMs
    this.endMs = nowMs + lengthMs
  }

  get aborter(): AbortController {
    return (this.#aborter ??= new AbortController())
  }
}

interface Pending extends Deferred<void> {
  readonly lease: Lease
  readonly verdict: Verdict
}

export class Leases {
  /** Neither settled nor expired. */
  readonly held: Set<Lease> = new Set()
  readonly #context: StoreContext
  readonly #source: QueueSource
  readonly #renews: boolean
  readonly #pending: Pending[] = []
  #hasTimer = false

  constructor(context: StoreContext, source: QueueSource, { renews }: { readonly renews: boolean }) {
    this.#context = context
    this.#source = source
    this.#renews = renews
  }

  add(lease: Lease): void {
    this.held.add(lease)
    this.#checkLater(lease.lengthMs)
  }

  /** Retries until the server has answered. Repeating a job's outcome returns the first call's result. */
  settle(lease: Lease, verdict: Verdict): Promise<void> {
    const { outcome } = verdict
    if (lease.settlement !== undefined)
      return lease.settlement.outcome === outcome
        ? lease.settlement.done
        : Promise.reject(this.#expired(lease))
    const pending = { ...deferred<void>(), lease, verdict }
    if (this.#pending.push(pending) === 1)
      this.#context.host.clock.defer(() => {
        while (this.#pending.length > 0) void this.#send(this.#pending.splice(0, QUEUE_LIMITS.batch))
      })
    if (outcome === 'renew') return pending.promise
    lease.settlement = { outcome, done: pending.promise }
    this.held.delete(lease)
    return pending.promise
  }

  async #send(batch: readonly Pending[]): Promise<void> {
    const { host, controllerOnce, closing } = this.#context
    const backoff = new Backoff(host)
    try {
      for (let left = batch, isRepeat = false; left.length > 0; isRepeat = true) {
        if (isRepeat) await backoff.wait(closing)
        closing.throwIfAborted()
        const sentMs = host.clock.monotonicMs()
        const jobs = left.map(({ lease, verdict }) => ({ ...verdict, receipt: lease.receipt }))
        const answer = await orAborted(controllerOnce.settleJobs({ ...this.#source, jobs }), closing).catch(
          unlessTransient,
        )
        left = left.filter(({ lease, verdict, resolve, reject }, nth) => {
          const result = answer?.results[nth] ?? 'unavailable'
          if (result === 'unavailable') return true
          // The reply to an earlier attempt may be lost.
          if (result === 'ok' || (result === 'finished' && isRepeat && verdict.outcome !== 'renew')) {
            lease.endMs = sentMs + lease.lengthMs
            resolve()
          } else reject(this.#expire(lease))
          return false
        })
      }
    } catch (error) {
      for (const { reject } of batch) reject(asMillraceError(error, this.#stream))
    }
  }

  #checkLater(lengthMs: number): void {
    if (this.#hasTimer) return
    this.#hasTimer = true
    this.#context.host.clock.setTimer(lengthMs / CHECKS_PER_LEASE, () => this.#check(), {
      weak: true,
    })
  }

  #check(): void {
    const { host, closing } = this.#context
    const nowMs = host.clock.monotonicMs()
    this.#hasTimer = false
    for (const lease of this.held) {
      const left = (lease.endMs - nowMs) / lease.lengthMs
      if (left <= 0 || closing.aborted) {
        this.#expire(lease)
        continue
      }
      this.#checkLater(lease.lengthMs)
      if (!this.#renews || lease.isRenewing || left > RENEW_BELOW) continue
      lease.isRenewing = true
      // After a failure the lease expires, which the job's signal reports.
      this.settle(lease, { outcome: 'renew' }).then(
        () => (lease.isRenewing = false),
        () => undefined,
      )
    }
  }

  #expire(lease: Lease): MillraceError {
    const error = this.#expired(lease)
    if (this.held.delete(lease)) lease.aborter.abort(error)
    return error
  }

  #expired({ jobId }: Lease): MillraceError {
    const { scope, queue } = this.#source
    const problem = `The lease of job ${jobId} in the queue ${scope}/${queue} has expired, or the job is settled. Nothing was changed. To keep a job for longer, renew it or raise leaseMs`
    return new MillraceError('lease-expired', problem, { stream: this.#stream })
  }

  get #stream(): string {
    return `${this.#source.scope}/${this.#source.stream}`
  }
}

/** For the `catch` of a call that a worker repeats. */
export function unlessTransient(error: unknown): undefined {
  if (
    !(error instanceof ControllerError) ||
    !['unavailable', 'deadline-exceeded', 'cancelled'].includes(error.code)
  )
    throw error
}
