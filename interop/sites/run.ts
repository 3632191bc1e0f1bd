/**
 * `node interop/sites/run.ts [NAME...]`: mirrors between real servers, with Java clients. It runs the cases whose
 * names contain one of the arguments, or all. Needs `npm run peers -- pravega-java pravega-server kafka-java kcat`.
 */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'millrace'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { until } from '../../scripts/harness/wait.ts'
import { needJava } from '../java.ts'
import { assertInOrder, namesOf, sizedStream } from '../numbered.ts'
import { startStandalone } from '../rest/standalone.ts'
import { usePlainStreams, withDirectory } from '../server.ts'
import { casesOf, choose, runSuite } from '../suite.ts'
import { retentionAtTwoSites } from './retention.ts'
import { groupsOf, readAll, Scene, STREAM, untilFollowing } from './scene.ts'

const CASES: Readonly<Record<string, (scene: Scene) => Promise<void>>> = {
  'fail-back: a Java group continues at each site after a planned promotion': failBack,
  'migration: a stream under load and its Java group move from Pravega, with passwords': migration,
  'watermarks: Java keeps them from Pravega through a migration, a forced promotion and a fail-back':
    watermarks,
  'faults: cut links, kills, a planned and a forced promotion lose no acknowledged event': faults,
  'active-active: three sites write through cut links, and each reads every event once': activeActive,
  "retention: two active sites with Kafka's producers keep exactly what it allows, through kills and a wrong clock":
    retentionAtTwoSites,
}

async function failBack(scene: Scene): Promise<void> {
  const [eu, us] = await Promise.all([scene.site('eu'), scene.site('us')])
  const [atEu, atUs] = [scene.java(eu.uri), scene.java(us.uri)]
  await scene.link(eu, us)
  await sizedStream(eu.store, STREAM).create()
  await us.store.mirror(STREAM).create({ from: 'eu', groups: true })
  await atEu.command('group', 'shop', 'team', 'orders')
  await scene.write(atEu, 500)
  await scene.commit(atEu, () => sizedStream(eu.store, STREAM).scale(3))
  const read = await atEu.events('read', 'shop', 'team', 'first', 300)
  await untilFollowing(us)
  await us.store.mirror(STREAM).promote()
  await scene.write(atUs, 400)
  read.push(...(await atUs.events('read', 'shop', 'team', 'second', 500)))
  await untilFollowing(eu)
  await eu.store.mirror(STREAM).promote()
  await scene.write(atEu, 100)
  read.push(...(await atEu.events('read', 'shop', 'team', 'third', 300)))
  scene.assertOnce(read)
  assertInOrder(read)
}

