/** The dialogs that change a stream, each with a preview of its effect. */
import { useQuery } from '@tanstack/react-query'
import { useState } from 'react'
import { useActivity, useMay } from '../../api/hooks.ts'
import { call } from '../../api/http.ts'
import type { KeyRange, StreamInfo, TruncatePreview } from '../../api/types.ts'
import {
  ActionDialog,
  Choice,
  Facts,
  Field,
  format,
  Loaded,
  navigate,
  Notice,
  Opener,
  TimeInput,
  useSettled,
} from '../../ui/index.ts'
import { JobsAtRisk } from '../queues/queues.tsx'
import { Promote } from '../mirrors/dialogs.tsx'
import { describePolicy, isTopic, scalingFields, usePolicyForm } from './policy.tsx'

interface Props {
  stream: StreamInfo
  onClose(): void
}

/** `onOpen` loads the stream again, so that a preview starts from its current state. */
export function StreamActions({ stream, onOpen }: { stream: StreamInfo; onOpen(): void }) {
  const isAdministrator = useMay('*').update
  const { policy, sealed, mirror } = stream
  const isWritable = !sealed && !mirror
  const dialogs = {
    ...(mirror && isAdministrator && { Promote: PromoteStream }),
    Edit,
    ...(isWritable && !isTopic(policy) && { Scale }),
    ...((!policy.compact || policy.retention) && { Truncate }),
    ...(policy.protected
      ? { Unprotect: Protection }
      : { Protect: Protection, ...(isWritable && { Seal }), Delete }),
  }
  return Object.entries(dialogs).map(([label, Content]) => (
    <Opener key={label} label={label} onOpen={onOpen}>
      {(close) => <Content stream={stream} onClose={close} />}
    </Opener>
  ))
}

/** Runs a request on the stream, and returns the sentence that reports it. */
const change = (verb: string, method: string, name: string, action = '', json?: unknown) =>
  call(method, `streams/${name}${action}`, { json }).then(() => `${verb} ${name}`)

const PromoteStream = ({ stream, onClose }: Props) => <Promote mirror={stream.mirror!} onClose={onClose} />

function Protection({ stream: { name, policy }, onClose }: Props) {
  const action = policy.protected ? 'Unprotect' : 'Protect'
  return (
    <ActionDialog
      title={`${action} ${name}`}
      action={action}
      run={() => change(`${action}ed`, 'PATCH', name, '', { protected: !policy.protected })}
      onClose={onClose}
      preview={
        policy.protected
          ? 'The stream can be sealed and deleted again.'
          : 'No client can seal or delete the stream, or delete its scope. Retention and truncation still apply.'
      }
    />
  )
}

const LABELS: Readonly<Record<string, string>> = {
  expireAfterMs: 'Expiry',
  guarantee: 'Guaranteed write rate',
}

function Edit({ stream, onClose }: Props) {
  const { fields, changed, changes } = usePolicyForm(
    stream.policy,
    stream.tiers !== undefined,
    !stream.mirror && !stream.sealed,
  )
  const [before, after] = [describePolicy(stream.policy), describePolicy({ ...stream.policy, ...changes })]
  const [openedMs] = useState(Date.now)
  const { ageMs, bytes = Infinity } = changes.retention ?? {}
  const oldest = useSettled(ageMs ? new Date(Math.max(0, openedMs - ageMs)).toISOString() : undefined)
  const open = stream.topology.segments.length
  const { segments = open } = scalingFields(changes.scaling)
  const lines = changed.map((part) => [
    LABELS[part] ?? part[0]!.toUpperCase() + part.slice(1),
    <>
      <del>{before[part]}</del>
      <div>{after[part]}</div>
    </>,
  ])
  return (
    <ActionDialog
      title={`Edit ${stream.name}`}
      action="Save"
      disabled={changed.length === 0}
      run={() => change('Updated', 'PATCH', stream.name, '', changes)}
      onClose={onClose}
      preview={
        <>
          {changed.length === 0 ? <p>Nothing has changed yet.</p> : <Facts of={Object.fromEntries(lines)} />}
          {segments !== open && (
            <p>
              The stream scales from {open} to {format.plural(segments, 'segment')}.
            </p>
          )}
          {oldest && <Loss name={stream.name} before={oldest} />}
          {changes.partitions && (
            <p>Adding partitions moves keys between them. Partitions cannot be removed.</p>
          )}
          {bytes < stream.bytes && (
            <p>The size limit deletes about {format.bytes(stream.bytes - bytes)} of the oldest events.</p>
          )}
        </>
      }
    >
      {fields}
    </ActionDialog>
  )
}

