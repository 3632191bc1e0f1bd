/**
 * Decides whether and how to scale a stream. Pure functions of its recent load (load-history.ts).
 *
 * **Split.** A segment that has been over its target for `sustainMs` is split into rate / target parts: at least 2, and
 * at most the policy's scale factor. Other segments that are nearly due are split in the same scale.
 *
 * **Merge.** Neighbours whose peaks add up to at most half the target become one segment. When load ends, more of them
 * qualify every second, so the merge waits for a third of `coldMs` and then takes them all in one scale. It leaves at
 * least the policy's minimum, with ranges as even as possible.
 *
 * **Hysteresis.** A merged segment must double its load to become hot, and a split one halve it to become cold. The
 * parts of a split are not merged for `holdOffMs`. If merged segments soon need splitting again, as with load that
 * returns every 15 minutes, the stream's `caution` doubles. That delays the next merge, and decays within hours.
 */
import { assert } from '../../base/assert.ts'
import { ScaleType } from '../../protocol/controller/messages.ts'
import { type KeyRange, splitEvenly } from '../../protocol/key-range.ts'
import { evidenceIn, isSingleKey, restMsFor } from './hot-key.ts'
import type { AutoScaleSettings } from './settings.ts'
import { type Sample, peakOf, type SegmentHistory, type LoadHistory } from './load-history.ts'
import { formatDuration, formatNumber, formatRate } from './format.ts'

export interface PlannedScale {
  readonly kind: 'split' | 'merge'
  readonly seal: readonly bigint[]
  readonly into: readonly KeyRange[]
  /** The reason, in one line. */
  readonly detail: string
}

export interface ScalingDecision {
  /** Updated by the decision; the basis for the next sample. */
  readonly history: LoadHistory
  readonly scale: PlannedScale | undefined
  /** Reasons why hot segments are not split. Each is reported once. */
  readonly notes: readonly string[]
}

/** Progress at which a segment joins the split of others. */
const NEARLY_DUE = 0.75

/** How long load that comes in batches must keep the average over 60 s above the target. */
const MINUTE_HOT_MS = 60_000

/** Minimum number of events for a hot segment. With fewer, a high rate may be noise. */
const EVENTS_MIN = 30

/** Maximum combined load of segments to merge, as a fraction of the target. */
const COLD = 0.5

/** Narrowest key range of a segment. Pravega's clients compute boundaries to only about twelve digits. */
const RANGE_MIN = 1e-6

const CAUTION_MAX = 32

/** `history` must include `sample`, and the policy of the stream must allow scaling. */
export function decide(history: LoadHistory, sample: Sample, settings: AutoScaleSettings): ScalingDecision {
  assert(
    sample.policy.scaleType !== ScaleType.FIXED_NUM_SEGMENTS,
    'A stream with a fixed number of segments is not scaled',
  )
  assert(sample.policy.targetRate > 0, 'The policy has a target')
  assert(history.atMs === sample.nowMs, 'The history includes the sample')
  const split = decideSplit(history, sample, settings)
  return split.scale === undefined ? decideMerge(split, sample, settings) : split
}

/** When to check a stream again that gets no more events; undefined if only new events can lead to a scale. */
export function nextCheckMs(
  history: LoadHistory,
  sample: Sample,
  settings: AutoScaleSettings,
): number | undefined {
  const { segments } = history
  if (segments.length <= segmentsMinOf(sample)) return undefined
  if (history.mergeableSinceMs !== undefined)
    return history.mergeableSinceMs + mergeDelayMs(history, settings)
  let earliestMs = Infinity
  for (let i = 1; i < segments.length; i++) {
    const pairMs = Math.max(mergeableAtMs(segments[i - 1]!, settings), mergeableAtMs(segments[i]!, settings))
    earliestMs = Math.min(earliestMs, pairMs)
  }
  return Math.max(earliestMs, sample.nowMs + settings.pollMs)
}

