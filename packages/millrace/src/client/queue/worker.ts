/** One worker of a queue: it receives and decodes jobs, and runs the loop of `consume()`. */
import { anyOf, Backoff, nextLoopIteration, orAborted } from '../../base/concurrency/waiting.ts'
import {
  QUEUE_LIMITS,
  type QueueSource,
  type Received,
  type ReceiveRequest,
  type Verdict,
  type WorkerName,
} from '../../protocol/admin/queues.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { segmentNameOfId } from '../../protocol/names.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'
import { invalidArgument, isMillraceError } from '../errors.ts'
import { checkOptions } from '../options.ts'
import { type Event, EventCursor, type EventForm } from '../read/events.ts'
import type { StoreContext } from '../store-context.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { Lease, Leases, unlessTransient } from './leases.ts'
import type { Job } from './types.ts'

export interface WorkerParts<T> {
  readonly context: StoreContext
  readonly source: QueueSource
  readonly form: EventForm<T>
}

interface Delivery<T> extends Omit<Received, 'jobs'> {
  readonly jobs: readonly { readonly job: Job<T>; readonly lease: Lease }[]
}

export class Worker<T> {
  readonly #parts: WorkerParts<T>
  readonly #name: WorkerName
  readonly #leases: Leases

  constructor(parts: WorkerParts<T>, how: { readonly renews: boolean }) {
    const { random, processes } = parts.context.host
    this.#parts = parts
    this.#name = { id: random.bytes(6).toString('hex'), host: processes.hostname?.() ?? '' }
    this.#leases = new Leases(parts.context, parts.source, how)
  }

