/** The workloads, and how they are passed to the clients in both languages as arguments. */
import { EVENT_BYTES_MIN } from './events.ts'
import type { Part } from '../options.ts'

export type WorkloadName =
  'P1' | 'P2' | 'P3' | 'P4' | 'P5' | 'P5-1MiB' | 'P6' | 'P8' | 'P10' | 'P10x10' | 'small-writes'

export interface Workload {
  readonly eventBytes: number
  readonly segments: number
  readonly writers: number
  /**
   * `single`: one event at a time. `max`: at full speed. A number: this many events per second, each due at a fixed time, even if earlier
   * ones are delayed. `transactions`: each writer has one transaction open, and begins the next when its events can be read.
   * `ticks`: each writer has its own stream, and calls `write()` twice every 10 ms.
   */
  readonly load: 'single' | 'max' | 'transactions' | 'ticks' | number
  /** Whether the stream stores keys and times, as the default kind does. Pravega's client ignores it, and writes plain streams. */
  readonly metadata?: boolean
  /** Events per transaction. */
  readonly transactionEvents?: number | undefined
  /** Each reads all events during the load, and measures the time from when an event was due until it is read. Java has one at most. */
  readonly readers: number
}

/** Workloads without `java` run with our client only. */
export const WORKLOADS: Readonly<Record<WorkloadName, { readonly ts: Workload; readonly java?: Workload }>> =
  {
    P1: both({ eventBytes: 100, segments: 1, writers: 1, load: 'single', readers: 0 }),
    P2: both({ eventBytes: 100, segments: 1, writers: 1, load: 'max', readers: 0 }),
    P3: {
      // 50,000/s takes more than 75% of two cores.
      ...ours({ eventBytes: 1024, segments: 16, writers: 1, load: 20_000, readers: 1 }),
      // At higher rates Pravega's latency is dominated by its queues.
      java: { eventBytes: 1024, segments: 16, writers: 1, load: 10_000, readers: 1 },
    },
    P4: both({ eventBytes: 1024, segments: 16, writers: 4, load: 'max', readers: 0 }),
    P5: ours({ eventBytes: 10 * 1024, segments: 4, writers: 1, load: 'max', readers: 0 }),
    'P5-1MiB': ours({ eventBytes: 1024 * 1024, segments: 4, writers: 1, load: 'max', readers: 0 }),
    P6: ours({ eventBytes: 1024, segments: 1000, writers: 100, load: 20_000, readers: 0 }),
    P8: ours({ eventBytes: 1024, segments: 1, writers: 1, load: 10_000, readers: 50 }),
    P10: both(transactions({ writers: 1 })),
    P10x10: both(transactions({ writers: 10 })),
    'small-writes': ours({ eventBytes: 1024, segments: 10, writers: 100, load: 'ticks', readers: 0 }),
  }

/** The workloads that show how fast a server can be. */
export const AT_FULL_SPEED: readonly WorkloadName[] = ['P2', 'P4', 'P5', 'P5-1MiB']

/** The workloads of each part, in the order in which they run. */
export const WORKLOADS_OF: Readonly<Partial<Record<Part, readonly WorkloadName[]>>> = {
  P1: ['P1'],
  P2: ['P2'],
  P3: ['P3'],
  P4: ['P4'],
  P5: ['P5', 'P5-1MiB'],
  P6: ['P6'],
  P8: ['P8'],
  P10: ['P10', 'P10x10'],
  'small-writes': ['small-writes'],
}

function transactions({ writers }: { writers: number }): Workload {
  return {
    eventBytes: 1024,
    segments: 4,
    writers,
    load: 'transactions',
    transactionEvents: 100,
    readers: 0,
  }
}

function both(workload: Workload): Readonly<Record<'ts' | 'java', Workload>> {
  return { ...ours(workload), java: workload }
}

function ours(workload: Workload): { readonly ts: Workload } {
  return { ts: { ...workload, metadata: true } }
}

/** One run of a workload against a server. */
export interface RunSpec extends Workload {
  /** The checkout with our client. */
  readonly checkout: string
  readonly uri: string
  /** The CA file, with TLS. */
  readonly ca?: string | undefined
  readonly scope: string
  readonly stream: string
  readonly warmupMs: number
  readonly measureMs: number
}

/** The names of the streams that a run writes to. */
export function streamsOf({ stream, load, writers }: RunSpec): string[] {
  return load === 'ticks' ? Array.from({ length: writers }, (_, writer) => `${stream}-${writer}`) : [stream]
}

/** Writes the values as arguments `name=value`. */
export function toArguments(values: object): string[] {
  return Object.entries(values).map(([name, value]) => `${name}=${value}`)
}

/** Reads the arguments that `toArguments` has written. */
export function readArguments(args: readonly string[]): ReadonlyMap<string, string> {
  return new Map(
    args.map((arg) => {
      const at = arg.indexOf('=')
      if (at < 1) throw new Error(`An argument is name=value, not '${arg}'`)
      return [arg.slice(0, at), arg.slice(at + 1)] as const
    }),
  )
}

export function argument(args: ReadonlyMap<string, string>, name: string): string {
  const value = args.get(name)
  if (value === undefined) throw new Error(`The argument ${name}=... is missing`)
  return value
}

export function readRunSpec(args: ReadonlyMap<string, string>): RunSpec {
  const text = (name: string): string => argument(args, name)
  const number = (name: string, min: number): number => {
    const value = Number(text(name))
    if (!Number.isInteger(value) || value < min)
      throw new Error(`${name} must be a whole number of at least ${min}, not '${text(name)}'`)
    return value
  }
  const load = text('load')
  const isNamed = load === 'single' || load === 'max' || load === 'ticks' || load === 'transactions'
  return {
    checkout: text('checkout'),
    uri: text('uri'),
    ...(args.has('ca') ? { ca: text('ca') } : {}),
    scope: text('scope'),
    stream: text('stream'),
    eventBytes: number('eventBytes', EVENT_BYTES_MIN),
    segments: number('segments', 1),
    writers: number('writers', 1),
    load: isNamed ? load : number('load', 1),
    ...(load === 'transactions' ? { transactionEvents: number('transactionEvents', 1) } : {}),
    ...(args.get('metadata') === 'true' && { metadata: true }),
    readers: number('readers', 0),
    warmupMs: number('warmupMs', 0),
    measureMs: number('measureMs', 1),
  }
}
