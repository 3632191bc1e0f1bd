/** Measures reader groups on a log that takes 300 ms per write. The times are simulated, so the machine does not matter. */
import { simulate } from '../../../packages/millrace/src/testing/sim/simulate.ts'
import { joinReadLeave, withSlowLog } from '../../../packages/millrace/src/test-support/streams/slow-log.ts'
import type { Options } from '../../options.ts'
import { type Results } from '../../results.ts'

export async function measureGroups(results: Results, { pairs }: Options): Promise<void> {
  for (const readers of [4, 16, 32]) {
    const values: number[] = []
    for (let seed = 1; seed <= pairs; seed++) {
      const { value } = await simulate(seed, (world) =>
        withSlowLog(world, { writeMs: 300, segments: readers }, (log) =>
          joinReadLeave(log, { readers, ends: 'closed' }),
        ),
      )
      values.push(value / 1000)
    }
    const name = `${readers} readers join, read and leave`
    results.figuresOf('groups')(name, 's', values)
  }
}