// Splitting.

interface Candidate {
  readonly segment: SegmentHistory
  readonly rate: number
  readonly hotMs: number
  readonly evidence: number
}

function decideSplit(history: LoadHistory, sample: Sample, settings: AutoScaleSettings): ScalingDecision {
  const { segments } = history
  if (!segments.some((segment) => splitProgress(segment, sample, settings) >= 1))
    return { history, scale: undefined, notes: [] }
  const evidenceOf = evidenceIn(history)
  const candidates = segments
    .filter(
      (segment) => splitProgress(segment, sample, settings) >= NEARLY_DUE && !isResting(segment, sample),
    )
    .map((segment) => candidateOf(segment, evidenceOf(segment), sample, settings))
    .toSorted((a, b) => b.rate - a.rate)
  const notes: string[] = []
  const changed = new Map<SegmentHistory, SegmentHistory>()
  const splits: (Candidate & { readonly pieces: number })[] = []
  let headroom = settings.segmentsMax - segments.length
  // Report the cap again only if the stream has been below it in between.
  let isCapped = history.isCapped && headroom === 0
  for (const candidate of candidates) {
    const { segment, evidence } = candidate
    const piecesMax = piecesMaxOf(segment)
    const isUseless = piecesMax < 2 || (isSingleKey(evidence) && segment.noSplitBeforeMs === undefined)
    if (isUseless) {
      const restMs = restMsFor(evidence, settings.restMs)
      changed.set(segment, { ...segment, evidence, noSplitBeforeMs: sample.nowMs + restMs })
      notes.push(whyLeftAlone(candidate, sample, restMs))
      continue
    }
    const wanted = Math.min(piecesFor(candidate, sample), piecesMax)
    const pieces = Math.min(wanted, headroom + 1)
    if (pieces < wanted) isCapped = true
    if (pieces < 2) continue
    headroom -= pieces - 1
    changed.set(segment, { ...segment, evidence })
    splits.push({ ...candidate, pieces })
  }
  if (isCapped && !history.isCapped) notes.push(whyCapped(candidates[0]!, sample, settings))
  const after: LoadHistory = {
    ...history,
    isCapped,
    segments: changed.size === 0 ? segments : segments.map((segment) => changed.get(segment) ?? segment),
  }
  if (splits.length === 0) return { history: after, scale: undefined, notes }
  const wasMergedTooSoon = splits.some(({ segment }) => isRecentMerge(segment, sample, settings))
  return {
    history: wasMergedTooSoon ? moreCautious(after, sample, settings) : after,
    scale: {
      kind: 'split',
      seal: splits.map(({ segment }) => segment.id),
      into: splits.flatMap(({ segment, pieces }) => splitEvenly(pieces, segment)),
      detail: whySplit(splits, sample),
    },
    notes,
  }
}

/** A segment is split when this reaches 1. */
function splitProgress(segment: SegmentHistory, sample: Sample, settings: AutoScaleSettings): number {
  const isHotByMinute =
    segment.minuteHotMs >= MINUTE_HOT_MS && segment.rates.over10s > sample.policy.targetRate
  return isHotByMinute ? 1 : fastSplitProgress(segment, sample, settings)
}

function fastSplitProgress(
  { cappedRate, hotMs, eventRate }: SegmentHistory,
  { policy }: Sample,
  { sustainMs, pollMs }: AutoScaleSettings,
): number {
  if (cappedRate <= policy.targetRate) return 0
  // A few events per second may be noise, but a few large ones are real load if the policy counts kilobytes.
  const isByEvents = policy.scaleType === ScaleType.BY_RATE_IN_EVENTS_PER_SEC
  const certainty = isByEvents ? ((hotMs / 1000) * eventRate) / EVENTS_MIN : 1
  // Rounds to the nearest poll, since a timer may fire slightly early.
  return Math.min((hotMs + pollMs / 2) / sustainMs, certainty)
}

