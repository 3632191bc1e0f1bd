import { useActivity, useGet, useMay } from '../../api/hooks.ts'
import { EXPIRY_OBSTACLES, type StreamInfo, type TopicInfo } from '../../api/types.ts'
import {
  Ago,
  Badge,
  Card,
  type Column,
  Facts,
  format,
  Loaded,
  Notice,
  Page,
  PagedTable,
  Stat,
  Stats,
  streamHref,
  StreamLink,
  Tabs,
} from '../../ui/index.ts'
import { MirrorCard, MirrorNotice, MirrorState } from '../mirrors/status.tsx'
import { ProblemNotice } from '../problem.tsx'
import { StreamActions } from './actions.tsx'
import { describeKind, describePolicy, isTopic, scalingFields } from './policy.tsx'
import { Segments } from './segments.tsx'
import { TABS } from './tabs.tsx'
import './stream.css'

export function StreamPage({ name, tab }: { name: string; tab?: string }) {
  // The server visits every retained segment for it, so a long history is polled less often.
  const everyMs = (latest?: StreamInfo) =>
    Math.min((latest?.mirror ? 2000 : 10_000) + 500 * (latest?.topology.epoch ?? 0), 60_000)
  const info = useGet<StreamInfo>(`streams/${name}`, {}, { everyMs })
  const mirror = info.data?.mirror
  const may = useMay(name)
  const Content = TABS.find(({ path }) => path === tab)?.Content ?? Summary
  const tabs = [{ label: 'Overview', path: undefined }, ...TABS.filter(({ needs }) => may[needs])]
  return (
    <Page
      title={info.data?.name ?? name}
      parent={{ label: 'Streams', href: '#/streams' }}
      badges={
        <>
          {info.data && <Badge>{describeKind(info.data.policy)}</Badge>}
          {info.data?.sealed && <Badge>Sealed</Badge>}
          {info.data?.policy.protected && <Badge>Protected</Badge>}
          {mirror && <Badge>Mirror of {mirror.site}</Badge>}
          {mirror && <MirrorState mirror={mirror} />}
        </>
      }
      actions={
        may.update && info.data && <StreamActions stream={info.data} onOpen={() => void info.refetch()} />
      }
    >
      <Loaded query={info}>
        {(stream) => (
          <>
            <Tabs
              tabs={tabs.map(({ label, path }) => ({ label, href: streamHref(name, path) }))}
              current={streamHref(name, tab)}
            />
            {mirror && <MirrorNotice mirror={mirror} />}
            {stream.continuedIn && (
              <Notice
                title={
                  <>
                    This stream continues in <StreamLink name={stream.continuedIn} />.
                  </>
                }
              >
                An alias was switched. Writers have moved there, and readers follow after the last event here.
              </Notice>
            )}
            {stream.damaged.length > 0 && (
              <Notice
                tone="bad"
                title={`Corruption affects ${format.plural(stream.damaged.length, 'segment')}.`}
              >
                They accept no writes. Run <code>millrace verify</code> on the server.
              </Notice>
            )}
            {!stream.policy.metadata && <KeysNotice name={name} />}
            <Content stream={stream} />
          </>
        )}
      </Loaded>
    </Page>
  )
}

const useTopic = (name: string) =>
  useGet<{ topic?: TopicInfo }>(`streams/${name}/topic`, {}, { everyMs: 10_000 }).data?.topic

function KeysNotice({ name }: { name: string }) {
  if (useTopic(name) === undefined) return null
  return (
    <Notice tone="warning" title="The keys of this stream do not cross protocols.">
      Kafka's clients use it, but it is a plain stream. A key only routes there, and headers are refused. To
      keep both, create a topic or a stream with metadata.
    </Notice>
  )
}

