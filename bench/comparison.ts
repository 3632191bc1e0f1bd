/** Compares the two commits of a session with `--against`. Ratios are computed within each pair. */
import { latency, median, ratioOf, type Sample, sampleOf, summarize } from './activity.ts'
import type { ComparisonRecord, FigureRecord, ResultRecord, RunRecord } from './results.ts'

type Figure = Pick<FigureRecord, 'name' | 'unit' | 'value' | 'void'>

/** The values of one figure, by pair. */
interface Sides {
  readonly what: string
  readonly name: string
  readonly unit: string
  readonly old: Map<number, Sample>
  readonly new: Map<number, Sample>
}

/** Compares every figure that was measured on both sides of a pair. Runs with a problem are left out. */
export function compare(records: readonly ResultRecord[]): ComparisonRecord[] {
  const all = new Map<string, Sides>()
  for (const record of records) {
    if (record.record !== 'run' && record.record !== 'figure') continue
    const { side, pair } = record
    if (side === undefined || pair === undefined) continue
    const what = record.record === 'run' ? record.workload : record.part
    for (const { name, unit, ...sample } of record.record === 'run' ? figuresOf(record) : [record]) {
      const key = `${what} ${name}`
      const sides = all.get(key) ?? { what, name, unit, old: new Map(), new: new Map() }
      all.set(key, sides)
      sides[side].set(pair, sample)
    }
  }
  return [...all.values()].flatMap((sides) => compared(sides) ?? [])
}

function compared(sides: Sides): ComparisonRecord | undefined {
  const { what, name, unit } = sides
  const pairs = [...sides.old.keys()].filter((pair) => sides.new.has(pair))
  if (pairs.length === 0) return undefined
  const {
    value: ratio,
    values: ratios,
    ...reason
  } = summarize(pairs.map((pair) => ratioOf(sides.new.get(pair)!, sides.old.get(pair)!)))
  return {
    record: 'comparison',
    what,
    name,
    unit,
    old: median(pairs.map((pair) => sides.old.get(pair)!.value)),
    new: median(pairs.map((pair) => sides.new.get(pair)!.value)),
    ratio,
    ratios,
    ...reason,
  }
}

function figuresOf(run: RunRecord): readonly Figure[] {
  if (run.problem !== undefined) return []
  const { ackMs, endToEndMs, activity } = run
  const figures: readonly (readonly [name: string, unit: string, value: Sample | number | undefined])[] = [
    ['events', '/s', run.eventsPerSecond],
    ['acknowledged p50', 'ms', latency(ackMs.p50, activity)],
    ['acknowledged p99', 'ms', latency(ackMs.p99, activity)],
    ['written to read p50', 'ms', endToEndMs && latency(endToEndMs.p50, activity)],
    ['written to read p99', 'ms', endToEndMs && latency(endToEndMs.p99, activity)],
    ['read back', 'MB/s', run.readBack?.megabytesPerSecond],
    ['server, per million events', 's', run.serverCpuSecondsPerMillionEvents],
    ['client, per million events', 's', run.clientCpuSeconds / (run.events / 1e6)],
    ['both, per million events', 's', (run.serverCpuSeconds + run.clientCpuSeconds) / (run.events / 1e6)],
    ['server, at most', 'MiB', run.serverMiBPeak],
    ['client, at most', 'MiB', run.clientMiBPeak],
    ['syncs, per million events', '', run.syncsPerEvent && run.syncsPerEvent * 1e6],
    ['bytes in the log per byte', '', run.writeAmplification],
  ]
  return figures.flatMap(([name, unit, value]) =>
    value === undefined ? [] : [{ name, unit, ...sampleOf(value) }],
  )
}
