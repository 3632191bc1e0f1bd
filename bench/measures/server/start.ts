/** Measures the built package: its size, the start of a server, and the CPU time of one command. */
import { execFile } from 'node:child_process'
import { readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { buildPackage } from '../../program.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const TIMES = 10

export async function measureStart(results: Results): Promise<void> {
  const figure = results.figuresOf('start')
  const built = await buildPackage()
  const files = readdirSync(built, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile())
  const bytes = files.reduce((sum, { parentPath, name }) => sum + statSync(join(parentPath, name)).size, 0)
  figure('size of the package', 'MB', bytes / 1e6)

  const readyMs: number[] = []
  for (let time = 0; time < TIMES; time++) {
    await using server = await MillraceServer.start({ build: 'package', metrics: false })
    readyMs.push(server.readyMs)
  }
  figure('ready on an empty directory', 'ms', readyMs)

  await using server = await MillraceServer.start({ build: 'package', metrics: false })
  const write = [join(built, 'bin/millrace.js'), 'write', 'bench/lines', '--server', server.uri]
  // This creates the stream, and the command's code cache.
  await cpuMsOf(write)
  const [ours, empty]: [number[], number[]] = [[], []]
  for (let time = 0; time < TIMES; time++) {
    ours.push(await cpuMsOf(write))
    empty.push(await cpuMsOf(['-e', '0']))
  }
  figure('CPU time of `millrace write`', 'ms', ours)
  figure('CPU time of `node -e 0`', 'ms', empty)
  const ratios = ours.map((ms, time) => ms / empty[time]!)
  figure('CPU time of `millrace write` to `node -e 0`', '', ratios)
}

/** Runs Node with one line of input. Bash reports a child's CPU time in milliseconds, and `/proc` only in ticks of 10. */
async function cpuMsOf(args: readonly string[]): Promise<number> {
  const script = 'LC_ALL=C TIMEFORMAT="%3U %3S"; time "$0" "$@" <<< hello'
  const { stderr } = await promisify(execFile)('bash', ['-c', script, process.execPath, ...args])
  const [, user, system] = /([\d.]+) ([\d.]+)\n$/.exec(stderr)!
  return 1000 * (Number(user) + Number(system))
}
