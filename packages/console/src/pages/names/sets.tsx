/** Sets of streams: their list, the page of one, and the dialogs that create, edit and delete one. */
import { useQuery } from '@tanstack/react-query'
import { type ReactNode, useState } from 'react'
import { useGet, useMay } from '../../api/hooks.ts'
import { call } from '../../api/http.ts'
import type { Listed, Retention, SetChange, SetInfo, SetSettings, SetUpdate } from '../../api/types.ts'
import {
  ActionDialog,
  Amount,
  Card,
  CursorTable,
  Empty,
  Facts,
  Field,
  format,
  Loaded,
  navigate,
  Notice,
  Opener,
  Page,
  PagedTable,
  SIZES,
  StreamLink,
  TIMES,
  useParam,
  useSettled,
} from '../../ui/index.ts'
import { describePolicy, parseTags, tagLines } from '../stream/policy.tsx'
import { CreateButton, scopeOf, useNameForm } from './new-name.tsx'

/** `#/sets` or `#/sets/SCOPE/NAME`. */
export const setsPage = (name: readonly string[]) =>
  name.length > 1 ? <SetPage name={name.join('/')} /> : <Sets />

function Sets() {
  const [after] = useParam('after', '')
  const list = useGet<Listed<{ set: string }>>('sets', { after, limit: 50 }, { everyMs: 10_000, keep: true })
  return (
    <Page title="Sets" actions={<CreateButton label="Create set" dialog={Create} />}>
      <Card>
        <CursorTable
          list={list}
          label="Sets"
          columns={[{ label: 'Set', cell: ({ set }) => <a href={`#/sets/${set}`}>{set}</a> }]}
          rowKey={({ set }) => set}
          empty={
            <Empty title="No sets">
              A set selects streams by prefix or tags, and is read like one stream.
            </Empty>
          }
        />
      </Card>
    </Page>
  )
}

