/** `npm run fixture`: writes a store and a deployment in the newest format to test-support/fixtures/vN. See "Change a stored format" in CONTRIBUTING.md. */
import { deepStrictEqual } from 'node:assert/strict'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { nodeHost } from '../packages/millrace/src/base/node/host.ts'
import { IDENTITY_NAME, readIdentity, VERSION } from '../packages/millrace/src/segment-store/identity.ts'
import {
  PLACES,
  useDeployment,
  writeDeployment,
} from '../packages/millrace/src/test-support/formats/deployment.ts'
import { loadSnapshot, takeSnapshot } from '../packages/millrace/src/test-support/formats/snapshot.ts'
import { simulate } from '../packages/millrace/src/testing/sim/simulate.ts'
import {
  describeStore,
  openFixture,
  writeFixture,
} from '../packages/millrace/src/test-support/stores/fixture-store.ts'

/** Only what all these seeds agree on is frozen, so that a change of timing fails no test. */
const SEEDS = 3

const directory = join(import.meta.dirname, `../packages/millrace/src/test-support/fixtures/v${VERSION}`)
const store = join(directory, 'store')
// The fixture's store has the revision that wrote it, so its identity is readable only until that is raised.
const isCurrent = await readIdentity({ disk: nodeHost().disk, directory: store }, IDENTITY_NAME).then(
  () => true,
  () => false,
)
if (isCurrent) {
  console.error(
    `The fixture already has this revision of format ${VERSION}. Raise it in REVISIONS of segment-store/identity.ts first`,
  )
  process.exitCode = 2
} else {
  rmSync(directory, { recursive: true, force: true })
  mkdirSync(store, { recursive: true })
  // The store comes last, so that a failed run can be repeated.
  await saveDeployment()
  await writeFixture(nodeHost(), store)
  const opened = await openFixture(nodeHost(), store)
  writeFileSync(
    join(directory, 'expected.json'),
    `${JSON.stringify(await describeStore(opened), undefined, 1)}\n`,
  )
  await opened.close()
  rmSync(join(store, 'lock'))
}

async function saveDeployment(): Promise<void> {
  let fields: readonly string[] = []
  const { value: snapshot } = await simulate(0, async (world) => {
    fields = await writeDeployment(world)
    return takeSnapshot(world, PLACES)
  })
  let expected: unknown
  for (let seed = 1; seed <= SEEDS; seed++) {
    const { value: seen } = await simulate(seed, async (world) => {
      await loadSnapshot(world, snapshot)
      return useDeployment(world)
    })
    expected ??= seen
    deepStrictEqual(seen, expected)
    const { value: written } = await simulate(seed, writeDeployment)
    fields = fields.filter((field) => written.includes(field))
  }
  writeFileSync(join(directory, 'deployment.json.br'), snapshot)
  writeFileSync(join(directory, 'deployment-expected.json'), `${JSON.stringify(expected, undefined, 1)}\n`)
  writeFileSync(join(directory, 'fields.txt'), `${fields.join('\n')}\n`)
}
