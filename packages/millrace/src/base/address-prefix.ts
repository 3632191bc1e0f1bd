/** Whom to take for one client, as long as nothing but an address is known. */
import type { Address } from './host.ts'

/** The first 48 bits of an IPv6 address, since many have all that begin with the same ones. All of any other address, which may be written as one of IPv6. */
export function addressPrefix(from: Address | undefined): string {
  const host = from?.host.replace(/^::ffff:(?=\d+\.)/i, '') ?? ''
  if (!host.includes(':') || host.includes('/')) return host
  const [before = '', after] = host.split('::')
  const first = before === '' ? [] : before.split(':')
  const last = after === undefined || after === '' ? [] : after.split(':')
  const zeros = Array.from({ length: Math.max(0, 8 - first.length - last.length) }, () => '0')
  return [...first, ...zeros, ...last].slice(0, 3).join(':')
}
