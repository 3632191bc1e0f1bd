/**
 * Refuses responses that are incomplete, or not from S3. The SDK would take a proxy's login page for a stored upload, for
 * the content of an object, or for an empty listing.
 */
import type { Request, Response } from './transport.ts'

/** Returns a check for the responses of one server. It throws. */
export function responseCheck(): (request: Request, response: Response) => void {
  // Not every server identifies its responses, but one that has done so is expected to continue.
  let sendsIds = false
  return ({ method, query = {} }, { statusCode, headers, pieces }) => {
    const need = (holds: boolean, what = 'an answer that is not from S3'): void => {
      if (!holds) throw new Error(`${what}, with HTTP status ${statusCode}`)
    }
    const hasId = 'x-amz-request-id' in headers
    const has = (pattern: RegExp): boolean => pattern.test(Buffer.concat(pieces).toString())
    if (statusCode === 412 || statusCode >= 500) return need(hasId || has(/<Code>/))
    if (statusCode >= 300 || (statusCode === 204 && method === 'DELETE')) return
    sendsIds ||= hasId
    if ('list-type' in query)
      return need(has(/<\/(\w+:)?List\w+>\s*$/), 'an answer that is no complete listing')
    const type = headers['content-type'] ?? ''
    const isPage =
      method === 'GET' ? ('etag' in headers ? /html/ : /^text|json/).test(type) : pieces.length > 0
    // An ETag alone is not enough, because a web server also gives one to its static pages.
    need(hasId || (!isPage && ('etag' in headers || !sendsIds)))
    if (method !== 'GET') return
    const [, first, last] = /^bytes (\d+)-(\d+)/.exec(headers['content-range'] ?? '') ?? []
    // Node notices a cut only if the body has a length or chunks.
    const isComplete =
      first === undefined
        ? 'content-length' in headers || 'transfer-encoding' in headers
        : pieces.reduce((sum, { length }) => sum + length, 0) === Number(last) - Number(first) + 1
    need(isComplete, 'an answer that may be cut short')
  }
}
