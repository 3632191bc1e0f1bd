/** `stream.queue()`. */
import { Lazy, lazyModule } from '../../base/lazy.ts'
import { Mutex } from '../../base/concurrency/mutex.ts'
import { orAborted, untilAborted } from '../../base/concurrency/waiting.ts'
import type { ClockWait } from '../../base/host.ts'
import {
  type JobStatus,
  QUEUE_LIMITS,
  type QueueChange,
  type QueuePut,
  type QueueReport,
  queuePolicyProblem,
} from '../../protocol/admin/queues.ts'
import { parseRejection, rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { called, invalidArgument, isMillraceError, MillraceError } from '../errors.ts'
import { parseStreamName } from '../metadata/stream-name.ts'
import { TailStart } from '../metadata/tail-start.ts'
import { checkOptions, untilStopped, timeoutMsOf } from '../options.ts'
import { checkedTime } from '../options.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { type AdminParts, explainOutage, QueueAdmin } from './operations.ts'
import type { Job, Queue, QueueConsumeOptions, QueueInfo, QueueOptions, ReceiveOptions } from './types.ts'
import type { QueueWorker, WorkerParts } from './worker.ts'
import { writtenScopedName } from '../../protocol/names.ts'

const loadConsumer = lazyModule(() => import('./consumer.ts'))
const loadWorker = lazyModule(() => import('./worker.ts'))

/** Kubernetes kills a process 30 s after it has asked it to stop. */
const GRACE_MS = 25_000

type QueueParts<T> = WorkerParts<T> & AdminParts

export class QueueHandle<T> extends QueueAdmin implements Queue<T> {
  readonly name: string
  readonly #parts: QueueParts<T>
  readonly #change: QueueChange
  readonly #tail: TailStart
  readonly #creating = new Mutex()
  /** The stream in which this handle has opened the queue. Creating it there again would repeat all its work. */
  #streamId: string | undefined
  /** The era in which it has done so. */
  #era: AbortSignal | undefined
  /** As the server has it, because a handle may omit the option. */
  #isOrdered = false
  readonly #receiver: Lazy<QueueWorker<T>> = new Lazy(async () => {
    const { QueueWorker } = await loadWorker(this.#parts.context.host)
    return new QueueWorker(this.#parts, { renews: false })
  })

  constructor(parts: QueueParts<T>, options: QueueOptions) {
    super(parts)
    this.name = `${parts.source.scope}/${parts.source.queue}`
    this.#parts = parts
    this.#tail = new TailStart(parts.context)
    this.#change = { ...parts.source, ...settingsOf(options) }
  }

  consume(handler: (job: Job<T>) => unknown, options: QueueConsumeOptions = {}): Promise<void> {
    return called(this.#parts.form.stream, async () => {
      if (typeof handler !== 'function')
        throw invalidArgument('consume() expects a function as its first argument: async (job) => { ... }')
      checkOptions('consume()', options, {
        concurrency: true,
        timeoutMs: true,
        graceMs: true,
        until: true,
        signal: true,
      })
      const { concurrency = 1, graceMs = GRACE_MS, signal } = options
      if (!Number.isSafeInteger(concurrency) || concurrency < 1)
        throw invalidArgument(`concurrency must be a positive integer, not ${concurrency}`)
      const timeoutMs = timeoutMsOf(options)
      if (typeof graceMs !== 'number' || !(graceMs >= 0))
        throw invalidArgument(`graceMs must be 0 or more, not ${graceMs}`)
      if (options.until !== undefined && options.until !== 'tail')
        throw invalidArgument("The `until` of a queue can only be 'tail'")
      let streamId = this.#streamId
      try {
        const { Consumer } = await loadConsumer(this.#parts.context.host)
        const consumer = new Consumer(this.#parts, { handler, concurrency, timeoutMs, graceMs, signal })
        const running = consumer.run(async (wait) => {
          streamId = streamId === undefined ? await this.#ensure(wait) : await this.#reopen(streamId, wait)
          return {
            streamId,
            isOrdered: this.#isOrdered,
            until: options.until && (await this.#report(wait)).partitions.map(({ end }) => end),
          }
        })
        await untilStopped(options, running)
      } catch (error) {
        await this.#untilDrained(error)
        throw streamId === undefined ? error : await this.#explainDeletion(error, { signal })
      }
    })
  }

  receive(options: ReceiveOptions = {}): Promise<Job<T>[]> {
    return called(this.#parts.form.stream, async () => {
      checkOptions('receive()', options, { limit: true, waitMs: true, signal: true })
      const { limit = 1, waitMs = Infinity, signal } = options
      if (!Number.isInteger(limit) || limit < 1 || limit > QUEUE_LIMITS.batch)
        throw invalidArgument(`limit must be an integer from 1 to ${QUEUE_LIMITS.batch}, not ${limit}`)
      if (typeof waitMs !== 'number' || !(waitMs >= 0))
        throw invalidArgument(`waitMs must be 0 or more, not ${waitMs}`)
      const streamId = await this.#ensure({ signal })
      const worker = this.#receiver.loaded ?? (await this.#receiver.get())
      const { clock } = this.#parts.context.host
      const untilMs = clock.monotonicMs() + waitMs
      // In `testStore()`, the wait passes in real time like a handler's limit, so the test can still write a job.
      const wait = (): ClockWait => ({
        kind: 'handler',
        ms: Math.max(0, untilMs - clock.monotonicMs()),
        queue: this.#parts.source.queue,
      })
      const unwatch = waitMs > 0 && waitMs < Infinity ? clock.watch?.(wait) : undefined
      try {
        const jobs = await worker
          .receive({ limit, waitMs, streamId }, signal)
          .catch(async (error: unknown) => {
            if (!isNotFound(error)) throw error
            const current = await this.#reopen(streamId, { signal })
            return worker.receive({ limit, waitMs: untilMs - clock.monotonicMs(), streamId: current }, signal)
          })
        this.#era = this.#parts.context.known.era
        return jobs
      } catch (error) {
        await this.#untilDrained(error)
        throw await this.#explainDeletion(error, { signal })
      } finally {
        unwatch?.()
      }
    })
  }

  create(options: Parameters<Queue<T>['create']>[0] = {}): Promise<boolean> {
    return called(this.#parts.form.stream, async () => {
      checkOptions('create()', options, { term: true, signal: true })
      const { term, signal } = options
      return (await this.#create({ signal }, term)).created
    })
  }

  info(options: Wait = {}): Promise<QueueInfo> {
    return called(this.#parts.form.stream, async () => {
      checkOptions('info()', options, { signal: true })
      const { partitions, policy } = await this.#report(options)
      const count = (status: JobStatus | 'blocked' | 'lost' | 'skippedTicks'): number =>
        partitions.reduce((sum, one) => sum + one[status], 0)
      return {
        waiting: count('waiting'),
        active: count('active'),
        delayed: count('delayed'),
        failed: count('failed'),
        blocked: count('blocked') || 0,
        paused: policy.paused === true,
        lost: count('lost'),
        completed: partitions.reduce((sum, { completed }) => sum + completed, 0),
        skippedTicks: count('skippedTicks'),
        problems: partitions.flatMap(({ problem }) => problem ?? []),
      }
    })
  }

  delete(options: Wait = {}): Promise<boolean> {
    return called(this.#parts.form.stream, async () => {
      checkOptions('delete()', options, { signal: true })
      const { context, source } = this.#parts
      const { wasDeleted } = await context.controller
        .deleteQueue(source, options)
        .catch(explainUnsupported)
        .catch(explainOutage)
      this.#streamId = undefined
      this.#tail.noteDeleted()
      return wasDeleted
    })
  }

  async #create(wait: Wait, term?: number): Promise<{ created: boolean; streamId: string }> {
    await this.#parts.ensureStream(wait)
    return this.#put({ ...this.#changeSince(this.#tail.restoredMs), term }, wait)
  }

  /** A queue that replaces a lost one starts at this time instead of the tail, because jobs may have arrived meanwhile. */
  #changeSince(ms: number | undefined): QueueChange {
    return this.#change.from === 'tail' && ms !== undefined ? { ...this.#change, from: { ms } } : this.#change
  }

  async #put(change: QueuePut, wait: Wait): Promise<{ created: boolean; streamId: string }> {
    const { controller } = this.#parts.context
    const { created, streamId, definition } = await controller
      .putQueue(change, wait)
      .catch(explainUnsupported)
    this.#tail.noteOpened()
    this.#streamId = streamId
    this.#era = this.#parts.context.known.era
    this.#isOrdered = definition.policy.ordered
    return { created, streamId: streamId! }
  }

  /** Resolves with the id of the stream. */
  async #ensure(wait: Wait): Promise<string> {
    const open = async (): Promise<string> => this.#streamId ?? (await this.#create(wait)).streamId
    return this.#streamId ?? orAborted(this.#creating.run(open), wait.signal)
  }

  /** Creates the queue only if another stream has taken the name, or a restore has lost the queue. Resolves with the id of the current stream. */
  async #reopen(knownStreamId: string, wait: Wait): Promise<string> {
    const era = this.#era
    const change = { ...this.#changeSince(this.#tail.openedMs), knownStreamId }
    const { streamId } = await this.#put(change, wait).catch((error: unknown) => {
      if (era?.aborted !== true || !isNotFound(error)) throw error
      return this.#create(wait)
    })
    return streamId
  }

  /** Delays a `closed` until the store's other workers have stopped, because a rejection often ends the process. */
  async #untilDrained(error: unknown): Promise<void> {
    const { queueWorkers, closing } = this.#parts.context
    if (queueWorkers.draining.aborted && error === queueWorkers.draining.reason)
      await untilAborted(() => undefined, [closing]).catch(() => undefined)
  }

  /** Rejects with `stream-not-found` if the stream is gone too. */
  async #explainDeletion(cause: unknown, wait: Wait): Promise<unknown> {
    if (!isNotFound(cause)) return cause
    const { context, source, form } = this.#parts
    await context.controller.getStreamConfiguration({ scope: source.scope, stream: source.stream }, wait)
    const problem = `The queue ${this.name} was deleted. This handle does not create it again on the same stream, because that could repeat finished jobs. Call queue.create() to start over`
    return new MillraceError('not-found', problem, { stream: form.stream, cause })
  }

  async #report(wait: Wait): Promise<Pick<QueueReport, 'partitions' | 'policy'>> {
    const { context, source } = this.#parts
    const { partitions, policy } = await context.controller
      .describeQueue(source, wait)
      .catch(explainUnsupported)
    const own = partitions.filter(({ stream }) => stream === source.stream)
    if (own.length > 0) return { partitions: own, policy }
    throw rejection('not-found', `The stream ${this.#parts.form.stream} has no queue ${source.queue}`)
  }
}

