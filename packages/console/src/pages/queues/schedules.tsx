/** The schedules of all streams, or of one. */
import { useState } from 'react'
import { useGet } from '../../api/hooks.ts'
import type { Listed, ScheduleView } from '../../api/types.ts'
import { Badge, Button, Card, type Column, format, Table } from '../../ui/index.ts'
import { StreamLinks } from '../groups/group.tsx'

const STATUSES = {
  ok: 'On time',
  overdue: <Badge tone="bad">Overdue</Badge>,
  mirror: 'At another site',
}

const COLUMNS: readonly Column<ScheduleView>[] = [
  { label: 'Schedule', cell: ({ schedule }) => schedule },
  { label: 'Stream', wide: true, cell: ({ stream }) => <StreamLinks names={[stream]} /> },
  {
    label: 'Cron',
    wide: true,
    cell: ({ cron, timeZone }) => (
      <>
        <code>{cron}</code> {timeZone}
      </>
    ),
  },
  { label: 'Last tick', cell: ({ lastTick }) => (lastTick === undefined ? '–' : format.time(lastTick)) },
  { label: 'Next tick', cell: ({ nextTick }) => format.time(nextTick) },
  { label: 'Status', cell: ({ status }) => STATUSES[status] },
]

/** Empty without schedules. Its cursor is not in the URL, which has that of the queues. */
export function Schedules({ of }: { of?: string | undefined }) {
  const [scope, stream] = of?.split('/') ?? []
  const [after, setAfter] = useState('')
  const query = { scope, stream, after, limit: 100 }
  const { data } = useGet<Listed<ScheduleView>>('schedules', query, { everyMs: 5000, keep: true })
  if (data === undefined || (data.items.length === 0 && after === '')) return null
  const isOverdue = data.items.some(({ status }) => status === 'overdue')
  return (
    <Card title="Schedules" note={isOverdue && 'An overdue schedule has no process in schedule().'}>
      <Table<ScheduleView>
        label="Schedules"
        columns={COLUMNS.filter(({ label }) => of === undefined || label !== 'Stream')}
        rows={data.items}
        rowKey={(one) => `${one.stream}/${one.schedule}`}
        empty={null}
      />
      {(after !== '' || data.next !== undefined) && (
        <footer>
          <Button onClick={() => setAfter(data.next ?? '')}>{data.next ? 'Next page' : 'First page'}</Button>
        </footer>
      )}
    </Card>
  )
}
