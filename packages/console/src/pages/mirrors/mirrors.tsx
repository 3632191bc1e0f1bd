/** The mirrors of this store, and the sites that it knows. */
import { useState } from 'react'
import { useGet, useMay } from '../../api/hooks.ts'
import type { Listed, MirrorStatus, SiteInfo } from '../../api/types.ts'
import {
  Button,
  Card,
  type Column,
  Empty,
  format,
  Loaded,
  Opener,
  Page,
  PagedTable,
  StreamLink,
} from '../../ui/index.ts'
import { AddSite, CreateMirror, DeleteMirror, Promote, Rejoin, RemoveSite } from './dialogs.tsx'
import { bytesBehind, faultOf, lastContact, MirrorState } from './status.tsx'

const COLUMNS: readonly Column<MirrorStatus>[] = [
  { label: 'Stream', cell: ({ name, state }) => (state === 'waiting' ? name : <StreamLink name={name} />) },
  { label: 'Source', wide: true, cell: ({ site }) => site },
  {
    label: 'State',
    cell: (mirror) => (
      <>
        <MirrorState mirror={mirror} />
        <div className="muted reason">{faultOf(mirror)?.reason ?? mirror.warning}</div>
      </>
    ),
  },
  { label: 'Behind by', numeric: true, cell: ({ lagMs }) => format.duration(lagMs) },
  { label: 'Lag in bytes', numeric: true, wide: true, cell: bytesBehind },
  { label: 'Last contact', numeric: true, wide: true, cell: lastContact },
]

const SITE_COLUMNS: readonly Column<SiteInfo>[] = [
  { label: 'Site', cell: ({ name }) => name },
  { label: 'Address', cell: ({ uri }) => <span className="mono">{uri}</span> },
  { label: 'Software', wide: true, cell: ({ kind }) => (kind === 'pravega' ? 'Pravega' : 'Millrace') },
  {
    label: 'Actions',
    numeric: true,
    cell: ({ name }) => (
      <Opener label="Remove">{(close) => <RemoveSite name={name} onClose={close} />}</Opener>
    ),
  },
]

const DIALOGS = { Promote, Rejoin, Delete: DeleteMirror }
type Action = keyof typeof DIALOGS

export function MirrorsPage() {
  const isAdministrator = useMay('*').update
  const mirrors = useGet<Listed<MirrorStatus>>('mirrors', {}, { everyMs: 2000 })
  const sites = useGet<Listed<SiteInfo>>('sites', {}, { everyMs: 10_000, enabled: isAdministrator })
  const sources = sites.data?.items ?? []
  // Not in the row, which disappears when the action succeeds.
  const [chosen, choose] = useState<{ action: Action; mirror: MirrorStatus }>()
  const Dialog = chosen && DIALOGS[chosen.action]
  const actions: Column<MirrorStatus> = {
    label: 'Actions',
    numeric: true,
    cell: (mirror) => (
      <div className="row end">
        {mirror.remedy === 'rejoin' && sources.length > 0 && (
          <Button kind="primary" onClick={() => choose({ action: 'Rejoin', mirror })}>
            Rejoin
          </Button>
        )}
        {mirror.state !== 'waiting' && (
          <Button onClick={() => choose({ action: 'Promote', mirror })}>Promote</Button>
        )}
        <Button onClick={() => choose({ action: 'Delete', mirror })}>Delete</Button>
      </div>
    ),
  }
  return (
    <Page
      title="Mirrors"
      actions={
        sources.length > 0 && (
          <>
            <Opener label="Rejoin a stream">{(close) => <Rejoin sites={sources} onClose={close} />}</Opener>
            <Opener label="Create mirror" kind="primary">
              {(close) => <CreateMirror sites={sources} onClose={close} />}
            </Opener>
          </>
        )
      }
    >
      <Card>
        <Loaded query={mirrors}>
          {({ items }) => (
            <PagedTable
              label="Mirrors"
              columns={isAdministrator ? [...COLUMNS, actions] : COLUMNS}
              // Faults come first, so that none hides on a later page.
              rows={items.toSorted((one, other) => Number(!faultOf(one)) - Number(!faultOf(other)))}
              rowKey={({ name }) => name}
              empty={
                <Empty title="No mirrors">A mirror is a read-only copy of a stream at another site.</Empty>
              }
            />
          )}
        </Loaded>
      </Card>
      {isAdministrator && (
        <Card
          title="Sites"
          actions={<Opener label="Add site">{(close) => <AddSite onClose={close} />}</Opener>}
        >
          <Loaded query={sites}>
            {({ items }) => (
              <PagedTable
                label="Sites"
                columns={SITE_COLUMNS}
                rows={items}
                rowKey={({ name }) => name}
                empty={<Empty title="No sites">Add the store that you want to copy from.</Empty>}
              />
            )}
          </Loaded>
        </Card>
      )}
      {Dialog && (
        <Dialog
          sites={sources}
          mirror={mirrors.data?.items.find(({ name }) => name === chosen.mirror.name) ?? chosen.mirror}
          onClose={() => choose(undefined)}
        />
      )}
    </Page>
  )
}
