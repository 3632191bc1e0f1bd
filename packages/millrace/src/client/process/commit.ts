/**
 * Makes the effects of a step atomic. Outputs go into transactions. One conditional table write then stores the new
 * offsets, the changed values and the ids of those transactions, and is the commit point. The controller ends each
 * transaction as the table says, whether a client commits or aborts it, or its lease expires.
 */
import { unreachable } from '../../base/assert.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  type DecidedBy,
  decodeProgress,
  encodeProgress,
  FIRST_INPUT,
  NO_PROGRESS,
  OUTPUTS_MAX,
  type Progress,
  progressKey,
  runKey,
} from '../../protocol/steps.ts'
import type { Long } from '../../protocol/wire/commands.ts'
import { called, type ErrorCode, isMillraceError, MillraceError } from '../errors.ts'
import type { GroupIdentity } from '../group/state/access.ts'
import type { EventForm } from '../read/events.ts'
import { SEGMENTS_AT_ONCE } from '../read/segment-order.ts'
import { beginTransaction, transactionCalls } from '../transaction/calls.ts'
import { LEASE_MS_MIN, TransactionHandle } from '../transaction/transaction.ts'
import {
  isConditionFailure,
  isSegmentError,
  type TableChange,
  type TableCondition,
  type TableEntry,
  unlessMissing,
  type Wait,
} from '../wire/segment-calls.ts'
import { needsEnvelope } from '../write/event-metadata.ts'
import type { Pushed } from '../write/event-pusher.ts'
import type { Output } from './effects.ts'

/** What one table request takes. */
const KEYS_MAX = 10_000
const BYTES_MAX = 12 * 1024 * 1024
const INPUTS_PER_READ = 256
/** New entries between two prunings, on average. */
const PRUNE_EVERY = 32
/** After these, the table tells whether the step has committed. */
const READ_AGAIN: readonly ErrorCode[] = ['txn-aborted', 'txn-not-found', 'unknown-outcome']

/** The entries that a step starts from. */
export interface Snapshot {
  readonly runVersion: Long
  readonly progress: ReadonlyMap<string, Progress & { readonly condition: TableCondition }>
}

interface Prepared {
  /** Where the step ends in each of its input segments. */
  readonly ends: ReadonlyMap<string, { readonly offset: number }>
  readonly outputs: Iterable<Output>
  readonly change: TableChange
}

interface CommitterRun extends Pick<DecidedBy, 'table' | 'run'> {
  /** See `ProcessingRequest.outputs`. False if the run has ended. */
  readonly addOutputs: (streams: readonly string[]) => Promise<boolean>
}

export class Committer {
  readonly #identity: GroupIdentity
  readonly #table: string
  readonly #run: string
  readonly #wait: Wait
  readonly #addOutputs: CommitterRun['addOutputs']
  /** Those that the controller has been told of. */
  readonly #outputs = new Set<string>()
  /** Recent transactions that are known to be readable. */
  readonly #finished = new Set<string>()
  /** The segments without progress in the last snapshot. */
  #freshCount = 0

  constructor(identity: GroupIdentity, { table, run, addOutputs }: CommitterRun, wait: Wait) {
    this.#identity = identity
    this.#table = table
    this.#run = run
    this.#addOutputs = addOutputs
    this.#wait = wait
  }

