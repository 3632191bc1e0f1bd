/** The arguments of `npm run bench`. */
import { parseArgs } from 'node:util'
import { ROOT } from '../interop/servers/directories.ts'
import { CHOICES, type Slice, sliceOf } from './clients/kafka-slice.ts'
import { findCommit } from './servers/machine.ts'

const PARTS = [
  'P1',
  'P2',
  'P3',
  'P4',
  'P5',
  'P6',
  'P7',
  'P8',
  'P9',
  'P10',
  'small-writes',
  'P11',
  'process',
  'windows',
  'retention',
  'archive',
  'history',
  'cluster',
  'bucket',
  'recovery',
  'scale-out',
  'by-streams',
  'by-partitions',
  'by-groups',
  'guarantees',
  'mirrors',
  'queues',
  'delayed',
  'http',
  'kafka',
  'kafka-clients',
  'shares',
  'records',
  'breadth',
  'stall',
  'start',
  'open',
  'idle',
  'memory',
  'many-streams',
  'million',
  'crash',
] as const
export type Part = (typeof PARTS)[number]

/** The parts that measure the same in any commit. */
const COMPARABLE: readonly Part[] = [...PARTS.slice(0, PARTS.indexOf('P11')), 'kafka-clients', 'open']
/** The parts that Kafka's own load generator can run. */
const WITH_KAFKA: readonly Part[] = ['P2', 'P4', 'P5']
export const WITH_NATS: readonly Part[] = ['P1', 'P4', 'small-writes']

export type TargetName = 'millrace' | 'tls' | 'pravega' | 'kafka' | 'nats' | 'sink'
const TARGETS: readonly TargetName[] = ['millrace', 'tls', 'pravega', 'kafka', 'nats', 'sink']

export type ClientName = 'ts' | 'java'
const CLIENTS: readonly ClientName[] = ['ts', 'java']

/** What a session can run. */
interface Range {
  readonly parts: readonly Part[]
  readonly clients: readonly ClientName[]
  /** Why it cannot run other parts. */
  readonly limit?: string
}
const ANY: Range = { parts: PARTS, clients: CLIENTS }
const COMPARED: Range = {
  parts: COMPARABLE,
  clients: ['ts'],
  limit: 'cannot be compared with another commit',
}
const KAFKA_ALONE: Range = {
  parts: WITH_KAFKA,
  clients: ['java'],
  limit: `cannot run with Kafka, only ${WITH_KAFKA.join(', ')}`,
}
const NATS_ALONE: Range = {
  parts: WITH_NATS,
  clients: ['ts'],
  limit: `cannot run with NATS, only ${WITH_NATS.join(', ')}`,
}
const ALONE: Readonly<Partial<Record<TargetName, Range>>> = { kafka: KAFKA_ALONE, nats: NATS_ALONE }

export interface Options {
  /** Write the page of results from earlier sessions, and measure nothing. */
  readonly page: boolean
  /** The checkout whose server and client are measured. */
  readonly checkout: string
  /** The hash of another commit, to be compared with this checkout. */
  readonly against: string | undefined
  readonly parts: readonly Part[]
  readonly targets: readonly TargetName[]
  readonly clients: readonly ClientName[]
  readonly full: boolean
  readonly pairs: number
  readonly warmupMs: number
  readonly measureMs: number
  /** The size of the events that the part `recovery` backs up. */
  readonly backupBytes: number
  /** The number of streams that the part `million` creates, and the most for `many-streams`. */
  readonly streams: number
  /** The number of windows that the part `windows` keeps open. */
  readonly windows: number
  /** What the part `kafka-clients` measures. */
  readonly slice: Slice
  readonly profile: boolean
  /** The file for the results. By default its name has the time and the commit. */
  readonly out: string | undefined
}

export const USAGE: string = `Usage: npm run bench -- [PART...] [--full] [--pairs N] [--warmup SECONDS] [--measure SECONDS]
         [--target NAME...] [--client NAME...] [--against COMMIT] [--gigabytes N] [--streams N] [--windows N]
         [--only WORD,...] [--profile] [--out FILE]
       npm run bench -- --page

Parts: ${PARTS.join(' ')}; default: all.
  --full      longer: 30 s to warm up, 60 s to measure, 5 pairs
  --pairs     number of measurements of each side; default: 3
  --target    ${TARGETS.join(', ')}; default: all; can be repeated;
              kafka runs only ${WITH_KAFKA.join(', ')}, and nats only ${WITH_NATS.join(', ')}
  --client    ${CLIENTS.join(', ')}; default: both
  --against   measures this checkout and another commit alternately, each with its own client, and compares them;
              only ${COMPARABLE.join(', ')}
  --gigabytes of events that the part recovery backs up and restores; default: 5
  --streams   that the part million creates, and the most for many-streams; default: 1000000
  --windows   that the part windows keeps open; default: 1000000
  --only      a slice of the part kafka-clients; a line of which no word is given stays whole:
${Object.values(CHOICES)
  .map((words) => `                ${words.join(', ')}`)
  .join('\n')}
  --profile   prints the functions with the most CPU time, and keeps the profiles in .cache/profiles
  --page      measures nothing, but writes bench/RESULTS.md and its plots from the sessions in bench/results`

