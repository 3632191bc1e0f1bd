/**
 * The hash murmur3_128 (x64 variant) of a text's UTF-16 units in little-endian order, as Guava computes it. V8 compiles BigInts
 * into machine instructions if each step is cut to 64 bits, and none outlives a function or a turn of a loop.
 */
const { asUintN } = BigInt
const C1 = 0x87c37b91114253d5n
const C2 = 0x4cf5ad432745937fn
const BLOCK_BYTES = 16

/** A hash is computed in one go, so all share these. Only a long text gets memory of its own. */
const shortInput = new DataView(new ArrayBuffer(2048))
/** It has h1 and h2, and then the two numbers below. */
const state = new DataView(new ArrayBuffer(32))
const MIXED_AT = 16
const LENGTH_AT = 24

/** The two 64-bit numbers of a hash, each as two int32 halves. */
export interface Hash128 {
  readonly firstHigh: number
  readonly firstLow: number
  readonly secondHigh: number
  readonly secondLow: number
}

/** `seed` is an int32. */
export function murmur3OfText(text: string, seed: number): Hash128 {
  const input = inputFor(text.length)
  for (let at = 0; at < text.length; at++) input.setUint16(2 * at, text.charCodeAt(at), true)
  return hashOf(input, 2 * text.length, seed)
}

/** The same for a text in ASCII, without making a string of it. Undefined if a byte is not ASCII. */
export function murmur3OfAscii(
  bytes: Uint8Array,
  from: number,
  to: number,
  seed: number,
): Hash128 | undefined {
  const length = to - from
  const input = inputFor(length)
  for (let at = 0; at < length; at++) {
    const unit = bytes[from + at]!
    if (unit >= 0x80) return undefined
    input.setUint16(2 * at, unit, true)
  }
  return hashOf(input, 2 * length, seed)
}

/** The last block is padded with zeros, which its mixing leaves without effect. */
function inputFor(units: number): DataView {
  const lastBlock = 2 * units - ((2 * units) % BLOCK_BYTES)
  const end = lastBlock + BLOCK_BYTES
  if (end > shortInput.byteLength) return new DataView(new ArrayBuffer(end))
  shortInput.setFloat64(lastBlock, 0)
  shortInput.setFloat64(lastBlock + 8, 0)
  return shortInput
}

function hashOf(input: DataView, length: number, seed: number): Hash128 {
  for (let at = 0; at < BLOCK_BYTES; at += 8) {
    state.setInt32(at, seed, true)
    state.setInt32(at + 4, seed >> 31, true)
  }
  state.setInt32(LENGTH_AT, length, true)
  let at = 0
  for (; at + BLOCK_BYTES <= length; at += BLOCK_BYTES) {
    mixInput(input, at)
    mixState()
  }
  mixInput(input, at)
  finish()
  return {
    firstHigh: state.getInt32(4, true),
    firstLow: state.getInt32(0, true),
    secondHigh: state.getInt32(12, true),
    secondLow: state.getInt32(8, true),
  }
}

/** Changes h1, and leaves the change of h2 for the next step, which may need h2 as it was. */
function mixInput(input: DataView, at: number): void {
  let k1 = asUintN(64, input.getBigUint64(at, true) * C1)
  k1 = asUintN(64, asUintN(64, k1 << 31n) | (k1 >> 33n))
  state.setBigUint64(0, asUintN(64, state.getBigUint64(0, true) ^ asUintN(64, k1 * C2)), true)
  let k2 = asUintN(64, input.getBigUint64(at + 8, true) * C2)
  k2 = asUintN(64, asUintN(64, k2 << 33n) | (k2 >> 31n))
  state.setBigUint64(MIXED_AT, asUintN(64, state.getBigUint64(8, true) ^ asUintN(64, k2 * C1)), true)
}

function mixState(): void {
  let h1 = state.getBigUint64(0, true)
  h1 = asUintN(64, asUintN(64, h1 << 27n) | (h1 >> 37n))
  h1 = asUintN(64, asUintN(64, asUintN(64, h1 + state.getBigUint64(8, true)) * 5n) + 0x52dce729n)
  let h2 = state.getBigUint64(MIXED_AT, true)
  h2 = asUintN(64, asUintN(64, h2 << 31n) | (h2 >> 33n))
  h2 = asUintN(64, asUintN(64, asUintN(64, h2 + h1) * 5n) + 0x38495ab5n)
  state.setBigUint64(0, h1, true)
  state.setBigUint64(8, h2, true)
}

function finish(): void {
  const length = state.getBigUint64(LENGTH_AT, true)
  let h2 = asUintN(64, state.getBigUint64(MIXED_AT, true) ^ length)
  let h1 = asUintN(64, asUintN(64, state.getBigUint64(0, true) ^ length) + h2)
  h2 = asUintN(64, h2 + h1)
  h1 = asUintN(64, asUintN(64, h1 ^ (h1 >> 33n)) * 0xff51afd7ed558ccdn)
  h1 = asUintN(64, asUintN(64, h1 ^ (h1 >> 33n)) * 0xc4ceb9fe1a85ec53n)
  h2 = asUintN(64, asUintN(64, h2 ^ (h2 >> 33n)) * 0xff51afd7ed558ccdn)
  h2 = asUintN(64, asUintN(64, h2 ^ (h2 >> 33n)) * 0xc4ceb9fe1a85ec53n)
  h2 = asUintN(64, h2 ^ (h2 >> 33n))
  h1 = asUintN(64, asUintN(64, h1 ^ (h1 >> 33n)) + h2)
  state.setBigUint64(0, h1, true)
  state.setBigUint64(8, asUintN(64, h2 + h1), true)
}
