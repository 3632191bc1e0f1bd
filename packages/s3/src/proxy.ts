/** Chooses the proxy of a request from the usual environment variables. */
import { BlockList, isIP } from 'node:net'

export type Env = Readonly<Record<string, string | undefined>>

/** Undefined for a direct connection. Throws if the variable is invalid, without quoting it: it may have a password. */
export function proxyFor(target: URL, env: Env): URL | undefined {
  const name = target.protocol === 'https:' ? 'HTTPS_PROXY' : 'HTTP_PROXY'
  const text = env[name.toLowerCase()] || env[name]
  if (!text) return undefined
  const exceptions = (env['no_proxy'] || env['NO_PROXY'] || '').toLowerCase().match(/[^\s,]+/g) ?? []
  if (exceptions.some((exception) => matches(exception, target))) return undefined
  const proxy = URL.parse(text.includes('://') ? text : `http://${text}`)
  if (proxy === null || !/^https?:$/.test(proxy.protocol))
    throw new Error(`${name} must be http://[USER:PASSWORD@]HOST:PORT, or the same with https://`)
  return proxy
}

/** The host has no brackets. */
export function addressOf({ hostname, port, protocol }: URL): { host: string; port: number } {
  return { host: hostname.replace(/[[\]]/g, ''), port: Number(port || (protocol === 'https:' ? 443 : 80)) }
}

function matches(exception: string, target: URL): boolean {
  const { host, port } = addressOf(target)
  const [, name = exception, onlyPort = port] = /^(\[.*]|[^:]*):(\d+)$/.exec(exception) ?? []
  if (Number(onlyPort) !== port) return false
  if (name === '*') return true
  if (isIP(host) === 0) return `.${host}`.endsWith(name.replace(/^\*?\.?/, '.'))
  const [family, bitsMax] = isIP(host) === 4 ? (['ipv4', 32] as const) : (['ipv6', 128] as const)
  const [, network = '', bits = bitsMax] = /^\[?(.*?)]?(?:\/(\d+))?$/.exec(name)!
  if (isIP(network) !== isIP(host) || Number(bits) > bitsMax) return false
  const subnet = new BlockList()
  subnet.addSubnet(network, Number(bits), family)
  return subnet.check(host, family)
}
