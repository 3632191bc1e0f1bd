/** The loop of one `queue.consume()`. */
import { anyOf, nextLoopIteration, orAborted, untilAborted, within } from '../../base/concurrency/waiting.ts'
import type { Timer } from '../../base/host.ts'
import { QUEUE_LIMITS, type ReceiveRequest } from '../../protocol/admin/queues.ts'
import { isMillraceError } from '../errors.ts'
import type { StoreContext } from '../store-context.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { Decision } from './leases.ts'
import { Prefetch, PREFETCH_MS_MAX } from './prefetch.ts'
import type { Job } from './types.ts'
import { type Delivery, QueueWorker, type WorkerParts } from './worker.ts'

/** How long a worker that stops waits for a server that is down. */
const FLUSH_MS_MAX = 5000
/** Jobs that must run alone are started for this long. Then the others get as much time as those have taken. */
const ISOLATED_TURN_MS = 10_000

type Bounds = Pick<ReceiveRequest, 'streamId' | 'until'>

interface ConsumerOptions<T> extends Wait {
  readonly handler: (job: Job<T>) => unknown
  readonly concurrency: number
}

export class Consumer<T> {
  readonly #context: StoreContext
  readonly #options: ConsumerOptions<T>
  readonly #worker: QueueWorker<T>
  readonly #failing = new AbortController()
  readonly #stop: AbortSignal
  readonly #prefetch = new Prefetch()
  /** The jobs that wait for a slot, the next one last. */
  #prefetched: Delivery<T>['jobs'][number][] = []
  #prefetchTimer: Timer | undefined
  #bounds: Bounds = {}
  /** A slot is free when its handler has returned, so the next jobs and the acknowledgements share a write to the log. */
  #running = 0
  #unsettled = 0
  /** A job that must run alone is not settled yet. */
  #isAlone = false
  #onChange: (() => void) | undefined

  constructor(parts: WorkerParts<T>, options: ConsumerOptions<T>) {
    this.#context = parts.context
    this.#options = options
    this.#worker = new QueueWorker(parts, { renews: true })
    this.#stop = anyOf(options.signal, parts.context.queueWorkers.stopping, this.#failing.signal)
  }

  /** `prepare` creates the queue, and returns its stream's id and the offsets at which to end, if any. */
  async run(prepare: (wait: Wait) => Promise<Bounds>): Promise<void> {
    const { host, queueWorkers, closing } = this.#context
    const { leases } = this.#worker
    const stop = this.#stop
    queueWorkers.consumers++
    try {
      this.#bounds = await prepare({ signal: stop })
      await this.#loop()
    } catch (error) {
      this.#failing.abort(error)
      this.#releasePrefetched()
      for (const lease of leases.held) lease.aborter.abort(stop.reason)
      await this.#waitFor(() => this.#running === 0, closing)
      await within(host.clock, FLUSH_MS_MAX, () => leases.flush())
      throw stop.reason
    } finally {
      queueWorkers.consumers--
    }
  }

