/**
 * The outages that may have delayed the events of one container. It stores an outage before the first event that arrives during it or
 * its recovery, so a replay knows of it on any node. An outage without such an event costs no write. See docs/formats/operations.md.
 */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { SYSTEM_SCOPE } from '../../protocol/names.ts'
import type { OwnTable } from '../container/own-table.ts'
import type { Segment } from '../state/segment.ts'
import { scopeOf } from '../state/state-memory.ts'
import { ALL_SCOPES, type Outage, type Outages, type Span } from './outages.ts'

/** For each scope, and for all scopes together. */
export const SPANS_MAX = 64

export class OutageHistory {
  /** Since when the container has waited for the log without progress. Undefined if it does not wait. */
  #waitingSinceMs: number | undefined
  readonly #outages: Outages | undefined
  readonly #table: OwnTable
  readonly #parsed = new WeakMap<Buffer, readonly Span[]>()
  /** The outages that the table is known to have. */
  readonly #stored = new WeakSet<Outage>()

  /** Without `outages`, it records nothing. */
  constructor(outages: Outages | undefined, table: OwnTable) {
    this.#outages = outages
    this.#table = table
  }

  /** Call for each operation that goes to the log, in a frame that was begun at `openedMs`. */
  onAccepted(openedMs: number): void {
    this.#waitingSinceMs ??= openedMs
  }

  /** Call when a frame is durable, which was begun at `openedMs`. */
  onDurable(openedMs: number, nowMs: number, { isLast }: { readonly isLast: boolean }): void {
    this.#outages?.noteWaitSince(openedMs, nowMs)
    this.#waitingSinceMs = isLast ? undefined : nowMs
  }

  /** Notices a stall of the log before it has ended. */
  checkLog(nowMs: number): void {
    this.#outages?.noteWaitSince(this.#waitingSinceMs ?? nowMs, nowMs)
  }

  /** Call before events are added to a segment. */
  beforeEvents(segment: string, nowMs: number): void {
    const outages = this.#outages
    this.checkLog(nowMs)
    if (outages === undefined || segment.startsWith(`${SYSTEM_SCOPE}/`)) return
    outages.noteClient()
    if (!outages.hasAny(nowMs)) return
    for (const scope of [ALL_SCOPES, scopeOf(segment)]) {
      const outage = outages.latest(scope)
      if (outage !== undefined && nowMs < outage.untilMs) this.#keep(scope, outage, nowMs)
    }
  }

  /** Call when a scope is deleted. */
  forget(scope: string): void {
    this.#table.remove(keyOf(scope))
  }

  /** The stored and the current outages of a segment's scope. The one that ends last comes first. */
  spansOf({ name }: Segment): Span[] {
    const scope = scopeOf(name)
    const current = this.#outages?.affecting(scope) ?? []
    const spans = [...this.#read(ALL_SCOPES), ...this.#read(scope), ...current]
    return spans.toSorted((one, other) => other.untilMs - one.untilMs)
  }

  /** A time before which no event of this period was due, or its own start if no outage overlaps it. It is 0 if that is unknown. */
  delayedSince(segment: Segment, period: Span): number {
    const knownFromMs = this.#outages?.knownFromMs ?? Infinity
    let sinceMs = period.fromMs
    for (const span of this.spansOf(segment)) {
      if (!overlaps(span, { ...period, fromMs: sinceMs })) continue
      // Nobody knows when a dead process stopped serving, or what it had refused. But it took the segment's previous event.
      const startMs = span.fromMs < knownFromMs ? segment.sparseIndex.arrivalBefore(span.fromMs) : span.fromMs
      sinceMs = Math.min(sinceMs, startMs ?? 0)
    }
    return sinceMs
  }

  #keep(scope: string, outage: Outage, nowMs: number): void {
    if (this.#stored.has(outage)) return
    const spans = this.#read(scope)
    const last = spans.at(-1)
    const hasStart = last !== undefined && last.fromMs <= outage.fromMs
    if (hasStart && outage.untilMs <= last.untilMs) this.#stored.add(outage)
    // An outage that lasts is stored again only when an event would lie outside it.
    if (hasStart && nowMs < last.untilMs) return
    const pairs = withSpan(spans, outage).map(({ fromMs, untilMs }) => [fromMs, untilMs])
    this.#table.put(keyOf(scope), Buffer.from(JSON.stringify(pairs)))
  }

  #read(scope: string): readonly Span[] {
    const value = this.#table.get(keyOf(scope))
    return value === undefined ? [] : this.#parsed.getOrInsertComputed(value, parse)
  }
}

/** `arrivals` includes its end. */
export function overlaps(outage: Span, arrivals: Span): boolean {
  return outage.fromMs <= arrivals.untilMs && arrivals.fromMs < outage.untilMs
}

/** Adds the latest span to earlier ones, oldest first. In a full list, the two closest become one, which covers both. */
export function withSpan(spans: readonly Span[], added: Span): Span[] {
  const first = firstIndexWhere(spans.length, (nth) => spans[nth]!.untilMs >= added.fromMs)
  const all = [...spans.slice(0, first), hullOf([...spans.slice(first), added])]
  if (all.length <= SPANS_MAX) return all
  const gaps = all.slice(1).map(({ fromMs }, nth) => fromMs - all[nth]!.untilMs)
  const closest = gaps.indexOf(Math.min(...gaps))
  return all.toSpliced(closest, 2, hullOf(all.slice(closest, closest + 2)))
}

function hullOf(spans: readonly Span[]): Span {
  return {
    fromMs: Math.min(...spans.map(({ fromMs }) => fromMs)),
    untilMs: Math.max(...spans.map(({ untilMs }) => untilMs)),
  }
}

function keyOf(scope: string): Buffer {
  return Buffer.from(`outages ${scope}`.trimEnd())
}

function parse(value: Buffer): Span[] {
  const pairs = JSON.parse(value.toString()) as [number, number][]
  return pairs.map(([fromMs, untilMs]) => ({ fromMs, untilMs }))
}
