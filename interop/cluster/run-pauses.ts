/**
 * `node interop/cluster/run-pauses.ts minio|bookkeeper [PATTERN]`: runs the cases of pauses.ts whose names match, and prints a line of
 * JSON with the times of each. Needs Linux with unprivileged user namespaces.
 */
import { endOnSignals } from '../../scripts/harness/child.ts'
import { needMinio } from '../object-stores/servers.ts'
import { withDirectory } from '../server.ts'
import { fetchPravega } from '../servers/pravega.ts'
import { enterNamespace, needNetworkTools, STORAGE_HOST, startNetwork } from './network.ts'
import { startStorage } from './nodes.ts'
import { measureIsolation, measureUnansweredUpload } from './pauses.ts'

const [kind, pattern = ''] = process.argv.slice(2)
if (kind !== 'minio' && kind !== 'bookkeeper') {
  console.error('Name minio or bookkeeper, and then optionally a pattern such as upload or drops')
  process.exit(2)
}

endOnSignals()
await Promise.all([needNetworkTools(), kind === 'minio' ? needMinio() : fetchPravega()])
await enterNamespace()
{
  await using network = await startNetwork(3)
  await using storage = await startStorage(kind, STORAGE_HOST)
  const cases = new Map<string, (directory: string) => Promise<object>>()
  if (kind === 'minio')
    for (const loses of ['request', 'answer'] as const)
      cases.set(`upload-${loses}`, (directory) => measureUnansweredUpload(directory, { storage, loses }))
  for (const how of ['drops', 'resets'] as const)
    for (const hitsController of [true, false])
      cases.set(`isolation-${how}-${hitsController ? 'controller' : 'other'}`, (directory) =>
        measureIsolation(directory, { network, storage, how, hitsController }),
      )
  const chosen = [...cases].filter(([name]) => new RegExp(pattern).test(name))
  if (chosen.length === 0) throw new Error(`${pattern} matches none of ${[...cases.keys()].join(', ')}`)
  for (const [name, measure] of chosen)
    console.log(JSON.stringify({ name, ...(await withDirectory(measure)) }))
}
process.exit(0)
