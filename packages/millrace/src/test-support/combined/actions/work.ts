/** Queues and `process()`. Neither is mirrored, so both run where the writers are, and end with a promotion. */
import { deepStrictEqual, fail, ok } from 'node:assert/strict'
import { isMillraceError } from '../../../client/errors.ts'
import type { Job } from '../../../client/queue/types.ts'
import { collect } from '../../harness/values.ts'
import type { Value } from '../../kafka/history.ts'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import { checkView, isRefusal } from '../checks.ts'
import { checkVisit, idsOf, unfinishedJobs, without } from '../model.ts'
import type { Run, Work } from '../run.ts'
import { idOf, scoped } from '../site.ts'
import { STRAY } from './writes.ts'

/** Starts the run's queue or `process()`, or continues it. */
export async function work(run: Run, kind: Work['kind'], random: SimRandom): Promise<void> {
  const known = run.work.get(kind)
  if (known !== undefined && known.promotions !== run.promotions) await checkEnded(run, known)
  const one = run.work.get(kind) ?? (await start(run, kind, random))
  if (one !== undefined) await visit(run, one, random, random.pick([3, 10, Infinity]))
}

export async function finishWork(run: Run): Promise<void> {
  for (const one of run.work.values())
    if (one.promotions === run.promotions) await visit(run, one, run.world.random.fork(one.name), Infinity)
    else await checkEnded(run, one)
}

async function start(run: Run, kind: Work['kind'], random: SimRandom): Promise<Work | undefined> {
  const { primary, promotions, world } = run
  const feeds = run.feeds.filter((one) => one.compaction === undefined && !(kind === 'queues' && one.isAlias))
  if (feeds.length === 0) return undefined
  const feed = random.pick(feeds)
  const name = `${kind}-${feed.name}-${run.log.length}`
  // An ordered queue forbids new partitions. Outside a topic, the two protocols put a key into different ones.
  const ordered = feed.kind === 'topic' ? !run.has('scaling') : feed.kind === 'metadata' && !run.has('kafka')
  run.note(`start ${name} at ${primary.name}`)
  const stream = primary.stream(feed.name)
  if (kind === 'queues')
    await run.retry(() =>
      stream.queue(name, { ordered, attempts: 100, leaseMs: 5000, from: 'head' }).create(),
    )
  else {
    await run.retry(() => primary.stream(`${name}-out`).create())
    await run.retry(() => stream.group(name).create())
    if (promotions > 0) await run.retry(() => stream.group(name).reset('head'))
  }
  const all = new Set(feed.records.keys())
  const optional =
    kind === 'queues' ? without(all, idsOf(feed.kept(primary.name, 'topic', world.nowMs))) : new Set<number>()
  const one = { kind, name, feed, promotions, ordered, progress: { delivered: new Set<number>(), optional } }
  run.work.set(kind, one)
  return one
}

async function checkEnded(run: Run, { kind, name, feed }: Work): Promise<void> {
  run.note(`${name} follows the promotion to ${run.primary.name}`)
  run.work.delete(kind)
  const stream = run.primary.stream(feed.name)
  const table = run.primary.store.table<number>(scoped(`${name}-counts`))
  const resume = (): Promise<unknown> =>
    kind === 'queues'
      ? stream.queue(name).create()
      : stream.group(name).process(() => undefined, { table, until: 'tail' })
  try {
    await run.retry(resume)
  } catch (error) {
    if (!isRefusal(error)) throw error
    return run.count('work needs a start after a promotion')
  }
  fail(`accepted: ${name} runs after a promotion without a starting position`)
}

function visit(run: Run, one: Work, random: SimRandom, limit: number): Promise<void> {
  run.note(`${one.name} takes up to ${limit} records`)
  return (one.kind === 'queues' ? visitQueue : visitProcess)(run, one, random, limit)
}