  /** Resolves once the outputs of all earlier steps of these segments are readable. Undefined if the run has ended. */
  async load(inputs: readonly string[]): Promise<Snapshot | undefined> {
    const { context, name: group } = this.#identity
    const keys = [runKey(this.#run), ...inputs.map((input) => progressKey(this.#run, input))]
    const [run, ...entries] =
      (await unlessMissing(context.segments.readTable(this.#table, keys, this.#wait))) ?? []
    if (run === undefined) return undefined
    const progress = new Map(
      inputs.map((input, index) => {
        const entry = entries[index]
        const stored = entry === undefined ? NO_PROGRESS : decodeProgress(entry.value)
        if (stored !== undefined)
          return [input, { ...stored, condition: entry?.version ?? 'absent' }] as const
        const problem = `The progress of group ${group} in ${this.#table} is invalid. Reset the group`
        throw new MillraceError('data-loss', problem, { group })
      }),
    )
    const fresh = inputs.filter((input) => progress.get(input)!.offset === 0)
    // The entry of a deleted segment may have been pruned, so it is unknown which of its fetched events are processed.
    for (const input of await this.#deletedAmong(fresh))
      progress.set(input, { ...progress.get(input)!, offset: Infinity })
    this.#freshCount = fresh.length
    if (this.#finished.size > KEYS_MAX) this.#finished.clear()
    for (const { transactions } of progress.values())
      await Promise.all(transactions.map((one) => this.#finish(one)))
    return { runVersion: run.version, progress }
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

  /** Resolves with true once the outputs are readable. After false, `load` tells what has happened. */
  async commit({ runVersion, progress }: Snapshot, { ends, outputs, change }: Prepared): Promise<boolean> {
    const run = this.#run
    const input = ends.keys().next().value!
    const decidedBy = { table: this.#table, run, input, step: progress.get(input)!.step + 1 }
    const open: TransactionHandle<Pushed>[] = []
    const writes = Array.from(outputs, (output) =>
      called(output.parts.form.stream, () => this.#write(output, decidedBy, open)),
    )
    try {
      const transactions = await Promise.all(writes)
      if (!(await this.#announce(transactions))) return false
      const entries = Array.from(ends, ([segment, { offset }]) => {
        const { step, skipped, condition } = progress.get(segment)!
        return {
          key: progressKey(run, segment),
          value: encodeProgress({ step: step + 1, offset, skipped, transactions }),
          condition,
        }
      })
      const checks = [{ key: runKey(run), condition: runVersion }, ...change.checks]
      if (!(await this.#change({ ...change, puts: [...entries, ...change.puts], checks }))) return false
      await Promise.all(open.map((transaction) => transaction.commit(this.#wait)))
      for (const { id } of open) this.#finished.add(id)
      return true
    } catch (error) {
      if (isMillraceError(error) && READ_AGAIN.includes(error.code)) return false
      throw error
    } finally {
      await Promise.allSettled(writes)
      await Promise.all(open.map((transaction) => transaction[Symbol.asyncDispose]()))
    }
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
    // The worker may have lost the right to a stream that it no longer reads.
    const deleted = await this.#deletedAmong(entries.map(inputOf)).catch((): readonly string[] => [])
    const pruned = entries.filter((entry) => deleted.includes(inputOf(entry)))
    for (const { value } of pruned)
      for (const one of decodeProgress(value)?.transactions ?? []) await this.#finish(one)
    const next = entries.length < page.count ? FIRST_INPUT : inputOf(entries.at(-1)!)
    if (pruned.length === 0 && next === run.value.toString()) return
    await this.#change({
      puts: [{ key: run.key, value: Buffer.from(next), condition: run.version }],
      removals: pruned.map(({ key, version }) => ({ key, condition: version })),
      checks: [],
    })
  }

  /** Mirrors hold the group's position back for its outputs, so each must be known before its first commit. */
  async #announce(transactions: Progress['transactions']): Promise<boolean> {
    const added = [...new Set(transactions.map(({ stream }) => stream))]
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

  /** Whether the keys that a step has read are unchanged. If not, its handler may have seen values of different times. */
  async isCurrent({ puts, removals, checks }: TableChange): Promise<boolean> {
    const read = [...puts, ...removals, ...checks].filter(({ condition }) => condition !== 'any')
    return read.length === 0 || this.#change({ puts: [], removals: [], checks: read })
  }

  async #change(change: TableChange): Promise<boolean> {
    const { context, name: group } = this.#identity
    const all = [...change.puts, ...change.removals, ...change.checks]
    const bytes = [...all.map(({ key }) => key), ...change.puts.map(({ value }) => value)].reduce(
      (sum, { length }) => sum + length,
      0,
    )
    if (all.length > KEYS_MAX || bytes > BYTES_MAX) {
      const problem = `An event of group ${group} uses ${all.length} keys and ${bytes} bytes of its table. The limits are ${KEYS_MAX} keys and ${BYTES_MAX} bytes`
      throw new MillraceError('event-too-large', problem, { group, bytesMax: BYTES_MAX })
    }
    try {
      await context.segments.changeTable(this.#table, change, this.#wait)
    } catch (error) {
      if (
        isConditionFailure(error) ||
        isSegmentError(error, 'unknown-outcome') ||
        isSegmentError(error, 'no-such-segment')
      )
        return false
      throw error
    }
    for (const { segment, wake } of context.tableWatchers) if (segment === this.#table) wake()
    return true
  }

  async #write(
    { parts, events }: Output,
    decidedBy: DecidedBy,
    open: TransactionHandle<Pushed>[],
  ): Promise<Progress['transactions'][number]> {
    const begun = await parts.orCreate(
      () => beginTransaction(parts.calls, LEASE_MS_MIN, this.#wait, { decidedBy }),
      this.#wait,
      events.some(({ metadata }) => needsEnvelope(metadata)),
    )
    const form: EventForm<Pushed> = {
      stream: parts.form.stream,
      values: {
        check: (event) => event,
        encode: ({ encoded }) => encoded,
        decode: (data) => unreachable(data as never),
      },
      keyOf: parts.form.keyOf === null ? null : undefined,
      metadataOf: ({ metadata }) => metadata,
      timeOf: parts.form.timeOf && (({ timeMs }) => timeMs!),
    }
    const transaction = new TransactionHandle(
      { ...parts, form },
      { ...begun, leaseMs: LEASE_MS_MIN, isNew: true },
    )
    open.push(transaction)
    await transaction.writeAll(events, this.#wait)
    return { stream: begun.calls.name.stream, id: transaction.id }
  }

  /** A listed transaction that the server no longer knows was committed, or its stream was deleted. */
  async #finish({ stream, id }: Progress['transactions'][number]): Promise<void> {
    if (this.#finished.has(id)) return
    const { context, metadata } = this.#identity
    const calls = transactionCalls({ ...context, metadata: metadata.of(stream) }, id)
    try {
      const status = await calls.status(this.#wait)
      if (status === 'open' || status === 'committing') await calls.commit(this.#wait)
    } catch (error) {
      if (!(error instanceof ControllerError) || error.code !== 'permission-denied') throw error
      // An earlier version of the application had this output.
      await context.controller.decideSteps({ table: this.#table, endsRuns: false }, this.#wait)
    }
    this.#finished.add(id)
  }
}
