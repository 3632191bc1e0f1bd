/**
 * Ids of segments are keys of maps and sets everywhere. V8 hashes a bigint without a seed, so a client can choose thousands that share a bucket, and
 * each copy of such a cut would block everybody for seconds. They are refused where they come in.
 */

/** Ids that nobody has chosen for it have two to four in a bucket. */
const IN_BUCKET_MAX = 64
/** So few take no time, whatever they are. */
const HARMLESS = 256

export function collide(ids: readonly bigint[]): boolean {
  if (ids.length <= HARMLESS) return false
  // At most as many as a map of this size has.
  const buckets = new Uint16Array(2 ** Math.floor(Math.log2(ids.length / 2)))
  return ids.some((id) => ++buckets[hashOf(id) & (buckets.length - 1)]! > IN_BUCKET_MAX)
}

/** Thomas Wang's function, which V8 applies to the magnitude. */
export function hashOf(id: bigint): number {
  const magnitude = id < 0n ? -id : id
  let hash = BigInt.asUintN(64, ~magnitude + (magnitude << 18n))
  hash = BigInt.asUintN(64, (hash ^ (hash >> 31n)) * 21n)
  hash = BigInt.asUintN(64, (hash ^ (hash >> 11n)) * 65n)
  return Number(BigInt.asUintN(30, hash ^ (hash >> 22n)))
}