function isResting(segment: SegmentHistory, sample: Sample): boolean {
  return segment.noSplitBeforeMs !== undefined && sample.nowMs < segment.noSplitBeforeMs
}

function candidateOf(
  segment: SegmentHistory,
  evidence: number,
  sample: Sample,
  settings: AutoScaleSettings,
): Candidate {
  // If load comes in batches, the rate over 2 s only tells the size of the last batch.
  const isFast = fastSplitProgress(segment, sample, settings) >= NEARLY_DUE
  return {
    segment,
    rate: isFast ? segment.rates.over2s : segment.rates.over60s,
    hotMs: isFast ? segment.hotMs : segment.minuteHotMs,
    evidence,
  }
}

function piecesFor(candidate: Candidate, { policy }: Sample): number {
  const wanted = Math.max(2, Math.ceil(candidate.rate / policy.targetRate))
  return Math.min(wanted, Math.max(2, policy.scaleFactor))
}

function piecesMaxOf({ low, high }: KeyRange): number {
  return Math.floor((high - low) / RANGE_MIN)
}

// Merging.

function decideMerge(before: ScalingDecision, sample: Sample, settings: AutoScaleSettings): ScalingDecision {
  const { history, notes } = before
  const groups = coldGroups(history, sample, settings)
  const mergeableSinceMs = groups.length === 0 ? undefined : (history.mergeableSinceMs ?? sample.nowMs)
  if (mergeableSinceMs === undefined || sample.nowMs - mergeableSinceMs < mergeDelayMs(history, settings))
    return { history: { ...history, mergeableSinceMs }, scale: undefined, notes }
  return {
    history: { ...history, mergeableSinceMs: undefined },
    scale: {
      kind: 'merge',
      seal: groups.flatMap((group) => group.map(({ id }) => id)),
      into: groups.map((group) => ({ low: group[0]!.low, high: group.at(-1)!.high })),
      detail: whyMerged(groups, sample, settings),
    },
    notes,
  }
}

function mergeDelayMs(history: LoadHistory, { coldMs, holdOffMs }: AutoScaleSettings): number {
  return coldMs / 3 + (cautionAt(history, history.atMs, holdOffMs) - 1) * coldMs
}

function mergeableAtMs(segment: SegmentHistory, { coldMs }: AutoScaleSettings): number {
  return Math.max(segment.noMergeBeforeMs, segment.sinceMs + coldMs)
}

/** Groups of neighbours, each of which can become one segment. */
function coldGroups(
  history: LoadHistory,
  sample: Sample,
  settings: AutoScaleSettings,
): readonly (readonly SegmentHistory[])[] {
  const coldMax = COLD * sample.policy.targetRate
  let surplus = history.segments.length - segmentsMinOf(sample)
  if (surplus <= 0) return []
  const groups: (readonly SegmentHistory[])[] = []
  let run: SegmentHistory[] = []
  let sum = 0
  const close = (): void => {
    const parts = evenParts(run, Math.max(1, run.length - surplus))
    surplus -= run.length - parts.length
    for (const part of parts) if (part.length > 1) groups.push(part)
    run = []
    sum = 0
  }
  const homes = new Set(sample.segments.flatMap(({ id, isHome }) => (isHome === true ? [id] : [])))
  for (const segment of history.segments) {
    const isReady = mergeableAtMs(segment, settings) <= sample.nowMs
    const peak = peakOf(segment)
    if (!isReady || sum + peak > coldMax || homes.has(segment.id)) close()
    if (!isReady || peak > coldMax) continue
    run.push(segment)
    sum += peak
  }
  close()
  return groups
}

