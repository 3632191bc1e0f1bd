import { deepStrictEqual, match, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { problemOfMirror } from '../server/activity/problems.ts'
import { failsWith } from '../test-support/harness/client.ts'
import { readAll } from '../test-support/harness/values.ts'
import { type SimSite, SimSites } from '../test-support/mirrors/sim-sites.ts'
import { simulate } from '../testing/sim/simulate.ts'

const NAME = 'shop/orders'

const valuesAt = (site: SimSite, name = NAME): Promise<number[]> => readAll(site.store.stream<number>(name))

/** `us` has copied the event 1 from `eu`. */
async function withMirror(play: (sites: SimSites, eu: SimSite, us: SimSite) => Promise<void>): Promise<void> {
  await simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu', 'us'])
    const [eu, us] = [sites.at('eu'), sites.at('us')]
    await eu.store.stream(NAME).write(1)
    await us.store.site('eu').add({ uri: eu.uri })
    await us.store.mirror(NAME).create({ from: 'eu' })
    await untilState(sites, us, 'following')
    await play(sites, eu, us)
    await sites.close()
  })
}

function untilState(sites: SimSites, site: SimSite, state: string): Promise<void> {
  return sites.until(async () => (await site.store.mirrors())[0]?.state === state)
}

async function remedyAt(sites: SimSites, site: SimSite): Promise<string> {
  await untilState(sites, site, 'stopped')
  return problemOfMirror((await site.store.mirrors())[0]!)!.remedy
}

const refusesDeletion = (site: SimSite, name = NAME): Promise<void> =>
  rejects(site.store.mirror(name).delete(), failsWith('conflict', /only copy/))

for (const force of [true, false])
  test(`remedies: after a ${force ? 'forced' : 'planned'} promotion, the old source rejoins, and keeps its events`, () =>
    withMirror(async (sites, eu, us) => {
      if (force) sites.cut('eu', 'us')
      await eu.store.stream(NAME).write(2)
      await us.store.mirror(NAME).promote({ force })
      sites.heal()
      match(await remedyAt(sites, eu), /^Rejoin it .* added that site/)
      if (force) for (const name of [NAME, 'shop/*']) await refusesDeletion(eu, name)
      await eu.store.site('us').add({ uri: us.uri })
      await eu.store.mirror(NAME).rejoin()
      await untilState(sites, eu, 'following')
      deepStrictEqual(await valuesAt(eu, force ? `${NAME}.unreplicated` : NAME), force ? [2] : [1, 2])
      await rejects(eu.store.stream(NAME).write(3), failsWith('read-only'))
    }))

test('remedies: the mirror of a deleted stream is promoted by force', () =>
  withMirror(async (sites, eu, us) => {
    await eu.store.stream(NAME).delete()
    match(await remedyAt(sites, us), /^Promote it by force/)
    await refusesDeletion(us)
    await us.store.mirror(NAME).promote({ force: true })
    deepStrictEqual([await us.store.mirrors(), await valuesAt(us)], [[], [1]])
  }))

test('remedies: a mirror whose source goes on without its events is copied, and replaced', () =>
  withMirror(async (sites, eu, us) => {
    sites.cut('eu', 'us')
    await sites.world.sleep(20_000)
    await eu.store.stream(NAME).delete()
    await eu.store.stream(NAME).write(2)
    await us.crash()
    sites.heal()
    match(await remedyAt(sites, us), /^Copy the events .* delete the mirror by force, and create it again/)
    await refusesDeletion(us)
    await us.store.stream('shop/saved').writeAll(await valuesAt(us))
    await us.store.mirror(NAME).delete({ force: true })
    await us.store.mirror(NAME).create({ from: 'eu' })
    await untilState(sites, us, 'following')
    deepStrictEqual([await valuesAt(us, 'shop/saved'), await valuesAt(us)], [[1], [2]])
  }))

test('remedies: removing a lost site lets retention go on, also in new streams of a mirrored scope', () =>
  withMirror(async (sites, eu, us) => {
    await eu.store.site('us').add({ uri: us.uri })
    await us.store.mirror('shop/*').create({ from: 'eu' })
    await sites.world.sleep(10_000)
    sites.cut('eu', 'us')
    const streams = [eu.store.stream(NAME), eu.store.stream('shop/new')]
    for (const stream of streams) {
      await stream.write(2)
      await stream.update({ retention: { ageMs: 2000 } })
    }
    const left = async (): Promise<number> =>
      (await Promise.all(streams.map((stream) => stream.info()))).filter(({ events }) => events > 0).length
    await sites.world.sleep(60_000)
    strictEqual(await left(), 2)
    await eu.store.site('us').remove()
    await sites.until(async () => (await left()) === 0)
    sites.heal()
  }))
