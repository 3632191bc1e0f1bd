/** The methods of a queue that operators use. None of them creates the queue. */
import { dateOf } from '../../base/date.ts'
import { redriveAll } from '../../protocol/admin/queue-operations.ts'
import type { QueueSource } from '../../protocol/admin/queues.ts'
import { parseRejection } from '../../protocol/controller/rejection.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { called, invalidArgument } from '../errors.ts'
import { checkedTime, checkOptions } from '../options.ts'
import type { QueueContext } from './workers.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { isBytes } from '../events/headers.ts'
import type { JobInfo, Queue, RedriveCounts, RedriveOptions } from './types.ts'

export interface AdminParts {
  readonly context: QueueContext
  readonly source: QueueSource
  /** Creates a missing stream, unless its options forbid that. */
  readonly ensureStream: (wait: Wait) => Promise<unknown>
}

export class QueueAdmin {
  readonly #controller: QueueContext['controller']
  readonly #source: QueueSource
  readonly #ensureStream: AdminParts['ensureStream']

  constructor({ context, source, ensureStream }: AdminParts) {
    this.#ensureStream = ensureStream
    this.#controller = context.controller
    this.#source = source
  }

  async *jobs(options: Parameters<Queue<unknown>['jobs']>[0] = {}): AsyncIterable<JobInfo> {
    checkOptions('jobs()', options, { status: true, signal: true })
    const { signal } = options
    let from: string | undefined
    do {
      const query = { ...this.#source, status: options.status, from }
      const page = await this.#call(() => this.#controller.listJobs(query, { signal }))
      for (const { id, status, attempt, dueMs, worker, error, stack, key, timeMs, preview } of page.jobs)
        yield {
          id,
          status,
          attempt,
          due: optionalDate(dueMs),
          host: worker?.host,
          error,
          stack,
          key,
          time: optionalDate(timeMs),
          preview,
        }
      from = page.next
    } while (from !== undefined)
  }

  skip(id: string, options: Wait = {}): Promise<boolean> {
    return this.#call(async () => {
      checkOptions('skip()', options, { signal: true })
      return (await this.#controller.skipJob({ ...this.#source, job: id }, options)).wasSkipped
    })
  }

  cancel(key: string | Uint8Array, options: Wait = {}): Promise<boolean> {
    return this.#call(async () => {
      checkOptions('cancel()', options, { signal: true })
      if (typeof key !== 'string' && !isBytes(key))
        throw invalidArgument('cancel() expects the key of the jobs, as a string or a Uint8Array')
      const request = { ...this.#source, key: Buffer.from(key).toString('base64') }
      const cancel = async (): Promise<boolean> =>
        (await this.#controller.cancelJobs(request, options).catch(explainOutage)).queueExists
      return cancel().catch(async (error: unknown) => {
        if (parseRejection(error)?.code !== 'not-found') throw error
        const { scope, queue } = this.#source
        // The name is that of another stream's queue.
        if ((await this.#controller.listQueues({ scope, queue }, options)).definitions.length > 0) throw error
        await this.#ensureStream(options)
        return cancel()
      })
    })
  }

  pause(options: Wait = {}): Promise<void> {
    return this.#setPaused(true, options)
  }

  resume(options: Wait = {}): Promise<void> {
    return this.#setPaused(false, options)
  }

  retry(options: Parameters<Queue<unknown>['retry']>[0] = {}): Promise<number> {
    return this.#call(async () => {
      checkOptions('retry()', options, { id: true, signal: true })
      const { id, signal } = options
      return (await this.#controller.retryJobs({ ...this.#source, job: id }, { signal }).catch(explainOutage))
        .retried
    })
  }

  redrive(options: RedriveOptions = {}): Promise<RedriveCounts> {
    return this.#call(async () => {
      checkOptions('redrive()', options, { ifDeleted: true, signal: true })
      const { ifDeleted, signal } = options
      return redriveAll((until) =>
        this.#controller.redriveJobs({ ...this.#source, ifDeleted, until }, { signal }),
      )
    })
  }

  reset(position: Parameters<Queue<unknown>['reset']>[0], options: Wait = {}): Promise<void> {
    return this.#call(async () => {
      checkOptions('reset()', options, { signal: true })
      const isTime = typeof position === 'object' && position !== null && !('offsets' in position)
      const to = isTime ? { ms: checkedTime(position, 'The time of a reset') } : position
      await this.#controller.resetQueue({ ...this.#source, to }, options).catch(explainOutage)
    })
  }

  #setPaused(paused: boolean, options: Wait): Promise<void> {
    return this.#call(async () => {
      checkOptions(paused ? 'pause()' : 'resume()', options, { signal: true })
      await this.#controller.pauseQueue({ ...this.#source, paused }, options)
    })
  }

  #call<T>(work: () => Promise<T>): Promise<T> {
    return called(`${this.#source.scope}/${this.#source.stream}`, work)
  }
}

/** For the calls that are not retried, because a late repeat could undo what workers have done since. */
export function explainOutage(cause: unknown): never {
  if (!(cause instanceof ControllerError) || cause.code !== 'unavailable') throw cause
  const advice = 'The queue may or may not have changed. Check its info(), and repeat the call if necessary'
  throw new ControllerError('unavailable', `${advice} (${cause.message})`, { cause })
}

function optionalDate(ms: number | undefined): Date | undefined {
  return ms === undefined ? undefined : dateOf(ms)
}
