/** What a group adds to the commits of steps: its inputs are segments, which can be deleted, and mirrors must know its outputs. */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  type DecidedBy,
  decodeProgress,
  FIRST_INPUT,
  NO_PROGRESS,
  outputKey,
  OUTPUTS_MAX,
  progressKey,
  runKey,
} from '../../protocol/steps.ts'
import { CLOSER, RESET_WINDOWS } from '../../protocol/windows.ts'
import { isMillraceError, MillraceError } from '../errors.ts'
import type { GroupIdentity } from '../group/state/access.ts'
import { outputsOf } from '../ingest/outputs.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import type { Begun } from '../transaction/calls.ts'
import {
  isSegmentError,
  type TableChange,
  type TableEntry,
  unlessMissing,
  type Wait,
} from '../wire/segment-calls.ts'
import { Committer, type Prepared, type Snapshot } from '../steps/commit.ts'
import { type Counted, countedKey, decodeCounted, encodeCounted } from './counted.ts'
import type { Start } from './inputs.ts'

const INPUTS_PER_READ = 256
/** New entries between two prunings, on average. */
const PRUNE_EVERY = 32

interface GroupRun extends Pick<DecidedBy, 'table' | 'run'> {
  /** See `ProcessingRequest.outputs`. False if the run has ended. */
  readonly addOutputs: (streams: readonly string[]) => Promise<boolean>
  /** The error for events that the table has counted. Undefined for a hidden table, which has no values. */
  readonly refusalOf: ((counted: Counted) => Promise<Error>) | undefined
  readonly hasWindows: boolean
}

interface GroupStep extends Prepared {
  readonly starts: ReadonlyMap<string, Start>
}

/** See `Committer` for the methods that both have. */
export class GroupCommitter {
  readonly #committer: Committer
  readonly #identity: GroupIdentity
  readonly #table: string
  readonly #run: string
  readonly #wait: Wait
  readonly #addOutputs: GroupRun['addOutputs']
  readonly #refusalOf: GroupRun['refusalOf']
  readonly #hasWindows: boolean
  /** Those that the controller has been told of. */
  readonly #outputs = new Set<string>()
  /** The ids of recent outputs, as read from the table. */
  readonly #outputIds = new Map<string, string>()
  /** The segments without progress in the last snapshot. */
  #freshCount = 0
  #changesValues = false

  constructor(
    identity: GroupIdentity,
    { table, run, addOutputs, refusalOf, hasWindows }: GroupRun,
    wait: Wait,
  ) {
    const { context, name: group } = identity
    const owner = { name: `group ${group}`, remedy: 'Reset the group', group }
    this.#committer = new Committer({ context, owner, table, run }, wait)
    this.#identity = identity
    this.#table = table
    this.#run = run
    this.#addOutputs = addOutputs
    this.#refusalOf = refusalOf
    this.#hasWindows = hasWindows
    this.#wait = wait
  }

