/** The administrative APIs that a partition's leader answers. */
import { orAborted } from '../../../base/waiting.ts'
import { Code, KafkaError } from '../../../protocol/kafka/errors.ts'
import { withTimeout } from '../../site.ts'
import type { Handlers } from '../call.ts'

const HIGH_WATERMARK = -1
const WAIT_MS = { min: 1000, max: 60_000 }

export const PARTITION_APIS: Handlers = {
  async DeleteRecords({ topics, timeoutMs }, call) {
    const { broker, scope } = call
    const timeout = {
      ms: Math.min(Math.max(timeoutMs, WAIT_MS.min), WAIT_MS.max),
      code: Code.REQUEST_TIMED_OUT,
    }
    const trim = async (topic: string, partition: number, asked: number, signal: AbortSignal) => {
      call.requireOnTopic('update', topic)
      const { log, follower, cleaner } = await broker.partitions.open({ scope, topic, partition }, signal)
      if (!log.limits.isDeleting)
        throw new KafkaError(Code.POLICY_VIOLATION, `The cleanup.policy of ${topic} does not include delete`)
      await follower.catchUp('all', signal)
      await log.durable()
      const offset = asked === HIGH_WATERMARK ? log.visible.end : asked
      if (offset < 0 || offset > log.visible.end)
        throw new KafkaError(Code.OFFSET_OUT_OF_RANGE, `${log.name} ends at offset ${log.visible.end}`)
      await orAborted(
        call.audited(call.topicResource(topic), () => cleaner.trim(offset)),
        signal,
      )
      return { lowWatermark: log.state.start }
    }
    const replies = []
    for (const { name, partitions } of topics) {
      const trimmed = partitions.map(async ({ partitionIndex, offset }) => ({
        partitionIndex,
        ...(await withTimeout(broker.site.host.clock, timeout, (signal) =>
          trim(name, partitionIndex, offset, signal),
        ).catch((error: unknown) => ({
          lowWatermark: -1,
          ...call.failure(error, Code.NOT_LEADER_OR_FOLLOWER),
        }))),
      }))
      replies.push({ name, partitions: await Promise.all(trimmed) })
    }
    return { topics: replies }
  },
}
