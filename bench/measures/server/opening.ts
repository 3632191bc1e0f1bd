/** Measures the time from the call of `open()` until the first value is read. */
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { buildPackage, ownProgram } from '../../program.ts'
import { temporaryDirectory } from '../../servers/directories.ts'
import type { Options } from '../../options.ts'
import { type Results } from '../../results.ts'

const TIMES = 10
const MS_MAX = 60_000
const PACKED = { path: 'dist/package/dist/index.js', name: 'open() to the first value read, packed' }
const SOURCES = {
  path: 'packages/millrace/src/index.ts',
  name: 'open() to the first value read, from sources',
}

export async function measureOpening(results: Results, { checkout, against }: Options): Promise<void> {
  if (against === undefined) await buildPackage()
  for (const { path, name } of against === undefined ? [PACKED, SOURCES] : [SOURCES]) {
    const values: number[] = []
    for (let time = 0; time < TIMES; time++) values.push(await openOnce(join(checkout, path)))
    results.figuresOf('open')(name, 'ms', values)
  }
}

async function openOnce(path: string): Promise<number> {
  using directory = temporaryDirectory('open')
  await using child = ownProgram('clients/open-once.ts', [
    pathToFileURL(path).href,
    join(directory.path, 'store'),
  ])
  const { tookMs } = await child.event('read', MS_MAX)
  await child.finish(MS_MAX)
  return Number(tookMs)
}
