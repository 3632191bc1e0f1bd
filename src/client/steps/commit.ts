/**
 * Makes the effects of a step atomic. Outputs go into transactions. One conditional table write then stores the new
 * offsets, the changed values and the ids of those transactions, and is the commit point. The controller ends each
 * transaction as the table says, whether a client commits or aborts it, or its lease expires.
 */
import { unreachable } from '../../base/assert.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { parseScopedName } from '../../protocol/names.ts'
import {
  type DecidedBy,
  decodeProgress,
  encodeProgress,
  NO_PROGRESS,
  type Progress,
  progressKey,
  runKey,
} from '../../protocol/steps.ts'
import type { Long } from '../../protocol/wire/commands.ts'
import { called, type ErrorCode, isMillraceError, MillraceError } from '../errors.ts'
import { StreamMetadata } from '../metadata/metadata.ts'
import type { EventForm } from '../read/events.ts'
import type { StoreContext } from '../store-context.ts'
import { type Begun, beginTransaction, transactionCalls } from '../transaction/calls.ts'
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
import type { Pushed } from '../write/event-pusher.ts'
import type { Output } from './effects.ts'

/** What one table request takes. */
const KEYS_MAX = 10_000
const BYTES_MAX = 12 * 1024 * 1024
/** After these, the table tells whether the step has committed. */
const READ_AGAIN: readonly ErrorCode[] = ['txn-aborted', 'txn-not-found', 'unknown-outcome']

/** The entries that a step starts from. */
export interface Snapshot {
  readonly runVersion: Long
  readonly progress: ReadonlyMap<string, Progress & { readonly condition: TableCondition }>
  /** The entries of the other keys that `load` was given. */
  readonly others: readonly (TableEntry | undefined)[]
}

/** Runs just before the commit point. Resolves with more entries to store, or with undefined to give the step up. */
export type Admit = (transactions: readonly Begun[]) => Promise<TableChange['puts'] | undefined>

export interface Prepared {
  /** Where the step ends in each of its input segments. */
  readonly ends: ReadonlyMap<string, Pick<Progress, 'offset' | 'timeMs'>>
  readonly outputs: Iterable<Output>
  readonly change: TableChange
}

export interface CommitterParts extends Pick<DecidedBy, 'table' | 'run'> {
  readonly context: StoreContext
  /** For errors: who takes the steps, and what to do about invalid progress. */
  readonly owner: { readonly name: string; readonly remedy: string; readonly group?: string }
}

export class Committer {
  readonly #context: StoreContext
  readonly #owner: CommitterParts['owner']
  readonly #table: string
  readonly #run: string
  readonly #wait: Wait
  /** Recent transactions that are known to be readable. */
  readonly #finished = new Set<string>()

  constructor({ context, owner, table, run }: CommitterParts, wait: Wait) {
    this.#context = context
    this.#owner = owner
    this.#table = table
    this.#run = run
    this.#wait = wait
  }

