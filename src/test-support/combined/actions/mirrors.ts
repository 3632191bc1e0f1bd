/** Mirrors all feeds at the other site, and moves the writers between the sites. */
import { fail, ok } from 'node:assert/strict'
import { isMillraceError } from '../../../client/errors.ts'
import { attempt, awaitMirror, checkCopy, checkMirror, checkRefused, checkView } from '../checks.ts'
import { allowRepeats, type Feed, idsOf, without, type Written } from '../model.ts'
import { type Actions, type Run, SET, SET_TAGS } from '../run.ts'
import { scoped } from '../site.ts'
import { visit } from './groups.ts'
import { withSlowDeliveries } from './inboxes.ts'
import { mirrorDeadLetters, moveQueue, moveQueueByForce, promoteWithQueue, workingQueue } from './moves.ts'
import { work } from './work.ts'
import { produceWithoutReply, write, writeWithKey } from './writes.ts'
import { unprotect } from './protection.ts'
import { mirrorResults, promoteResults, workUntilOutage } from './progress.ts'

export const MIRRORS: Actions = {
  'create the mirrors': {
    needs: ['mirrors'],
    weight: 15,
    when: (run) => !run.isMirrored,
    async play(run) {
      await introduceSites(run)
      await Promise.all(run.feeds.map((feed) => createMirror(run, feed)))
      if (run.has('sets')) await run.secondary.store.set(scoped(SET)).create({ tags: SET_TAGS })
    },
  },

  promote: {
    needs: ['planned promotions'],
    weight: 3,
    when: (run) => run.isMirrored,
    async play(run, busy, random) {
      const { secondary, world } = run
      await writeWithKey(run, busy, random.fork('keyed before'))
      const results = await mirrorResults(run)
      await catchUp(run, ...run.feeds)
      const dead = await mirrorDeadLetters(run)
      run.ledger.close(({ holder }) => holder === 'group')
      for (const feed of run.feeds) {
        const own = random.fork(feed.name)
        run.note(`  ${feed.name} moves to ${secondary.name}`)
        const repeat = await produceWithoutReply(run, feed, own)
        const [, hasQueue] = await withSlowDeliveries(run, own, () =>
          run.withCrash(own, 100, () =>
            Promise.all([
              write(run, feed, own, { rounds: own.pick([0, 5, 5]), mayBeRefused: true }),
              promoteWithQueue(run, feed),
            ]),
          ),
        )
        await repeat(secondary)
        feed.promote(secondary.name, world.nowMs)
        if (hasQueue) moveQueue(run, { isExact: true })
      }
      if (dead !== undefined) await run.retry(() => secondary.mirror(dead).promote())
      run.ledger.close(({ site }) => site !== secondary.name)
      run.primary = secondary
      run.promotions++
      await promoteResults(run, results, { force: false })
      await writeWithKey(run, busy, random.fork('keyed after'))
    },
  },

  'promote by force and rejoin': {
    needs: ['forced promotions'],
    weight: 2,
    when: (run) => run.isMirrored,
    async play(run, busy, random) {
      const { primary: old, secondary, world } = run
      for (const feed of run.feeds) if (!(await hasSameShape(run, feed))) await catchUp(run, feed)
      const dead = await mirrorDeadLetters(run)
      const results = await mirrorResults(run)
      await workUntilOutage(run, results, random.fork('slow'), () => {
        const cut = world
          .sleep(random.exponential(100))
          .then(() => world.network.partition(old.machines, secondary.machines))
        return Promise.all([cut, write(run, busy, random, { rounds: 6 })])
      })
      await checkCopy(run, old, busy)
      for (const group of run.groups)
        if (group.home === undefined && random.chance(0.5)) await visit(run, group, Infinity)
      if (workingQueue(run) && random.fork('works').chance(0.5))
        await work(run, 'queues', random.fork('work'))
      run.ledger.close(({ holder }) => holder === 'group')
      const paused: string[] = []
      const atRisk = new Map<Feed, Written[]>()
      for (const feed of run.feeds) {
        run.note(`  ${feed.name} moves to ${secondary.name}`)
        const promoted = await run.withCrash(random.fork(feed.name), 30, () =>
          run.retry(() => secondary.mirror(feed.target).promote({ force: true })),
        )
        paused.push(...promoted.flatMap(({ pausedQueues = [] }) => pausedQueues.map(({ name }) => name)))
        atRisk.set(feed, feed.fork(secondary.name, world.nowMs))
      }
      await moveQueueByForce(run, paused, dead)
      run.ledger.close(({ site }) => site === old.name)
      run.primary = secondary
      run.promotions++
      // It may forget the latest keys.
      run.keyedWrites = []
      run.groups = run.groups.filter(({ home }) => home !== old)
      for (const { home, progress } of run.groups) if (home === undefined) allowRepeats(progress)
      await promoteResults(run, results, { force: true })
      await write(run, busy, random.fork('after'))
      world.network.heal()
      for (const feed of run.feeds) await rejoin(run, feed, atRisk.get(feed)!)
      if (dead !== undefined) await run.retry(() => old.mirror(dead).rejoin({ force: true }))
      for (const stream of results) await run.retry(() => old.mirror(stream).rejoin())
    },
  },
}

