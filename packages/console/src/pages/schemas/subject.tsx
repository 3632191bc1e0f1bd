/** The versions of a subject: the text of one, or its difference from another. */
import { type ReactNode, useMemo } from 'react'
import { useGet } from '../../api/hooks.ts'
import { ApiError } from '../../api/http.ts'
import { Card, Empty, Facts, format, Loaded, useParam } from '../../ui/index.ts'
import { indented } from '../events/bytes.ts'
import { diffLines } from './diff.ts'
import './schemas.css'

export interface Subject {
  readonly scope: string
  readonly subject: string
}

/** Confluent's API omits what has its default. */
export interface Version {
  readonly version: number
  readonly id: number
  readonly schema: string
  readonly schemaType?: keyof typeof FORMATS
  readonly references?: readonly {
    readonly name: string
    readonly subject: string
    readonly version: number
  }[]
}

const FORMATS = { AVRO: 'Avro', JSON: 'JSON Schema', PROTOBUF: 'Protobuf' }
/** More would take long to lay out. */
const LINES_MAX = 20_000

export const formatOf = ({ schemaType = 'AVRO' }: Version) => FORMATS[schemaType]
export const subjectHref = ({ scope, subject }: Subject) =>
  `#/schemas/${scope}/${encodeURIComponent(subject)}`
export const versionsPath = ({ scope, subject }: Subject) =>
  `/registry/${scope}/subjects/${encodeURIComponent(subject)}/versions`

/** `facts` are shown after those of the subject, with `actions` to change them. */
export function SubjectView({
  facts,
  actions,
  ...name
}: Subject & { facts?: Record<string, ReactNode>; actions?: ReactNode }) {
  const { scope, subject } = name
  const versions = useGet<number[]>(versionsPath(name), {}, { everyMs: 10_000 })
  const config = useGet<{ compatibilityLevel: string }>(
    `/registry/${scope}/config/${encodeURIComponent(subject)}`,
    { defaultToGlobal: true },
    { everyMs: 10_000 },
  )
  return (
    <>
      <Card title="Settings" actions={actions}>
        <Facts of={{ Subject: subject, Compatibility: config.data?.compatibilityLevel ?? '–', ...facts }} />
      </Card>
      {versions.error instanceof ApiError && versions.error.status === 404 ? (
        <Card>
          <Empty title="No versions">
            <span>
              A serializer registers the first one, or <code>millrace schema add</code> does.
            </span>
          </Empty>
        </Card>
      ) : (
        <Loaded query={versions}>{(numbers) => <Versions name={name} numbers={numbers} />}</Loaded>
      )}
    </>
  )
}

function Versions({ name, numbers }: { name: Subject; numbers: readonly number[] }) {
  const [shown, setShown] = useParam('version', String(numbers.at(-1)))
  const previous = String(numbers.findLast((one) => one < Number(shown)) ?? 'none')
  const [chosen, setBase] = useParam('compare', previous)
  const base = chosen === shown ? 'none' : chosen
  const version = useGet<Version>(`${versionsPath(name)}/${shown}`)
  const other = useGet<Version>(`${versionsPath(name)}/${base}`, {}, { enabled: base !== 'none' })
  const options = (label: string, except?: string) =>
    numbers.toReversed().map(
      (one) =>
        String(one) !== except && (
          <option key={one} value={one}>
            {label} {one}
          </option>
        ),
    )
  return (
    <Card
      title="Schema"
      note={format.plural(numbers.length, 'version')}
      actions={
        <>
          <select aria-label="Version" value={shown} onChange={(event) => setShown(event.target.value)}>
            {options('Version')}
          </select>
          <select aria-label="Compare with" value={base} onChange={(event) => setBase(event.target.value)}>
            <option value="none">No comparison</option>
            {options('Changes from version', shown)}
          </select>
        </>
      }
    >
      <Loaded query={version}>
        {(one) => (
          <>
            <Facts
              of={{
                Format: formatOf(one),
                'Schema id': one.id,
                References: one.references?.length
                  ? one.references.map(({ name: used, subject, version: number }) => (
                      <div key={used}>
                        {used}:{' '}
                        <a href={`${subjectHref({ ...name, subject })}?version=${number}`}>
                          {subject}, version {number}
                        </a>
                      </div>
                    ))
                  : undefined,
              }}
            />
            {base === 'none' ? (
              <Text version={one} />
            ) : (
              <Loaded query={other}>{(before) => <Text version={one} before={before} />}</Loaded>
            )}
          </>
        )}
      </Loaded>
    </Card>
  )
}

const textOf = ({ schemaType, schema }: Version) =>
  schemaType === 'PROTOBUF' ? schema.trimEnd() : indented(schema)

function Text({ version, before }: { version: Version; before?: Version }) {
  const lines = useMemo(() => diffLines(textOf(before ?? version), textOf(version)), [version, before])
  const count = (wanted: string) => lines.filter(({ change }) => change === wanted).length
  return (
    <>
      <pre className="schema" role="group" aria-label="Text of the schema" tabIndex={0}>
        {lines.slice(0, LINES_MAX).map(({ change, text }, nth) => {
          if (change === 'same') return <span key={nth}>{`${before ? '  ' : ''}${text}\n`}</span>
          return change === 'added' ? <ins key={nth}>+ {text}</ins> : <del key={nth}>- {text}</del>
        })}
      </pre>
      <p className="muted">
        {before &&
          `${format.plural(count('added'), 'line')} added, ${format.count(count('removed'))} removed. `}
        {lines.length > LINES_MAX && `Only the first ${format.count(LINES_MAX)} lines are shown.`}
      </p>
    </>
  )
}