function Summary({ stream }: { stream: StreamInfo }) {
  const { name, policy, tiers, oldest } = stream
  const activity = useActivity({ stream: name, limit: 1 }).data
  const problems = activity?.problems.filter((one) => (one.stream ?? one.task?.subject) === name) ?? []
  const live = activity?.streams.items[0]
  // All sizes have one source, because only the live ones include what the broker stores for the stream.
  const { events, bytes } = live ?? stream
  const localBytes = live?.localBytes ?? tiers?.local ?? bytes
  const archivedBytes = live?.archivedBytes ?? tiers?.archived ?? 0
  const waitingBytes = policy.tiering?.archiveAfterMs === 'never' ? 0 : bytes - archivedBytes
  const text = describePolicy(policy)
  const tags = Object.entries(policy.tags ?? {}).map(([tag, value]) => (
    <Badge key={tag}>{value ? `${tag}=${value}` : tag}</Badge>
  ))
  const share = (part: number) => (
    <div className="share">
      {format.bytes(part)}
      <div className="ranges">
        <i className="new" style={{ width: `${(100 * part) / (bytes || 1)}%` }} />
      </div>
    </div>
  )
  return (
    <>
      {problems.map((problem, nth) => (
        <ProblemNotice key={nth} problem={{ ...problem, stream: undefined }} />
      ))}
      <Stats>
        <Stat
          label="Events written"
          value={format.rate(live?.writtenEvents)}
          note={format.byteRate(live?.writtenBytes)}
        />
        <Stat
          label="Events read"
          value={format.rate(live?.readEvents)}
          note={format.byteRate(live?.readBytes)}
        />
        <Stat
          label={isTopic(policy) ? 'Partitions' : 'Open segments'}
          value={format.count(live?.segments ?? stream.topology.segments.length)}
          note={
            stream.mirror
              ? 'Follows the source'
              : scalingFields(policy.scaling).segments
                ? 'Fixed'
                : 'Scales with the load'
          }
        />
        <Stat label="Stored" value={format.bytes(bytes)} note={format.plural(events, 'event')} />
      </Stats>
      {stream.mirror && <MirrorCard mirror={stream.mirror} />}
      <Segments stream={stream} hotKeys={problems.flatMap(({ hotKey }) => hotKey ?? [])} />
      <div className="columns">
        <Card title="Policy">
          <Facts
            of={{
              Scaling: !isTopic(policy) && (stream.mirror ? 'Follows the source' : text.scaling),
              Compaction: policy.compact && 'Keeps the last event of each key',
              Retention: policy.compact && !policy.retention ? 'No limit' : text.retention,
              Expiry: `${text.expireAfterMs}${stream.expiryBlockedBy ? `, but not while ${EXPIRY_OBSTACLES[stream.expiryBlockedBy]}` : ''}`,
              'Held by':
                stream.heldByQueue && `The queue ${stream.heldByQueue}, which has unfinished or failed jobs`,
              'Guaranteed write rate': text.guarantee,
              Tiering: tiers && text.tiering,
              Validation: policy.validate !== 'off' && policy.validate,
              Tags: tags.length > 0 ? <div className="row">{tags}</div> : 'None',
            }}
          />
        </Card>
        <Card title="Storage" note={tiers && 'An event can be on the disk and in the archive'}>
          <Facts
            of={{
              'Local disk': share(localBytes),
              Archive: tiers ? share(archivedBytes) : 'Not configured',
              'Not archived yet': tiers && share(waitingBytes),
              Created: when(stream.createdAt),
              'Oldest event': when(oldest),
              'Last write': when(stream.lastWriteAt),
              "Pravega's watermark":
                stream.watermark &&
                `${format.time(stream.watermark.time)}, held back by ${stream.watermark.writer ? `the writer ${stream.watermark.writer}` : 'no writer'}`,
              'Head position': <span className="mono position">{stream.head}</span>,
              'Tail position': <span className="mono position">{stream.tail}</span>,
            }}
          />
        </Card>
      </div>
      <Partitions name={name} />
    </>
  )
}

const when = (time?: string) =>
  time ? (
    <>
      {format.time(time)} (<Ago when={time} />)
    </>
  ) : (
    'None'
  )

const PARTITIONS: readonly Column<TopicInfo['partitions'][number]>[] = [
  { label: 'Partition', cell: ({ partition }) => partition },
  { label: 'Start offset', numeric: true, cell: ({ start }) => format.count(start) },
  { label: 'Stable offset', numeric: true, wide: true, cell: ({ stable }) => format.count(stable) },
  { label: 'End offset', numeric: true, cell: ({ end }) => format.count(end) },
]

/** Shows nothing unless Kafka's clients have used the stream. */
function Partitions({ name }: { name: string }) {
  const topic = useTopic(name)
  if (topic === undefined) return null
  if (topic.pendingPartitions !== undefined)
    return (
      <Card title="Kafka partitions" note={`Topic ${topic.topic}`}>
        <p>
          {format.plural(topic.pendingPartitions, 'partition')}, without offsets until a Kafka client reads or
          writes.
        </p>
      </Card>
    )
  return (
    <Card title="Kafka partitions" note={`Topic ${topic.topic}`}>
      <PagedTable
        label="Kafka partitions"
        columns={PARTITIONS}
        rows={topic.partitions}
        rowKey={({ partition }) => partition}
      />
      {topic.note && <p>{topic.note}</p>}
    </Card>
  )
}