async function migration(scene: Scene): Promise<void> {
  const credentials = { user: 'mover', password: 'secret' }
  const [pravega, millrace] = await Promise.all([
    startStandalone(scene.directory, credentials),
    scene.site('new'),
  ])
  await using _ = { [Symbol.asyncDispose]: () => pravega.child.kill() }
  await using old = await connect(pravega.controller, { credentials })
  const start = () => scene.java(pravega.controller, 'mover:secret')
  const [writer, other, moved] = [start(), start(), scene.java(millrace.uri)]
  const orders = sizedStream(old, STREAM)
  await orders.create({ scaling: { segments: 2 }, retention: { bytes: 1e9 } })

  // Truncation deletes the first epoch, and the start of the second.
  await scene.write(writer, 200)
  await orders.scale(4)
  await scene.write(writer, 200)
  await other.command('truncate', 'shop', 'orders')
  scene.acked.clear()
  await other.command('group', 'shop', 'team', 'orders')
  await other.command('group', 'shop', 'idle', 'orders')
  await scene.write(writer, 1000)
  await scene.commit(other, () => orders.scale(2))

  const writing = scene.write(writer, 120_000, 240_000)
  writing.catch(() => undefined)
  await millrace.store.site('old').add({ uri: pravega.controller, credentials })
  await millrace.store.mirror(STREAM).create({ from: 'old', groups: true })
  await untilFollowing(millrace)
  await scene.commit(other, () => orders.scale(4))
  const read = await other.events('read', 'shop', 'team', 'before', 1500)
  const copy = sizedStream(millrace.store, STREAM)
  await until('the groups are copied', async () => (await groupsOf(millrace.store)).length === 2)
  const holds = async (): Promise<number> =>
    (await groupsOf(old)).filter((name) => name.startsWith('mirror-')).length
  await until("the mirror holds Pravega's retention back", async () => (await holds()) === 1)
  await millrace.kill()
  await millrace.start()
  await scene.untilAcked(500)

  const began = performance.now()
  const [promotion] = await millrace.store.mirror(STREAM).promote()
  console.log(`     the promotion took ${Math.round(performance.now() - began)} ms`)
  assert.equal(promotion?.source, 'sealed')
  await assert.rejects(writing, /sealed/i)
  await until('the hold has ended', async () => (await holds()) === 0)
  const pointers = async (stream: typeof orders): Promise<string[]> => {
    const all: string[] = []
    for await (const { pointer } of stream.read({ until: 'tail' })) all.push(String(pointer))
    return all.toSorted()
  }
  assert.deepEqual(await pointers(copy), await pointers(orders))

  await scene.write(moved, 500)
  await scene.commit(moved, () => copy.scale(3))
  const all = await readAll(millrace.store)
  read.push(...(await moved.events('read', 'shop', 'team', 'after', all.length - read.length)))
  for (const events of [all, read, await moved.events('read', 'shop', 'idle', 'first', all.length)]) {
    scene.assertOnce(events)
    assertInOrder(events)
  }
  console.log(`     ${all.length} events`)
}

async function watermarks(scene: Scene): Promise<void> {
  const [name, credentials] = ['shop/times', { user: 'mover', password: 'secret' }]
  const [pravega, eu, us] = await Promise.all([
    startStandalone(scene.directory, credentials),
    scene.site('eu'),
    scene.site('us'),
  ])
  await using _ = { [Symbol.asyncDispose]: () => pravega.child.kill() }
  await using old = await connect(pravega.controller, { credentials })
  await sizedStream(old, name).create({ scaling: { segments: 2 } })
  await scene.timed(pravega.controller, 'mover:secret').command('note', 1000)
  await scene.link(eu, us)
  await eu.store.site('old').add({ uri: pravega.controller, credentials })
  await eu.store.mirror(name).create({ from: 'old', groups: false })
  await us.store.mirror(name).create({ from: 'eu', groups: false })
  const [atEu, atUs] = [scene.timed(eu.uri), scene.timed(us.uri)]
  // Each reader fails if it gets an event that its watermark has passed.
  const everywhere = (time: number): Promise<unknown> =>
    Promise.all([atEu, atUs].map((java) => java.command('until', time)))

  await everywhere(1000)
  await eu.store.mirror(name).promote()
  await pravega.child.kill()
  await sizedStream(eu.store, name).scale(3)
  await atEu.command('commit', 2000)
  await everywhere(2000)

  const heal = scene.cut(eu, us, 'reset')
  await us.store.mirror(name).promote({ force: true })
  await everywhere(2000)
  await atUs.command('note', 3000)
  heal()
  await eu.store.mirror(name).rejoin({ from: 'us' })
  await everywhere(3000)
  await eu.store.mirror(name).promote()
  await atEu.command('commit', 4000)
  await everywhere(4000)
}