  async load(inputs: readonly string[]): Promise<Snapshot | undefined> {
    const snapshot = await this.#committer.load(inputs, this.#refusalOf && inputs.map(countedKey))
    if (snapshot === undefined) return undefined
    const progress = new Map(snapshot.progress)
    const fresh = inputs.filter((input) => progress.get(input)!.offset === 0)
    // The entry of a deleted segment may have been pruned, so it is unknown which of its fetched events are processed.
    for (const input of await this.#deletedAmong(fresh))
      progress.set(input, { ...progress.get(input)!, offset: Infinity })
    this.#freshCount = fresh.length
    return { ...snapshot, progress }
  }

  /** For an input that is not a segment. */
  loadOwn(input: string): Promise<Snapshot | undefined> {
    return this.#committer.load([input])
  }

  change(change: TableChange): Promise<boolean> {
    return this.#committer.change(change)
  }

  async commit(snapshot: Snapshot, prepared: GroupStep): Promise<boolean> {
    const counted = await this.#count(snapshot, prepared)
    return this.#committer.commit(snapshot, prepared, async (begun) =>
      (await this.#announce(begun)) ? [...counted, ...(await this.#identify(begun))] : undefined,
    )
  }

  isCurrent(change: TableChange): Promise<boolean> {
    return this.#committer.isCurrent(change)
  }

  /** How far these segments are processed. Empty if the run has ended. */
  async offsets(inputs: readonly string[]): Promise<ReadonlyMap<string, number>> {
    const { segments } = this.#identity.context
    const offsets = new Map<string, number>()
    for (let at = 0; at < inputs.length; at += INPUTS_PER_READ) {
      const some = inputs.slice(at, at + INPUTS_PER_READ)
      const keys = [runKey(this.#run), ...some.map((input) => progressKey(this.#run, input))]
      const [run, ...entries] = (await unlessMissing(segments.readTable(this.#table, keys, this.#wait))) ?? []
      if (run === undefined) return new Map()
      for (const [index, entry] of entries.entries()) {
        // `load` reports an invalid entry.
        const stored = entry === undefined ? NO_PROGRESS : decodeProgress(entry.value)
        if (stored !== undefined) offsets.set(some[index]!, stored.offset)
      }
    }
    return offsets
  }

  /**
   * Now and then after a step has added entries, removes those of deleted segments from one page. The run's entry remembers
   * the page. Its new version also fences a stalled step that has found one of these entries absent.
   */
  async prune(): Promise<void> {
    const { segments, host } = this.#identity.context
    if (host.random.ratio() * PRUNE_EVERY >= this.#freshCount) return
    const [run] =
      (await unlessMissing(segments.readTable(this.#table, [runKey(this.#run)], this.#wait))) ?? []
    if (run === undefined) return
    const inputOf = ({ key }: TableEntry): string => key.toString('latin1', run.key.length + 1)
    const page = {
      count: 4 * PRUNE_EVERY,
      fromKey: progressKey(this.#run, run.value.toString()),
      toKey: progressKey(this.#run, '\xff'),
    }
    const entries = (await unlessMissing(segments.listTable(this.#table, page, this.#wait)))?.entries ?? []
    // A restore can bring deleted events back, so a table forgets what it has counted only if that takes much room.
    if (this.#refusalOf && entries.length < page.count && run.value.toString() === FIRST_INPUT) return
    // The worker may have lost the right to a stream that it no longer reads.
    const inputs = entries.map(inputOf).filter((input) => input !== CLOSER)
    const deleted = await this.#deletedAmong(inputs).catch((): readonly string[] => [])
    const pruned = entries.filter((entry) => deleted.includes(inputOf(entry)))
    for (const { value } of pruned)
      for (const one of decodeProgress(value)?.transactions ?? []) await this.#committer.finish(one)
    const next = entries.length < page.count ? FIRST_INPUT : inputOf(entries.at(-1)!)
    if (pruned.length === 0 && next === run.value.toString()) return
    await this.#committer.change({
      puts: [{ key: run.key, value: Buffer.from(next), condition: run.version }],
      removals: pruned.flatMap((entry) => [
        { key: entry.key, condition: entry.version },
        { key: countedKey(inputOf(entry)), condition: 'any' as const },
      ]),
      checks: [],
    })
  }

  /** The entries that say what the table has counted after this step. Rejects with `conflict` if it has counted its events. */
  async #count(
    { progress, others }: Snapshot,
    { starts, ends, change }: GroupStep,
  ): Promise<TableChange['puts']> {
    if (this.#refusalOf === undefined) return []
    const group = this.#identity.name
    const inputs = [...progress.keys()].flatMap((segment, at) => {
      const start = starts.get(segment)
      return start ? { segment, start, entry: others[at], counted: decodeCounted(others[at], start.tag) } : []
    })
    // Such a group's other steps count too, or the advised position would repeat their outputs.
    this.#changesValues ||=
      change.puts.length + change.removals.length > 0 ||
      inputs.some(({ counted }) => counted?.group === group)
    if (!this.#changesValues) return []
    for (const { start, counted } of inputs)
      if (counted !== undefined && start.offset < counted.offset) throw await this.#refusalOf(counted)
    return inputs
      .filter(({ segment }) => ends.has(segment))
      .map(({ segment, start: { tag }, entry }) => ({
        key: countedKey(segment),
        value: encodeCounted({ offset: ends.get(segment)!.offset, tag, group }),
        condition: entry?.version ?? 'absent',
      }))
  }

  /** The entries for the ids of new outputs. Rejects with `conflict` if an earlier copy has replaced an output. */
  async #identify(transactions: readonly Begun[]): Promise<TableChange['puts']> {
    const outputs = outputsOf(transactions).filter(({ stream, id }) => this.#outputIds.get(stream) !== id)
    if (outputs.length === 0) return []
    if (this.#outputIds.size > OUTPUTS_MAX) this.#outputIds.clear()
    const { context, name: group } = this.#identity
    const keys = outputs.map(({ stream }) => outputKey(this.#run, stream))
    const entries = (await unlessMissing(context.segments.readTable(this.#table, keys, this.#wait))) ?? []
    return outputs.flatMap(({ stream, id, isPromoted }, at) => {
      const known = entries[at]?.value.toString()
      if (known === id) {
        this.#outputIds.set(stream, id)
        return []
      }
      // A recreated output has no gap: its deletion has given up all earlier events.
      if (known === undefined || !isPromoted)
        return { key: keys[at]!, value: Buffer.from(id), condition: entries[at]?.version ?? 'absent' }
      const remedy = this.#hasWindows
        ? `If the input has deleted events since five minutes before the last result's window, do not reset the group: write to a new output, which keeps the open windows. ${RESET_WINDOWS}`
        : 'Stop the workers, and write any missing events to it yourself. Then call group.reset(await group.checkpoint()), which repeats no event'
      const problem = `Cannot process group ${group}: its output ${stream} was restored alone or promoted from a mirror, and may lack the last events that the group wrote. ${remedy}`
      throw new MillraceError('conflict', problem, { group, stream })
    })
  }

  /** Mirrors hold the group's position back for its outputs, so each must be known before its first commit. */
  async #announce(transactions: readonly Begun[]): Promise<boolean> {
    const added = [...new Set(transactions.map(({ calls }) => calls.name.stream))]
      .filter((stream) => !this.#outputs.has(stream))
      .slice(0, OUTPUTS_MAX + 1 - this.#outputs.size)
    if (added.length > 0 && !(await this.#addOutputs(added))) return false
    for (const stream of added) this.#outputs.add(stream)
    return true
  }

  async #deletedAmong(inputs: readonly string[]): Promise<readonly string[]> {
    const { context } = this.#identity
    const states = await mapInParallel(inputs, SEGMENTS_AT_ONCE, (input) =>
      unlessMissing(context.segments.segmentState(input, this.#wait)).catch((error: unknown) => {
        if (error instanceof ControllerError && error.code === 'not-found') return undefined
        if (isMillraceError(error) && error.code === 'stream-not-found') return undefined
        if (isSegmentError(error, 'data-loss')) return 'corrupt'
        throw error
      }),
    )
    return inputs.filter((_, index) => states[index] === undefined)
  }
}
