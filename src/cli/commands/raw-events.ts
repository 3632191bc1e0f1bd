/** Streams whose events are plain bytes, without a conversion to values. */
import { isUtf8 } from 'node:buffer'
import { oneLineJson } from '../../base/parsing/text.ts'
import { rawStream } from '../../client/records.ts'
import type { Store } from '../../client/store.ts'
import type { Stream } from '../../client/stream.ts'

/** The stream must exist: using it does not create it. */
export function handle(store: Store, name: string): Stream<Uint8Array> {
  return rawStream(store, name)
}

/** The member of a JSON object that shows these bytes: `value`, `text` or `base64`. */
export function contentOf(bytes: Buffer): string {
  const json = oneLineJson(bytes)
  if (json !== undefined) return `"value":${json.toString()}`
  return isUtf8(bytes)
    ? `"text":${JSON.stringify(bytes.toString())}`
    : `"base64":"${bytes.toString('base64')}"`
}
