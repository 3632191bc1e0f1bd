/** The frame of a page, and the parts that show values. */
import type { UseQueryResult } from '@tanstack/react-query'
import { type ReactNode, useEffect } from 'react'
import { ApiError } from '../api/http.ts'
import { Icon } from './icon.tsx'
import { streamHref } from './route.ts'

export type Tone = 'neutral' | 'good' | 'warning' | 'bad'

interface PageProps {
  title: string
  /** The list that this page belongs to. */
  parent?: { label: string; href: string }
  badges?: ReactNode
  actions?: ReactNode
  children: ReactNode
}

export function Page({ title, parent, badges, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · Millrace`
  }, [title])
  return (
    <>
      <header className="page-head">
        <div className="row">
          {parent && (
            <a className="parent" href={parent.href}>
              {parent.label}
            </a>
          )}
          <h1>{title}</h1>
          {badges}
        </div>
        <div className="row">{actions}</div>
      </header>
      {children}
    </>
  )
}

interface CardProps {
  title?: string
  note?: ReactNode
  actions?: ReactNode
  children: ReactNode
}

/** A `Table` that is a direct child reaches the card's edges. */
export function Card({ title, note, actions, children }: CardProps) {
  return (
    <section className="card">
      {(title || actions) && (
        <header>
          <div className="row baseline">
            {title && <h2>{title}</h2>}
            {note && <span className="muted">{note}</span>}
          </div>
          {actions && <div className="row">{actions}</div>}
        </header>
      )}
      {children}
    </section>
  )
}

export function Stats({ children }: { children: ReactNode }) {
  return <dl className="stats">{children}</dl>
}

export function Stat({ label, value, note }: { label: string; value: ReactNode; note?: ReactNode }) {
  return (
    <div>
      <dt>{label}</dt>
      <dd className="value">{value}</dd>
      {note && <dd className="muted">{note}</dd>}
    </div>
  )
}

/** Labels with their values. An undefined or false value is omitted. */
export function Facts({ of }: { of: Readonly<Record<string, ReactNode>> }) {
  const given = Object.entries(of).filter(([, value]) => value !== undefined && value !== false)
  return (
    <dl className="facts">
      {given.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  )
}

export function Badge({ tone = 'neutral', children }: { tone?: Tone; children: ReactNode }) {
  return <span className={`badge ${tone}`}>{children}</span>
}

export function StreamLink({ name }: { name: string }) {
  return <a href={streamHref(name)}>{name}</a>
}

export function Tabs({
  tabs,
  current,
}: {
  tabs: readonly { label: string; href: string }[]
  current: string
}) {
  return (
    <nav className="tabs" aria-label="Sections">
      {tabs.map(({ label, href }) => (
        <a key={href} href={href} aria-current={href === current ? 'page' : undefined}>
          {label}
        </a>
      ))}
    </nav>
  )
}

export function Notice({
  tone = 'neutral',
  title,
  children,
}: {
  tone?: Tone
  title?: ReactNode
  children?: ReactNode
}) {
  return (
    <div className={`notice ${tone}`} role={tone === 'bad' ? 'alert' : undefined}>
      <Icon name={tone} />
      <div>
        {title && <strong>{title}</strong>} {children && <div>{children}</div>}
      </div>
    </div>
  )
}

export function Empty({ title, children }: { title: string; children?: ReactNode }) {
  return (
    <div className="empty">
      <strong>{title}</strong>
      {children && <div className="stack">{children}</div>}
    </div>
  )
}

export function Loading() {
  return <div className="loading" role="status" aria-label="Loading" />
}

const TITLES: Readonly<Record<number, string>> = { 403: 'You may not see this', 404: 'Not found' }

/** Shows a query's data, or why there is none. Old data stays while the server is away. */
export function Loaded<T>({
  query,
  children,
}: {
  query: UseQueryResult<T>
  children: (data: T) => ReactNode
}) {
  const { data, error } = query
  const status = error instanceof ApiError ? error.status : 0
  // The shell reports a server that is away, and an expired session.
  if (error === null || status === 0 || status === 401)
    return data === undefined ? <Loading /> : children(data)
  if (status in TITLES) return <Empty title={TITLES[status]!}>{error.message}</Empty>
  return (
    <>
      <Notice
        tone="bad"
        title={data === undefined ? 'This could not be loaded.' : 'This may be out of date.'}
      >
        {error.message}
      </Notice>
      {data !== undefined && children(data)}
    </>
  )
}
