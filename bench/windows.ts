/**
 * Two measurements of the part `windows` on their own, without a file of results.
 * - `node bench/windows.ts rate COMMIT`: one worker totals a backlog, as a ratio to another commit. Each has its own server and client.
 *   Events per second of CPU count both of them, and vary less on a busy machine.
 * - `node bench/windows.ts delay`: the time from a window's end and grace to its result, with one stage and with three.
 */
import { join } from 'node:path'
import * as ours from 'millrace'
import { checkOut, packageOf } from '../interop/checkout.ts'
import { ROOT } from '../interop/servers/directories.ts'
import { fillBacklog, measureDelay, rateOfWindows } from './measures/work/windows.ts'
import { MillraceServer } from './servers/millrace.ts'

const EVENTS = 500_000
const PAIRS = 9

interface Rates {
  readonly perSecond: number
  readonly perCpuSecond: number
}

/** Resolves with a function that totals the backlog once more. */
async function startSide(
  checkout: string,
  stack: AsyncDisposableStack,
): Promise<(name: string) => Promise<Rates>> {
  const { connect }: typeof ours = await import(join(packageOf(checkout), 'src/index.ts'))
  const server = stack.use(await MillraceServer.start({ checkout }))
  const store = stack.use(await connect(server.uri))
  await fillBacklog(store, EVENTS)
  await rateOfWindows(store, 'warm-up', EVENTS)
  function cpuSeconds(): number {
    const { user, system } = process.cpuUsage()
    return (user + system) / 1e6 + server.usage().cpuSeconds
  }
  return async (name) => {
    const before = cpuSeconds()
    const perSecond = await rateOfWindows(store, name, EVENTS)
    return { perSecond, perCpuSecond: EVENTS / (cpuSeconds() - before) }
  }
}

function spreadOf(values: readonly number[], digits: number): string {
  const sorted = values.toSorted((a, b) => a - b)
  const [least, median, most] = [0, sorted.length >> 1, -1].map((at) => sorted.at(at)!.toFixed(digits))
  return `${median} (${least} to ${most})`
}

async function compareRates(commit: string): Promise<void> {
  await using stack = new AsyncDisposableStack()
  const sides = [await startSide(ROOT, stack), await startSide(await checkOut(commit), stack)]
  const pairs: Rates[][] = []
  for (let pair = 0; pair < PAIRS; pair++) {
    console.log(`pair ${pair + 1} of ${PAIRS}`)
    const rates: Rates[] = []
    for (const side of pair % 2 === 0 ? [0, 1] : [1, 0]) rates[side] = await sides[side]!(`pair-${pair}`)
    pairs.push(rates)
  }
  for (const [rate, name] of [
    ['perSecond', 'second'],
    ['perCpuSecond', 'second of CPU'],
  ] as const) {
    const own = pairs.map(([one]) => one![rate])
    const ratios = pairs.map(([one, other]) => one![rate] / other![rate])
    console.log(`events a ${name}: ${spreadOf(own, 0)}, which is ${spreadOf(ratios, 2)} of ${commit}`)
  }
}

async function showDelays(): Promise<void> {
  await using server = await MillraceServer.start()
  await using store = await ours.connect(server.uri)
  await measureDelay(
    (name, unit, values) => {
      if (Array.isArray(values)) console.log(`${name}: ${spreadOf(values, 0)} ${unit}`)
    },
    store,
    undefined,
    server,
  )
}

const [what, commit] = process.argv.slice(2)
if (what === 'rate' && commit !== undefined) await compareRates(commit)
else if (what === 'delay') await showDelays()
else {
  console.error('Usage: node bench/windows.ts rate COMMIT | delay')
  process.exitCode = 2
}