async function visitQueue(
  run: Run,
  { name, feed, ordered, progress }: Work,
  random: SimRandom,
  limit: number,
): Promise<void> {
  const { primary, world } = run
  const queue = primary.stream(feed.name).queue(name)
  const unfinished = () => unfinishedJobs(feed, primary.name, progress)
  const handle = async (job: Job<Value>): Promise<void> => {
    const { id, key, outcome } =
      feed.records.get(job.value.id) ?? fail(`phantom: ${name} got ${job.value.id}`)
    ok(!progress.delivered.has(id), `rewound: ${name} got ${feed.show(id)} after its acknowledgement`)
    ok(outcome.status !== 'open' && outcome.status !== 'aborted', `uncommitted: ${name} got ${feed.show(id)}`)
    if (ordered && unfinished().some((other) => other.key === key && other.id < id))
      fail(`disorder: ${name} got ${feed.show(id)} too early`)
    if (ordered) run.count('a job runs in key order')
    if (feed.at(primary.name).released.has(id) && !progress.optional.has(id))
      run.count('a job outlasts retention')
    try {
      if (job.attempt === 1 && random.fork(`job ${id}`).chance(0.15)) return await job.retry({ delayMs: 50 })
      progress.optional.add(id)
      await job.ack()
      progress.delivered.add(id)
    } catch (error) {
      if (!isMillraceError(error) || error.code !== 'lease-expired') throw error
    }
  }
  await checkView(run, primary, feed, 'stream')
  feed.expire(world.nowMs)
  await run.withCrash(random, 30, () =>
    run.eventually(async () => {
      for (
        let jobs;
        (jobs = await queue.receive({ limit: Math.min(limit, 100), waitMs: 100 })).length > 0;
      ) {
        await Promise.all(jobs.map(handle))
        if (limit < Infinity) break
      }
      if (limit < Infinity) return undefined
      if (unfinished().length > 0) return `skipped: ${name} did not get ${feed.list(unfinished())}`
      const { active, delayed } = await run.retry(() => queue.info())
      return active + delayed > 0 ? `stuck: ${name} keeps ${active + delayed} jobs` : undefined
    }),
  )
}

/** Copies the records to a stream, and counts them by key in a table. The handler fails after `limit` calls. */
async function visitProcess(
  run: Run,
  { name, feed, progress }: Work,
  random: SimRandom,
  limit: number,
): Promise<void> {
  const { primary, world } = run
  const output = primary.stream(`${name}-out`)
  const table = primary.store.table<number>(scoped(`${name}-counts`))
  const group = primary.stream(feed.name).group(name)
  const before = await checkView(run, primary, feed, 'stream')
  const enough = new Error('enough')
  let calls = 0
  const copy = (): Promise<void> =>
    group.process(
      async (event, step) => {
        const value = { ...STRAY, id: idOf(event), key: event.key! }
        await step.update(value.key, (count = 0) => count + 1)
        step.write(output, value)
        if (++calls > limit) throw enough
      },
      { table, attempts: 1, tombstones: true, until: 'tail' },
    )
  await run.withCrash(random, 60, () =>
    run.retry(copy).catch((error: unknown) => {
      if (error !== enough) throw error
    }),
  )
  const copied = await primary.read(`${name}-out`, 'stream')
  deepStrictEqual(
    new Map((await collect(table.entries())).map(({ key, value }) => [key, value])),
    new Map(
      Array.from(
        Map.groupBy(copied, ({ lane }) => lane),
        ([key, some]) => [key, some.length],
      ),
    ),
    `torn: the table and the output of ${name} disagree`,
  )
  const got = copied.slice(progress.delivered.size).map(({ id }) => id)
  if (got.length > 0 && progress.delivered.size > 0) run.count('process() continues')
  checkVisit(name, progress, feed, {
    got,
    due: calls > limit ? [] : before,
    present: await checkView(run, primary, feed, 'stream'),
    kept: feed.kept(primary.name, 'stream', world.nowMs),
  })
}