  async #loop(): Promise<void> {
    const { host, queueWorkers } = this.#context
    const { concurrency } = this.#options
    for (let othersUntilMs = 0; ; ) {
      await this.#waitFor(
        () => this.#running < concurrency && this.#unsettled <= 2 * concurrency * this.#prefetch.factor,
      )
      // Handlers that end together share one request.
      await nextLoopIteration(host.clock)
      const isIdle = this.#running === 0 && queueWorkers.consumers === 1
      const skipsIsolated = host.clock.monotonicMs() < othersUntilMs
      const untilMs = !skipsIsolated ? Infinity : this.#unsettled > 0 ? othersUntilMs : 0
      const { jobs, isFinished, isAlone, needsIdle } = await this.#takeJobs(
        { isIdle, skipsIsolated },
        untilMs,
      )
      if (isFinished) return this.#waitFor(() => this.#unsettled === 0)
      if (isAlone ?? needsIdle) othersUntilMs = await this.#runIsolated()
      else if (jobs.length === 0) othersUntilMs = 0
    }
  }

  /** One turn of the jobs that must run alone. Resolves with the end of the other jobs' turn, on the monotonic clock. */
  async #runIsolated(): Promise<number> {
    const {
      host: { clock },
      queueWorkers,
    } = this.#context
    const startMs = clock.monotonicMs()
    const runOne = async (hasLongJobs: boolean): Promise<Delivery<T>> => {
      // A crash must not repeat the jobs that have just finished.
      await this.#waitFor(() => this.#unsettled === this.#running)
      const delivery = await this.#takeJobs({ isIdle: true, hasLongJobs }, 0)
      await this.#waitFor(() => !this.#isAlone)
      return delivery
    }
    await this.#waitFor(() => !this.#isAlone)
    while (clock.monotonicMs() - startMs < ISOLATED_TURN_MS)
      if (!(await orAborted(queueWorkers.alone(runOne), this.#stop)).isAlone) break
    return 2 * clock.monotonicMs() - startMs
  }

  /** Receives once, and starts the handlers. */
  async #takeJobs(
    state: Pick<ReceiveRequest, 'isIdle' | 'hasLongJobs' | 'skipsIsolated'>,
    untilMs: number,
  ): Promise<Delivery<T>> {
    const free = this.#options.concurrency - this.#running
    const limit = Math.min(QUEUE_LIMITS.batch, free * this.#prefetch.factor)
    const delivery = await this.#worker.request({ ...state, limit, ...this.#bounds }, untilMs, this.#stop)
    const isAlone = delivery.isAlone === true
    this.#prefetch.onReceived(delivery.jobs.length === limit, delivery)
    this.#prefetched = delivery.jobs.toReversed()
    this.#fillSlots(isAlone)
    if (this.#prefetched.length > 0)
      this.#prefetchTimer = this.#context.host.clock.setTimer(PREFETCH_MS_MAX, () =>
        this.#releasePrefetched(),
      )
    return delivery
  }

  #fillSlots(isAlone = false): void {
    while (this.#prefetched.length > 0 && this.#running < this.#options.concurrency)
      void this.#runJob(this.#prefetched.pop()!, isAlone)
    if (this.#prefetched.length > 0) return
    this.#prefetchTimer?.cancel()
    this.#prefetchTimer = undefined
  }

  /** If this fails, the leases expire. */
  #releasePrefetched(): void {
    this.#prefetch.reset()
    for (const { lease } of this.#prefetched.splice(0))
      this.#worker.leases.settle(lease, { outcome: 'release' }).catch(() => undefined)
  }

  async #runJob({ job, lease }: Delivery<T>['jobs'][number], isAlone: boolean): Promise<void> {
    const { host, queueWorkers } = this.#context
    const { handler } = this.#options
    const stop = this.#stop
    this.#running++
    this.#unsettled++
    if (isAlone) this.#isAlone = true
    else
      while (queueWorkers.pause !== undefined && !stop.aborted)
        await orAborted(queueWorkers.pause, stop).catch(() => undefined)
    let decision: Decision = { outcome: 'release' }
    const startMs = host.clock.monotonicMs()
    queueWorkers.onHandlerStart(startMs)
    try {
      if (!stop.aborted && !lease.isLost && startMs < lease.endMs) {
        // An operator skips a job because its handler hangs. The server then ignores the decision.
        await new Promise<unknown>((resolve, reject) => {
          lease.onSkipped = () => resolve(undefined)
          Promise.resolve(handler(job)).then(resolve, reject)
        })
        decision = { outcome: 'ack' }
      }
    } catch (error) {
      // A handler that fails because of a shutdown says nothing about its job.
      if (!stop.aborted) decision = { outcome: 'retry', error: error ?? `The handler threw ${String(error)}` }
    }
    queueWorkers.onHandlerEnd()
    this.#prefetch.onHandled(host.clock.monotonicMs() - startMs)
    const settled = lease.settlement?.done ?? this.#worker.leases.settle(lease, decision)
    this.#running--
    this.#fillSlots()
    this.#onChange?.()
    try {
      await settled
    } catch (error) {
      if (!isMillraceError(error) || error.code !== 'lease-expired') this.#failing.abort(error)
    }
    this.#unsettled--
    if (isAlone) this.#isAlone = false
    this.#onChange?.()
  }

  async #waitFor(isMet: () => boolean, signal: AbortSignal = this.#stop): Promise<void> {
    if (isMet()) return
    await untilAborted<void>(
      (resolve) => {
        this.#onChange = () => {
          if (!isMet()) return
          this.#onChange = undefined
          resolve()
        }
      },
      [signal],
    )
  }
}