const isSame = (a: KeyRange, b: KeyRange | undefined) =>
  b !== undefined && Math.abs(a.low - b.low) < 1e-12 && Math.abs(a.high - b.high) < 1e-12

function Scale({ stream: { name, policy, topology }, onClose }: Props) {
  const { segments } = topology
  const [mode, setMode] = useState<'even' | 'split' | 'merge'>('even')
  const [text, setText] = useState(String(Math.min(segments.length * 2, 10_000)))
  const [chosen, setChosen] = useState<string>()
  const count = Math.min(Math.max(Math.round(Number(text)), 1), 10_000)
  const candidates = mode === 'merge' ? segments.slice(0, -1) : segments
  const at = Math.max(
    0,
    candidates.findIndex(({ id }) => id === chosen),
  )
  const sealed = segments.slice(at, at + (mode === 'merge' ? 2 : 1))
  const [low, high] = [sealed[0]?.range.low ?? 0, sealed.at(-1)?.range.high ?? 1]
  const into =
    mode === 'merge'
      ? [{ low, high }]
      : [
          { low, high: (low + high) / 2 },
          { low: (low + high) / 2, high },
        ]
  const now = segments.map(({ range }) => range)
  const next =
    mode === 'even'
      ? Array.from({ length: count }, (_, index) => ({ low: index / count, high: (index + 1) / count }))
      : now.toSpliced(at, sealed.length, ...into)
  const nextByLow = new Map(next.map((range) => [range.low.toFixed(10), range]))
  const kept = new Set(
    now
      .filter((range) => isSame(range, nextByLow.get(range.low.toFixed(10))))
      .map((range) => range.low.toFixed(10)),
  )
  const to = mode === 'even' ? count : { seal: sealed.map(({ id }) => id), into }
  const isIdle = kept.size === now.length
  return (
    <ActionDialog
      title={`Scale ${name}`}
      action="Scale"
      disabled={isIdle}
      run={() => change('Scaled', 'POST', name, '/scale', { to })}
      onClose={onClose}
      preview={
        <>
          <Facts
            of={{
              Now: <Ranges ranges={now} kept={kept} kind="sealed" />,
              After: <Ranges ranges={next} kept={kept} kind="new" />,
            }}
          />
          <p>
            {isIdle
              ? 'The stream already has these segments.'
              : `Replaces ${format.plural(now.length - kept.size, 'segment')} with ${format.count(next.length - kept.size)}. Writers and readers continue, and each key stays in order.`}
            {!isIdle &&
              !scalingFields(policy.scaling).segments &&
              ' Auto-scaling may change the segments again.'}
          </p>
        </>
      }
    >
      <Choice
        label="Kind of scaling"
        options={{ even: 'Equal ranges', split: 'Split one', merge: 'Merge two' }}
        value={mode}
        onChange={setMode}
      />
      {mode === 'even' ? (
        <Field label="Segments">
          <input
            type="number"
            min={1}
            max={10_000}
            required
            value={text}
            onChange={({ target }) => setText(target.value)}
          />
        </Field>
      ) : (
        <Field label="Keys">
          <select value={segments[at]?.id} onChange={({ target }) => setChosen(target.value)}>
            {candidates.map(({ id, range }, index) => (
              <option key={id} value={id}>
                {format.keyRange(range)}
                {mode === 'merge' && ` and ${format.keyRange(now[index + 1]!)}`}
              </option>
            ))}
          </select>
        </Field>
      )}
    </ActionDialog>
  )
}

/** The key space from left to right. More ranges than pixels would show nothing, so it then has only their number. */
function Ranges({
  ranges,
  kept,
  kind,
}: {
  ranges: readonly KeyRange[]
  kept: ReadonlySet<string>
  kind: string
}) {
  const label = format.plural(ranges.length, 'segment')
  if (ranges.length > 100) return label
  return (
    <div className="ranges" role="img" aria-label={label}>
      {ranges.map(({ low, high }) => (
        <i key={low} className={kept.has(low.toFixed(10)) ? '' : kind} style={{ flexGrow: high - low }} />
      ))}
    </div>
  )
}

