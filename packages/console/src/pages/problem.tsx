import type { Problem } from '../api/types.ts'
import { groupHref, Notice, queuePath, streamHref } from '../ui/index.ts'

export function ProblemNotice({
  problem: { code, severity, summary, remedy, node, group, stream, mirror, queue },
}: {
  problem: Problem
}) {
  return (
    <Notice tone={severity === 'critical' ? 'bad' : 'warning'} title={summary}>
      {remedy.split('`').map((part, index) => (index % 2 === 0 ? part : <code key={index}>{part}</code>))}{' '}
      {group && <a href={groupHref(group)}>Open the group</a>}
      {stream && <a href={streamHref(stream)}>Open the stream</a>}
      {queue && (
        <a href={`#/${queuePath(queue)}${code === 'jobs-failed' ? '?status=failed' : ''}`}>Open the queue</a>
      )}
      {mirror && <a href="#/mirrors">Open the mirrors</a>}
      {node && <a href="#/cluster">Open the cluster</a>}
    </Notice>
  )
}
