/** The check against foreign web pages, for every HTTP listener. Any page can send requests to any address, loopback included. */

type HeaderName = 'host' | 'origin' | 'referer' | 'sec-fetch-site' | 'sec-fetch-dest'
type RequestHeaders = { readonly [N in HeaderName]?: string | undefined }

/** Nobody can point one of these at us through the public DNS: IP addresses, `localhost`, and names without a dot. */
const PRIVATE_HOST = /^(?:\[.*\]|\d+\.\d+\.\d+\.\d+|[^.]*|.*\.localhost)$/

export class WebPages {
  readonly #hosts: ReadonlySet<string>
  readonly #origins: readonly string[]

  /** `hosts` are the listener's own names. The pages of `origins` may call it, and their names count as its own. */
  constructor(hosts: readonly string[], origins: readonly string[] = []) {
    this.#hosts = new Set([...hosts, ...origins.map((origin) => new URL(origin).host)].map(nameOf))
    this.#origins = origins
  }

  /** Why the request is refused, and what to do about it. Undefined if it may proceed. */
  problemOf(headers: RequestHeaders, { hasUsers }: { readonly hasUsers: boolean }): string | undefined {
    const { origin, host = '' } = headers
    if (origin !== undefined && URL.parse(origin)?.host !== host && !this.#origins.includes(origin))
      return `Requests from the origin ${origin} are refused. ${ALLOW_ORIGIN}`
    // A foreign page has no credentials, so it is like any other unauthenticated peer.
    if (hasUsers) return undefined
    // After DNS rebinding, a foreign page has our origin, but its own name is in `Host`.
    const name = nameOf(host)
    if (!PRIVATE_HOST.test(name) && !this.#hosts.has(name))
      return `A server without users does not answer for the host ${name}. If that name is yours, pass --http-host ${name}`
    if (origin === undefined && this.#isEmbedded(headers))
      return `Pages of other origins cannot embed data of a server without users. ${ALLOW_ORIGIN}`
    return undefined
  }

  /** An `<img>` or a `<script>` sends no `Origin`. A link may be followed, because its page does not get the response. */
  #isEmbedded({ 'sec-fetch-site': site, 'sec-fetch-dest': dest, referer = '' }: RequestHeaders): boolean {
    if ((site !== 'cross-site' && site !== 'same-site') || dest === 'document') return false
    return !this.#origins.includes(URL.parse(referer)?.origin ?? '')
  }
}

const ALLOW_ORIGIN =
  "To let a page use the HTTP API, start the server with --http-origin and the page's origin"

function nameOf(host: string): string {
  return host.replace(/:\d*$/, '').replace(/\.$/, '').toLowerCase()
}
