/** `npm run fixture -- NAME`: writes a store and a deployment in the current formats to test-support/fixtures/NAME. Later versions must be able to open them. */
import { deepStrictEqual } from 'node:assert/strict'
import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { nodeHost } from '../packages/millrace/src/base/node/host.ts'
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

const name = process.argv[2]
const directory = join(import.meta.dirname, '../packages/millrace/src/test-support/fixtures', name ?? '')
if (name === undefined || existsSync(directory)) {
  console.error(
    name === undefined
      ? 'Usage: npm run fixture -- NAME'
      : `${directory} exists; fixtures are never replaced`,
  )
  process.exitCode = 2
} else {
  const store = join(directory, 'store')
  mkdirSync(store, { recursive: true })
  await writeFixture(nodeHost(), store)
  const opened = await openFixture(nodeHost(), store)
  writeFileSync(
    join(directory, 'expected.json'),
    `${JSON.stringify(await describeStore(opened), undefined, 1)}\n`,
  )
  await opened.close()
  rmSync(join(store, 'lock'))
  await saveDeployment()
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
    deepStrictEqual(seen, (expected ??= seen))
    const { value: written } = await simulate(seed, writeDeployment)
    fields = fields.filter((field) => written.includes(field))
  }
  writeFileSync(join(directory, 'deployment.json.br'), snapshot)
  writeFileSync(join(directory, 'deployment-expected.json'), `${JSON.stringify(expected, undefined, 1)}\n`)
  writeFileSync(join(directory, 'fields.txt'), `${fields.join('\n')}\n`)
}
