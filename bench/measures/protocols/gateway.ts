/** Compares `nfs-cat` of a stream's files with `millrace read` of the stream. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { needLibnfs, nfsUrl, startGateway } from '../../../interop/gateway/peers.ts'
import type { Options } from '../../options.ts'
import { buildPackage } from '../../program.ts'
import { type Results } from '../../results.ts'
import { ROOT, temporaryDirectory } from '../../servers/directories.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { EVENT_BYTES, fill } from '../server/restart.ts'

const TIMES = 3
const HEADER_BYTES = 8

export async function measureGateway(results: Results, { checkout }: Options): Promise<void> {
  await buildPackage()
  const env = { ...process.env, ...(await needLibnfs()).env }
  const millrace = join(ROOT, 'dist/package/bin/millrace.js')
  using directory = temporaryDirectory('gateway')
  await using server = await MillraceServer.start({ directory: directory.path })
  const { uri } = server
  const events = await fill({ checkout, uri, scope: 'bench', stream: 'files', eventBytes: EVENT_BYTES })
  const { child, nfsPort } = await startGateway(['--server', uri, '--nfs-port', '0'], { millrace })
  await using _ = child
  /** In MB of events per second. The script must print every event, with `extraBytes` more. */
  const rateOf = (script: string, extraBytes: number): number => {
    const began = performance.now()
    const bytes = Number(execFileSync('sh', ['-c', `{ ${script}; } | wc -c`], { env, encoding: 'utf8' }))
    if (bytes < events * (EVENT_BYTES + extraBytes))
      throw new Error(`Only ${bytes} bytes came from: ${script}`)
    return (events * EVENT_BYTES) / 1000 / (performance.now() - began)
  }
  const catAll = (path: string): string =>
    `for name in $(nfs-ls '${nfsUrl(nfsPort, path)}' | awk '{ print $NF }' | sort); do nfs-cat "${nfsUrl(nfsPort, `${path}/$name`)}"; done`
  const runs = Array.from({ length: TIMES }, () => ({
    read: rateOf(`'${process.execPath}' '${millrace}' read bench/files --raw --server ${uri}`, 1),
    '.events': rateOf(catAll('/bench/files'), HEADER_BYTES),
    '.jsonl': rateOf(catAll('/_jsonl/bench/files'), HEADER_BYTES),
  }))
  const add = results.figuresOf('gateway')
  add(
    'rate of read',
    'MB/s',
    runs.map(({ read }) => read),
  )
  for (const form of ['.events', '.jsonl'] as const) {
    add(
      `rate of nfs-cat of ${form}`,
      'MB/s',
      runs.map((run) => run[form]),
    )
    add(
      `rate of nfs-cat of ${form} to that of read`,
      '',
      runs.map((run) => run[form] / run.read),
    )
  }
}