export class UsageError extends Error {
  override readonly name = 'UsageError'
}

/** Tests replace `resolveCommit`, so that they need no git. */
export function readOptions(args: readonly string[], resolveCommit: typeof findCommit = findCommit): Options {
  const { values, positionals } = parse(args)
  const full = values.full === true
  const seconds = (text: string | undefined, fallback: number, flag: string): number => {
    const value = text === undefined ? fallback : Number(text)
    if (!(value >= 0 && value <= 3600))
      throw new UsageError(`${flag} must be a number of seconds, not '${text}'`)
    return value * 1000
  }
  const pairs = Number(values.pairs ?? (full ? 5 : 3))
  if (!Number.isInteger(pairs) || pairs < 1)
    throw new UsageError(`--pairs must be a whole number, not '${values.pairs}'`)
  const gigabytes = Number(values.gigabytes ?? 5)
  if (!(gigabytes > 0 && gigabytes <= 20))
    throw new UsageError(`--gigabytes must be above 0 and at most 20, not '${values.gigabytes}'`)
  const streams = Number(values.streams ?? 1_000_000)
  if (!Number.isInteger(streams) || streams < 1000)
    throw new UsageError(`--streams must be a whole number of at least 1000, not '${values.streams}'`)
  const windows = Number(values.windows ?? 1_000_000)
  if (!Number.isInteger(windows) || windows < 1)
    throw new UsageError(`--windows must be a whole number, not '${values.windows}'`)
  const against = values.against === undefined ? undefined : resolveCommit(values.against)
  if (against === undefined && values.against !== undefined)
    throw new UsageError(`Commit '${values.against}' is not in this repository`)
  if (values.page === true && args.length > 1)
    throw new UsageError('--page measures nothing, so it takes no other options')
  const targets = namesAmong(against === undefined ? TARGETS : ['millrace'], values.target ?? [], 'target')
  const alone = targets.length === 1 ? ALONE[targets[0]!] : undefined
  const range = against === undefined ? (alone ?? ANY) : COMPARED
  const others = positionals.filter((name) => isIn(PARTS, name) && !isIn(range.parts, name))
  if (others.length > 0) throw new UsageError(`${others.join(', ')} ${range.limit}`)
  const only = values.only?.flatMap((words) => words.split(',')) ?? []
  const slice = sliceOf(namesAmong(Object.values(CHOICES).flat(), only, 'word of --only'))
  if (only.length > 0 && !positionals.includes('kafka-clients'))
    throw new UsageError('--only chooses a slice of the part kafka-clients, so name that part')
  return {
    page: values.page === true,
    checkout: ROOT,
    against,
    parts: namesAmong(range.parts, positionals, 'part'),
    targets,
    clients: namesAmong(range.clients, values.client ?? [], 'client'),
    full,
    pairs,
    warmupMs: seconds(values.warmup, full ? 30 : 5, '--warmup'),
    measureMs: Math.max(seconds(values.measure, full ? 60 : 10, '--measure'), 100),
    backupBytes: gigabytes * 1e9,
    streams,
    windows,
    slice,
    profile: values.profile === true,
    out: values.out,
  }
}

function parse(args: readonly string[]) {
  try {
    return parseArgs({
      args: [...args],
      allowPositionals: true,
      options: {
        full: { type: 'boolean' },
        pairs: { type: 'string' },
        warmup: { type: 'string' },
        measure: { type: 'string' },
        target: { type: 'string', multiple: true },
        client: { type: 'string', multiple: true },
        against: { type: 'string' },
        gigabytes: { type: 'string' },
        streams: { type: 'string' },
        windows: { type: 'string' },
        only: { type: 'string', multiple: true },
        profile: { type: 'boolean' },
        page: { type: 'boolean' },
        out: { type: 'string' },
      },
    })
  } catch (error) {
    throw new UsageError((error as Error).message, { cause: error })
  }
}

/** The given names in the order of the list, or all if none is given. */
function namesAmong<N extends string>(
  known: readonly N[],
  given: readonly string[],
  what: string,
): readonly N[] {
  for (const name of given)
    if (!isIn(known, name))
      throw new UsageError(`Unknown ${what} '${name}'. Valid values: ${known.join(', ')}`)
  return given.length === 0 ? known : known.filter((name) => given.includes(name))
}

function isIn(known: readonly string[], name: string): boolean {
  return known.includes(name)
}
