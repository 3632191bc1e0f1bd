/** What moves with the writers besides the feeds: the outputs of `process()` and `windows()`, relays, idempotency keys and a shared state. */
import { fail, rejects } from 'node:assert/strict'
import { isMillraceError } from '../../../client/errors.ts'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import { valuesOf } from '../../harness/values.ts'
import { withSlowMirror } from '../../mirrors/slow-mirror.ts'
import { forgetGaps, idsOf } from '../model.ts'
import type { Run, Work } from '../run.ts'
import { scoped } from '../site.ts'
import { relayedStreams, useRelays } from './relays.ts'
import { totalsOf } from './windows.ts'
import { work } from './work.ts'
import { write } from './writes.ts'

const PAYMENTS = 'payments'
const STATE = 'state'
/** Two periods: one to read a copy, and one to install it. */
const COPIED_MS = 11_000

/** Sends a new payment, repeats the recent ones, and changes the state. */
export async function useKeysAndState(run: Run): Promise<void> {
  const { primary, ledger, world } = run
  if (run.has('idempotency keys')) {
    run.note(`  payments are repeated at ${primary.name}`)
    const stream = primary.store.stream<number>(scoped(PAYMENTS))
    const read = (): Promise<number[]> => run.retry(() => valuesOf(stream.read({ until: 'tail' })))
    await run.retry(() => stream.create({ retention: null }))
    const before = await read()
    const ids = ledger.payments.next(world.nowMs)
    const pay = (id: number): Promise<void> =>
      run.retry(() => stream.write(id, { idempotencyKey: `pay-${id}` }))
    // Writes that start together share a transaction, or a request.
    await Promise.all(ids.map(pay))
    ledger.payments.check(ids, { before, after: await read(), nowMs: world.nowMs })
  }
  if (run.has('shared states')) {
    run.note(`  the state changes at ${primary.name}`)
    await using state = primary.store.state(scoped(STATE), {
      initial: [],
      apply: (all: number[], one: number) => [...all, one],
    })
    const change = Math.floor(world.nowMs)
    ledger.state.check(await run.retry(() => state.change((all) => (all.includes(change) ? [] : [change]))))
  }
}

/** Call before a promotion. Resolves with the streams, whose mirrors have caught up. */
export async function mirrorResults(run: Run): Promise<string[]> {
  const { primary, secondary, world } = run
  await useKeysAndState(run)
  await useRelays(run, world.random.fork(`relays before ${run.promotions}`))
  const process = run.work.get('process')
  const totals = totalsOf(run).moving
  const streams = [
    ...relayedStreams(run),
    ...(process ? [`${process.name}-out`] : []),
    ...(totals ? [totals.output] : []),
    ...(run.has('idempotency keys') ? [PAYMENTS] : []),
    ...(run.has('shared states') ? [STATE] : []),
  ]
  const follow = async (stream: string): Promise<void> => {
    const mirror = secondary.mirror(stream)
    await run.eventually(async () => {
      await run
        .retry(() => mirror.create({ from: primary.name }))
        .catch(async (error: unknown) => {
          // A source that was fenced before it knew the other site has no name for it.
          if ((await mirror.status())[0]?.state !== 'stopped') throw error
        })
      await world.sleep(2500)
      const [status] = await mirror.status()
      // One of the sites was restored.
      if (status?.state === 'stopped') await mirror.delete({ force: true })
      return status?.state === 'following' && status.lagMs! < 2500
        ? undefined
        : `behind: ${JSON.stringify(status)}`
    })
  }
  await Promise.all(streams.map(follow))
  return streams
}

/** Goes on working until `cut` has cut the link. One of the mirrors may get none of the results. */
export async function workUntilOutage(
  run: Run,
  streams: readonly string[],
  random: SimRandom,
  cut: () => Promise<unknown>,
): Promise<unknown> {
  if (streams.length === 0 || !run.has('a slow mirror')) return cut()
  const process = run.work.get('process')
  const slow = process && random.fork('output').chance(0.5) ? `${process.name}-out` : random.pick(streams)
  run.note(`  the mirror of ${slow} is slow`)
  return withSlowMirror(scoped(slow), async () => {
    if (process !== undefined) {
      await write(run, process.feed, random.fork('write'))
      await work(run, 'process', random.fork('work'))
    }
    await useKeysAndState(run)
    await useRelays(run, random.fork('relays'))
    await run.world.sleep(COPIED_MS)
    return cut()
  })
}

/** Call once the feeds have moved to `run.primary`. */
export async function promoteResults(
  run: Run,
  streams: readonly string[],
  { force }: { force: boolean },
): Promise<void> {
  const { primary, ledger, promotions } = run
  for (const stream of streams) await run.retry(() => primary.mirror(stream).promote({ force }))
  if (force) {
    ledger.payments.declareOutage()
    ledger.state.mayLose(run.has('a slow mirror') ? 1 : 0)
  }
  ledger.relays.declareChange()
  await useRelays(run, run.world.random.fork(`relays after ${promotions}`))
  await useKeysAndState(run)
  const process = run.work.get('process')
  if (process === undefined) return
  const { name, progress } = process
  await followAdvice(run, process, { mayBeUncopied: force })
  const outputs = await primary.read(`${name}-out`, 'stream')
  if (force) {
    // Every input that has lost its output is due again, and the others may repeat.
    for (const id of progress.delivered) progress.optional.delete(id)
    for (const id of idsOf(outputs)) progress.optional.add(id)
    if (outputs.length < process.outputs.seen) run.count('a forced promotion loses outputs')
    progress.delivered.clear()
    forgetGaps(progress)
  } else if (outputs.length !== process.outputs.seen) fail(`lost: outputs of ${name}`)
  run.work.set('process', {
    ...process,
    promotions,
    outputs: { inherited: outputs.length, seen: outputs.length },
  })
  run.count('process() moves to another site')
}

/**
 * After a promotion or a stream restore, `process()` must refuse, and say how to continue. With `mayBeUncopied`, an outage may have
 * preceded the first copy of the group.
 */
export async function followAdvice(
  run: Run,
  { name, feed, promotions }: Work,
  { mayBeUncopied = false }: { mayBeUncopied?: boolean } = {},
): Promise<void> {
  let isUncopied = false
  const { primary } = run
  const group = primary.stream(feed.name).group(name)
  const table = primary.store.table<number>(scoped(`${name}-counts-${promotions}`))
  await rejects(
    run.retry(() =>
      group.process(() => fail(`accepted: ${name} runs without its table`), {
        table,
        attempts: 1,
        until: 'tail',
      }),
    ),
    (error) => {
      if (!isMillraceError(error) || error.code !== 'conflict') return false
      isUncopied = mayBeUncopied && error.message.includes("'head' skips no event")
      return isUncopied || error.message.includes('group.reset(await group.checkpoint())')
    },
  )
  await run.retry(async () => group.reset(isUncopied ? 'head' : await group.checkpoint()))
  // Until a run has begun, the reset would also count as the choice after the next restore.
  const enough = new Error('enough')
  const next = primary.store.table<number>(scoped(`${name}-counts-${run.promotions}`))
  await run
    .retry(() =>
      group.process(() => Promise.reject(enough), {
        table: next,
        attempts: 1,
        tombstones: true,
        until: 'tail',
      }),
    )
    .catch((error: unknown) => {
      // The group stays at a gap, so its next visit checks this error.
      if (error !== enough && !(isMillraceError(error) && error.code === 'not-retained')) throw error
    })
}
