/** The name of a new stream, alias or set. */
import { type ComponentType, useState } from 'react'
import { useGet } from '../../api/hooks.ts'
import type { Listed, Permissions } from '../../api/types.ts'
import { Field, Opener } from '../../ui/index.ts'

const RULES = {
  required: true,
  pattern: '[A-Za-z0-9.\\-]+',
  title: 'Letters, digits, dots and hyphens',
  spellCheck: false,
}

const NAME_RULES = {
  ...RULES,
  pattern: '(?!_)[\\w.\\-]+',
  title: 'Letters, digits, dots, hyphens and underscores, but no underscore at the start',
}

/** Those of the first scopes in which the user may create something. Undefined if the user may do that nowhere. */
function useUpdatableScopes(): readonly string[] | undefined {
  const scopes = useGet<Listed<{ scope: string }>>('scopes', { limit: 19 }).data?.items.map(
    ({ scope }) => scope,
  )
  const resource = ['*', ...(scopes ?? [])]
  const granted = useGet<Permissions>('permissions', { resource }, { enabled: scopes !== undefined }).data
  const allowed = resource.filter((one) => granted?.[one]?.includes('update'))
  return allowed.length === 0 ? undefined : allowed.filter((one) => one !== '*')
}

export function useNameForm(scopes: readonly string[]) {
  const [scope, setScope] = useState(scopes.length === 1 ? scopes[0]! : '')
  const [own, setOwn] = useState('')
  const fields = (
    <>
      <div className="fields">
        <Field label="Scope">
          <input {...RULES} list="scopes" value={scope} onChange={(event) => setScope(event.target.value)} />
        </Field>
        <Field label="Name">
          <input {...NAME_RULES} value={own} onChange={(event) => setOwn(event.target.value)} />
        </Field>
      </div>
      <datalist id="scopes">
        {scopes.map((one) => (
          <option key={one} value={one} />
        ))}
      </datalist>
    </>
  )
  return { name: `${scope}/${own}`, isComplete: scope !== '' && own !== '', fields }
}

export const scopeOf = (name: string) => name.split('/')[0]!

interface CreateProps {
  label: string
  dialog: ComponentType<{ scopes: readonly string[]; onClose(): void }>
}

/** Shows nothing if the user may create nothing. */
export function CreateButton({ label, dialog: Content }: CreateProps) {
  const scopes = useUpdatableScopes()
  if (scopes === undefined) return null
  return (
    <Opener label={label} kind="primary">
      {(close) => <Content scopes={scopes} onClose={close} />}
    </Opener>
  )
}
