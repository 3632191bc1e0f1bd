/** Java programs write and read a stream while it scales, and measure how long the writers have to wait. */
import { startJava } from '../java.ts'
import { deploy } from '../deployment.ts'
import { withDirectory } from '../server.ts'
import type { Case } from '../suite.ts'

const SECONDS_SHORT = 8
const SECONDS_LONG = 60
/** Time beside the load itself: to start the JVM and to read the rest. */
const PATIENCE_SECONDS = 400

/** `long`: runs long enough for the performance targets to apply. */
export function elasticCases({ long }: { readonly long: boolean }): readonly Case[] {
  const seconds = long ? SECONDS_LONG : SECONDS_SHORT
  return [
    {
      name: 'elastic: eight writers and four readers on a stream that scales every second',
      run: () => underScales(seconds),
    },
  ]
}

async function underScales(seconds: number): Promise<void> {
  await withDirectory(async (directory) => {
    await using server = await deploy({ directory })
    const java = startJava('Elastic', [server.uri, `${seconds}`], {
      shortPauses: true,
      onLine: (line) => console.log(`     ${line}`),
    })
    await java.finish((2 * seconds + PATIENCE_SECONDS) * 1000)
    await server.stop()
  })
}
