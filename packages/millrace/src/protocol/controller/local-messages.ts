/**
 * The format of controller calls on connections inside a process or a simulation, and of the calls between nodes.
 *
 *     frame  = uint32 length (big-endian), then that many bytes of JSON
 *     call   = { id, rpc, request, metadata }    cancel = { id, cancel: true }
 *     reply  = { id, response }  or  { id, code, message }
 *
 * A bigint is `{"$n":"123"}` and a Map `{"$m":[[key,value],...]}`; no message has fields with these names.
 */
import { type CallContext, ControllerError, type ControllerErrorCode } from './service.ts'

export type LocalFrame =
  | {
      readonly id: number
      readonly rpc: string
      readonly request: object
      readonly metadata?: CallContext['metadata']
    }
  | { readonly id: number; readonly cancel: true }
  | { readonly id: number; readonly response: object }
  | { readonly id: number; readonly code: ControllerErrorCode; readonly message: string }

/** Far above the largest response: a page of a listing, or the segments of one epoch. */
const FRAME_BYTES_MAX = 64 * 1024 * 1024

export function textOfMessage(message: object): string {
  return JSON.stringify(tagged(message))
}

export function messageOfText(text: string): object {
  return untagged(JSON.parse(text)) as object
}

export function encodeLocalFrame(frame: LocalFrame): Buffer {
  const json = textOfMessage(frame)
  const length = Buffer.byteLength(json)
  const bytes = Buffer.allocUnsafe(4 + length)
  bytes.writeUInt32BE(length)
  bytes.write(json, 4)
  return bytes
}

/** Reassembles frames from arbitrarily split chunks. */
export class LocalFrameReader {
  #pieces: Buffer[] = []
  /** The bytes that must arrive before the pieces are worth joining. */
  #missing = 0

  /** Returns the frames that this chunk completes. Throws `ControllerError` if a frame is too long. */
  push(chunk: Buffer): LocalFrame[] {
    this.#missing -= chunk.length
    if (this.#missing > 0) {
      this.#pieces.push(Buffer.from(chunk))
      return []
    }
    let rest = this.#pieces.length === 0 ? chunk : Buffer.concat([...this.#pieces, chunk])
    const frames: LocalFrame[] = []
    while (rest.length >= 4) {
      const length = rest.readUInt32BE()
      if (length > FRAME_BYTES_MAX)
        throw new ControllerError(
          'internal',
          `A frame of ${length} bytes, at most ${FRAME_BYTES_MAX} are accepted`,
        )
      if (rest.length < 4 + length) break
      frames.push(messageOfText(rest.toString('utf8', 4, 4 + length)) as LocalFrame)
      rest = rest.subarray(4 + length)
    }
    this.#pieces = rest.length === 0 ? [] : [Buffer.from(rest)]
    this.#missing = rest.length < 4 ? 0 : 4 + rest.readUInt32BE() - rest.length
    return frames
  }
}

// A replacer or reviver makes `JSON` ten times slower, and a response may have ten thousand ids.

function tagged(value: unknown): unknown {
  if (typeof value === 'bigint') return { $n: String(value) }
  if (typeof value !== 'object' || value === null) return value
  if (Array.isArray(value)) return value.map(tagged)
  if (value instanceof Map) return { $m: [...(value as ReadonlyMap<unknown, unknown>)].map(tagged) }
  return withFields({ ...value }, tagged)
}

/** Mutates parsed JSON. It is a separate pass, because a `JSON.parse` reviver is five times slower. */
export function untagged(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value
  if (Array.isArray(value)) return value.map(untagged)
  if ('$n' in value) return BigInt(value.$n as string)
  if ('$m' in value) return new Map(untagged(value.$m) as [unknown, unknown][])
  return withFields(value, untagged)
}

/** Mutates the object. */
function withFields(object: object, change: (value: unknown) => unknown): object {
  const fields = object as Record<string, unknown>
  for (const key of Object.keys(fields)) fields[key] = change(fields[key])
  return fields
}
