import { useMutation } from '@tanstack/react-query'
import { useState } from 'react'
import { call, queries } from '../api/http.ts'
import type { SessionInfo } from '../api/types.ts'
import { Button, Card, Field, Notice } from '../ui/index.ts'

/** Forgets all that the previous user has seen. */
export function startSession(session: SessionInfo): void {
  queries.removeQueries({ predicate: ({ queryKey }) => queryKey[0] !== 'session' })
  queries.setQueriesData({ queryKey: ['session'] }, session)
}

/** Takes the place of a page without changing the route, so the user returns to that page. */
export function Login({ hasExpired }: { hasExpired: boolean }) {
  const [usesToken, setUsesToken] = useState(false)
  const { mutate, reset, error, isPending } = useMutation({
    mutationFn: (form: FormData) => call<SessionInfo>('POST', 'session', { json: Object.fromEntries(form) }),
    onSuccess: startSession,
  })
  return (
    <Card>
      <form
        className="stack"
        onSubmit={(event) => {
          event.preventDefault()
          mutate(new FormData(event.currentTarget))
        }}
      >
        <h1>Log in</h1>
        {hasExpired && !error && <Notice>Your session has ended. Log in to continue where you were.</Notice>}
        {usesToken ? (
          <Field label="Token">
            <input name="token" type="password" autoComplete="off" required autoFocus />
          </Field>
        ) : (
          <>
            <Field label="User">
              <input name="user" autoComplete="username" autoCapitalize="none" required autoFocus />
            </Field>
            <Field label="Password">
              <input name="password" type="password" autoComplete="current-password" required />
            </Field>
          </>
        )}
        {error && <Notice tone="bad">{error.message}</Notice>}
        <Button type="submit" kind="primary" disabled={isPending}>
          Log in
        </Button>
        <Button
          kind="quiet"
          onClick={() => {
            reset()
            setUsesToken(!usesToken)
          }}
        >
          {usesToken ? 'Use a password' : 'Use a token'}
        </Button>
      </form>
    </Card>
  )
}
