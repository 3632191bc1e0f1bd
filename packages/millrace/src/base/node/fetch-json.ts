/** Fetches small JSON documents from external servers, such as an OIDC provider. */
import { text } from 'node:stream/consumers'

const WAIT_MS_MAX = 5000
const LENGTH_MAX = 1024 ** 2

/** Rejects with an error that names the URL on any failure, including a timeout, a redirect or an oversized body. */
export async function fetchJson(url: string, closing: AbortSignal): Promise<unknown> {
  try {
    const signal = AbortSignal.any([closing, AbortSignal.timeout(WAIT_MS_MAX)])
    const { ok, status, body } = await fetch(url, {
      headers: { accept: 'application/json' },
      redirect: 'error',
      signal,
    })
    if (!ok) throw new Error(`HTTP status ${status}`)
    return JSON.parse(await text(limited(body ?? [])))
  } catch (error) {
    const { message, cause } = error as Error
    const why = cause instanceof Error ? cause.message : message
    throw new Error(`Cannot read ${url}: ${why}`, { cause: error })
  }
}

async function* limited(
  pieces: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  let length = 0
  for await (const piece of pieces) {
    length += piece.length
    if (length > LENGTH_MAX) throw new Error(`the response exceeds ${LENGTH_MAX} bytes`)
    yield piece
  }
}
