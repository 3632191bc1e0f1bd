import { deepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { deferred } from '../../base/concurrency/deferred.ts'
import { Directory, type ListedName } from './directory.ts'

/** A table whose pages can be delayed. */
function openTable(options: { bytesMax?: number } = {}): {
  directory: Directory
  names: Map<string, readonly string[]>
  gate: { promise: Promise<void> }
  scans: { count: number }
} {
  const names = new Map<string, readonly string[]>()
  const gate = { promise: Promise.resolve() }
  const scans = { count: 0 }
  async function* scan(): AsyncGenerator<ListedName[]> {
    scans.count++
    const found = [...names].map(([name, tags]) => ({ name, tags }))
    for (let at = 0; at < found.length; at += 10) {
      await gate.promise
      yield found.slice(at, at + 10)
    }
  }
  return {
    directory: new Directory({ scan }, { bytesMax: options.bytesMax ?? 10_000_000 }),
    names,
    gate,
    scans,
  }
}

test('directory: names are sorted by code units, and cached after the first page', async () => {
  const { directory, names, scans } = openTable()
  for (const name of ['b', 'a', 'B', '_x', 'a-', '0']) names.set(name, [])
  deepStrictEqual(await directory.page('t', { after: '' }), ['0', 'B', '_x', 'a', 'a-', 'b'])
  deepStrictEqual(await directory.page('t', { after: 'a' }), ['a-', 'b'])
  deepStrictEqual(await directory.page('t', { after: 'a0' }), ['b'])
  deepStrictEqual(await directory.page('t', { after: 'b' }), [])
  strictEqual(scans.count, 1)
})

test('directory: writes that happen while the table is read are part of the listing', async () => {
  const { directory, names, gate } = openTable()
  names.set('stays', []).set('goes', []).set('changes', ['old'])
  const hold = deferred<void>()
  gate.promise = hold.promise
  const page = directory.page('t', { after: '' })
  const tagged = directory.page('t', { after: '', tag: 'new' })
  directory.update('t', 'goes', undefined)
  directory.update('t', 'comes', [])
  directory.update('t', 'changes', ['new'])
  hold.resolve()
  deepStrictEqual(await page, ['changes', 'comes', 'stays'])
  deepStrictEqual(await tagged, ['changes'])
})

test('directory: after a write whose outcome is unknown the table is read again', async () => {
  const { directory, names, scans } = openTable()
  names.set('a', [])
  await directory.page('t', { after: '' })
  names.set('b', [])
  directory.forget('t')
  deepStrictEqual(await directory.page('t', { after: '' }), ['a', 'b'])
  strictEqual(scans.count, 2)
})

test('directory: a table with too many names for the cache is listed with the same pages', async () => {
  const all = Array.from({ length: 5500 }, (_, i) => `n${(i * 7919) % 5500}`)
  const small = openTable({ bytesMax: 20_000 })
  const large = openTable()
  for (const name of all) {
    small.names.set(name, name.endsWith('7') ? ['seven'] : [])
    large.names.set(name, name.endsWith('7') ? ['seven'] : [])
  }
  for (const tag of [undefined, 'seven'])
    for (let after = ''; ; ) {
      const page = await small.directory.page('t', { after, tag })
      deepStrictEqual(page, await large.directory.page('t', { after, tag }))
      const last = page.at(-1)
      if (last === undefined) break
      after = last
    }
  strictEqual(large.scans.count, 1)
})

test('directory: the cache drops the names of the least recently listed table', async () => {
  const { directory, names, scans } = openTable({ bytesMax: 3000 })
  for (let i = 0; i < 4; i++) names.set(`n${i}`, [])
  for (const table of ['a', 'b', 'c', 'c', 'b', 'a']) await directory.page(table, { after: '' })
  strictEqual(scans.count, 4)
})

test('directory: after a read that failed, the next listing reads the table again', async () => {
  let attempts = 0
  async function* scan(): AsyncGenerator<ListedName[]> {
    yield [{ name: 'a', tags: [] }]
    if (++attempts === 1) throw new Error('no answer')
  }
  const directory = new Directory({ scan }, { bytesMax: 3000 })
  await rejects(directory.page('t', { after: '' }), /no answer/)
  deepStrictEqual(await directory.page('t', { after: '' }), ['a'])
})

test('directory: tags count towards the size of the cache, also those of a later write', async () => {
  const { directory, names, scans } = openTable({ bytesMax: 20_000 })
  await directory.page('t', { after: '' })
  names.set('a', Array<string>(128).fill('t'.repeat(256)))
  directory.update('t', 'a', names.get('a'))
  for (const count of [3, 4]) {
    deepStrictEqual(await directory.page('t', { after: '' }), ['a'])
    strictEqual(scans.count, count)
  }
})
