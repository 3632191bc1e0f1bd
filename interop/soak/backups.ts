/** The backups of the soak, and the checks of its storage. */
import assert from 'node:assert/strict'
import { connect } from 'millrace'
import { Cluster } from '../cluster/nodes.ts'
import { startMillrace } from '../server.ts'
import { checkScan, type Mark } from './history.ts'
import { STREAMS } from './plan.ts'
import type { Recorder } from './recorder.ts'
import { APPLICATION, type Sites } from './sites.ts'
import { bill, eventsIn } from './workloads.ts'

export async function backUp({ minio, storageOf }: Sites, recorder: Recorder): Promise<void> {
  const began = recorder.minute
  const command = startMillrace(['backup', `${minio.url}/backups`, ...storageOf('live').args, '--keep', '2'])
  const { number } = await command.result<{ number: number }>()
  recorder.say(`backup ${number} took ${((recorder.minute - began) * 60).toFixed(0)} s`)
}

export async function verify({ minio, storageOf }: Sites, recorder: Recorder): Promise<void> {
  for (const target of [storageOf('live').args, [`${minio.url}/backups`]])
    await startMillrace(['verify', ...target]).result()
  recorder.say('the cluster and its backups are intact')
}

/** Restores the last backup to three new nodes. They must have the users, and the events between the marks. */
export async function checkRestore(
  { minio, scratch, storageOf }: Sites,
  recorder: Recorder,
  marks: { from: Mark; to: Mark },
): Promise<void> {
  const target = storageOf('restored').args
  await startMillrace(['restore', `${minio.url}/backups`, ...target]).result()
  await using cluster = await Cluster.start({
    directory: scratch,
    // Otherwise retention would delete the events during the check.
    args: [...target, '--rescue'],
    onLog: (line) => recorder.take('restored', line),
  })
  await using store = await connect(cluster.uri, { credentials: APPLICATION })
  // The bills are right only if the backup has the group, the table and the output of one instant.
  await bill(store, () => undefined, { until: 'tail' })
  // An event of the totals lists many numbers, so a scan cannot judge it.
  const scanned = Object.entries(STREAMS).filter(([name]) => name !== 'totals')
  for (const [name, { compact = false }] of scanned)
    await recorder.attempt(`restored ${name}`, async () => {
      const stream = name === 'bills' ? 'orders' : name
      const count = await checkScan(eventsIn(store, name), { stream, ...marks, isCompacted: compact })
      assert.ok(count > 0, `The restored ${name} are empty`)
      recorder.say(`the restored ${name} are complete: ${count} events`)
    })
}
