/** The routes of a queue's workers. They keep no state, so any node serves any request. */
import { JsonWriter } from '../../../base/parsing/json-writer.ts'
import type { FastifyRequest } from 'fastify'
import { anyOf } from '../../../base/concurrency/waiting.ts'
import {
  JOB_OUTCOMES,
  QUEUE_LIMITS,
  type QueueSource,
  type Received,
  type Verdict,
} from '../../../protocol/admin/queues.ts'
import { queueSource } from '../../../protocol/controller/queue-source.ts'
import type { QueueService } from '../../../protocol/controller/queues.ts'
import { unpack } from '../../../protocol/segment/envelope.ts'
import { type RouteContext, signalOf, transportOf } from '../context.ts'
import { DECODE_QUERY, DECODED, Decoder } from '../decoding.ts'
import { ENCODING, RECORD, METADATA_BYTES_USUAL, writeRecord } from '../event-bodies.ts'
import { arrayOf, BOOLEAN, object, TEXT } from '../openapi.ts'
import { type AddRoute, asJson, COUNT, ok, optional, type Params } from '../routes/resources.ts'
import { IN_STREAM, type InStream, integer, JOB_ID } from './schemas.ts'

interface ReceiveQuery extends InStream {
  readonly encoding?: 'base64'
  readonly decode?: boolean
}

const RECEIVE = {
  operationId: 'receiveJobs',
  summary: 'Wait for jobs, and lease them',
  description: 'Settle or renew each job within `leaseMs`. Otherwise it is delivered again.',
  querystring: optional({
    ...IN_STREAM,
    encoding: { ...ENCODING, description: 'Shows the exact bytes of every value, also of JSON' },
    decode: DECODE_QUERY,
  }),
  body: optional({
    limit: { ...integer([1, QUEUE_LIMITS.batch], 'The most jobs to return'), default: 1 },
    waitMs: {
      ...integer([0, QUEUE_LIMITS.waitMs], 'How long to wait for the first job'),
      default: QUEUE_LIMITS.waitMs,
    },
    worker: { ...TEXT, minLength: 1, maxLength: 100, description: 'The name that operators see' },
  }),
  response: ok(
    'The leases are durable. `jobs` is empty if none was ready in time',
    {
      jobs: arrayOf(
        object(
          {
            id: JOB_ID,
            receipt: TEXT,
            attempt: { ...COUNT, description: 'Starts at 1' },
            ...RECORD,
            decoded: DECODED,
            decodedKey: DECODED,
          },
          [...Object.keys(RECORD), 'decoded', 'decodedKey'],
        ),
      ),
      leaseMs: COUNT,
      alone: {
        ...BOOLEAN,
        description: 'The job may have killed a worker, and this is its last attempt. Run nothing beside it',
      },
    },
    ['leaseMs', 'alone'],
  ),
}

const SETTLE = {
  operationId: 'settleJobs',
  summary: 'Acknowledge, retry, reject, renew, release or postpone jobs',
  querystring: optional(IN_STREAM),
  body: object({
    jobs: {
      ...arrayOf(
        object(
          {
            receipt: TEXT,
            outcome: {
              enum: JOB_OUTCOMES,
              description:
                '`release` returns a job without counting the attempt. `postpone` does that with a delay',
            },
            delayMs: integer(
              [0, QUEUE_LIMITS.delayMs],
              "`postpone` needs it. For `retry`, it replaces the queue's backoff",
            ),
            error: { ...TEXT, description: 'For `retry` and `reject`' },
            stack: {
              ...TEXT,
              description: 'The stack trace. If the job fails, it keeps the first 2,000 characters',
            },
          },
          ['delayMs', 'error', 'stack'],
        ),
      ),
      maxItems: QUEUE_LIMITS.batch,
    },
  }),
  response: ok('One result for each job, in order', {
    results: arrayOf({
      enum: ['ok', 'finished', 'expired', 'invalid', 'unavailable'],
      description:
        '`ok` is durable. Nothing has changed if the job was already `finished`, its lease has `expired`, ' +
        'or the receipt is `invalid`. After `unavailable`, send that job again. An `ack` also counts after its lease has expired',
    }),
  }),
}

