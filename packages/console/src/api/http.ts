/** Calls the HTTP API, and tracks whether the server answers. */
import { QueryClient } from '@tanstack/react-query'
import { useSyncExternalStore } from 'react'
import { withSegmentNumbers } from './types.ts'

/** A problem of RFC 9457. `status` is 0 if the server did not answer. */
export class ApiError extends Error {
  readonly status: number
  /** A code of docs/errors.md, or `away`. */
  readonly code: string

  constructor(status: number, code: string, detail: string) {
    super(withSegmentNumbers(detail))
    this.status = status
    this.code = code
  }
}

export type Query = Readonly<Record<string, string | number | boolean | readonly string[] | undefined>>

export interface Options {
  readonly query?: Query
  /** Sent as JSON. */
  readonly json?: unknown
  /** Sent as it is, with the `Content-Type` of `headers`. */
  readonly body?: BodyInit
  readonly headers?: Readonly<Record<string, string>>
  readonly signal?: AbortSignal
}

export const queries = new QueryClient({
  defaultOptions: {
    // Polling repeats failed requests. The server may be on this machine, so being offline does not matter.
    queries: { retry: false, networkMode: 'always', gcTime: 60_000 },
    mutations: { networkMode: 'always' },
  },
})

/**
 * The URL of a path below `/api/`, or of one that begins with `/registry/`. Empty parameters are omitted, and an array
 * repeats its parameter.
 */
export function urlOf(path: string, query: Query = {}): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '')
  const search = new URLSearchParams(
    given.flatMap(([name, value]) => [value].flat().map((one) => [name, String(one)])),
  ).toString()
  return `${path.startsWith('/registry/') ? '.' : 'api/'}${path}${search && `?${search}`}`
}

/** Returns a successful response. Throws `ApiError`. */
export async function send(method: string, path: string, options: Options = {}): Promise<Response> {
  const { query, json, signal } = options
  // Any site can link to a route, and its parts must not lead to another resource.
  if (/(^|\/)(\.|%2e){1,2}(\/|$)|[\\?#\s]/i.test(path))
    throw new ApiError(400, 'invalid-argument', 'The name is not valid.')
  const body = json === undefined ? options.body : JSON.stringify(json)
  const headers = {
    'X-Requested-With': 'console',
    ...(json !== undefined && { 'Content-Type': 'application/json' }),
    ...options.headers,
  }
  // A hung server leaves requests open, but so does a long poll. The probe tells them apart.
  const watch = setInterval(() => void probe(), PROBE_MS)
  const response = await fetch(urlOf(path, query), { method, headers, body, signal }).catch(() => undefined)
  clearInterval(watch)
  signal?.throwIfAborted()
  const problem: { code?: string; detail?: string; message?: string } =
    response?.ok === false ? await response.json().catch(() => ({})) : {}
  // The registry's errors have Confluent's form.
  const detail = problem.detail ?? problem.message
  // A proxy in front of a stopped server answers with an error page of its own.
  if (
    !response ||
    problem.code === 'closed' ||
    (response.status >= 502 && (problem.code ?? detail) === undefined)
  ) {
    setAway(true)
    throw new ApiError(0, 'away', 'The server does not answer.')
  }
  setAway(false)
  if (response.ok) return response
  if (response.status === 401 && path !== 'session')
    void queries.invalidateQueries({ queryKey: ['session'] }, { cancelRefetch: false })
  throw new ApiError(response.status, problem.code ?? 'internal', detail ?? response.statusText)
}

/** Returns the JSON of a successful response. Throws `ApiError`. */
export async function call<T>(method: string, path: string, options?: Options): Promise<T> {
  return (await send(method, path, options)).json()
}

const PROBE_MS = 4000
let probing: Promise<void> | undefined

function probe(): Promise<void> {
  probing ??= fetch('healthz', { signal: AbortSignal.timeout(PROBE_MS) })
    .then(
      ({ status }) => setAway(status === 502 || status === 504),
      () => setAway(true),
    )
    .finally(() => {
      probing = undefined
    })
  return probing
}

let awaySince: number | undefined
const changes = new EventTarget()

function setAway(isAway: boolean): void {
  if (isAway === (awaySince !== undefined)) return
  awaySince = isAway ? Date.now() : undefined
  changes.dispatchEvent(new Event('change'))
  if (!isAway) void queries.invalidateQueries(undefined, { cancelRefetch: false })
}

function subscribe(listener: () => void): () => void {
  changes.addEventListener('change', listener)
  return () => changes.removeEventListener('change', listener)
}

/** Since when the server has not answered. Undefined while it answers. */
export const useAwaySince = () => useSyncExternalStore(subscribe, () => awaySince)