  /** Resolves once the outputs of all earlier steps of these inputs are readable. Undefined if the run has ended. */
  async load(inputs: readonly string[], others: readonly Buffer[] = []): Promise<Snapshot | undefined> {
    const keys = [runKey(this.#run), ...inputs.map((input) => progressKey(this.#run, input)), ...others]
    const [run, ...entries] =
      (await unlessMissing(this.#context.segments.readTable(this.#table, keys, this.#wait))) ?? []
    if (run === undefined) return undefined
    const progress = new Map(
      inputs.map((input, index) => {
        const entry = entries[index]
        const stored = entry === undefined ? NO_PROGRESS : decodeProgress(entry.value)
        if (stored !== undefined)
          return [input, { ...stored, condition: entry?.version ?? 'absent' }] as const
        const { name, remedy, group } = this.#owner
        const problem = `The progress of ${name} in ${this.#table} is invalid. ${remedy}`
        throw new MillraceError('data-loss', problem, { group })
      }),
    )
    if (this.#finished.size > KEYS_MAX) this.#finished.clear()
    for (const { transactions } of progress.values())
      await Promise.all(transactions.map((one) => this.finish(one)))
    return { runVersion: run.version, progress, others: entries.slice(inputs.length) }
  }

  /** Resolves with true once the outputs are readable. After false, `load` tells what has happened. */
  async commit(
    { runVersion, progress }: Snapshot,
    { ends, outputs, change }: Prepared,
    admit: Admit,
  ): Promise<boolean> {
    const run = this.#run
    const input = ends.keys().next().value!
    const decidedBy = { table: this.#table, run, input, step: progress.get(input)!.step + 1 }
    const open: TransactionHandle<Pushed>[] = []
    const writes = Array.from(outputs, (output) =>
      called(output.parts.form.stream, () => this.#write(output, decidedBy, open)),
    )
    try {
      const begun = await Promise.all(writes)
      const added = await admit(begun)
      if (added === undefined) return false
      const transactions = begun.map(({ calls: { name } }) => ({ stream: name.stream, id: name.transaction }))
      const entries = Array.from(ends, ([segment, { offset, timeMs }]) => {
        const { step, skipped, timeMs: lastMs, condition } = progress.get(segment)!
        return {
          key: progressKey(run, segment),
          value: encodeProgress({ step: step + 1, offset, timeMs: timeMs ?? lastMs, skipped, transactions }),
          condition,
        }
      })
      const checks = [{ key: runKey(run), condition: runVersion }, ...change.checks]
      if (!(await this.change({ ...change, puts: [...entries, ...added, ...change.puts], checks })))
        return false
      await Promise.all(open.map((transaction) => transaction.commit(this.#wait)))
      for (const { id } of open) this.#finished.add(id)
      return true
    } catch (error) {
      if (isMillraceError(error) && READ_AGAIN.includes(error.code)) {
        // A stop also leaves the outcome of a transaction's calls unknown.
        this.#wait.signal?.throwIfAborted()
        return false
      }
      throw error
    } finally {
      await Promise.allSettled(writes)
      await Promise.all(open.map((transaction) => transaction[Symbol.asyncDispose]()))
    }
  }

  /** Whether the keys that a step has read are unchanged. If not, its handler may have seen values of different times. */
  async isCurrent({ puts, removals, checks }: TableChange): Promise<boolean> {
    const read = [...puts, ...removals, ...checks].filter(({ condition }) => condition !== 'any')
    return read.length === 0 || this.change({ puts: [], removals: [], checks: read })
  }

  /** False if a condition has failed, or if the outcome is unknown. */
  async change(change: TableChange): Promise<boolean> {
    const context = this.#context
    const { name, group } = this.#owner
    const all = [...change.puts, ...change.removals, ...change.checks]
    const bytes = [...all.map(({ key }) => key), ...change.puts.map(({ value }) => value)].reduce(
      (sum, { length }) => sum + length,
      0,
    )
    if (all.length > KEYS_MAX || bytes > BYTES_MAX) {
      const problem = `A step of ${name} uses ${all.length} keys and ${bytes} bytes of its table. The limits are ${KEYS_MAX} keys and ${BYTES_MAX} bytes`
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
  ): Promise<Begun> {
    const begun = await parts.orCreate(
      () => beginTransaction(parts.calls, LEASE_MS_MIN, this.#wait, { decidedBy }),
      this.#wait,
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
    }
    const transaction = new TransactionHandle(
      { ...parts, form },
      { ...begun, leaseMs: LEASE_MS_MIN, isNew: true },
    )
    open.push(transaction)
    await transaction.writeAll(events, this.#wait)
    return begun
  }

  /** A listed transaction that the server no longer knows was committed, or its stream was deleted. */
  async finish({ stream, id }: Progress['transactions'][number]): Promise<void> {
    if (this.#finished.has(id)) return
    const context = this.#context
    const { scope, name } = parseScopedName(stream)
    const metadata = new StreamMetadata(context.controller, { scope, stream: name })
    const calls = transactionCalls({ ...context, metadata }, id)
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
