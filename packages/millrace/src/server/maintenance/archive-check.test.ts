import { deepStrictEqual, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import type { ObjectStore } from '../../base/object-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { checkArchive } from './archive-check.ts'

const URL = 's3://a'

const FAULTS: Readonly<Record<string, (store: ObjectStore, stop: AbortController) => Partial<ObjectStore>>> =
  {
    'wrong bytes for a range': (store) => ({ read: (name) => store.read(name) }),
    'does not list new objects': (store) => ({ list: (prefix) => store.list(prefix) }),
    'ignores conditional writes': (store) => ({
      create: (name, pieces) => store.create(name, pieces).then(() => 'created'),
    }),
    interrupted: (store, stop) => ({
      create(name, pieces) {
        if (name.endsWith('source')) stop.abort(new Error('interrupted'))
        return store.create(name, pieces)
      },
    }),
  }

for (const [fault, overridesOf] of Object.entries(FAULTS))
  test(`archive check: fails with '${fault}', and leaves nothing behind`, async () => {
    await simulate(1, async (world) => {
      const { host: plain } = world.node('a')
      const stop = new AbortController()
      const store = await plain.objectStores.open(URL)
      const host = {
        ...plain,
        objectStores: { open: async () => ({ ...store, ...overridesOf(store, stop) }) },
      }
      const checked = checkArchive({
        host,
        url: URL,
        samples: 1,
        stop: stop.signal,
        onPassed: async () => undefined,
      })
      await rejects(checked, new RegExp(fault))
      deepStrictEqual([...world.bucket(URL).objects.keys()], [])
    })
  })
