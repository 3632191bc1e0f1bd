/** Scopes as tenants: what each uses of its quota, and the dialog that changes the quota. */
import { useQueries } from '@tanstack/react-query'
import { useState } from 'react'
import { useGet, useMay } from '../api/hooks.ts'
import { call } from '../api/http.ts'
import type { Listed, Quota, ScopeUsage, SoftLimit } from '../api/types.ts'
import {
  ActionDialog,
  Amount,
  Badge,
  Card,
  type Column,
  CursorTable,
  Empty,
  format,
  Notice,
  Opener,
  Page,
  RATES,
  SIZES,
  TIMES,
  useParam,
} from '../ui/index.ts'

/** The server measures a scope for each request, so the pages are short. */
const LIMIT = 20
const SOFT_LIMITS: Readonly<Record<SoftLimit, (amount: number) => string>> = {
  bytes: (bytes) => format.bytes(bytes),
  streams: (count) => format.plural(count, 'stream'),
  segments: (count) => format.plural(count, 'segment'),
}

/** Without `usage` while it loads, or if the user may not see it. */
interface Row {
  readonly scope: string
  readonly usage?: ScopeUsage
}

const column = (
  label: string,
  cell: Column<ScopeUsage>['cell'],
  more?: Partial<Column<Row>>,
): Column<Row> => ({
  label,
  cell: ({ usage }) => (usage ? cell(usage) : '–'),
  ...more,
})
const DETAIL = { numeric: true, wide: true }

const COLUMNS: readonly Column<Row>[] = [
  { label: 'Scope', cell: ({ scope }) => <a href={`#/streams?filter=${scope}/`}>{scope}</a> },
  column('State', (usage) => <State {...usage} />),
  column('Stored', ({ bytes, quota }) => <Use used={bytes} limit={quota.bytes} show={format.bytes} />, {
    numeric: true,
  }),
  column(
    'Streams',
    ({ streams, quota }) => <Use used={streams} limit={quota.streams} show={format.count} />,
    DETAIL,
  ),
  column(
    'Segments',
    ({ segments, quota }) => <Use used={segments} limit={quota.segments} show={format.count} />,
    DETAIL,
  ),
  column(
    'Guaranteed',
    (usage) => (
      <Use
        used={usage.guaranteedBytesPerSecond}
        limit={usage.quota.guaranteedBytesPerSecond}
        show={format.byteRate}
      />
    ),
    DETAIL,
  ),
  column(
    'Rate limits',
    ({ quota: { writeBytesPerSecond: write, readBytesPerSecond: read } }) => (
      <div className="nowrap">
        {write !== undefined && <div>Write {format.byteRate(write)}</div>}
        {read !== undefined && <div>Read {format.byteRate(read)}</div>}
        {(write ?? read) === undefined && '–'}
      </div>
    ),
    DETAIL,
  ),
  column('Weight', ({ weight }) => weight, DETAIL),
  column('Grace', ({ quota }) => format.duration(quota.graceMs), DETAIL),
]
const ACTIONS = column(
  'Actions',
  (usage) =>
    usage.isDeleted ? (
      <Opener label="Remove quota">{(close) => <Remove scope={usage.scope} onClose={close} />}</Opener>
    ) : (
      <Opener label="Edit">{(close) => <Edit usage={usage} onClose={close} />}</Opener>
    ),
  { numeric: true },
)

export function TenantsPage() {
  const [after] = useParam('after', '')
  const list = useGet<Listed<{ scope: string }>>(
    'scopes',
    { after, limit: LIMIT },
    { everyMs: 10_000, keep: true },
  )
  const isAdministrator = useMay('*').update
  const showsDeleted = isAdministrator && after === ''
  const deleted = useGet<Listed<{ scope: string }>>(
    'scopes',
    { deleted: true, limit: LIMIT },
    { everyMs: 10_000, enabled: showsDeleted },
  )
  const items = [list.data, showsDeleted ? deleted.data : undefined].flatMap((page) => page?.items ?? [])
  const scopes = [...new Set(items.map(({ scope }) => scope))]
  const usages = useQueries({
    queries: scopes.map((scope) => ({
      queryKey: ['usage', scope],
      queryFn: () => call<ScopeUsage>('GET', `scopes/${scope}/usage`),
      refetchInterval: 10_000,
    })),
  })
  const rows = scopes.map((scope, nth) => ({ scope, usage: usages[nth]?.data }))
  return (
    <Page title="Tenants">
      <Card>
        <CursorTable
          list={list}
          rows={rows}
          label="Tenants"
          columns={isAdministrator ? [...COLUMNS, ACTIONS] : COLUMNS}
          rowKey={({ scope }) => scope}
          empty={<Empty title="No tenants">Each scope is a tenant. Its first stream creates it.</Empty>}
        />
      </Card>
    </Page>
  )
}

