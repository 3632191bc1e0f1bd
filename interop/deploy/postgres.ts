/** `node interop/deploy/postgres.ts [PATTERN...]`: the longer checks of the ways to start a cluster on a real PostgreSQL. */
import { match, ok, strictEqual } from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { millrace } from '../../packages/millrace/src/test-support/harness/command-line.ts'
import { Child, endOnSignals } from '../child.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import { PASSWORD, startDatabase } from './database.ts'

const CLUSTER = join(import.meta.dirname, '../../scripts/cluster.ts')

function startCluster(...args: string[]): Child & { readonly output: () => string } {
  const lines: string[] = []
  const onLine = (line: string): void => void lines.push(line)
  const options = { name: 'npm run cluster', command: process.execPath, onLine, onErrorLine: onLine }
  return Object.assign(new Child({ ...options, args: [CLUSTER, '--any-ports', ...args] }), {
    output: () => lines.join('\n'),
  })
}

function withPassword(url: string, password = PASSWORD): string {
  return url.replace('@', `:${password}@`)
}

const CASES: Readonly<Record<string, () => Promise<void>>> = {
  async 'npm run cluster: events survive a killed node and a second run, and no node shows the password'() {
    await using database = await startDatabase()
    for (const runs of [1, 2]) {
      await using cluster = startCluster('--postgres', withPassword(database.url))
      await cluster.untilReady(async () => cluster.output().includes('Ctrl-C'), 120_000)
      const server = ['--server', /MILLRACE_SERVER=(\S+)/.exec(cluster.output())![1]!]
      const pids = cluster.output().match(/(?<=pid )\d+/g)!
      for (const pid of pids) ok(!readFileSync(`/proc/${pid}/cmdline`, 'utf8').includes(PASSWORD))
      await millrace(['write', 'demo/orders', ...server], { input: 'tea\n' })
      process.kill(Number(pids[0]), 'SIGKILL')
      strictEqual((await millrace(['read', 'demo/orders', ...server])).stdout, 'tea\n'.repeat(runs))
      strictEqual(await cluster.stop(), 0)
      ok(!cluster.output().includes(PASSWORD), cluster.output())
    }
  },

  async 'npm run cluster: a wrong password or argument ends it with the remedy'() {
    await using database = await startDatabase()
    const url = withPassword(database.url, 'hunter2')
    for (const [args, status, remedy] of [
      [['--postgres', url], 1, /Put the current password/],
      [[url], 2, /^Usage/],
      [['--postgres', url.replace('postgres', 'mysql')], 2, /^Usage/],
    ] as const) {
      await using cluster = startCluster(...args)
      strictEqual(await cluster.ended, status)
      match(cluster.output(), remedy)
      ok(!cluster.output().includes('hunter2'), cluster.output())
    }
  },
}

endOnSignals()
await runSuite(choose(casesOf(CASES, (run) => run())))
