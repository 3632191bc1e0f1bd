/**
 * Recognizes segments whose load comes from a single key. Splitting such a segment is useless: whichever part gets the key
 * is as hot as the whole was.
 *
 * A split that leaves nearly all of the load in one of its `n` parts is evidence for a single key. Two equally hot keys
 * would stay together in only one of `n` such splits, so each one counts `log2(n)` bits, which the parts inherit. A split
 * that does divide the load resets the count. At `EVIDENCE_BITS` the segment is no longer split: that takes three splits in
 * two, or one in eight, and is wrong for two equal keys in at most one of eight cases. Since that happens, and since keys
 * cool down while others heat up, another split is tried after a while. Each useless try doubles the time until the next
 * one.
 */
import { firstIndexWhere } from '../../base/binary-search.ts'
import type { SegmentHistory, LoadHistory } from './load-history.ts'

/** Share of the load that one part must have for the split to count as useless. */
const NEARLY_ALL = 0.9

const EVIDENCE_BITS = 3
const REST_FACTOR_MAX = 16

/** Tells the evidence for a single key, in bits, of segments that are hot now. Thousands of them may have the same parent. */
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

/** How long to leave a segment alone. */
export function restMsFor(evidence: number, restMs: number): number {
  const tries = Math.max(0, Math.floor(evidence - EVIDENCE_BITS + 1e-9))
  return restMs * Math.min(REST_FACTOR_MAX, 2 ** tries)
}
