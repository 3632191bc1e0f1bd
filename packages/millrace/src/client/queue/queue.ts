/** `stream.queue()`. */
import { Mutex } from '../../base/concurrency/mutex.ts'
import { orAborted } from '../../base/concurrency/waiting.ts'
import {
  type JobStatus,
  QUEUE_LIMITS,
  type QueueChange,
  type QueueReport,
  queuePolicyProblem,
} from '../../protocol/admin/queues.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { scopedName } from '../../protocol/names.ts'
import { called, invalidArgument, MillraceError } from '../errors.ts'
import { parseSpelledName } from '../metadata/stream-name.ts'
import { checkOptions } from '../options.ts'
import { checkedTime } from '../time/writer-time.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { Consumer } from './consumer.ts'
import { QueueAdmin } from './operations.ts'
import type { Job, Queue, QueueConsumeOptions, QueueInfo, QueueOptions, ReceiveOptions } from './types.ts'
import { Worker, type WorkerParts } from './worker.ts'

interface QueueParts<T> extends WorkerParts<T> {
  /** Creates a missing stream, unless its options forbid that. */
  ensureStream(wait: Wait): Promise<unknown>
}

export class QueueHandle<T> extends QueueAdmin implements Queue<T> {
  readonly name: string
  readonly #parts: QueueParts<T>
  readonly #change: QueueChange
  readonly #creating = new Mutex()
  /** A queue that another client deletes is not created again, because that would repeat all its work. */
  #isCreated = false
  #receiver: Worker<T> | undefined

  constructor(parts: QueueParts<T>, options: QueueOptions) {
    super(parts)
    this.name = `${parts.source.scope}/${parts.source.queue}`
    this.#parts = parts
    this.#change = { ...parts.source, ...settingsOf(options) }
  }

  consume(handler: (job: Job<T>) => unknown, options: QueueConsumeOptions = {}): Promise<void> {
    return called(this.#parts.form.stream, async () => {
      if (typeof handler !== 'function')
        throw invalidArgument('consume() expects a function as its first argument: async (job) => { ... }')
      checkOptions('consume()', options, { concurrency: true, until: true, signal: true })
      const { concurrency = 1, signal } = options
      if (!Number.isSafeInteger(concurrency) || concurrency < 1)
        throw invalidArgument(`concurrency must be a positive integer, not ${concurrency}`)
      if (options.until !== undefined && options.until !== 'tail')
        throw invalidArgument("The `until` of a queue can only be 'tail'")
      await new Consumer(this.#parts, { handler, concurrency, signal }).run(async (wait) => {
        await this.#ensure(wait)
        return options.until && (await this.#partitions(wait)).map(({ end }) => end)
      })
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
      await this.#ensure({ signal })
      return (this.#receiver ??= new Worker(this.#parts, { renews: false })).receive(limit, waitMs, signal)
    })
  }

  create(options: Wait = {}): Promise<boolean> {
    return called(this.#parts.form.stream, async () => {
      checkOptions('create()', options, { signal: true })
      await this.#parts.ensureStream(options)
      const { created } = await this.#parts.context.controller
        .putQueue(this.#change, options)
        .catch(explainUnsupported)
      this.#isCreated = true
      return created
    })
  }

  info(options: Wait = {}): Promise<QueueInfo> {
    return called(this.#parts.form.stream, async () => {
      checkOptions('info()', options, { signal: true })
      await this.#ensure(options)
      const partitions = await this.#partitions(options)
      const count = (status: JobStatus): number => partitions.reduce((sum, one) => sum + one[status], 0)
      return {
        waiting: count('waiting'),
        active: count('active'),
        delayed: count('delayed'),
        failed: count('failed'),
        problems: partitions.flatMap(({ problem }) => problem ?? []),
      }
    })
  }

  delete(options: Wait = {}): Promise<boolean> {
    return called(this.#parts.form.stream, async () => {
      checkOptions('delete()', options, { signal: true })
      const { context, source } = this.#parts
      const { wasDeleted } = await context.controller.deleteQueue(source, options).catch(explainUnsupported)
      this.#isCreated = false
      return wasDeleted
    })
  }

  async #ensure(wait: Wait): Promise<void> {
    if (this.#isCreated) return
    await orAborted(
      this.#creating.run(async () => this.#isCreated || this.create(wait)),
      wait.signal,
    )
  }

  async #partitions(wait: Wait): Promise<QueueReport['partitions']> {
    const { context, source } = this.#parts
    const { partitions } = await context.controller.describeQueue(source, wait)
    return partitions.filter(({ stream }) => stream === source.stream)
  }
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
    deadLetter: true,
    from: true,
  })
  const { from, attempts, deadLetter, ...rest } = options
  const target = typeof deadLetter === 'string' ? parseSpelledName(deadLetter) : undefined
  const given = {
    ...rest,
    attempts: attempts === Infinity ? Number.MAX_SAFE_INTEGER : attempts,
    deadLetter:
      target === undefined ? deadLetter : scopedName(target.scope, target.spelling ?? target.stream),
  }
  const policy = Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined))
  const problem = queuePolicyProblem(policy)
  if (problem !== undefined) throw invalidArgument(problem)
  if (from === undefined || from === 'head' || from === 'tail') return { policy, from }
  return { policy, from: { ms: checkedTime(from, "The `from` of a queue, unless it is 'head' or 'tail',") } }
}
