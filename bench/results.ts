/** The records of a session. Each is written to a file as a line of JSON, and printed as text. */
import { appendFileSync, mkdirSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { ROOT } from '../interop/servers/directories.ts'
import { type Activity, describeActivity, type Sample, sampleOf, summarize } from './activity.ts'
import type { ClientResult } from './clients/client.ts'
import type { Durability } from '../interop/servers/target.ts'
import type { Workload, WorkloadName } from './clients/workload.ts'
import type { DiskLimits } from './measures/limits.ts'
import type { ClientName, Part, TargetName } from './options.ts'
import type { Machine } from './servers/machine.ts'

/** Load average of a machine that runs nothing else. */
export const QUIET_LOAD_MAX = 0.5

/** In a session with `--against`, runs and figures tell which commit they measured. */
export interface Mark {
  readonly pair: number
  readonly side: 'old' | 'new'
}

export interface SessionRecord extends Machine {
  readonly record: 'session'
  readonly at: string
  /** Followed by a plus sign if there were uncommitted changes. */
  readonly commit: string
  /** The commit that this one is compared with. */
  readonly against?: string | undefined
  readonly warmupMs: number
  readonly measureMs: number
  readonly pairs: number
  /** Load average of the minute before the session. */
  readonly load: number
}

/** The speed of the disk, measured once per pair. */
export interface LimitsRecord extends DiskLimits {
  readonly record: 'limits'
  readonly pair: number
  readonly load: number
}

/** A run of one client against one server. */
export interface RunRecord extends Omit<ClientResult, 'acknowledged'>, Partial<Mark> {
  readonly record: 'run'
  readonly workload: WorkloadName
  readonly target: TargetName
  readonly client: ClientName
  readonly durability: Durability
  readonly pair: number
  readonly parameters: Workload
  /** Load average of the minute before the run, mostly caused by the session itself. */
  readonly load: number
  /** Absent in older sessions. */
  readonly activity?: Activity | undefined
  /** Why the latencies of this run are void. Its rates and costs still count. */
  readonly void?: string | undefined
  readonly serverCpuSeconds: number
  readonly serverCpuSecondsPerMillionEvents: number
  readonly serverCpuSecondsPerGigabyte: number
  readonly serverMiBPeak: number
  readonly clientCpuSeconds: number
  readonly clientMiBPeak: number
  /** From the metrics of the server. */
  readonly syncs?: number | undefined
  readonly syncsPerEvent?: number | undefined
  /** Bytes written to the log for each byte of an event. */
  readonly writeAmplification?: number | undefined
  /** After the run, every event is read again and checked. */
  readonly readBack?: { readonly events: number; readonly megabytesPerSecond: number } | undefined
}

/** A result of a part other than the workloads. */
export interface FigureRecord extends Sample, Partial<Mark> {
  readonly record: 'figure'
  readonly part: Part
  readonly name: string
  readonly unit: string
  readonly activity?: Activity | undefined
  /** The measurements whose median is `value`. */
  readonly values?: readonly number[] | undefined
  readonly [detail: string]: unknown
}

/** A measurement that failed. */
export interface FailureRecord {
  readonly record: 'failure'
  readonly what: string
  readonly message: string
}

/** A performance target, and whether it was met. */
export interface BarRecord extends Sample {
  readonly record: 'bar'
  readonly part: Part
  readonly name: string
  readonly unit: string
  /** The median of `values`. */
  readonly value: number
  /** One for each pair. */
  readonly values: readonly number[]
  readonly bar: number
  /** Absent if the value is void. */
  readonly holds?: boolean
}

/** A figure of two commits. */
export interface ComparisonRecord {
  readonly record: 'comparison'
  /** The workload or part. */
  readonly what: string
  readonly name: string
  readonly unit: string
  readonly old: number
  readonly new: number
  /** The median of `ratios`, new to old. */
  readonly ratio: number
  /** One for each pair. */
  readonly ratios: readonly number[]
  /** Why the ratio is void. */
  readonly void?: string | undefined
}

export type ResultRecord =
  SessionRecord | LimitsRecord | RunRecord | FigureRecord | FailureRecord | BarRecord | ComparisonRecord

/** Records a figure. Of several measurements, the median counts. */
export type Figure = (
  name: string,
  unit: string,
  value: Sample | number | readonly (Sample | number)[],
  details?: object,
) => void

export class Results {
  readonly path: string
  readonly records: ResultRecord[] = []
  #mark: Mark | undefined

  constructor(options: { path: string | undefined; at: string; commit: string }) {
    const name = `${options.at.slice(0, 19).replaceAll(':', '')}-${options.commit.replace('+', '')}.ndjson`
    this.path = options.path ?? join(ROOT, 'bench/results', name)
    mkdirSync(dirname(this.path), { recursive: true })
  }

  add(one: ResultRecord): void {
    const record = { ...one, ...this.#mark }
    this.records.push(record)
    appendFileSync(this.path, `${JSON.stringify(record, round)}\n`)
    console.log(`${this.#mark === undefined ? '' : `${this.#mark.side}  `}${describe(record)}`)
  }

  figuresOf(part: Part): Figure {
    return (name, unit, given, details) => {
      const values = typeof given === 'number' || 'value' in given ? sampleOf(given) : summarize(given)
      this.add({ record: 'figure', part, name, unit, ...values, ...details })
    }
  }

  /** Adds the mark to each record of a measurement. */
  async marked(mark: Mark, measure: () => Promise<void>): Promise<void> {
    this.#mark = mark
    await measure()
    this.#mark = undefined
  }

  /** Runs a measurement. If it fails, the failure is recorded, and the session continues. */
  async attempt(what: string, measure: () => Promise<void>): Promise<void> {
    try {
      await measure()
    } catch (error) {
      const message = error instanceof Error ? (error.stack ?? error.message) : String(error)
      this.add({ record: 'failure', what, message })
    }
  }
}

/** Keeps five significant digits, more than the accuracy of any measurement. */
function round(_name: string, value: unknown): unknown {
  return typeof value === 'number' && !Number.isInteger(value) ? Number(value.toPrecision(5)) : value
}

export function describe(record: ResultRecord): string {
  const reason = 'void' in record ? record.void : undefined
  const what = record.record === 'run' ? 'latencies void' : 'void'
  const activity = 'activity' in record ? record.activity : undefined
  return [
    describeValues(record),
    reason === undefined ? '' : `  (${what}: ${reason})`,
    activity === undefined ? '' : `\n         ${describeActivity(activity)}`,
  ].join('')
}

/** Whether this is a measurement that failed or a target that was missed. */
export function isWrong(record: ResultRecord): boolean {
  if (record.record === 'run') return record.problem !== undefined
  return record.record === 'failure' || (record.record === 'bar' && record.holds === false)
}

function describeValues(record: ResultRecord): string {
  switch (record.record) {
    case 'session':
      return `${record.processor}, ${record.cores} cores, ${record.memoryGiB} GiB, ${record.fileSystem}, Linux ${record.kernel}, Node ${record.node.slice(1)}, commit ${record.commit}, load ${record.load.toFixed(1)}`
    case 'limits':
      return `disk  sync p50 ${ms(record.syncMs.p50)} p99 ${ms(record.syncMs.p99)}, through the host p50 ${ms(record.hostSyncMs.p50)} p99 ${ms(record.hostSyncMs.p99)}, 1 MiB synced ${record.syncedMegabytesPerSecond.toFixed(0)} MB/s, load ${record.load.toFixed(1)}`
    case 'run':
      return describeRun(record)
    case 'figure':
      return `${record.part.padEnd(6)} ${record.name}: ${show(record.value, record.unit)}`
    case 'failure':
      return `FAIL  ${record.what}: ${record.message}`
    case 'bar':
      return `${record.holds === undefined ? 'VOID' : record.holds ? 'ok  ' : 'MISS'}  ${record.part} ${record.name}: ${show(record.value, record.unit)}, must be ${show(record.bar, record.unit)} [${record.values.map((value) => show(value, '')).join(' ')}]`
    case 'comparison':
      return `${record.what.padEnd(7)} ${record.name.padEnd(28)} old ${show(record.old, record.unit).padEnd(14)} new ${show(record.new, record.unit).padEnd(14)} ratio ${record.ratio.toFixed(2)} [${record.ratios.map((ratio) => ratio.toFixed(2)).join(' ')}]`
  }
}

function describeRun(run: RunRecord): string {
  const parts = [
    `${run.workload.padEnd(7)}  ${run.client.padEnd(4)} ${run.target.padEnd(8)} ${run.durability}`,
    `${run.eventsPerSecond.toFixed(0).padStart(8)}/s ${run.megabytesPerSecond.toFixed(1).padStart(6)} MB/s`,
    `${describeTransactions(run)} p50 ${ms(run.ackMs.p50)} p99 ${ms(run.ackMs.p99)}`,
    ...(run.endToEndMs === undefined
      ? []
      : [`read p50 ${ms(run.endToEndMs.p50)} p99 ${ms(run.endToEndMs.p99)}`]),
    `server ${run.serverCpuSecondsPerMillionEvents.toFixed(1)} s/M ${run.serverMiBPeak.toFixed(0)} MiB`,
    ...(run.problem === undefined ? [] : [`WRONG: ${run.problem}`]),
  ]
  return parts.join('  ')
}

function describeTransactions({ eventsPerSecond, parameters: { transactionEvents } }: RunRecord): string {
  return transactionEvents === undefined
    ? 'ack'
    : `${show(eventsPerSecond / transactionEvents, '')} commits/s`
}

function ms(value: number): string {
  return `${value < 10 ? value.toFixed(2) : value.toFixed(0)} ms`
}

export function show(value: number, unit: string): string {
  const digits = Math.abs(value) >= 100 ? 0 : Math.abs(value) >= 10 ? 1 : 2
  const text = value.toLocaleString('en-US', { maximumFractionDigits: digits })
  return unit === '' ? text : `${text} ${unit}`
}
