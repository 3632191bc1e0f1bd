/**
 * Simulation: all features together. The seed chooses some features, and then actions that they allow. Between the actions,
 * each site is compared with the model, and with the ledger of what the application was promised.
 *
 * To add a feature, name it in features.ts, and give it actions in actions/. If it lets a site delete records, add that rule to
 * model.ts. Count its effects with `run.count`, and list them in coverage.ts.
 */
import { fail } from 'node:assert/strict'
import { sleep } from '../../base/concurrency/waiting.ts'
import type { SimRandom } from '../../testing/sim/sim-random.ts'
import type { SimulationOptions } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { CLOCKS } from './actions/clocks.ts'
import { ACTIVE_ACTIVE } from './actions/active-active.ts'
import { useConditions } from './actions/conditions.ts'
import { DATABASE } from './actions/database.ts'
import { DELETIONS } from './actions/deletions.ts'
import { expireStreams } from './actions/expiry.ts'
import { FAILURES } from './actions/failures.ts'
import { deleteAbandonedGroups, GROUPS, visit } from './actions/groups.ts'
import { INBOXES } from './actions/inboxes.ts'
import { KINDS } from './actions/kinds.ts'
import { acceptLoss } from './actions/losses.ts'
import { catchUp, MIRRORS } from './actions/mirrors.ts'
import { useNames } from './actions/names.ts'
import { readPeriods } from './actions/periods.ts'
import { pointAlias } from './actions/points.ts'
import { POSITIONS, replayPositions, usePositions } from './actions/positions.ts'
import { useKeysAndState } from './actions/progress.ts'
import { PROTECTION } from './actions/protection.ts'
import { useRelays } from './actions/relays.ts'
import { STREAM_RESTORES } from './actions/stream-restores.ts'
import { createFeeds, STREAMS } from './actions/streams.ts'
import { changeUsers, checkUsers } from './actions/users.ts'
import { finishWindows, superviseWindows, WINDOWS } from './actions/windows.ts'
import { finishWork, work } from './actions/work.ts'
import { Crew } from './actions/workers.ts'
import { WRITES, writeWithKey } from './actions/writes.ts'
import { checkCopy, checkEvents, checkExpiry } from './checks.ts'
import { drawFeatures, drawPipelineFeatures } from './features.ts'
import type { Feed } from './model.ts'
import { DISTURBANCES, OUTAGES, playOneOf } from './pipeline/faults.ts'
import { Pipeline } from './pipeline/pipeline.ts'
import { type Action, type Actions, DAY_MS, HOUR_MS, Run } from './run.ts'
import { backUp } from './actions/backups.ts'

export const ACTIONS: Actions = {
  ...WRITES,
  ...STREAMS,
  ...DELETIONS,
  ...GROUPS,
  ...MIRRORS,
  ...FAILURES,
  ...STREAM_RESTORES,
  ...POSITIONS,
  ...CLOCKS,
  ...PROTECTION,
  ...KINDS,
  ...ACTIVE_ACTIVE,
  ...DATABASE,
  ...INBOXES,
  ...WINDOWS,
}
export const COMBINED: SimulationOptions = { command: 'npm run sim -- combined', limitMs: 7 * DAY_MS }
export const PIPELINE: SimulationOptions = { command: 'npm run sim -- pipeline' }

const STEPS = 30
/** The further steps with slow workers. Each has a load, and then some actions. */
const WORKER_STEPS = { count: 2, actions: 2 }
/** These take back or move what slow workers or a pipeline have done, which their models do not follow. */
const WITHOUT_WORKERS: ReadonlySet<string> = new Set([
  'promote',
  'promote by force and rejoin',
  'restore',
  'take another course after a restore',
  'promote the standby that is behind',
  'delete and restore a stream',
])
const WITH_WORKERS = Object.keys(ACTIONS).filter((name) => !WITHOUT_WORKERS.has(name))
const PIPELINE_STEPS = 4
/** A step is stuck after the servers have run for this long, or after this many events of the simulator. */
const STEP_SECONDS_MAX = 400
const STEP_EVENTS_MAX = 200_000
const LOG_LINES = 120

/** The number of records, and how often each feature, action and effect has occurred. */
interface Played {
  readonly records: number
  readonly counts: ReadonlyMap<string, number>
}

