/** Compares `millrace verify` with `cat` over the same files, from the disk and from the page cache. */
import { execFileSync } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Options } from '../../options.ts'
import { buildPackage } from '../../program.ts'
import { type Results } from '../../results.ts'
import { ROOT, temporaryDirectory } from '../../servers/directories.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { EVENT_BYTES, fill } from '../server/restart.ts'

const TIMES = 3

export async function measureVerify(results: Results, { checkout, full }: Options): Promise<void> {
  await buildPackage()
  using directory = temporaryDirectory('verify')
  {
    await using server = await MillraceServer.start({ directory: directory.path })
    for (let gib = 0; gib < (full ? 16 : 4); gib++)
      await fill({
        checkout,
        uri: server.uri,
        scope: 'bench',
        stream: `verify-${gib}`,
        eventBytes: EVENT_BYTES,
      })
  }
  const data = join(directory.path, 'store')
  const names = readdirSync(join(data, 'log')).filter((name) => name !== 'reserve')
  const files = names.map((name) => join(data, 'log', name))
  for (const source of ['the disk', 'the page cache']) {
    const time = (command: string, args: readonly string[]): number => {
      // Evicts only these files, which needs no root.
      if (source === 'the disk')
        for (const file of files)
          execFileSync('dd', [`if=${file}`, 'iflag=nocache', 'count=0', 'status=none'])
      const began = performance.now()
      execFileSync(command, args, { stdio: 'ignore' })
      return performance.now() - began
    }
    const verify = [join(ROOT, 'dist/package/bin/millrace.js'), 'verify', data]
    const values = Array.from({ length: TIMES }, () => time(process.execPath, verify) / time('cat', files))
    const name = `time of verify to that of cat, from ${source}`
    results.figuresOf('verify')(name, '', values)
  }
}