function SetPage({ name }: { name: string }) {
  const info = useGet<SetInfo>(`sets/${name}`, {}, { everyMs: 10_000 })
  const may = useMay(scopeOf(name))
  const actions = (set: SetInfo) => (
    <>
      <Opener label="Edit">
        {(close) => <Settings method="PATCH" name={name} initial={set} onClose={close} />}
      </Opener>
      <Opener label="Delete">{(close) => <Delete set={set} onClose={close} />}</Opener>
    </>
  )
  return (
    <Page
      title={name}
      parent={{ label: 'Sets', href: '#/sets' }}
      actions={may.update && info.data && actions(info.data)}
    >
      <Loaded query={info}>
        {({ prefix, tags, members, policy, bytesMax, writesTo, streams }) => (
          <>
            <Card title="Settings">
              <Facts
                of={{
                  ...(members
                    ? { 'Listed members': members.join(', ') }
                    : { Prefix: prefix ?? 'Any', Tags: tagLines(tags).join(', ') || 'Any' }),
                  Retention: policy ? describePolicy(policy).retention : 'Each member has its own',
                  'Total size': bytesMax === undefined ? 'No limit' : `Up to ${format.bytes(bytesMax)}`,
                  'Writes go to': writesTo ? (
                    <StreamLink name={`${scopeOf(name)}/${writesTo}`} />
                  ) : (
                    'No member'
                  ),
                }}
              />
            </Card>
            <Card title="Members" note={format.plural(streams.length, 'stream')}>
              <PagedTable
                label="Members"
                columns={[{ label: 'Stream', cell: (stream) => <StreamLink name={stream} /> }]}
                rows={streams}
                rowKey={String}
                empty={<Empty title="No members">A stream joins as soon as it matches.</Empty>}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  )
}

function Create({ scopes, onClose }: { scopes: readonly string[]; onClose(): void }) {
  const { name, isComplete, fields } = useNameForm(scopes)
  return (
    <Settings method="PUT" name={isComplete ? name : ''} initial={{ streams: [] }} onClose={onClose}>
      {fields}
    </Settings>
  )
}

interface SettingsProps {
  method: 'PUT' | 'PATCH'
  /** Empty until the user has entered it. */
  name: string
  initial: Omit<SetInfo, 'name'>
  onClose(): void
  children?: ReactNode
}

/** Creates or edits a set. It can be submitted only once the dry run of exactly these settings has succeeded. */
function Settings({ method, name, initial, onClose, children }: SettingsProps) {
  const isNew = method === 'PUT'
  const [edits, setEdits] = useState<SetUpdate>({})
  const edit = (field: keyof SetSettings, value: unknown) =>
    setEdits({ ...edits, [field]: value || (isNew ? undefined : null) })
  const { prefix, policy, bytesMax, writesTo } = { ...initial, ...edits }
  const retain = (limit: Partial<Retention>) => {
    const next = { ...policy?.retention, ...limit }
    const { ageMs, bytes } = next
    // A maximum is valid only with its limit.
    edit(
      'policy',
      (ageMs || bytes) && {
        retention: { ...next, ageMsMax: ageMs && next.ageMsMax, bytesMax: bytes && next.bytesMax },
      },
    )
  }
  const tag = (text: string) => edit('tags', text.trim() && parseTags(text))
  const send = (dryRun: boolean) =>
    call<SetChange & { created?: boolean }>(method, `sets/${name}`, { json: edits, query: { dryRun } })
  const request = JSON.stringify([name, edits])
  const isReady = name !== '' && Object.values(edits).some((value) => value !== undefined)
  const isSettled = useSettled(request) === request
  const dryRun = useQuery({
    queryKey: ['set change', request],
    queryFn: () => send(true),
    enabled: isReady && isSettled,
    gcTime: 0,
  })
  const run = async () => {
    if ((await send(false)).created === false) throw new Error(`${name} already exists. Choose another name.`)
    navigate(`#/sets/${name}`)
    return `${isNew ? 'Created' : 'Updated'} ${name}`
  }
  let preview = <p>{isNew ? 'Enter a name, and a prefix or tags.' : 'Nothing has changed yet.'}</p>
  if (isReady && dryRun.error) preview = <Notice tone="bad">{dryRun.error.message}</Notice>
  else if (isReady)
    preview = <Loaded query={dryRun}>{(change) => <Effect before={initial.streams} {...change} />}</Loaded>
  return (
    <ActionDialog
      title={isNew ? 'Create a set' : `Edit ${name}`}
      action={isNew ? 'Create' : 'Save'}
      danger={Boolean(dryRun.data?.deletesBytes)}
      disabled={!dryRun.isSuccess}
      preview={preview}
      run={run}
      onClose={onClose}
    >
      {children}
      <div className="fields">
        <Field label="Prefix">
          <input
            placeholder={initial.members ? 'Only the listed members' : 'Any'}
            disabled={initial.members !== undefined}
            spellCheck={false}
            value={prefix ?? ''}
            onChange={({ target }) => edit('prefix', target.value)}
          />
        </Field>
        <Field label="Member that gets writes">
          <input
            placeholder="None"
            spellCheck={false}
            value={writesTo ?? ''}
            onChange={({ target }) => edit('writesTo', target.value)}
          />
        </Field>
      </div>
      <Field label="Tags" hint="One per line, as name=value. A member has all of them.">
        <textarea
          rows={2}
          disabled={initial.members !== undefined}
          defaultValue={tagLines(initial.tags).join('\n')}
          onChange={({ target }) => tag(target.value)}
        />
      </Field>
      <div className="fields">
        <Amount
          label="Keep events for"
          blank="Not set"
          units={TIMES}
          value={policy?.retention?.ageMs}
          onChange={(ageMs) => retain({ ageMs })}
        />
        <Amount
          label="Keep per member"
          blank="Not set"
          units={SIZES}
          value={policy?.retention?.bytes}
          onChange={(bytes) => retain({ bytes })}
        />
      </div>
      <Amount
        label="Total size"
        blank="No limit"
        units={SIZES}
        value={bytesMax ?? undefined}
        onChange={(bytes) => edit('bytesMax', bytes)}
      />
    </ActionDialog>
  )
}

function Effect({ before, streams, deletesBytes }: SetChange & { before: readonly string[] }) {
  const missing = (names: readonly string[], from: readonly string[]) => {
    const own = names.filter((name) => !from.includes(name))
    return (
      own.length > 0 && own.slice(0, 5).join(', ') + (own.length > 5 ? ` and ${own.length - 5} more` : '')
    )
  }
  return (
    <>
      <Facts
        of={{
          Members: format.plural(streams.length, 'stream'),
          Joining: missing(streams, before),
          Leaving: missing(before, streams),
        }}
      />
      {deletesBytes === 0 ? (
        <p>No stored event is beyond the limits.</p>
      ) : (
        <Notice tone="warning">
          Deletes about {format.bytes(deletesBytes)} of the oldest events for good.
        </Notice>
      )}
    </>
  )
}

function Delete({ set: { name, streams }, onClose }: { set: SetInfo; onClose(): void }) {
  const run = async () => {
    await call('DELETE', `sets/${name}`)
    navigate('#/sets')
    return `Deleted ${name}`
  }
  return (
    <ActionDialog
      title={`Delete ${name}`}
      action="Delete"
      danger
      run={run}
      onClose={onClose}
      preview={<p>Only the set is deleted, and none of its {format.plural(streams.length, 'stream')}.</p>}
    />
  )
}
