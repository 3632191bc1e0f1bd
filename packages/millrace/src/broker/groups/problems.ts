/** Why the consumers of a Kafka group cannot share a stream. A topic has the partitions that its creator chose. */
import type { Problem } from '../../protocol/admin/activity.ts'
import { orderedQueuesOf } from '../../protocol/kafka/topics.ts'
import { writtenScopedName } from '../../protocol/names.ts'
import type { Topics } from '../topics.ts'
import type { MemberDescription } from './membership.ts'

/** `members` are those of a stable group. */
export async function* problemsOf(
  topics: Topics,
  scope: string,
  members: readonly MemberDescription[],
): AsyncGenerator<Problem> {
  const assigned = members.map((one) => one.assignments.filter(({ partitions }) => partitions.length > 0))
  if (assigned.every(({ length }) => length > 0)) return
  for (const name of new Set(assigned.flat().map(({ topic }) => topic))) {
    const topic = await topics.find(scope, name).catch(() => undefined)
    // A mirror takes neither partitions nor a share group.
    if (topic?.partitions.length !== 1 || topic.kind === 'topic' || topic.mirrorOf !== undefined) continue
    const stream = writtenScopedName(topic)
    const summary = `Only one of the ${members.length} consumers reads ${stream}, because its first use${topic.queues ? ", such as a queue's," : ''} has left it with one partition.`
    const remedy =
      orderedQueuesOf(topic).length > 0
        ? 'Use a share group, or the workers of an ordered queue if order matters. A stream with an ordered queue gets no more partitions.'
        : `Use a share group, or let the group catch up and run \`kafka-topics.sh --bootstrap-server HOST:PORT --alter --topic ${topic.alias?.topic ?? name} --partitions ${members.length}\`.`
    yield { code: 'single-partition', severity: 'warning', stream, summary, remedy }
  }
}
