/**
 * The local side of a mirror: its segments and its record. A round reaches them directly, or through staging if it must
 * arrive as a whole. Every step is conditional on a length or on the record, so a repeated step changes nothing, even
 * if an earlier controller is still running.
 */
import { inParallel, mapInParallel } from '../../../base/concurrency/queues.ts'
import { unlessMissing } from '../../../client/wire/segment-calls.ts'
import { byKey } from '../../../protocol/key-range.ts'
import type { Round, RoundSegment } from '../../../protocol/admin/mirror-rounds.ts'
import { segmentName, type StreamName, transactionSegmentName } from '../../../protocol/names.ts'
import { randomUuid, uuidHex, uuidOfHex } from '../../../protocol/uuid.ts'
import { CALL_CONCURRENCY } from '../../limits.ts'
import { currentEpoch, currentSegments, overlapping, withEpoch } from '../../stream/history.ts'
import type { StreamRecord } from '../../stream/lifecycle.ts'
import type { MirrorRecord, StagedRound } from '../../stream/mirror.ts'
import { rejectionOf } from '../../stream/refusal.ts'
import { newSegment } from '../../stream/segment.ts'
import type { ScopeTable } from '../../stream/streams.ts'
import type { MirrorParts } from '../parts.ts'
import { type Part, type Route, transfer } from './transfer.ts'

export type MirroredRecord = StreamRecord & { readonly mirror: MirrorRecord }

/** The epochs that a round adds, and the segments that they create. */
type NewEpochs = Pick<Round, 'epochs' | 'segments'>

/** The stream was deleted or promoted. */
export class NotMirrored extends Error {
  override readonly name = 'NotMirrored'
}

/** The budget of the site limits how many of them read at a time. */
const TRANSFERS_MAX = 256

export class Replica {
  readonly open: ScopeTable
  readonly name: StreamName
  readonly #with: MirrorParts
  /** Lengths of open and hidden segments. They are never greater than the true ones. */
  readonly #lengths = new Map<string, number>()

  constructor(parts: MirrorParts, open: ScopeTable, stream: string) {
    this.#with = parts
    this.open = open
    this.name = { scope: open.scope, stream }
  }

  nameOf({ number, epoch }: Pick<RoundSegment, 'number' | 'epoch'>): string {
    return segmentName({ ...this.name, number, epoch })
  }

  async record(): Promise<MirroredRecord> {
    return this.#mirrored(await this.#with.streams.read(this.open, this.name.stream))
  }

