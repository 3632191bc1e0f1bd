/**
 * SipHash-2-4 with 128 bits of output (Aumasson and Bernstein, 2012). `secret` and `digest` have four little-endian words each.
 * The state is in local variables for speed: `l0` and `h0` are the low and the high half of the paper's `v0`.
 */
export function sipHash128(secret: Int32Array, bytes: Uint8Array, digest: Int32Array): void {
  let l0 = secret[0]! ^ 0x70736575
  let h0 = secret[1]! ^ 0x736f6d65
  let l1 = secret[2]! ^ 0x6e646f6d ^ 0xee
  let h1 = secret[3]! ^ 0x646f7261
  let l2 = secret[0]! ^ 0x6e657261
  let h2 = secret[1]! ^ 0x6c796765
  let l3 = secret[2]! ^ 0x79746573
  let h3 = secret[3]! ^ 0x74656462
  const blocks = (bytes.length >>> 3) + 1
  // After the blocks of the input, two steps without input give the halves of the digest.
  for (let step = 0; step < blocks + 2; step++) {
    const inputLow = wordAt(bytes, 8 * step)
    const inputHigh = wordAt(bytes, 8 * step + 4) | (step === blocks - 1 ? bytes.length << 24 : 0)
    l3 ^= inputLow
    h3 ^= inputHigh
    if (step === blocks) l2 ^= 0xee
    if (step > blocks) l1 ^= 0xdd
    for (let rounds = step < blocks ? 2 : 4; rounds > 0; rounds--) {
      let low: number, high: number, spare: number
      // v0 += v1, v1 = (v1 <<< 13) ^ v0, v0 <<<= 32
      low = (l0 + l1) | 0
      high = (h0 + h1 + carry(l0, l1, low)) | 0
      spare = l1
      l1 = ((l1 << 13) | (h1 >>> 19)) ^ low
      h1 = ((h1 << 13) | (spare >>> 19)) ^ high
      l0 = high
      h0 = low
      // v2 += v3, v3 = (v3 <<< 16) ^ v2
      low = (l2 + l3) | 0
      high = (h2 + h3 + carry(l2, l3, low)) | 0
      spare = l3
      l3 = ((l3 << 16) | (h3 >>> 16)) ^ low
      h3 = ((h3 << 16) | (spare >>> 16)) ^ high
      l2 = low
      h2 = high
      // v0 += v3, v3 = (v3 <<< 21) ^ v0
      low = (l0 + l3) | 0
      high = (h0 + h3 + carry(l0, l3, low)) | 0
      spare = l3
      l3 = ((l3 << 21) | (h3 >>> 11)) ^ low
      h3 = ((h3 << 21) | (spare >>> 11)) ^ high
      l0 = low
      h0 = high
      // v2 += v1, v1 = (v1 <<< 17) ^ v2, v2 <<<= 32
      low = (l2 + l1) | 0
      high = (h2 + h1 + carry(l2, l1, low)) | 0
      spare = l1
      l1 = ((l1 << 17) | (h1 >>> 15)) ^ low
      h1 = ((h1 << 17) | (spare >>> 15)) ^ high
      l2 = high
      h2 = low
    }
    l0 ^= inputLow
    h0 ^= inputHigh
    if (step < blocks) continue
    digest[2 * (step - blocks)] = l0 ^ l1 ^ l2 ^ l3
    digest[2 * (step - blocks) + 1] = h0 ^ h1 ^ h2 ^ h3
  }
}

function carry(one: number, other: number, sum: number): number {
  return ((one & other) | ((one | other) & ~sum)) >>> 31
}

/** Bytes beyond the end count as 0. */
function wordAt(bytes: Uint8Array, at: number): number {
  let word = 0
  for (let next = Math.min(at + 4, bytes.length) - 1; next >= at; next--) word = (word << 8) | bytes[next]!
  return word
}