async function faults(scene: Scene): Promise<void> {
  const [eu, us] = await Promise.all([scene.site('eu'), scene.site('us')])
  const [writer, committer, atUs] = [scene.java(eu.uri), scene.java(eu.uri), scene.java(us.uri)]
  await scene.link(eu, us)
  const [atSource, atMirror] = [sizedStream(eu.store, STREAM), sizedStream(us.store, STREAM)]
  await atSource.create()
  await us.store.mirror(STREAM).create({ from: 'eu' })
  // This writer is still running at the planned promotion.
  scene.write(writer, 150_000, 300_000).catch(() => undefined)
  await scene.untilAcked(500)
  let segments = 2
  for (const fault of ['reset', 'silent', us, eu] as const) {
    const heal = typeof fault === 'string' ? scene.cut(eu, us, fault) : () => fault.start()
    if (typeof fault !== 'string') await fault.kill()
    if (fault !== eu)
      await scene.commit(committer, () => {
        segments = 6 - segments
        return atSource.scale(segments)
      })
    await sleep(1000)
    await Promise.resolve(heal())
    await scene.commit(committer)
    await scene.untilAcked(500)
  }
  await untilFollowing(us)
  const began = performance.now()
  const [planned] = await us.store.mirror(STREAM).promote()
  console.log(`     the planned promotion took ${Math.round(performance.now() - began)} ms`)
  assert.equal(planned?.source, 'mirror')
  await sleep(1000)
  await writer.kill()
  scene.assertOnce(await readAll(us.store))

  // The old source is the mirror now. It is promoted by force while the other site goes on writing.
  const writing = scene.write(atUs, 3000, 6000)
  await scene.untilAcked(1000)
  await untilFollowing(eu)
  const heal = scene.cut(eu, us, 'reset')
  await writing
  await scene.commit(atUs, () => atMirror.scale(4))
  await eu.store.mirror(STREAM).promote({ force: true })
  await scene.write(committer, 500)
  await scene.commit(committer)
  heal()
  const [rejoined] = await us.store.mirror(STREAM).rejoin({ from: 'eu' })
  const kept = await readAll(eu.store)
  const rescued = await readAll(us.store, `${STREAM}.unreplicated`)
  assert.equal(rejoined?.unreplicated?.events, rescued.length)
  assert.ok(rescued.length >= 100, 'the last transaction was not copied')
  scene.assertOnce([...kept, ...rescued])
  assertInOrder([...kept, ...rescued])
  await untilFollowing(us)
  const copied = await atUs.events('batch', 'shop', 'orders')
  assert.deepEqual(namesOf(copied), namesOf(kept))
  console.log(`     ${kept.length} events in the stream, ${rescued.length} unreplicated`)
}

async function activeActive(scene: Scene): Promise<void> {
  const sites = await Promise.all(['eu', 'us', 'ap'].map((name) => scene.site(name)))
  await scene.link(...sites)
  const names = sites.map(({ name }) => name)
  for (const { store } of sites) await sizedStream(store, STREAM).create({ sites: names })
  const EACH = 500
  const total = EACH * sites.length ** 2
  const reading = Promise.all(
    sites.map(async ({ uri, name }) => {
      const java = scene.java(uri)
      await java.command('group', 'shop', `team-${name}`, 'orders')
      return java.events('read', 'shop', `team-${name}`, 'reader', total)
    }),
  )
  reading.catch(() => undefined)
  const writers = sites.map(({ uri }) => scene.java(uri))
  for (const [nth, site] of sites.entries()) {
    const heal = scene.cut(site, sites[(nth + 1) % sites.length]!, nth === 1 ? 'silent' : 'reset')
    await Promise.all(writers.map((java) => scene.write(java, EACH, 2000)))
    heal()
  }
  assert.equal(scene.acked.size, total)
  for (const events of [
    ...(await reading),
    ...(await Promise.all(sites.map(({ store }) => readAll(store)))),
  ]) {
    scene.assertOnce(events)
    assertInOrder(events)
  }
}

endOnSignals()
usePlainStreams()
const cases = casesOf(CASES, (run) =>
  withDirectory(async (directory) => {
    await using scene = new Scene(directory)
    await run(scene)
  }),
)
const chosen = choose(cases)
if (chosen.some(({ name }) => CASES[name] !== retentionAtTwoSites)) await needJava()
await runSuite(chosen)