export async function playCombined(world: World): Promise<Played> {
  const run = new Run(world, drawFeatures(world.random))
  await explained(run, async () => {
    await watched(run, () => start(run))
    for (let step = 0; step < STEPS; step++)
      await watched(run, () => act(run, world.random.fork(`step ${step}`)))
    if (run.has('slow workers')) await playWithWorkers(run, world.random.fork('slow workers'))
    if (run.has('pipeline')) await playWithPipeline(run, world.random.fork('pipeline'))
    await watched(run, () => finish(run))
    if (run.has('enforced users')) await watched(run, () => useNames(run, world.random.fork('names')))
  })
  return { records: run.feeds.reduce((sum, { records }) => sum + records.size, 0), counts: run.counts }
}

/** Only the pipeline and its faults, which finds more in the same time. */
export async function playPipeline(world: World): Promise<Played> {
  const run = new Run(world, drawPipelineFeatures(world.random))
  const records = await explained(run, async () => {
    await watched(run, () => startSites(run))
    const readings = await playWithPipeline(run, world.random.fork('pipeline'))
    await run.primary.close()
    return readings
  })
  return { records, counts: run.counts }
}

/** Adds the features and the last actions to a failure. */
async function explained<T>(run: Run, steps: () => Promise<T>): Promise<T> {
  try {
    return await steps()
  } catch (error) {
    const lines = [
      String(error),
      `Features: ${[...run.features].join(', ')}`,
      'Last actions:',
      ...run.log.slice(-LOG_LINES),
    ]
    throw new Error(lines.join('\n'), { cause: error })
  }
}

async function startSites(run: Run): Promise<void> {
  run.world.network.conditions.refusesForKilled = true
  for (const feature of run.features) run.count(feature)
  for (const site of run.sites) {
    run.note(`start ${site.name} on ${site.machines.join(' and ')}`)
    await site.start()
  }
}

async function start(run: Run): Promise<void> {
  await startSites(run)
  await createFeeds(run, run.world.random.fork('feeds'))
  // Most faults need a policy and some history, so those should not take up the steps.
  for (const feed of run.feeds)
    for (const name of ['retain by age', 'produce where the cut is forbidden', 'write'])
      if (isPossible(run, feed, ACTIONS[name]!))
        await play(run, feed, name, run.world.random.fork(`${name} ${feed.name}`))
}

async function act(run: Run, random: SimRandom): Promise<void> {
  // Users concern no feed, so they change between the actions.
  if (run.has('users') && random.fork('users').chance(0.3)) await changeUsers(run, random.fork('user'))
  if (run.has('expiry') && random.fork('expiry').chance(0.07)) await expireStreams(run, random.fork('expire'))
  for (const kind of ['queues', 'process'] as const)
    if (run.has(kind) && random.fork(kind).chance(0.2)) await work(run, kind, random.fork(`work of ${kind}`))
  if (random.fork('keys and state').chance(0.1)) await useKeysAndState(run)
  if (run.has('conditional and aborted writes') && random.fork('conditions').chance(0.07))
    await useConditions(run, random.fork('condition'))
  if (random.fork('relays').chance(0.1)) await useRelays(run, random.fork('relay'))
  if (run.has('accepted losses') && random.fork('losses').chance(0.07))
    await acceptLoss(run, random.fork('loss'))
  if (run.has('pointed aliases') && random.fork('points').chance(0.04))
    await pointAlias(run, random.fork('point'))
  const feed = random.pick(run.feeds)
  await play(run, feed, choose(run, feed, Object.keys(ACTIONS), random), random.fork('play'))
  if (run.has('saved positions') && random.fork('positions').chance(0.3))
    await usePositions(run, feed, random.fork('position'))
  if (random.fork('keyed').chance(0.1)) await writeWithKey(run, feed, random.fork('keyed write'))
  if (run.has('periods') && random.fork('periods').chance(0.07))
    await readPeriods(run, feed, random.fork('period'))
  // A check opens partitions and waits for transactions, so some actions must follow each other without one.
  if (random.chance(0.5)) for (const site of run.sitesOf(feed)) await checkCopy(run, site, feed)
}

async function playWithWorkers(run: Run, random: SimRandom): Promise<void> {
  const crew = new Crew(run, random.fork('crew'))
  const { feed } = crew
  const during = (step: () => Promise<void>): Promise<void> => watched(run, () => crew.during(step))
  await during(() => crew.start())
  for (let step = 0; step < WORKER_STEPS.count; step++) {
    await during(() => crew.load(random.fork(`load ${step}`)))
    for (let nth = 0; nth < WORKER_STEPS.actions; nth++) {
      const own = random.fork(`action ${nth} of ${step}`)
      await during(() => play(run, feed, choose(run, feed, WITH_WORKERS, own), own.fork('play')))
    }
  }
  await during(() => crew.finish())
  crew.check()
}

