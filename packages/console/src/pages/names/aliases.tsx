/** Aliases: their list, and the dialogs that create, point, switch and delete one. */
import { useState } from 'react'
import { useActivity, useGet, useMay } from '../../api/hooks.ts'
import { call } from '../../api/http.ts'
import type { AliasInfo, Listed } from '../../api/types.ts'
import {
  ActionDialog,
  Card,
  type Column,
  CursorTable,
  Empty,
  Field,
  Opener,
  Page,
  StreamLink,
  useParam,
  useSettled,
} from '../../ui/index.ts'
import { Users } from '../stream/actions.tsx'
import { CreateButton, scopeOf, useNameForm } from './new-name.tsx'

const COLUMNS: readonly Column<AliasInfo>[] = [
  { label: 'Alias', cell: ({ name }) => name },
  { label: 'Target', cell: ({ target }) => <StreamLink name={target} /> },
  {
    label: 'Earlier streams',
    wide: true,
    cell: ({ streams }) => (
      <div className="row">
        {streams.length === 1
          ? '–'
          : streams.slice(0, -1).map((name) => <StreamLink key={name} name={name} />)}
      </div>
    ),
  },
  { label: 'Actions', numeric: true, cell: (alias) => <Actions alias={alias} /> },
]

export function AliasesPage() {
  const [after] = useParam('after', '')
  const list = useGet<Listed<AliasInfo>>('aliases', { after, limit: 50 }, { everyMs: 10_000, keep: true })
  return (
    <Page title="Aliases" actions={<CreateButton label="Create alias" dialog={Create} />}>
      <Card>
        <CursorTable
          list={list}
          label="Aliases"
          columns={COLUMNS}
          rowKey={({ name }) => name}
          empty={
            <Empty title="No aliases">
              An alias is a second name for a stream. You can move it to another stream.
            </Empty>
          }
        />
      </Card>
    </Page>
  )
}

function Actions({ alias }: { alias: AliasInfo }) {
  if (!useMay(scopeOf(alias.name)).update) return null
  return (
    <div className="row end">
      {Object.entries({ Point, Switch, Delete }).map(([label, Content]) => (
        <Opener key={label} label={label}>
          {(close) => <Content alias={alias} onClose={close} />}
        </Opener>
      ))}
    </div>
  )
}

/** A field for a stream of the alias's scope. `target` has its scope, and is empty while the field is. */
function useTarget(alias: string) {
  const prefix = `${scopeOf(alias)}/`
  const [text, setText] = useState('')
  const known =
    useActivity({ filter: useSettled(prefix + text), sort: 'name', limit: 20 }).data?.streams.items ?? []
  const field = (
    <>
      <Field label="Stream" hint="An open stream of the same scope">
        <input
          required
          list="targets"
          spellCheck={false}
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      </Field>
      <datalist id="targets">
        {known.map(
          ({ name }) => name.startsWith(prefix) && <option key={name} value={name.slice(prefix.length)} />,
        )}
      </datalist>
    </>
  )
  return { target: text === '' || text.includes('/') ? text : prefix + text, field }
}

function Create({ scopes, onClose }: { scopes: readonly string[]; onClose(): void }) {
  const { name, fields } = useNameForm(scopes)
  const { target, field } = useTarget(name)
  const run = () =>
    call('PUT', `aliases/${name}`, { json: { target, ifTarget: null } }).then(() => `Created ${name}`)
  return (
    <ActionDialog title="Create an alias" action="Create" run={run} onClose={onClose}>
      {fields}
      {field}
    </ActionDialog>
  )
}

interface Props {
  alias: AliasInfo
  onClose(): void
}

function Point({ alias, onClose }: Props) {
  // The target that the user saw. If someone has changed it since, the server refuses.
  const [{ name, target: ifTarget }] = useState(alias)
  const { target, field } = useTarget(name)
  return (
    <ActionDialog
      title={`Point ${name}`}
      action="Point"
      run={() =>
        call('PUT', `aliases/${name}`, { json: { target, ifTarget } }).then(
          () => `Pointed ${name} at ${target}`,
        )
      }
      onClose={onClose}
      preview={
        <p>
          New writers and readers get <b>{target || 'the new stream'}</b>. Open ones stay on {ifTarget}, which
          does not change. You can point the alias back.
        </p>
      }
    >
      {field}
    </ActionDialog>
  )
}

function Switch({ alias, onClose }: Props) {
  const [{ name, target: ifTarget }] = useState(alias)
  const { target, field } = useTarget(name)
  return (
    <ActionDialog
      title={`Switch ${name}`}
      action="Switch"
      danger
      confirm={name}
      run={() =>
        call('POST', `aliases/${name}/switch`, { json: { target, ifTarget } }).then(
          () => `Switched ${name} to ${target}`,
        )
      }
      onClose={onClose}
      preview={
        <>
          <p>
            <b>{ifTarget}</b> is sealed for good, and continues in <b>{target || 'the new stream'}</b>. This
            cannot be undone.
          </p>
          <p>
            Open writers move at once, and open transactions abort. Readers finish the old stream, and skip
            the events that the new one has now.
          </p>
          <Users name={ifTarget} />
        </>
      }
    >
      {field}
    </ActionDialog>
  )
}

function Delete({ alias: { name, target }, onClose }: Props) {
  return (
    <ActionDialog
      title={`Delete ${name}`}
      action="Delete"
      danger
      run={() => call('DELETE', `aliases/${name}`).then(() => `Deleted ${name}`)}
      onClose={onClose}
      preview={
        <p>
          Only the name is deleted. {target} keeps its events. A writer that opens {name} later may create a
          new stream.
        </p>
      }
    />
  )
}
