/**
 * 64-bit integers as JavaScript numbers. Offsets, lengths and sequence numbers stay below 2^53 (9 PB), so a pair of
 * 32-bit halves is both exact and several times faster than a BigInt.
 */

const TWO_32 = 0x1_0000_0000

/** Reads a big-endian int64 whose value is a safe integer; `undefined` if it is not. */
export function readSafeInt64(buffer: Buffer, position: number): number | undefined {
  const value = buffer.readInt32BE(position) * TWO_32 + buffer.readUInt32BE(position + 4)
  return Number.isSafeInteger(value) ? value : undefined
}

/** Writes a safe integer as a big-endian int64 and returns the position after it. */
export function writeSafeInt64(buffer: Buffer, value: number, position: number): number {
  const high = Math.floor(value / TWO_32)
  // Each append takes a dozen of these, and Buffer's own methods check far more.
  if ((high | 0) !== high || position < 0 || position + 8 > buffer.length)
    throw new RangeError(`${value} does not fit into 8 bytes at ${position} of ${buffer.length}`)
  writeWord(buffer, high, position)
  writeWord(buffer, value | 0, position + 4)
  return position + 8
}

function writeWord(buffer: Buffer, word: number, position: number): void {
  buffer[position] = word >>> 24
  buffer[position + 1] = word >>> 16
  buffer[position + 2] = word >>> 8
  buffer[position + 3] = word
}

/** Rounds `value` up to a multiple of `step`. */
export function roundUp(value: number, step: number): number {
  return Math.ceil(value / step) * step
}

const SLAB_BYTES = 64 * 1024
let slab: Buffer = Buffer.alloc(0)
let slabUsed = 0

/**
 * Memory with unknown content, for what lives about as long as its neighbours, such as the small parts of the log's frames: each keeps a whole
 * slab. Node's own pool is too small for them in a server.
 */
export function shortLived(bytes: number): Buffer {
  if (bytes > SLAB_BYTES / 16) return Buffer.allocUnsafe(bytes)
  if (slabUsed + bytes > slab.length) {
    slab = Buffer.allocUnsafeSlow(SLAB_BYTES)
    slabUsed = 0
  }
  slabUsed += bytes
  return slab.subarray(slabUsed - bytes, slabUsed)
}
