/** Key-value tables: their list, their entries by prefix, and one value. */
import { useMemo } from 'react'
import { useGet } from '../../api/hooks.ts'
import type { Listed } from '../../api/types.ts'
import {
  Button,
  Card,
  CursorTable,
  Dialog,
  Empty,
  Facts,
  format,
  Loaded,
  Page,
  Search,
  useParam,
  useSettled,
} from '../../ui/index.ts'
import { fromBase64 } from '../events/bytes.ts'
import { ValueButton, ValueView } from '../events/value.tsx'

interface Entry {
  readonly key: string
  readonly version: string
  readonly base64: string
}

const LIMIT = 50
const sizeOf = (base64: string) =>
  (base64.length / 4) * 3 - (base64.endsWith('==') ? 2 : base64.endsWith('=') ? 1 : 0)

/** `#/tables` or `#/tables/SCOPE/NAME`. */
export const tablesPage = (name: readonly string[]) =>
  name.length > 1 ? <TablePage name={name.join('/')} /> : <Tables />

function Tables() {
  const [after] = useParam('after', '')
  const list = useGet<Listed<{ table: string }>>(
    'tables',
    { after, limit: LIMIT },
    { everyMs: 10_000, keep: true },
  )
  return (
    <Page title="Tables">
      <Card>
        <CursorTable
          list={list}
          label="Tables"
          columns={[{ label: 'Table', cell: ({ table }) => <a href={`#/tables/${table}`}>{table}</a> }]}
          rowKey={({ table }) => table}
          empty={<Empty title="No tables">A table holds keys and values. Its first write creates it.</Empty>}
        />
      </Card>
    </Page>
  )
}

function TablePage({ name }: { name: string }) {
  const [typed, setTyped] = useParam('prefix', '')
  const [after, setAfter] = useParam('after', '')
  const [selected, select] = useParam('key', '')
  const prefix = useSettled(typed)
  const path = `tables/${name}/entries`
  const query = { prefix, after, limit: LIMIT, encoding: 'base64' }
  const list = useGet<Listed<Entry>>(path, query, { everyMs: 5000, keep: true })
  const search = (text: string) => {
    setTyped(text)
    setAfter('')
  }
  return (
    <Page
      title={name}
      parent={{ label: 'Tables', href: '#/tables' }}
      actions={<Search label="Keys that begin with" value={typed} onChange={search} />}
    >
      <Card>
        <CursorTable
          list={list}
          label="Entries"
          columns={[
            { label: 'Key', cell: ({ key }) => <span className="mono clipped">{key}</span> },
            {
              label: 'Value',
              cell: ({ key, base64 }) => (
                <ValueButton bytes={fromBase64(base64.slice(0, 320))} onClick={() => select(key)} />
              ),
            },
            { label: 'Size', numeric: true, cell: ({ base64 }) => format.bytes(sizeOf(base64)) },
          ]}
          rowKey={({ key }) => key}
          empty={<Empty title={prefix ? 'No key has this prefix' : 'No entries'} />}
        />
      </Card>
      {selected !== '' && <EntryDialog path={path} entryKey={selected} onClose={() => select('')} />}
    </Page>
  )
}

function EntryDialog({ path, entryKey, onClose }: { path: string; entryKey: string; onClose(): void }) {
  // A path cannot name the keys `.` and `..`, but a list can.
  const query = useGet<Listed<Entry>>(
    path,
    { prefix: entryKey, limit: 1, encoding: 'base64' },
    { everyMs: 5000 },
  )
  const entry = query.data?.items.find(({ key }) => key === entryKey)
  const bytes = useMemo(() => fromBase64(entry?.base64 ?? ''), [entry])
  return (
    <Dialog title={entryKey} onClose={onClose}>
      <div className="stack">
        <Loaded query={query}>
          {() =>
            entry ? (
              <>
                <Facts of={{ Version: entry.version, Size: format.bytes(bytes.length) }} />
                <ValueView bytes={bytes} size={bytes.length} name={entryKey} whole={async () => bytes} />
              </>
            ) : (
              <Empty title="The table has no such key" />
            )
          }
        </Loaded>
        <footer>
          <Button onClick={onClose}>Close</Button>
        </footer>
      </div>
    </Dialog>
  )
}