  /** `to` runs under the stream's lock, and returns its argument to change nothing. */
  async change(
    to: (record: MirroredRecord) => StreamRecord,
    as: 'progress' | 'promote' = 'progress',
  ): Promise<void> {
    const outcome = await this.#with.streams.apply(this.open, this.name.stream, {
      kind: 'change',
      as,
      to: (record) => ({ record: to(this.#mirrored(record)) }),
    })
    if (outcome === 'missing') this.#mirrored(undefined)
    else if (outcome !== 'done') throw rejectionOf(outcome)
  }

  update(fields: Partial<MirrorRecord>): Promise<void> {
    return this.change((record) => ({ ...record, mirror: { ...record.mirror, ...fields } }))
  }

  /** 0 for a segment that does not exist. */
  async lengthOf(segment: string): Promise<number> {
    if (!this.#lengths.has(segment)) this.#lengths.set(segment, (await this.#storedLength(segment)) ?? 0)
    return this.#lengths.get(segment)!
  }

  /** Call after a failure, which leaves the outcome of writes unknown. */
  forgetLengths(): void {
    this.#lengths.clear()
  }

  /** Copies the parts, which begin where the source's segments do. `gone` names the segments that it has deleted. */
  async copy(
    route: Route,
    parts: readonly Part[],
    added: NewEpochs,
    gone: ReadonlySet<string>,
  ): Promise<void> {
    await this.#advance(parts, added, gone, async (due) => {
      for (let left = due; left.length > 0; ) {
        const large = await mapInParallel(left, TRANSFERS_MAX, (part) => this.#copyPart(route, part))
        left = left.filter((_, i) => large[i] !== undefined)
        const events = large.filter((event) => event !== undefined)
        if (events.length > 0) await this.stage(route, events, { epochs: [], segments: [] })
      }
    })
  }

  /** Collects the parts in transaction segments. One write of the record then decides that all of them are merged. */
  async stage(route: Route, wanted: readonly Part[], added: NewEpochs): Promise<void> {
    const { segments, host } = this.#with
    const parts = await this.missing(wanted)
    const id = uuidHex(randomUuid(host.random))
    const staged = {
      id,
      parts: parts.map(({ segment, from, to, isHidden }) => ({ segment, from, to, isHidden })),
    }
    // The record names the staging segments before they exist, so that a crash leaks none.
    await this.#replaceStaged(undefined, staged)
    await inParallel(parts, TRANSFERS_MAX, async (part) => {
      await segments.createSegment(stagingOf(part, id))
      await transfer(route, part, stagingOf(part, id))
    })
    await this.#replaceStaged(staged, { ...staged, filled: added })
    await this.settle()
  }

  /** What has not arrived of these parts. */
  async missing(parts: readonly Part[]): Promise<readonly Part[]> {
    const lengths = await mapInParallel(parts, CALL_CONCURRENCY, ({ segment }) => this.lengthOf(segment))
    return parts
      .map((part, i) => ({ ...part, from: Math.max(part.from, lengths[i]!) }))
      .filter(({ from, to }) => from < to)
  }

  /** Finishes a staged round that is filled, and drops one that is not. It needs no source. */
  async settle(): Promise<void> {
    const { staged } = (await this.record()).mirror
    if (staged === undefined) return
    const { segments, transactions } = this.#with
    let failure: Error | undefined
    if (staged.filled !== undefined) {
      transactions.noteCommit(this.name)
      await this.#advance(staged.parts, staged.filled, new Set(), (due) =>
        inParallel(due, CALL_CONCURRENCY, (part) => this.#merge(part, staged.id)),
      ).catch(async (error: unknown) => {
        if (!(error instanceof Unmergeable)) throw error
        failure = error
        await this.update({ isComplete: false })
      })
    }
    await inParallel(staged.parts, CALL_CONCURRENCY, async (part) => {
      await segments.deleteSegment(stagingOf(part, staged.id))
    })
    await this.#replaceStaged(staged, undefined)
    if (failure !== undefined) throw failure
  }

  /** Adopts each epoch only once `move` has completed its predecessors, which keeps the order of each key. */
  async #advance(
    parts: readonly Part[],
    { epochs, segments }: NewEpochs,
    gone: ReadonlySet<string>,
    move: (parts: readonly Part[]) => Promise<void>,
  ): Promise<void> {
    const created = Map.groupBy(segments, ({ epoch }) => epoch)
    const epochOf = new Map(segments.map((segment) => [this.nameOf(segment), segment.epoch]))
    const due = Map.groupBy(parts, ({ segment, isHidden }) => (isHidden ? 'last' : epochOf.get(segment)))
    await move(due.get(undefined) ?? [])
    for (const epoch of epochs) {
      const added = (created.get(epoch.epoch) ?? []).map(newSegment).toSorted(byKey)
      const replacedIn = (record: StreamRecord): readonly RoundSegment[] =>
        currentSegments(record).filter((segment) => overlapping(added, segment).length > 0)
      const before = await this.record()
      if (currentEpoch(before) < epoch.epoch) {
        const replaced = replacedIn(before).map((segment) => this.nameOf(segment))
        // Sealed at its present length, such a segment would hide from its readers that events are missing.
        for (const name of replaced) if (gone.has(name)) await this.#with.segments.deleteSegment(name)
        await this.change((record) => {
          if (currentEpoch(record) >= epoch.epoch) return record
          const seal = new Set(replacedIn(record).map((segment) => newSegment(segment).id))
          const history = withEpoch(record, { ...epoch, seal, segments: added })
          return { ...record, ...history, state: { kind: 'scaling' } }
        })
        for (const name of replaced) this.#lengths.delete(name)
      }
      await move(due.get(epoch.epoch) ?? [])
    }
    await move(due.get('last') ?? [])
  }

  /** Resolves with a large event at which it has stopped. */
  async #copyPart(route: Route, part: Part): Promise<Part | undefined> {
    const { segment, to } = part
    const { signal } = route
    const length = await this.lengthOf(segment)
    if (length >= to) return undefined
    if (length < part.from) {
      const events = (await route.source.ask(segment, { about: 'offset', value: part.from }, { signal })) ?? 0
      const skip = { offset: part.from, batches: [], skip: { events } }
      if (!(await this.#with.segments.copy(segment, skip))) throw new Error(`${segment} has grown meanwhile`)
    }
    const large = await transfer(route, { ...part, from: Math.max(length, part.from) })
    this.#lengths.set(segment, large?.from ?? to)
    return large
  }

  async #merge(part: Part, id: string): Promise<void> {
    const { segment: target, from, to } = part
    if ((await this.#storedLength(target)) === from)
      await this.#with.segments.mergeAll({ target, sources: [stagingOf(part, id)], expectedOffset: from })
    // Only a segment that is complete and sealed can have been deleted by retention.
    const length = (await this.#storedLength(target)) ?? to
    if (length < to) throw new Unmergeable(`Another controller has copied ${target} up to ${length}`)
    this.#lengths.set(target, to)
  }

  #replaceStaged(expected: StagedRound | undefined, staged: StagedRound | undefined): Promise<void> {
    return this.change((record) => {
      const found = record.mirror.staged
      if (found?.id !== expected?.id || (found?.filled === undefined) !== (expected?.filled === undefined))
        throw new Error('Another controller has changed the staged round')
      return { ...record, mirror: { ...record.mirror, staged } }
    })
  }

  async #storedLength(segment: string): Promise<number | undefined> {
    return (await unlessMissing(this.#with.segments.segmentState(segment)))?.writeOffset
  }

  #mirrored(record: StreamRecord | undefined): MirroredRecord {
    if (record?.mirror === undefined)
      throw new NotMirrored(`${this.name.scope}/${this.name.stream} is not a mirror`)
    return record as MirroredRecord
  }
}

/** A segment no longer ends where its staged part begins. The next round copies the rest directly. */
class Unmergeable extends Error {}

function stagingOf({ segment }: Part, id: string): string {
  return transactionSegmentName(segment, uuidOfHex(id))
}