/** The model lets a forced promotion lose records, but no switch, seal, growth or compaction. */
async function hasSameShape(run: Run, feed: Feed): Promise<boolean> {
  if (feed.isAlias || feed.compaction !== undefined) return false
  const source = await run.primary.stream(feed.name).info()
  const { sealed, topology, mirror } = await run.secondary.stream(feed.name).info()
  return sealed === source.sealed && topology.epoch === source.topology.epoch && mirror?.state !== 'stopped'
}

export async function introduceSites(run: Run): Promise<void> {
  for (const site of run.sites)
    for (const { name, uri } of run.sites)
      if (name !== site.name) await run.retry(() => site.store.site(name).add({ uri }))
}

/** Checks both sites, and replaces the mirrors that have stopped. */
export async function catchUp(run: Run, ...feeds: readonly Feed[]): Promise<void> {
  const { secondary } = run
  const follows = await Promise.all(feeds.map((feed) => checkMirror(run, feed)))
  for (const feed of feeds.filter((_, nth) => !follows[nth])) {
    await checkRefused(run, secondary, feed, () => secondary.mirror(feed.name).promote())
    await replaceMirror(run, feed)
  }
}

export async function replaceMirror(run: Run, feed: Feed): Promise<void> {
  const { secondary } = run
  run.note(`  the mirror of ${feed.name} is deleted and created again`)
  await unprotect(run, secondary, feed)
  await secondary.mirror(feed.name).delete({ force: true })
  run.ledger.close(({ site }) => site === secondary.name)
  run.count('a mirror is replaced')
  run.groups = run.groups.filter(({ home, feeds }) => home !== secondary || !feeds.includes(feed))
  await createMirror(run, feed)
}

async function createMirror(run: Run, feed: Feed): Promise<void> {
  const { primary, secondary } = run
  await run.retry(() =>
    secondary
      .mirror(run.world.random.fork(feed.name).pick([feed.name, feed.target]))
      .create({ from: primary.name }),
  )
  feed.addCopy(secondary.name)
  run.mirrorsCreated++
  await awaitFirstCopy(run, feed, new Set())
}

/** A first copy lacks what the source has deleted by then. That is no reason to lose the site's `own` records. */
async function awaitFirstCopy(run: Run, feed: Feed, own: ReadonlySet<number>): Promise<void> {
  const { secondary, world } = run
  const stop = await awaitMirror(run, feed)
  ok(stop === undefined, `stopped: ${stop}`)
  const arrived = idsOf(await secondary.read(feed.name, 'stream'))
  feed.expire(world.nowMs)
  for (const id of feed.at(feed.source).released)
    if (!arrived.has(id) && !own.has(id)) feed.release(secondary.name, [{ id }], 'source')
  feed.caughtUp(secondary.name)
  await checkCopy(run, secondary, feed)
}

/** Every event of the old source must then be in the stream or among the unreplicated events, unless the user gives it up. */
async function rejoin(run: Run, feed: Feed, atRisk: readonly Written[]): Promise<void> {
  const { primary, secondary: old, world } = run
  const mirror = old.mirror(feed.target)
  run.note(`  ${feed.name} rejoins at ${old.name}`)
  await run.eventually(async () =>
    (await mirror.status())[0]?.state === 'stopped' ? undefined : `unfenced: ${feed.name} at ${old.name}`,
  )
  await checkCopy(run, primary, feed)
  const theirs = idsOf(await checkView(run, primary, feed, 'stream'))
  const own = without(idsOf(await old.read(feed.name, 'stream')), theirs)
  const unreplicated = atRisk.filter(({ id }) => own.has(id))
  if (!(await attempt(run, old, feed, () => mirror.rejoin()))) {
    await run.retry(() => mirror.rejoin({ force: true }))
    own.clear()
  }
  await awaitFirstCopy(run, feed, own)
  const saved = await old.read(`${feed.target}.unreplicated`, 'stream').catch((error: unknown) => {
    if (isMillraceError(error) && error.code === 'stream-not-found') return []
    throw error
  })
  for (const one of saved) feed.checkMetadata(`the rescue of ${feed.name}`, 'stream', one)
  const lost = unreplicated.filter(
    (one) =>
      !saved.some(({ id }) => id === one.id) &&
      !run.sites.some(({ name }) => feed.mayLackEvent(name, one, world.nowMs)),
  )
  if (lost.length > 0) fail(`lost: the rejoin of ${feed.name} has not saved ${feed.list(lost)}`)
  if (saved.length > 0) run.count('a rejoin saves records')
}
