/** The part `upgrade-12` of tools.ts: three nodes through `pg_upgrade`, and through the restore of a dump. */
import { deepStrictEqual, doesNotMatch, match } from 'node:assert/strict'
import { connect } from 'millrace'
import { until } from '../../scripts/harness/wait.ts'
import { adviceIn, type Operator, PASSWORD, urlOf } from './operator.ts'
import type { Postgres } from './server.ts'

const ALARM = /acknowledged writes may be lost/

export async function checkUpgrade(cli: Operator, server: Postgres): Promise<void> {
  const storage = ['--cluster', urlOf(server, 'kept')]
  /** Starts a node in each directory, writes a record, and stops the nodes in turn. Resolves with the record's offset. */
  const run = async (directories: string): Promise<number> => {
    await using running = new AsyncDisposableStack()
    const nodes = []
    for (const name of directories) nodes.push(running.use(await cli.startNode(storage, {}, name)))
    const offset = await writeRecord(await nodes[0]!.ready)
    for (const node of nodes) await node.stop()
    return offset
  }
  const offsets = [await run('abc')]
  await server.replace({ upgrades: true })
  offsets.push(await run('abc'))
  deepStrictEqual(offsets, [0, 1])
  doesNotMatch(cli.takeLog(), ALARM)
  console.log('ok   after pg_upgrade, the node that stopped first starts without an alarm or a gap')

  const confirm = ['cluster', 'take-over', '--upgraded', '--yes', ...storage]
  match(await cli.run(confirm, { status: 1 }), /has not been upgraded/)
  await server.replace({ upgrades: true })
  await cli.run(adviceIn(await cli.run(confirm), 'verify'), { env: { PGPASSWORD: PASSWORD } })
  offsets.push(await run('def'))
  await server.run('pg_dumpall', ['-d', server.url, '-f', cli.path('dump.sql')])
  offsets.push(await run('de'))
  deepStrictEqual(offsets, [0, 1, 2, 3])
  doesNotMatch(cli.takeLog(), ALARM)
  console.log('ok   after take-over --upgraded, so do nodes with new directories')

  // The directory `f` is from the stop of the dump, and `d` from the later one.
  for (const [name, isCertain] of [
    ['f', false],
    ['d', true],
  ] as const) {
    await server.replace({ upgrades: false })
    await server.run('psql', [server.url, '-Xqf', cli.path('dump.sql')])
    deepStrictEqual(await run(name), 3 + 2 ** 30)
    match(cli.takeLog(), new RegExp(`"isCertain":${isCertain}`))
  }
  console.log('ok   a dump from an earlier clean stop is a rollback, also for a node from that stop')
}

/** A job's id has the offset that Kafka's clients see. */
async function writeRecord(uri: string): Promise<number> {
  await using store = await connect(uri)
  const stream = store.stream<string>('shop/records', { key: () => '' })
  await stream.create({ partitions: 1 })
  const queue = stream.queue('offsets')
  await queue.create()
  await stream.write('record')
  const stop = new AbortController()
  const ids: string[] = []
  const consuming = queue.consume(({ id }) => void ids.push(id), { signal: stop.signal })
  await until('the job has run', () => ids.length > 0)
  stop.abort()
  await consuming
  return Number(ids[0]!.split(':')[1])
}