/** The caller's service, and the queue and stream that the request means. */
export async function openQueue(
  { queues }: RouteContext,
  {
    caller,
    params: { scope, queue },
    query: { stream },
  }: FastifyRequest<{ Params: Params; Querystring: InStream }>,
  how?: Parameters<typeof queueSource>[3],
): Promise<{ service: QueueService; source: QueueSource }> {
  const service = await queues(caller)
  return { service, source: await queueSource(service, { scope, queue, stream }, '?stream=', how) }
}

export function addWorkerRoutes(route: AddRoute, context: RouteContext): void {
  const { backend, closing } = context

  route<{ limit: number; waitMs: number; worker?: string }, ReceiveQuery>(
    'POST /api/queues/:scope/:queue/receive',
    RECEIVE,
    async (request, reply) => {
      const { caller, memory } = request
      const atStart = { ...caller }
      const host = caller.remoteAddress?.host ?? ''
      const { worker: id = `http-${host}`, ...demand } = request.body
      const signal = anyOf(signalOf(reply), closing)
      const { service, source } = await openQueue(context, request, { isWorker: true })
      // A request that waits must hold nothing that writers need.
      memory.holdBody(0, 0)
      const admitReply = <T>(take: () => Promise<T>): Promise<T> =>
        memory.runPart(source.scope, QUEUE_LIMITS.batchBytes, take)
      const received = await service.receiveJobs(
        { ...source, ...demand, worker: { id, host }, isIdle: true, catchUp: true },
        { signal, admitReply, hold: (bytes) => memory.holdResponse(bytes) },
      )
      if (received.jobs.length === 0) return { jobs: [] }
      try {
        return asJson(reply, await show(request, received, signal))
      } catch (error) {
        // With the rights that have leased the jobs, because a revocation must not use up their attempt.
        await (await context.queues(atStart)).settleJobs({
          ...source,
          jobs: received.jobs.map(({ receipt }) => ({ receipt, outcome: 'release' })),
        })
        throw error
      }
    },
  )

  route<{ jobs: (Verdict & { receipt: string })[] }, InStream>(
    'POST /api/queues/:scope/:queue/settle',
    SETTLE,
    async (request) => {
      const { service, source } = await openQueue(context, request, { isWorker: true })
      return service.settleJobs({ ...source, jobs: request.body.jobs })
    },
  )

  async function show(
    request: FastifyRequest<{ Querystring: ReceiveQuery }>,
    { jobs, leaseMs, isAlone }: Received,
    signal: AbortSignal,
  ): Promise<string> {
    const { memory, query } = request
    memory.holdResponse(jobs.reduce((sum, { event }) => sum + 2 * event.length, 0))
    const records = jobs.map(({ event }) => unpack(Buffer.from(event, 'base64')))
    if (query.decode === true) await memory.reserve(QUEUE_LIMITS.batchBytes)
    const decoded = query.decode === true ? await new Decoder(backend, request).decode(records, signal) : []
    signal.throwIfAborted()
    const startMs = performance.now()
    const json = new JsonWriter(
      jobs.reduce((sum, { event }) => sum + event.length + METADATA_BYTES_USUAL, 0),
    ).text('{"jobs":[')
    for (const [nth, { id, receipt, attempt }] of jobs.entries()) {
      json.text(`${nth === 0 ? '' : ','}{"id":"${id}","receipt":"${receipt}","attempt":${attempt},`)
      writeRecord(json, records[nth]!, query)
        .text(decoded[nth]?.members ?? '')
        .text('}')
    }
    transportOf(request).flow.spend(performance.now() - startMs)
    return json.text(`],"leaseMs":${leaseMs}${isAlone ? ',"alone":true' : ''}}`).toString()
  }
}
