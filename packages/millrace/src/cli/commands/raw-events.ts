/** Streams whose events are plain bytes, without a conversion to values. */
import { codecs } from '../../client/codecs.ts'
import type { Store } from '../../client/store.ts'
import type { Stream } from '../../client/stream.ts'

/** The stream must exist: using it does not create it. */
export function handle(store: Store, name: string): Stream<Uint8Array> {
  return store.stream(name, { key: null, codec: codecs.bytes, create: false })
}
