/** Measures the time from the start of a server process until it is ready. */
import { buildPackage } from '../../program.ts'
import { type Build, MillraceServer } from '../../servers/millrace.ts'
import { type Results } from '../../results.ts'

const TIMES = 10
const BUILDS: readonly (readonly [build: Build, name: string])[] = [
  ['package', 'ready on an empty directory, packed'],
  ['sources', 'ready on an empty directory, from sources'],
]

export async function measureStart(results: Results): Promise<void> {
  await buildPackage()
  for (const [build, name] of BUILDS) {
    const values: number[] = []
    for (let time = 0; time < TIMES; time++) {
      await using server = await MillraceServer.start({ build, metrics: false })
      values.push(server.readyMs)
    }
    results.figuresOf('start')(name, 'ms', values)
  }
}