/** What the server says that a truncation would delete. */
function Loss({ name, before }: { name: string; before: string }) {
  const loss = useQuery({
    queryKey: ['truncation', name, before],
    queryFn: ({ signal }) =>
      call<TruncatePreview>('POST', `streams/${name}/truncate`, {
        query: { dryRun: true },
        json: { before },
        signal,
      }),
    gcTime: 0,
  })
  const readers = useActivity({ stream: name }).data?.groups.items ?? []
  const lagging = readers.filter(({ type, lag }) => type === 'kafka' && (lag ?? 0) > 0)
  return (
    <Loaded query={loss}>
      {({ events, bytes, groups }) => (
        <>
          <p>
            {events === 0 ? (
              'No event is old enough to be deleted.'
            ) : (
              <>
                Deletes <b>{format.plural(events, 'event')}</b> ({format.bytes(bytes)}) for good.
              </>
            )}
          </p>
          {groups.map((one) => (
            <Notice key={one.group} tone="warning">
              The group {one.group} has not read {format.count(one.events)} of them.
            </Notice>
          ))}
          {events > 0 && <JobsAtRisk stream={name} />}
          {events > 0 &&
            lagging.map((one) => (
              <Notice key={one.name} tone="warning">
                The Kafka group {one.name} has not read {format.plural(one.lag ?? 0, 'record')}, and may lose
                them.
              </Notice>
            ))}
        </>
      )}
    </Loaded>
  )
}

function Truncate({ stream: { name, oldest }, onClose }: Props) {
  const [mode, setMode] = useState<'time' | 'position' | 'all'>('time')
  const [position, setPosition] = useState('')
  const [time, setTime] = useState(() => {
    const middleMs = (Date.parse(oldest ?? '') + Date.now()) / 2 || Date.now()
    return new Date(middleMs - (middleMs % 1000)).toISOString()
  })
  const before = { time, position, all: 'tail' }[mode]
  const previewed = useSettled(before)
  return (
    <ActionDialog
      title={`Truncate ${name}`}
      action="Truncate"
      danger
      disabled={before !== previewed}
      preview={previewed !== '' && <Loss name={name} before={previewed} />}
      run={() => change('Truncated', 'POST', name, '/truncate', { before })}
      onClose={onClose}
    >
      <Choice
        label="What to delete"
        options={{ time: 'Before a time of arrival', position: 'Before a position', all: 'All events' }}
        value={mode}
        onChange={setMode}
      />
      {mode === 'position' && (
        <Field label="Saved position">
          <input
            required
            spellCheck={false}
            value={position}
            onChange={({ target }) => setPosition(target.value.trim())}
          />
        </Field>
      )}
      {mode === 'time' && (
        <Field
          label="Delete the events that arrived before"
          hint={oldest && `The oldest event arrived at ${format.time(oldest)}.`}
        >
          <TimeInput value={time} onChange={setTime} />
        </Field>
      )}
    </ActionDialog>
  )
}

/** Warns of the writers and groups that use the stream. */
export function Users({ name, ofGroups }: { name: string; ofGroups?: boolean }) {
  const { streams, groups } = useActivity({ stream: name, limit: 5 }).data ?? {}
  const written = streams?.items[0]?.writtenEvents ?? 0
  const names = groups?.items.map((group) => group.name) ?? []
  const more = (groups?.total ?? 0) - names.length
  return (
    <>
      {written > 0 && (
        <Notice tone="warning">It is receiving {format.compact(written)} events per second.</Notice>
      )}
      {ofGroups && names.length > 0 && (
        <Notice tone="warning">
          It is read by {names.join(', ')}
          {more > 0 && ` and ${more} more`}.
        </Notice>
      )}
    </>
  )
}

function Seal({ stream: { name, events }, onClose }: Props) {
  return (
    <ActionDialog
      title={`Seal ${name}`}
      action="Seal"
      danger
      confirm={name}
      run={() => change('Sealed', 'POST', name, '/seal')}
      onClose={onClose}
      preview={
        <>
          <p>
            The stream becomes read-only for good, and keeps its {format.plural(events, 'event')}. Retention
            still applies. Writes fail, and readers end after the last event.
          </p>
          <Users name={name} />
        </>
      }
    />
  )
}

function Delete({ stream: { name, events, bytes }, onClose }: Props) {
  return (
    <ActionDialog
      title={`Delete ${name}`}
      action="Delete"
      danger
      confirm={name}
      run={async () => {
        const report = await change('Deleted', 'DELETE', name)
        navigate('#/streams')
        return report
      }}
      onClose={onClose}
      preview={
        <>
          <p>
            Deletes the stream with its <b>{format.plural(events, 'event')}</b> ({format.bytes(bytes)}) for
            good.
          </p>
          <Users name={name} ofGroups />
        </>
      }
    />
  )
}