function isNotFound(error: unknown): boolean {
  return parseRejection(error)?.code === 'not-found' || (isMillraceError(error) && error.code === 'not-found')
}

function explainUnsupported(cause: unknown): never {
  if (!(cause instanceof ControllerError) || cause.code !== 'unimplemented') throw cause
  throw new MillraceError('unsupported', 'Queues need a Millrace server. On Pravega, use a reader group', {
    cause,
  })
}

function settingsOf(options: QueueOptions): Pick<QueueChange, 'policy' | 'from'> {
  checkOptions('queue()', options, {
    ordered: true,
    attempts: true,
    leaseMs: true,
    backoffMs: true,
    jobsPerSecond: true,
    deadLetter: true,
    from: true,
  })
  const { from, attempts, deadLetter, ...rest } = options
  const target = typeof deadLetter === 'string' ? parseStreamName(deadLetter) : undefined
  const given = {
    ...rest,
    attempts: attempts === Infinity ? Number.MAX_SAFE_INTEGER : attempts,
    deadLetter: target === undefined ? deadLetter : writtenScopedName(target),
  }
  const policy = Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined))
  const problem = queuePolicyProblem(policy)
  if (problem !== undefined) throw invalidArgument(problem)
  if (from === undefined || from === 'head' || from === 'tail') return { policy, from }
  return { policy, from: { ms: checkedTime(from, "The `from` of a queue, unless it is 'head' or 'tail',") } }
}
