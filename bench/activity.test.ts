import { deepEqual, equal, match, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { countCollections, usageOf } from '../interop/servers/process-usage.ts'
import { Child } from '../scripts/harness/child.ts'
import { busyShareBetween, latency, ratioOf, watchActivity } from './activity.ts'
import { judge } from './bars.ts'
import { compare } from './comparison.ts'
import { describe, isWrong, type RunRecord } from './results.ts'
import { latencies, run } from './sample-run.ts'
import { hasProcFs } from './servers/machine.ts'

const OURS = { target: 'millrace', client: 'ts' } as const
const REASON = 'the machine used 76% of its cores'

/** The target of P6 is 20 ms. */
function p6(ms: number, busyShare: number, pair = 0): RunRecord {
  return run({ ...OURS, workload: 'P6', pair, ackMs: latencies(ms), activity: { busyShare } })
}

test('bench: a latency above 75% of the cores neither meets nor misses its target', () => {
  for (const ms of [1, 100]) {
    equal(judge([p6(ms, 0.75)])[0]!.holds, ms === 1)
    const bar = judge([p6(ms, 0.751)])[0]!
    deepEqual([bar.holds, bar.void, isWrong(bar)], [undefined, REASON, false])
    match(describe(bar), new RegExp(`^VOID .*${REASON}`))
  }
  ok(isWrong(judge([p6(100, 0.75)])[0]!))
})

test('bench: void pairs are left out, unless they are half or more', () => {
  const [bar] = judge([p6(30, 0.5), p6(1, 0.76, 1), p6(40, 0.5, 2)])
  deepEqual([bar!.values, bar!.holds], [[30, 40], false])
  equal(judge([p6(1, 0.5), p6(100, 0.76, 1)])[0]!.void, REASON)
})

test('bench: a ratio of latencies is void if either side is, and rates still count', () => {
  const [calm, busy] = [latency(1, { busyShare: 0.5 }), latency(2, { busyShare: 0.76 })]
  for (const ratio of [ratioOf(calm, busy), ratioOf(busy, calm)]) {
    const name = '16 segments, acknowledged p99 to that without'
    const [bar] = judge([{ record: 'figure', part: 'archive', name, unit: '', ...ratio }])
    deepEqual([bar!.holds, bar!.void], [undefined, REASON])
  }
  const compared = compare([
    { ...p6(1, 0.76), side: 'old' },
    { ...p6(1, 0.5), side: 'new' },
  ])
  deepEqual(
    compared.filter((record) => record.void === REASON).map(({ name }) => name),
    ['acknowledged p50', 'acknowledged p99'],
  )
  const full = run({ ...OURS, workload: 'P4', pair: 0, megabytesPerSecond: 200, activity: { busyShare: 1 } })
  equal(judge([full])[0]!.holds, true)
})

test('bench: a core that waits for the disk is free, and a stolen one is busy', () => {
  const stat = (ticks: string): string => `cpu  ${ticks}\ncpu0 1 2 3 4 5 6 7 8 9 10\n`
  equal(busyShareBetween(stat('5 5 5 5 5 5 5 5 0 0'), stat('35 10 15 35 15 6 9 15 30 0')), 0.6)
})

if (hasProcFs())
  test('bench: counts the collections of a Node process by kind, and its wait for a core', async () => {
    const script = `
      const report = () => setTimeout(() => setImmediate(() => setImmediate(() => console.log('{"event":"done"}'))))
      process.stdin.on('data', () => {
        for (const type of ['minor', 'minor', 'minor', 'major', 'major']) gc({ type })
        report()
      })
      report()`
    const args = [countCollections(), '--expose-gc', '--min-semi-space-size=16', '-e', script]
    await using child = new Child({ name: 'node', command: process.execPath, args })
    await child.event('done', 60_000)
    const watched = watchActivity({ client: () => usageOf([child.pid]) })
    child.tell('collect')
    await child.event('done', 60_000)
    const activity = watched()
    deepEqual(activity.client!.collections, { young: 3, incremental: 0, full: 2 })
    ok(usageOf([child.pid]).waitSeconds > 0)
    match(describe({ ...p6(1, 0), activity }), /client waited .* 3 young, 0 incremental, 2 full/)
  })