/** Divides the run into `count` parts that are as equal in width as the segment boundaries allow. */
function evenParts(run: readonly SegmentHistory[], count: number): readonly (readonly SegmentHistory[])[] {
  const [first, last] = [run[0], run.at(-1)]
  if (first === undefined || last === undefined) return []
  const parts: (readonly SegmentHistory[])[] = []
  let from = 0
  for (let part = 1; part < count; part++) {
    const ideal = first.low + ((last.high - first.low) * part) / count
    const latest = run.length - (count - part)
    let to = from + 1
    while (to < latest && Math.abs(run[to]!.high - ideal) < Math.abs(run[to - 1]!.high - ideal)) to++
    parts.push(run.slice(from, to))
    from = to
  }
  parts.push(run.slice(from))
  return parts
}

function segmentsMinOf({ policy }: Sample): number {
  return Math.max(1, policy.minNumSegments)
}

// Caution.

function isRecentMerge(
  { mergedAtMs }: SegmentHistory,
  sample: Sample,
  { holdOffMs }: AutoScaleSettings,
): boolean {
  return mergedAtMs !== undefined && sample.nowMs - mergedAtMs < 2 * holdOffMs
}

function moreCautious(history: LoadHistory, sample: Sample, { holdOffMs }: AutoScaleSettings): LoadHistory {
  const caution = Math.min(CAUTION_MAX, 2 * cautionAt(history, sample.nowMs, holdOffMs))
  return { ...history, caution, cautiousSinceMs: sample.nowMs }
}

/** Caution halves after this many times `holdOffMs`: 6 hours by default. */
const CAUTION_FADES = 36

function cautionAt({ caution, cautiousSinceMs }: LoadHistory, nowMs: number, holdOffMs: number): number {
  if (caution === 1 || holdOffMs === 0) return 1
  return Math.max(1, caution / 2 ** Math.floor((nowMs - cautiousSinceMs) / (CAUTION_FADES * holdOffMs)))
}

// Reasons.

function whySplit(splits: readonly (Candidate & { pieces: number })[], sample: Sample): string {
  const [hottest] = splits
  assert(hottest !== undefined, 'A split has segments')
  const { targetRate, scaleType } = sample.policy
  const load = `${formatRate(hottest.rate, scaleType)} for ${formatDuration(hottest.hotMs)}, target ${formatNumber(targetRate)}`
  if (splits.length === 1) return `${load}: split in ${hottest.pieces}`
  const pieces = splits.reduce((sum, { pieces }) => sum + pieces, 0)
  return `${splits.length} segments over target, the hottest at ${load}: split into ${pieces} in all`
}

function whyMerged(
  groups: readonly (readonly SegmentHistory[])[],
  sample: Sample,
  settings: AutoScaleSettings,
): string {
  const segments = groups.flat()
  const busiest = Math.max(...groups.map((group) => group.reduce((sum, each) => sum + peakOf(each), 0)))
  const { targetRate, scaleType } = sample.policy
  const each = groups.length === 1 ? '' : ' each'
  const load = `at most ${formatRate(busiest, scaleType)} together${each} for ${formatDuration(settings.coldMs)}`
  return `${load}, target ${formatNumber(targetRate)}: ${segments.length} segments merged into ${groups.length}`
}

function whyLeftAlone(candidate: Candidate, sample: Sample, restMs: number): string {
  const { segment, evidence } = candidate
  const load = `${formatRate(candidate.rate, sample.policy.scaleType)} on keys ${segment.low} to ${segment.high}`
  const why = isSingleKey(evidence)
    ? 'stayed together in every split, which suggests a single hot key'
    : 'are in a key range that is too narrow'
  return `${load} ${why}: not split for ${formatDuration(restMs)}`
}

function whyCapped(hottest: Candidate, sample: Sample, { segmentsMax }: AutoScaleSettings): string {
  const { targetRate, scaleType } = sample.policy
  const load = `${formatRate(hottest.rate, scaleType)} for ${formatDuration(hottest.hotMs)}, target ${formatNumber(targetRate)}`
  return `${load}: split capped by the limit of ${formatNumber(segmentsMax)} segments per stream`
}
