import { deepStrictEqual, notStrictEqual, strictEqual } from 'node:assert/strict'
import { cp, rename, writeFile } from 'node:fs/promises'
import { test } from 'node:test'
import { toArray } from '../base/concurrency/queues.ts'
import { nodeHost } from '../base/node/host.ts'
import { open } from '../index.ts'
import { directoryFor } from '../test-support/harness/directories.ts'
import { openSegmentStore } from './open-store.ts'

const HOST = nodeHost()

const copy = (from: string, to: string): Promise<void> =>
  cp(from, to, { recursive: true, filter: (path) => !path.endsWith('.socket') })

test('live copy: new events do not get the pointers of those that the copy lacks', async (t) => {
  const root = directoryFor(t)
  const write = async (store: Awaited<ReturnType<typeof open>>, value: string): Promise<string[]> => {
    const stream = store.stream<string>('orders', { key: null })
    await stream.write(value)
    return (await toArray(stream.read({ until: 'tail' }))).map(({ pointer }) => pointer)
  }
  await using live = await open(`${root}/live`)
  await write(live, 'a')
  await copy(`${root}/live`, `${root}/copy`)
  const [kept, lost] = await write(live, 'b')
  await using copied = await open(`${root}/copy`)
  const [first, second] = await write(copied, 'c')
  strictEqual(first, kept)
  notStrictEqual(second, lost)
})

test('live copy: a crash, a move and a copy of a stopped store keep the era', async (t) => {
  const root = directoryFor(t)
  /** Removes no file, like a process that is killed. */
  const dying = { ...HOST, disk: { ...HOST.disk, remove: async () => undefined } }
  const eraOf = async (name: string, host = HOST): Promise<number> => {
    const store = await openSegmentStore({ host, directory: `${root}/${name}`, containers: 1 })
    await store.close()
    return store.era
  }
  const era = await eraOf('first')
  const eras = [await eraOf('first', dying), await eraOf('first'), await eraOf('first', dying)]
  await rename(`${root}/first`, `${root}/moved`)
  eras.push(await eraOf('moved'))
  await copy(`${root}/moved`, `${root}/copy`)
  eras.push(await eraOf('copy'))
  // A power cut can leave the file without its content.
  for (const content of ['', '\0\0\0\0']) {
    await writeFile(`${root}/copy/running`, content)
    eras.push(await eraOf('copy'))
  }
  deepStrictEqual(new Set(eras), new Set([era]))
})
