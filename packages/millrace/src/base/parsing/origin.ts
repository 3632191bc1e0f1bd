/** Returns the origin as browsers send it (RFC 6454). Throws an `Error` that says what is allowed. */
export function parseOrigin(text: string): string {
  const url = URL.parse(text.trim())
  if (
    url === null ||
    !/^https?:$/.test(url.protocol) ||
    url.href !== `${url.origin}/` ||
    url.host.includes('*')
  )
    throw new Error('must be a scheme, a host and optionally a port, such as https://shop.example')
  return url.origin
}

/** Returns a value of `--http-host`. Throws an `Error` that says what is allowed. */
export function parseHostName(text: string): string {
  if (!/^[\w-]+(\.[\w-]+)*\.?$/.test(text.trim()))
    throw new Error('must be a host name without a scheme, a port or a wildcard, such as store.example.org')
  return text.trim()
}
