import { deepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { failsWith } from '../harness/client.ts'
import { collect } from '../harness/values.ts'
import { simulate } from '../sim/simulate.ts'
import { sized, slowTest } from '../size.ts'
import { mirrors } from './mirrors.ts'
import { type SimSite, SimSites } from './sim-sites.ts'

const NAME = 'shop/orders'

test('failover: a planned promotion loses nothing, a forced one fences the old source, and rejoin saves the rest', async () => {
  await simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu', 'us'])
    const [eu, us] = [sites.at('eu'), sites.at('us')]
    const write = (site: typeof eu, value: number) =>
      site.store.stream<number>(NAME, { key: String }).write(value)
    const read = async (site: typeof eu, name = NAME): Promise<string> => {
      const events = await collect(
        site.store.stream<number>(name, { key: String }).read({ from: 'head', until: 'tail' }),
      )
      return events
        .map(({ value }) => value)
        .toSorted((one, other) => one - other)
        .join()
    }
    await eu.store.site('us').add({ uri: us.uri })
    await us.store.site('eu').add({ uri: eu.uri })
    await write(eu, 1)
    await us.store.mirror(NAME).create({ from: 'eu' })
    await sites.until(async () => (await us.store.mirrors())[0]?.state === 'following')
    await write(eu, 2)
    await us.store.mirror(NAME).promote()
    await rejects(write(eu, 0), failsWith('read-only'))
    await write(us, 3)
    await sites.until(async () => (await read(eu)) === '1,2,3')

    sites.cut('eu', 'us')
    await write(us, 4)
    await eu.store.mirror(NAME).promote({ force: true })
    await write(eu, 5)
    await eu.crash()
    sites.heal()
    await sites.until(async () => (await us.store.mirrors())[0]?.state === 'stopped')
    await rejects(write(us, 0), failsWith('read-only'))
    await us.crash()
    await us.store.mirror(NAME).rejoin()
    await us.store.mirror(NAME).rejoin()
    strictEqual(await read(us, `${NAME}.unreplicated`), '4')
    await sites.until(async () => (await us.store.mirrors())[0]?.state === 'following')
    await us.store.mirror(NAME).promote()
    await write(us, 6)
    deepStrictEqual(await read(us), '1,2,3,5,6')
    await sites.close()
  })
})

test('simulation: through promotions and crashes, each event is in the stream or is rescued, once', async () => {
  for (let seed = 3; seed < sized(4, 20); seed++)
    await simulate(seed, mirrors, { command: 'npm run sim -- mirrors' })
})

slowTest('simulation: detects a rejoin that drops the rescued events', async () => {
  const afterRejoin = (site: SimSite): Promise<void> =>
    site.store
      .stream(`${NAME}.unreplicated`, { key: null })
      .delete()
      .catch(() => undefined)
  await rejects(async () => {
    for (let seed = 2; seed < 10; seed++) await simulate(seed, (world) => mirrors(world, { afterRejoin }))
  }, /is lost/)
})

slowTest('simulation: a cluster is a site through promotions', async () => {
  await simulate(2, (world) => mirrors(world, { cluster: 'us' }))
})
