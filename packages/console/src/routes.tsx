import type { ReactNode } from 'react'
import { ClusterPage } from './pages/cluster/cluster.tsx'
import { MirrorsPage } from './pages/mirrors/mirrors.tsx'
import { OverviewPage } from './pages/overview.tsx'
import { StreamsPage } from './pages/streams.tsx'
import { TenantsPage } from './pages/tenants.tsx'
import { AliasesPage } from './pages/names/aliases.tsx'
import { setsPage } from './pages/names/sets.tsx'
import { groupsPage } from './pages/groups/groups.tsx'
import { queuesPage } from './pages/queues/queues.tsx'
import { schemasPage } from './pages/schemas/schemas.tsx'
import { StreamPage } from './pages/stream/stream.tsx'
import { tablesPage } from './pages/tables/tables.tsx'
import { UsersPage } from './pages/users/users.tsx'
import type { IconName } from './ui/index.ts'

interface Section {
  /** Starts a part of the navigation. */
  readonly heading?: string
  /** The first part of the path. */
  readonly path: string
  readonly label: string
  readonly icon: IconName
  /** Gets the other parts of the path. */
  readonly page: (rest: readonly string[]) => ReactNode
}

/** In the order of the navigation, which starts with what most applications use. */
export const SECTIONS: readonly Section[] = [
  { path: '', label: 'Overview', icon: 'overview', page: () => <OverviewPage /> },
  {
    path: 'streams',
    label: 'Streams',
    icon: 'streams',
    page: ([scope, stream, tab]) =>
      stream ? <StreamPage name={`${scope}/${stream}`} tab={tab} /> : <StreamsPage />,
  },
  { path: 'groups', label: 'Groups', icon: 'groups', page: groupsPage },
  { path: 'queues', label: 'Queues', icon: 'queues', page: queuesPage },
  { path: 'tables', label: 'Tables', icon: 'tables', page: tablesPage },
  { path: 'schemas', label: 'Schemas', icon: 'schemas', page: schemasPage },
  { heading: 'Organize', path: 'aliases', label: 'Aliases', icon: 'aliases', page: () => <AliasesPage /> },
  { path: 'sets', label: 'Sets', icon: 'sets', page: setsPage },
  { heading: 'Operate', path: 'mirrors', label: 'Mirrors', icon: 'mirrors', page: () => <MirrorsPage /> },
  { path: 'tenants', label: 'Tenants', icon: 'tenants', page: () => <TenantsPage /> },
  { path: 'users', label: 'Users', icon: 'users', page: ([name]) => <UsersPage name={name} /> },
  { path: 'cluster', label: 'Cluster', icon: 'cluster', page: () => <ClusterPage /> },
]
