/** Converts between the client's sequence numbers and request ids, which the store echoes as eight opaque bytes. */
import { assert } from '../../base/assert.ts'
import { readSafeInt64, writeSafeInt64 } from '../../base/parsing/bytes.ts'

const scratch = Buffer.alloc(8)

export function requestIdOf(sequence: number): string {
  assert(Number.isSafeInteger(sequence), 'A sequence number is a safe integer')
  writeSafeInt64(scratch, sequence, 0)
  return scratch.toString('latin1', 0, 8)
}

/** Undefined if `requestIdOf` cannot have made this id. */
export function sequenceOf(requestId: string): number | undefined {
  if (requestId.length !== 8) return undefined
  scratch.write(requestId, 0, 8, 'latin1')
  return readSafeInt64(scratch, 0)
}
