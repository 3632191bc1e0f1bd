/** The subjects of a scope's registry, and a stream's subject with what the stream enforces. */
import { useState } from 'react'
import { useGet, useMay } from '../../api/hooks.ts'
import { call } from '../../api/http.ts'
import { type Listed, type StreamInfo, unescaped, type Validation } from '../../api/types.ts'
import {
  ActionDialog,
  Card,
  Choice,
  Empty,
  Loaded,
  Opener,
  Page,
  PagedTable,
  Search,
  useParam,
} from '../../ui/index.ts'
import { formatOf, type Subject, subjectHref, SubjectView, type Version, versionsPath } from './subject.tsx'

/** `#/schemas` or `#/schemas/SCOPE/SUBJECT`. */
export const schemasPage = ([scope, subject]: readonly string[]) =>
  scope && subject ? (
    <Page title={subject} parent={{ label: 'Schemas', href: `#/schemas?scope=${scope}` }}>
      <SubjectView scope={scope} subject={subject} facts={{ Scope: scope }} />
    </Page>
  ) : (
    <Schemas />
  )

function Schemas() {
  const scopes = useGet<Listed<{ scope: string }>>('scopes', { limit: 1000 })
  const names = scopes.data?.items.map(({ scope }) => scope) ?? []
  const [scope, setScope] = useParam('scope', names[0] ?? '')
  const [search, setSearch] = useParam('search', '')
  const subjects = useGet<string[]>(
    `/registry/${scope}/subjects`,
    {},
    { everyMs: 10_000, enabled: scope !== '' },
  )
  const table = (all: readonly string[]) => (
    <PagedTable<Subject>
      label="Subjects"
      limit={20}
      columns={[
        { label: 'Subject', cell: (name) => <a href={subjectHref(name)}>{name.subject}</a> },
        { label: 'Format', cell: (name) => <Latest name={name} show={formatOf} /> },
        {
          label: 'Latest version',
          numeric: true,
          cell: (name) => <Latest name={name} show={(one) => one.version} />,
        },
      ]}
      rows={all.filter((subject) => subject.includes(search)).map((subject) => ({ scope, subject }))}
      rowKey={({ subject }) => subject}
      empty={<Empty title="No subjects">A subject holds the versions of a schema.</Empty>}
    />
  )
  return (
    <Page
      title="Schemas"
      actions={
        <>
          <select aria-label="Scope" value={scope} onChange={(event) => setScope(event.target.value)}>
            {[...new Set([...names, scope])].map((one) => (
              <option key={one}>{one}</option>
            ))}
          </select>
          <Search label="Search subjects" value={search} onChange={setSearch} />
        </>
      }
    >
      <Card>
        <Loaded query={scopes}>
          {() => (scope === '' ? table([]) : <Loaded query={subjects}>{table}</Loaded>)}
        </Loaded>
      </Card>
    </Page>
  )
}

function Latest({ name, show }: { name: Subject; show(version: Version): string | number }) {
  const { data } = useGet<Version>(`${versionsPath(name)}/latest`)
  return data ? show(data) : '–'
}

const VALIDATIONS: Readonly<Record<Validation, string>> = { off: 'Off', id: 'Id', full: 'Full' }
const EFFECTS: Readonly<Record<Validation, string>> = {
  off: 'Any event is accepted.',
  id: 'A new event must carry the schema id of a version.',
  full: 'A new event must fit a version.',
}

export function SchemaTab({ stream: { name, policy } }: { stream: StreamInfo }) {
  const [scope, stream] = name.split('/') as [string, string]
  const { validate = 'off' } = policy
  return (
    <SubjectView
      scope={scope}
      subject={`${unescaped(stream)}-value`}
      facts={{ Validation: `${VALIDATIONS[validate]}. ${EFFECTS[validate]}` }}
      actions={
        useMay(name).update && (
          <Opener label="Change validation">
            {(close) => <ValidationDialog name={name} current={validate} onClose={close} />}
          </Opener>
        )
      }
    />
  )
}

function ValidationDialog({
  name,
  current,
  onClose,
}: {
  name: string
  current: Validation
  onClose(): void
}) {
  const [validate, setValidate] = useState(current)
  return (
    <ActionDialog
      title={`Validation of ${name}`}
      action="Save"
      disabled={validate === current}
      preview={`${EFFECTS[validate]} ${validate === 'off' ? '' : 'Other events are refused. Stored events are not checked.'}`}
      run={async () => {
        await call('PATCH', `streams/${name}`, { json: { validate } })
        return `Changed the validation of ${name}.`
      }}
      onClose={onClose}
    >
      <div className="row">
        <Choice label="Validation" options={VALIDATIONS} value={validate} onChange={setValidate} />
      </div>
    </ActionDialog>
  )
}