/** Resolves with the number of readings. */
async function playWithPipeline(run: Run, random: SimRandom): Promise<number> {
  const pipeline = new Pipeline(run, random.fork('shape'))
  await watched(run, () => pipeline.start(random.fork('start')))
  for (let step = 0; step < PIPELINE_STEPS; step++)
    await watched(run, () => disturb(pipeline, random.fork(`step ${step}`)))
  await watched(run, () => pipeline.finish())
  await watched(run, () => pipeline.replay(random.fork('replay')))
  await watched(run, () => pipeline.totalPeriod(random.fork('period')))
  return pipeline.ledger.readings.size
}

async function disturb(pipeline: Pipeline, random: SimRandom): Promise<void> {
  const { run } = pipeline
  const kinds = random.pick([[OUTAGES], [DISTURBANCES], [OUTAGES, DISTURBANCES]])
  await Promise.all(kinds.map((faults, nth) => playOneOf(faults, pipeline, random.fork(`fault ${nth}`))))
  if (run.feeds.length > 0 && random.chance(0.4)) {
    const feed = random.pick(run.feeds)
    await play(run, feed, choose(run, feed, WITH_WORKERS, random), random.fork('play'))
  }
  // After an outage, windows wait for the writers. Only a long calm lets the next fault meet a moving watermark.
  await run.world.sleep(random.pick([0, 5000, kinds.includes(OUTAGES) ? 35_000 : 10_000]))
  await pipeline.check()
}

/** Each action draws for itself, so a new one changes only the steps that it wins. */
function choose(run: Run, feed: Feed, names: readonly string[], random: SimRandom): string {
  return names
    .filter((name) => isPossible(run, feed, ACTIONS[name]!))
    .map((name) => ({ name, draw: random.fork(name).exponential(1 / ACTIONS[name]!.weight) }))
    .reduce((best, one) => (one.draw < best.draw ? one : best)).name
}

function isPossible(run: Run, feed: Feed, action: Action): boolean {
  return action.needs.every((feature) => run.has(feature)) && action.when?.(run, feed) !== false
}

async function play(run: Run, feed: Feed, name: string, random: SimRandom): Promise<void> {
  run.note(`${name}: ${feed.name}`)
  await ACTIONS[name]!.play(run, feed, random)
  run.count(name)
  if (run.has('windows')) await superviseWindows(run, random.fork('windows'))
}

async function finish(run: Run): Promise<void> {
  const checkAll = async (): Promise<void> => {
    if (run.isMirrored) await catchUp(run, ...run.feeds)
    else for (const feed of run.feeds) await checkCopy(run, run.primary, feed)
  }
  run.note('finish')
  await checkUsers(run)
  await checkAll()
  for (const group of run.groups) await visit(run, group, Infinity)
  await finishWindows(run)
  await finishWork(run)
  await useRelays(run, run.world.random.fork('last relays'))
  for (const feed of run.feeds) await replayPositions(run, feed)
  for (const check of run.laterChecks) await check()
  await deleteAbandonedGroups(run)
  await run.passTime(26 * HOUR_MS)
  for (const feed of run.feeds) for (const site of run.sitesOf(feed)) await checkExpiry(run, site, feed)
  await checkAll()
  if (run.has('restores') || run.has('rollbacks')) for (const site of run.sites) await backUp(run, site)
  for (const site of run.sites) await site.close()
}

/** Clients retry for ever, so a step needs a limit. */
async function watched(run: Run, step: () => Promise<void>): Promise<void> {
  const { world, sites } = run
  const { clock } = world.node('watchdog').host
  const entriesMax = world.trace.entries + STEP_EVENTS_MAX
  const done = step().then(() => true)
  for (let seconds = 0; (await Promise.race([done, sleep(clock, 1000)])) !== true; seconds++)
    if (seconds > STEP_SECONDS_MAX || world.trace.entries > entriesMax)
      fail(
        `stuck: the last obstacles of Kafka's clients were ${sites.map(({ kafka }) => kafka.obstacle).join(' and ')}`,
      )
  checkEvents(run)
}
