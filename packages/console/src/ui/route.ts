/**
 * Routes are in the URL's fragment, as `#/streams/shop/orders?span=1h`, so the server needs to know none of them.
 * wouter 3.13 fails the `routes` cases of interop/console: it confuses the names `a/b` and `a%2Fb`, and moves parameters
 * out of the fragment.
 */
import { useSyncExternalStore } from 'react'

function subscribe(listener: () => void): () => void {
  addEventListener('hashchange', listener)
  return () => removeEventListener('hashchange', listener)
}

function parse(hash: string) {
  const [path = '', search] = hash.replace(/^#\/?/, '').split('?')
  return { path, params: new URLSearchParams(search) }
}

function decode(part: string): string {
  try {
    return decodeURIComponent(part)
  } catch {
    return part
  }
}

const useHash = () => useSyncExternalStore(subscribe, () => location.hash)

/** The decoded parts of the path: `['streams', 'shop', 'orders']`. */
export const usePath = () => parse(useHash()).path.split('/').filter(Boolean).map(decode)

/** A parameter of the route, as state. It survives a reload and a login, and adds nothing to the browser's history. */
export function useParam<T extends string = string>(
  name: string,
  fallback: NoInfer<T>,
): [T, (value: T) => void] {
  const set = (value: T) => {
    const { path, params } = parse(location.hash)
    if (value === fallback) params.delete(name)
    else params.set(name, value)
    history.replaceState(null, '', `#/${path}${params.size > 0 ? `?${params}` : ''}`)
    dispatchEvent(new Event('hashchange'))
  }
  return [(parse(useHash()).params.get(name) as T | null) ?? fallback, set]
}

export function navigate(href: string): void {
  location.hash = href
}

export const streamHref = (name: string, tab?: string) => `#/streams/${name}${tab ? `/${tab}` : ''}`

export const groupHref = ({ type, name }: { type: 'reader' | 'kafka'; name: string }) =>
  type === 'kafka' ? `#/groups/kafka/${encodeURIComponent(name)}` : `#/groups/reader/${name}`

/** Both the route and the path in the API. Kafka's clients can give a queue any name. */
export const queuePath = (name: string) => `queues/${encodeURIComponent(name).replace('%2F', '/')}`
