/** Takes the run's queue through promotions. Its account in the ledger moves with it. */
import { ok } from 'node:assert/strict'
import { isMillraceError } from '../../../client/errors.ts'
import { DEAD_LETTER_PREFIX } from '../checks.ts'
import type { Account } from '../ledger.ts'
import { allowRepeats, type Feed, idsOf } from '../model.ts'
import type { Run, Work } from '../run.ts'
import { scoped } from '../site.ts'

/** The queue that works at the primary site, unless it is on another feed than the given one. */
export function workingQueue(run: Run, feed?: Feed): Work | undefined {
  const queue = run.work.get('queues')
  return queue?.promotions === run.promotions && (feed ?? queue.feed) === queue.feed ? queue : undefined
}

function accountOf(run: Run, { feed, name }: Work): Account {
  return run.ledger.of(feed, run.primary.name).find((one) => one.name === name)!
}

/** Call before a promotion. Resolves with the queue's dead-letter stream, which now has a mirror. */
export async function mirrorDeadLetters(run: Run): Promise<string | undefined> {
  const queue = workingQueue(run)
  if (queue === undefined || !run.has('dead letters')) return undefined
  const name = DEAD_LETTER_PREFIX + queue.name
  const mirror = run.secondary.mirror(name)
  await run.eventually(async () => {
    await run.retry(() => mirror.create({ from: run.primary.name }))
    const { state } = (await mirror.status())[0]!
    if (state === 'stopped') await mirror.delete({ force: true })
    return state === 'following' ? undefined : `behind: the mirror of ${name} is ${state}`
  })
  return name
}

/** Promotes a feed as planned. Resolves with whether a queue has moved. Only a deletion at the mirror may prevent that. */
export async function promoteWithQueue(run: Run, feed: Feed): Promise<boolean> {
  const { secondary, world } = run
  const mirror = secondary.mirror(feed.target)
  const queue = workingQueue(run, feed)
  const withoutQueues = run.has('abandoned queues')
  try {
    await run.retry(() => mirror.promote({ withoutQueues }))
    return queue !== undefined && !withoutQueues
  } catch (error) {
    if (!queue || !isMillraceError(error) || !error.message.includes('has deleted the event')) throw error
    feed.expire(world.nowMs)
    const { released, hidden } = feed.at(secondary.name)
    ok(released.size + hidden.size > 0, `refused: ${error.message}`)
  }
  await run.retry(() => mirror.promote({ withoutQueues: true }))
  return false
}

/** Call after the promotion of the queue's feed, while the old site still counts as the primary one. */
export function moveQueue(run: Run, { isExact }: { isExact: boolean }): Account {
  const queue = workingQueue(run)!
  const account = accountOf(run, queue)
  account.moveTo(run.secondary.name, {
    isExact,
    nowMs: run.world.nowMs,
    rolledBackMs: run.ledger.rolledBackMs,
  })
  run.work.set('queues', { ...queue, promotions: run.promotions + 1 })
  run.count(`a queue continues after a ${isExact ? 'planned' : 'forced'} promotion`)
  return account
}

/** Like `moveQueue`, after a forced promotion of all feeds. `paused` is what those have reported. */
export async function moveQueueByForce(
  run: Run,
  paused: readonly string[],
  dead: string | undefined,
): Promise<void> {
  const { secondary } = run
  const work = workingQueue(run)
  if (dead !== undefined) await run.retry(() => secondary.mirror(dead).promote({ force: true }))
  if (work === undefined) return
  // The mirror may not have heard of a new queue, which must then ask for its start. It hears of a queue before any later record.
  if (!paused.includes(scoped(work.name))) {
    const { feed, openedMs } = accountOf(run, work)
    const arrived = await secondary.read(feed.name, 'stream')
    return ok(
      arrived.every(({ id }) => feed.records.get(id)!.sentMs <= openedMs),
      `deleted: ${work.name} is missing after a forced promotion`,
    )
  }
  const account = moveQueue(run, { isExact: false })
  allowRepeats(work.progress)
  account.keepDeadLetters(idsOf(dead === undefined ? [] : await secondary.read(dead, 'stream')))
  const queue = secondary.stream(work.feed.name).queue(work.name)
  ok(
    (await queue.receive({ waitMs: 100 })).length === 0,
    `paused: ${work.name} runs after a forced promotion`,
  )
  await run.retry(() => queue.resume())
}
