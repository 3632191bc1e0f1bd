/**
 * Detects hot keys: segments whose load comes from a single key. Splitting one is useless, because the part that gets
 * the key is as hot as the whole was.
 *
 * A split that leaves nearly all the load in one of its `n` parts is evidence of a single key. Two equally hot keys
 * would stay together in only one of `n` such splits, so each counts as `log2(n)` bits, which the parts inherit. A
 * split that does divide the load resets the count. At `EVIDENCE_BITS` the segment is no longer split. That takes three
 * 2-way splits or one 8-way split, and is wrong for two equal keys in at most one case in eight. Because it can be
 * wrong, and because hot keys change, another split is tried later, with exponential backoff.
 */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import type { SegmentHistory, LoadHistory } from './load-history.ts'

/** Fraction of the load that one part must have for the split to count as useless. */
const NEARLY_ALL = 0.9

const EVIDENCE_BITS = 3
const REST_FACTOR_MAX = 16

/**
 * Returns the evidence of a single key, in bits, for hot segments. Uses prefix sums, as thousands may share a parent.
 */
export function evidenceIn({ segments }: LoadHistory): (segment: SegmentHistory) => number {
  const sumBefore = [0]
  for (const { rates } of segments) sumBefore.push(sumBefore.at(-1)! + rates.over2s)
  return ({ parent, parentEvidence, rates }) => {
    if (parent === undefined) return parentEvidence
    const first = firstIndexWhere(segments.length, (i) => segments[i]!.high > parent.low)
    const end = firstIndexWhere(segments.length, (i) => segments[i]!.low >= parent.high)
    const whole = sumBefore[end]! - sumBefore[first]!
    return rates.over2s >= NEARLY_ALL * whole ? parentEvidence + Math.log2(parent.pieces) : 0
  }
}

export function isSingleKey(evidence: number): boolean {
  // Sums of logarithms may miss a whole number by a rounding error.
  return evidence >= EVIDENCE_BITS - 1e-9
}

/** How long to wait before trying another split. */
export function restMsFor(evidence: number, restMs: number): number {
  const tries = Math.max(0, Math.floor(evidence - EVIDENCE_BITS + 1e-9))
  return restMs * Math.min(REST_FACTOR_MAX, 2 ** tries)
}
