/** The calls by which our clients use work queues. */
import type {
  QueueChange,
  QueueDefinition,
  QueueName,
  QueueReport,
  QueueSource,
  Received,
  ReceiveRequest,
  SettleResult,
  Verdict,
} from '../admin/queues.ts'
import type { CallContext } from './call-context.ts'

/** Part of `NodeService`. A missing queue or stream is the rejection `not-found`. */
/* biome-ignore format: one line an RPC */
export interface QueueService {
  /** Resolves when every partition has its starting offset and the new policy. */
  putQueue(request: QueueChange, call?: CallContext): Promise<{ readonly definition: QueueDefinition; readonly created: boolean }>
  listQueues(request: { readonly scope: string }, call?: CallContext): Promise<{ readonly definitions: readonly QueueDefinition[] }>
  /** Its `end` offsets include all events that were acknowledged before the call. */
  describeQueue(request: QueueName, call?: CallContext): Promise<QueueReport>
  deleteQueue(request: QueueName, call?: CallContext): Promise<{ readonly wasDeleted: boolean }>
  /** Waits for the first job. The leases are durable when it resolves. */
  receiveJobs(request: ReceiveRequest, call?: CallContext): Promise<Received>
  /** `results` is in the order of `jobs`. `unavailable` means that the job's leader has not answered, so repeat that part. */
  settleJobs(request: QueueSource & { readonly jobs: readonly (Verdict & { readonly receipt: string })[] }, call?: CallContext): Promise<{ readonly results: readonly (SettleResult | 'unavailable')[] }>
}
