/** Compares two commits on a restore of idle streams, up to the first write. See "Comparing commits" in README.md. */
import { execFileSync } from 'node:child_process'
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import type * as Millrace from 'millrace'
import { checkOut } from '../interop/checkout.ts'
import { temporaryDirectory } from './servers/directories.ts'

const AT_ONCE = 256
const RATIO_MAX = 1.1

const { values } = parseArgs({
  options: {
    against: { type: 'string', default: 'HEAD' },
    streams: { type: 'string', default: '100000' },
    runs: { type: 'string', default: '5' },
  },
})
using temporary = temporaryDirectory('restore-idle')
const data = join(temporary.path, 'store')
const builds = [await checkOut(values.against), join(import.meta.dirname, '..')].map((root, nth) => ({
  root,
  backup: join(temporary.path, `backup-${nth}`),
  restoreMs: [] as number[],
  totalMs: [] as number[],
}))

for (const { root, backup } of builds) {
  await fill(root)
  millrace(root, 'backup', backup)
  rmSync(data, { recursive: true })
}
for (let run = 0; run < Number(values.runs); run++)
  for (const { root, backup, restoreMs, totalMs } of run % 2 === 0 ? builds : builds.toReversed()) {
    const began = performance.now()
    millrace(root, 'restore', backup)
    restoreMs.push(performance.now() - began)
    millrace(root, 'write', 'bench/idle-0')
    totalMs.push(performance.now() - began)
    rmSync(data, { recursive: true })
  }
for (const [name, key] of [
  ['restore', 'restoreMs'],
  ['restore, start and first write', 'totalMs'],
] as const) {
  const [before = 0, now = 0] = builds.map((build) => median(build[key]))
  console.log(
    `${name}: ${before.toFixed(0)} ms at ${values.against}, ${now.toFixed(0)} ms now, ratio ${(now / before).toFixed(2)}`,
  )
  if (now > RATIO_MAX * before) process.exitCode = 1
}

/** Each commit restores a store that it has written itself. */
async function fill(root: string): Promise<void> {
  const { open } = (await import(join(root, 'packages/millrace/src/index.ts'))) as typeof Millrace
  await using store = await open(data)
  let next = 0
  const work = async (): Promise<void> => {
    while (next < Number(values.streams)) await store.stream(`bench/idle-${next++}`).write('x'.repeat(100))
  }
  await Promise.all(Array.from({ length: AT_ONCE }, work))
}

function millrace(root: string, ...args: string[]): void {
  const command = join(root, 'packages/millrace/bin/millrace.js')
  execFileSync(process.execPath, [command, ...args, '--data', data], {
    input: args[0] === 'write' ? '1\n' : '',
    stdio: 'pipe',
  })
}

function median(numbers: readonly number[]): number {
  return numbers.toSorted((one, other) => one - other)[numbers.length >> 1]!
}