  async receive(limit: number, waitMs: number, signal: AbortSignal | undefined): Promise<Job<T>[]> {
    const { host, closing } = this.#parts.context
    const untilMs = host.clock.monotonicMs() + waitMs
    const stop = anyOf(signal, closing)
    for (;;) {
      const isIdle = this.#leases.held.size === 0
      const { jobs, leaseMs, needsIdle } = await this.#receive(
        { limit, isIdle, catchUp: true },
        untilMs,
        stop,
      )
      // More may be ready behind jobs that could not be decoded.
      const isOver = leaseMs === 0 && !needsIdle && host.clock.monotonicMs() >= untilMs
      if (jobs.length > 0 || isOver) return jobs.map(({ job }) => job)
    }
  }

  /** A slot is free when its handler has returned, so the next jobs and the acknowledgements share a write to the log. */
  async consume(
    handler: (job: Job<T>) => unknown,
    { concurrency, until, signal }: Wait & { concurrency: number; until: ReceiveRequest['until'] },
  ): Promise<void> {
    const { host, closing } = this.#parts.context
    const leases = this.#leases
    const failing = new AbortController()
    const stop = anyOf(signal, closing, failing.signal)
    let [running, unsettled] = [0, 0]
    let onChange: (() => void) | undefined
    const waitFor = async (isMet: () => boolean): Promise<void> => {
      while (!isMet()) await new Promise<void>((resolve) => (onChange = resolve))
    }
    const run = async ({ job, lease }: Delivery<T>['jobs'][number]): Promise<void> => {
      running++
      unsettled++
      let verdict: Verdict = { outcome: 'ack' }
      try {
        stop.throwIfAborted()
        await handler(job)
      } catch (error) {
        // A handler that fails because of a shutdown says nothing about its job.
        verdict = stop.aborted ? { outcome: 'release' } : { outcome: 'retry', error: textOf(error) }
      }
      running--
      onChange?.()
      await (lease.settlement?.done ?? leases.settle(lease, verdict)).catch((error: unknown) => {
        if (!isExpired(error)) failing.abort(error)
      })
      unsettled--
      onChange?.()
    }
    const abortJobs = (): void => {
      for (const lease of leases.held) lease.aborter.abort(stop.reason)
    }
    stop.addEventListener('abort', abortJobs)
    try {
      for (;;) {
        await waitFor(() => running < concurrency && unsettled <= 2 * concurrency)
        // Handlers that end together share one request.
        await nextLoopIteration(host.clock)
        const demand = {
          limit: Math.min(QUEUE_LIMITS.batch, concurrency - running),
          isIdle: running === 0,
          until,
        }
        const { jobs, isAlone, needsIdle, isFinished } = await this.#receive(demand, Infinity, stop)
        if (isFinished) break
        for (const one of jobs) void run(one)
        if (isAlone ?? needsIdle) await waitFor(() => unsettled === 0)
      }
    } catch (error) {
      failing.abort(error)
    }
    await waitFor(() => unsettled === 0)
    stop.removeEventListener('abort', abortJobs)
    stop.throwIfAborted()
  }

  /** One answer of the server. It waits for a server that is down. */
  async #receive(
    demand: Pick<ReceiveRequest, 'limit' | 'isIdle' | 'catchUp' | 'until'>,
    untilMs: number,
    signal: AbortSignal,
  ): Promise<Delivery<T>> {
    const { host, controllerOnce } = this.#parts.context
    for (const backoff = new Backoff(host); ; await backoff.wait(signal)) {
      signal.throwIfAborted()
      const waitMs = Math.min(QUEUE_LIMITS.waitMs, Math.max(0, Math.ceil(untilMs - host.clock.monotonicMs())))
      const request = { ...this.#parts.source, ...demand, worker: this.#name, waitMs }
      const received = await orAborted(controllerOnce.receiveJobs(request, { signal }), signal).catch(
        unlessTransient,
      )
      if (received !== undefined) return { ...received, jobs: await this.#decode(received, signal) }
    }
  }

  /** It rejects the jobs that cannot be decoded, and acknowledges tombstones. */
  async #decode({ jobs, leaseMs }: Received, signal: AbortSignal): Promise<Delivery<T>['jobs']> {
    if (jobs.length === 0) return []
    const { context, source, form } = this.#parts
    const nowMs = context.host.clock.monotonicMs()
    const leases = jobs.map(
      ({ receipt, partition, offset }) => new Lease(receipt, `${partition}:${offset}`, leaseMs, nowMs),
    )
    for (const lease of leases) this.#leases.add(lease)
    const batch = {
      segment: segmentNameOfId(source.scope, source.stream, 0n),
      offset: 0,
      form: Form.envelopes,
      data: eventsOf(jobs),
    }
    const settled: Promise<unknown>[] = []
    // If this fails, the lease expires, and the job is delivered again.
    const settle = (lease: Lease, verdict: Verdict): void =>
      void settled.push(this.#leases.settle(lease, verdict).catch(() => undefined))
    try {
      await form.values.prepareBatch?.(batch, signal)
      const cursor = new EventCursor(form, batch, context.reads, {})
      const decoded = leases.flatMap((lease, nth) => {
        try {
          const event = cursor.next()
          if (event !== undefined)
            return [{ lease, job: new LeasedJob(event, jobs[nth]!.attempt, lease, this.#leases) }]
          settle(lease, { outcome: 'ack' })
        } catch (error) {
          if (!isMillraceError(error) || error.code !== 'decode') throw error
          settle(lease, {
            outcome: 'reject',
            error: textOf(`Cannot decode the event: ${textOf(error.cause)}`),
          })
        }
        return []
      })
      await orAborted(Promise.all(settled), signal)
      return decoded
    } catch (error) {
      for (const lease of leases) settle(lease, { outcome: 'release' })
      throw error
    }
  }
}

/** In the form that readers decode. */
function eventsOf(jobs: Received['jobs']): Buffer {
  const data = Buffer.alloc(
    jobs.reduce((sum, { event }) => sum + EVENT_HEADER_BYTES + Buffer.byteLength(event, 'base64'), 0),
  )
  let at = 0
  for (const { event } of jobs) {
    const length = data.write(event, at + EVENT_HEADER_BYTES, 'base64')
    at = data.writeUInt32BE(length, at + 4) + length
  }
  return data
}

/** Its functions are getters, because applications destructure them. Fields would allocate closures for every job. */
class LeasedJob<T> implements Job<T> {
  readonly id: string
  readonly value: T
  readonly key: string | undefined
  readonly attempt: number
  readonly stream: string
  readonly #event: Event<T>
  readonly #lease: Lease
  readonly #leases: Leases

  constructor(event: Event<T>, attempt: number, lease: Lease, leases: Leases) {
    this.id = lease.jobId
    this.value = event.value
    this.key = event.key
    this.attempt = attempt
    this.stream = event.stream
    this.#event = event
    this.#lease = lease
    this.#leases = leases
  }

  get headers(): Job<T>['headers'] {
    return this.#event.headers
  }

  get time(): Date | undefined {
    return this.#event.time
  }

  get raw(): Job<T>['raw'] {
    return this.#event.raw
  }

  get signal(): AbortSignal {
    return this.#lease.aborter.signal
  }

  get ack(): Job<T>['ack'] {
    return (options) => this.#settle('ack', options, { signal: true })
  }

  get retry(): Job<T>['retry'] {
    return (options) => this.#settle('retry', options, { delayMs: true, error: true, signal: true })
  }

  get reject(): Job<T>['reject'] {
    return (options) => this.#settle('reject', options, { error: true, signal: true })
  }

  get renew(): Job<T>['renew'] {
    return (options) => this.#settle('renew', options, { signal: true })
  }

  async #settle(
    outcome: Verdict['outcome'],
    options: Parameters<Job<T>['retry']>[0],
    known: object,
  ): Promise<void> {
    checkOptions<object>(`${outcome}()`, options ?? {}, known)
    const { delayMs, error, signal } = options ?? {}
    if (
      delayMs !== undefined &&
      !(typeof delayMs === 'number' && delayMs >= 0 && delayMs <= QUEUE_LIMITS.delayMs)
    )
      throw invalidArgument(`delayMs must be a number from 0 to ${QUEUE_LIMITS.delayMs}, not ${delayMs}`)
    signal?.throwIfAborted()
    const verdict = {
      outcome,
      delayMs: delayMs && Math.ceil(delayMs),
      error: error === undefined ? undefined : textOf(error),
    }
    await orAborted(this.#leases.settle(this.#lease, verdict), signal)
  }
}

function isExpired(error: unknown): boolean {
  return isMillraceError(error) && error.code === 'lease-expired'
}

function textOf(error: unknown): string {
  try {
    const text = String(error)
    return (text === '[object Object]' ? JSON.stringify(error) : text).slice(0, QUEUE_LIMITS.errorLength)
  } catch {
    return 'The handler threw a value that has no text'
  }
}