function Remove({ scope, onClose }: { scope: string; onClose(): void }) {
  return (
    <ActionDialog
      title={`Remove the quota of ${scope}`}
      action="Remove"
      run={() =>
        call('PATCH', `scopes/${scope}`, { json: { quota: null } }).then(
          () => `Removed the quota of ${scope}`,
        )
      }
      onClose={onClose}
      preview={<p>A new scope named {scope} will have no limits.</p>}
    />
  )
}

function State({ exceeded, isDeleted, quota: { graceMs } }: ScopeUsage) {
  if (isDeleted) return <Badge>Scope deleted</Badge>
  if (exceeded.length === 0) return <Badge tone="good">OK</Badge>
  if (exceeded.some(({ isEnforced }) => isEnforced)) return <Badge tone="bad">Growth refused</Badge>
  const sinceMs = Math.min(...exceeded.map((one) => one.sinceMs))
  return (
    <>
      <Badge tone="warning">Over quota</Badge>
      {graceMs !== undefined && (
        <div className="muted">{format.duration(Math.max(0, sinceMs + graceMs - Date.now()))} left</div>
      )}
    </>
  )
}

function Use({
  used,
  limit,
  show,
}: {
  used: number
  limit: number | undefined
  show(amount: number): string
}) {
  if (limit === undefined) return show(used)
  return (
    <div className="meter">
      {show(used)} <span className="muted">of {show(limit)}</span>
      <div>
        <i
          className={used > limit ? 'bad' : ''}
          style={{ width: `${Math.min(100, (100 * used) / (limit || 1))}%` }}
        />
      </div>
    </div>
  )
}

function Edit({ usage, onClose }: { usage: ScopeUsage; onClose(): void }) {
  const { scope } = usage
  // Only what the user has edited is sent. `null` removes a limit.
  const [edits, setEdits] = useState<Partial<Record<keyof Quota, number | null>>>({})
  const [weight, setWeight] = useState<number | null>()
  const quota = { ...usage.quota, ...edits }
  const field = (name: keyof Quota, label: string, units?: Record<string, number>, blank = 'No limit') => (
    <Amount
      label={label}
      blank={blank}
      units={units}
      value={usage.quota[name]}
      onChange={(value) => setEdits({ ...edits, [name]: value ?? null })}
    />
  )
  const over = (Object.keys(SOFT_LIMITS) as SoftLimit[]).filter(
    (name) => usage[name] > (quota[name] ?? Infinity),
  )
  const graceMs = quota.graceMs ?? undefined
  const retained = quota.retentionBytesMax ?? Infinity
  const deletesMore = retained < (usage.quota.retentionBytesMax ?? Infinity)
  return (
    <ActionDialog
      title={`Edit ${scope}`}
      action="Save"
      disabled={Object.keys(edits).length === 0 && weight === undefined}
      run={() =>
        call('PATCH', `scopes/${scope}`, { json: { quota: edits, weight } }).then(() => `Updated ${scope}`)
      }
      onClose={onClose}
      preview={
        deletesMore ? (
          <Notice tone="warning" title={`The scope keeps only about ${format.bytes(retained)} of events.`}>
            The oldest events beyond that are deleted at once, even unread ones. This cannot be undone.
          </Notice>
        ) : over.length === 0 ? (
          <p>The scope is within these limits.</p>
        ) : (
          <Notice
            tone="warning"
            title={`The scope is over the quota, with ${over.map((name) => SOFT_LIMITS[name](usage[name])).join(' and ')}.`}
          >
            Nothing is deleted.{' '}
            {graceMs === undefined
              ? 'Without a grace period, the quota only warns.'
              : `Growth is refused once it has been over for ${format.duration(graceMs)}.`}
          </Notice>
        )
      }
    >
      <div className="fields">
        {field('bytes', 'Stored bytes', SIZES)}
        {field('graceMs', 'Grace period', TIMES, 'Only warn')}
      </div>
      <div className="fields">
        {field('streams', 'Streams')}
        {field('segments', 'Open segments')}
      </div>
      <div className="fields">
        {field('writeBytesPerSecond', 'Write rate', RATES)}
        {field('readBytesPerSecond', 'Read rate', RATES)}
      </div>
      <div className="fields">
        {field('guaranteedBytesPerSecond', 'All guarantees', RATES)}
        <Amount
          label="Weight"
          blank="1"
          value={usage.weight}
          onChange={(value) => setWeight(value ?? null)}
        />
      </div>
      <div className="fields">
        {field('retentionBytesMax', 'Delete the oldest events beyond', SIZES, 'Never')}
      </div>
    </ActionDialog>
  )
}
