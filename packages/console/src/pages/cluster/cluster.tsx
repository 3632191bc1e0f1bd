import { useActivity, useGet, useSession } from '../../api/hooks.ts'
import type { ClusterStatus, DependencyHealth, NodeStatus } from '../../api/types.ts'
import {
  Badge,
  Card,
  type Column,
  Empty,
  format,
  Loaded,
  Notice,
  Page,
  Stat,
  Stats,
  Table,
} from '../../ui/index.ts'
import { ProblemNotice } from '../problem.tsx'
import { healthOfCluster } from './health.ts'

const TONES = { active: 'good', joining: 'neutral', draining: 'warning', unreachable: 'bad' } as const
const SERVICES: Readonly<Record<string, string>> = {
  bucket: 'Bucket',
  database: 'PostgreSQL',
  archive: 'Archive',
  bookies: 'Bookies',
  zookeeper: 'ZooKeeper',
}

export function ClusterPage() {
  const everyMs = useSession().data?.isCluster ? 3000 : undefined
  const status = useGet<ClusterStatus | { isCluster: false }>('cluster', {}, { everyMs })
  return (
    <Page title="Cluster">
      <Loaded query={status}>
        {(cluster) => (cluster.isCluster ? <Cluster cluster={cluster} /> : <Single />)}
      </Loaded>
    </Page>
  )
}

function Single() {
  return (
    <Card>
      <Empty title="This is a single server">
        <p>
          It keeps its streams on its own disk. In a cluster, several nodes share a PostgreSQL database, an S3
          bucket or BookKeeper, and take over from each other when one fails. This page then shows the nodes
          and their health.
        </p>
        <p>To start a cluster on PostgreSQL, give each node the same URL:</p>
        <pre>{'npx millrace serve --data ./node1 \\\n  --cluster postgres://USER@HOST/DATABASE'}</pre>
        <p>
          To move this server's streams into a cluster, see <code>millrace cluster convert --help</code>.
        </p>
      </Empty>
    </Card>
  )
}

function Cluster({ cluster }: { cluster: ClusterStatus }) {
  const { nodes, containers, problems } = cluster
  const { ofNodes, isHealthy } = healthOfCluster(cluster, useActivity({ limit: 0 }).data)
  const active = nodes.filter(({ state }) => state === 'active')
  const served = nodes.reduce(
    (sum, node) => sum + (node.health ? node.containers.length - node.quarantined.length : 0),
    0,
  )
  const columns: readonly Column<NodeStatus>[] = [
    {
      label: 'Node',
      cell: ({ name, controller }) => (
        <>
          <strong className="nowrap">{name}</strong>
          <div className="muted mono wide">{controller}</div>
        </>
      ),
    },
    {
      label: 'State',
      cell: ({ name, state, health }) => (
        <div className="row">
          <Badge tone={TONES[state]}>{state[0]!.toUpperCase() + state.slice(1)}</Badge>
          {health?.isFull && <Badge tone="bad">Full</Badge>}
          {name === cluster.controller && <Badge>Controller</Badge>}
        </div>
      ),
    },
    { label: 'Containers', cell: (node) => <Containers node={node} count={containers} /> },
    {
      label: 'Journal writes',
      numeric: true,
      wide: true,
      cell: ({ health }) => format.byteRate(health?.bytesPerSecond),
    },
    {
      label: 'Not archived',
      numeric: true,
      wide: true,
      cell: ({ health }) => format.bytes(health?.unarchivedBytes),
    },
    { label: 'Version', numeric: true, wide: true, cell: ({ release }) => release },
  ]
  const { database } = cluster
  const places = [...new Set([database?.url ?? cluster.archive, cluster.archive])]
  const services = nodes
    .flatMap(({ name, health }) => health?.dependencies.map((one) => ({ ...one, node: name })) ?? [])
    .toSorted((a, b) => a.name.localeCompare(b.name))
  return (
    <>
      {problems.map((problem) => (
        <Notice key={problem} tone="warning">
          {problem}
        </Notice>
      ))}
      {ofNodes.map((problem, nth) => (
        <ProblemNotice key={nth} problem={{ ...problem, node: undefined }} />
      ))}
      {isHealthy && <Notice tone="good" title="The cluster is healthy." />}
      <Stats>
        <Stat label="Active nodes" value={`${active.length} of ${nodes.length}`} />
        <Stat label="Containers served" value={`${served} of ${containers}`} />
        <Stat
          label="Journals"
          value={database ? 'PostgreSQL' : cluster.backend === 'archive' ? 'Bucket' : 'BookKeeper'}
        />
        {database?.hasSynchronousStandby !== undefined && (
          <Stat
            label="Synchronous standby"
            value={database.hasSynchronousStandby ? 'Visible' : 'Not visible'}
          />
        )}
        <Stat label="Storage format" value={cluster.format} />
      </Stats>
      <Card title="Nodes" note={`as ${cluster.seenBy} sees them`}>
        <Table label="Nodes" columns={columns} rows={nodes} rowKey={({ name, peer }) => name + peer} />
      </Card>
      <Card title="Storage" note={<span className="mono">{places.join(' with ')}</span>}>
        <Table label="Storage" columns={STORAGE} rows={services} rowKey={({ name, node }) => name + node} />
      </Card>
    </>
  )
}

const STORAGE: readonly Column<DependencyHealth & { node: string }>[] = [
  { label: 'Service', cell: ({ name }) => SERVICES[name] ?? name },
  { label: 'From node', cell: ({ node }) => node },
  {
    label: 'Health',
    cell: ({ failure }) =>
      failure ? (
        <>
          <Badge tone="bad">Failing</Badge> {failure}
        </>
      ) : (
        <Badge tone="good">Healthy</Badge>
      ),
  },
  { label: 'Requests', numeric: true, wide: true, cell: ({ requests }) => format.count(requests) },
  { label: 'Errors', numeric: true, wide: true, cell: ({ errors }) => format.count(errors) },
  {
    label: 'Mean time',
    numeric: true,
    cell: ({ requests, meanMs }) => format.duration(requests > 0 ? meanMs : null),
  },
]

/** A cell for each container of the cluster, so the rows of the nodes form a map. */
function Containers({ node, count }: { node: NodeStatus; count: number }) {
  const kindOf = (id: number) =>
    !node.containers.includes(id) ? '' : node.quarantined.includes(id) || !node.health ? 'bad' : 'owned'
  return (
    <div className="cells" role="img" aria-label={`Containers: ${node.containers.join(', ') || 'none'}`}>
      {Array.from({ length: count }, (_, id) => (
        <i
          key={id}
          className={kindOf(id)}
          title={`Container ${id}${node.quarantined.includes(id) ? ', quarantined' : ''}`}
        />
      ))}
    </div>
  )
}
