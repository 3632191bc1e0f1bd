/**
 * `node interop/kubernetes/run.ts [--keep] [PATTERN...]`: installs deploy/chart on a real Kubernetes, which runs in namespaces of
 * its own and changes no setting of the machine. Needs root on Linux, apt-get, micromamba, a JDK and Maven.
 *
 * - `PATTERN`: runs only the cases of cases.ts whose names contain it.
 * - `--keep`: keeps the logs of Kubernetes and the lists of events.
 */
import { parseArgs } from 'node:util'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { needJava } from '../java.ts'
import { needMinio, type S3Server, startMinio } from '../object-stores/servers.ts'
import { withDirectory } from '../server.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import { CASES, type Play } from './cases.ts'
import { buildImages } from './image.ts'
import { kubectl, startKubernetes } from './kubernetes.ts'
import { startMetrics } from './metrics.ts'
import { directoryInside, isolate, NODE_HOST, runInNamespaces } from './namespaces.ts'
import { needKubernetes } from './programs.ts'
import { showPods, uninstall } from './release.ts'

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { keep: { type: 'boolean', default: false } },
})
const cases = choose(casesOf(CASES, play), positionals)
if (process.getuid?.() !== 0) {
  console.error('The kubelet needs root. Run this test with sudo, or in a virtual machine.')
  process.exit(2)
}

endOnSignals()
let minio: S3Server
const { debian, env } = await needKubernetes()
if (directoryInside === undefined) {
  await needJava()
  await needMinio()
  process.exitCode = await withDirectory(async (directory) => {
    console.log('...  building the image')
    await buildImages(directory, debian)
    return runInNamespaces(directory, env)
  }, values)
} else {
  console.log('...  starting Kubernetes')
  isolate(directoryInside)
  await startKubernetes(directoryInside, debian)
  await startMetrics()
  minio = await startMinio({ host: NODE_HOST })
  const restricted = ['enforce', 'warn'].map((mode) => `pod-security.kubernetes.io/${mode}=restricted`)
  await kubectl('label', 'namespace/default', ...restricted)
  await runSuite(cases)
}
process.exit()

async function play(action: Play): Promise<void> {
  try {
    await action({ directory: directoryInside!, minio })
  } catch (error) {
    await showPods()
    throw error
  } finally {
    await uninstall()
  }
}
