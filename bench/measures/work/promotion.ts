/** Measures how long a planned promotion stops writes, while it carries a queue with delayed jobs and a dead-letter stream. */
import { strictEqual } from 'node:assert/strict'
import { setTimeout } from 'node:timers/promises'
import { connect, MillraceError, type Store } from 'millrace'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const JOBS = 10_000
const DAY_MS = 86_400_000

export async function measurePromotion(results: Results, { checkout }: Options): Promise<void> {
  await using source = await MillraceServer.start({ checkout })
  await using target = await MillraceServer.start({ checkout })
  await using eu = await connect(source.uri)
  await using us = await connect(target.uri)
  await us.site('eu').add({ uri: source.uri })
  await eu.site('us').add({ uri: target.uri })
  const jobsAt = (store: Store) =>
    store.stream<number>('bench/jobs', { key: String, create: { metadata: true } })
  const jobs = jobsAt(eu)
  await Promise.all(Array.from({ length: JOBS }, (_, nth) => jobs.write(nth, { delayMs: DAY_MS + nth })))
  // The queue stores the delayed jobs on its way to this one.
  await jobs.write(JOBS)
  const [due] = await jobs.queue('work', { deadLetter: 'bench/dead' }).receive()
  await due!.ack()
  const mirror = us.mirror('bench/*')
  await mirror.create({ from: 'eu' })
  while ((await mirror.status()).some(({ state }) => state !== 'following')) await setTimeout(20)

  let writtenMs = performance.now()
  const write = async (): Promise<void> => {
    try {
      for (; ; await setTimeout(10)) writtenMs = await jobs.write(0).then(() => performance.now())
    } catch (error) {
      if (!(error instanceof MillraceError) || error.code !== 'read-only') throw error
    }
  }
  await Promise.all([write(), mirror.promote()])
  await jobsAt(us).write(0)
  const stoppedMs = performance.now() - writtenMs
  const { delayed, completed } = await jobsAt(us).queue('work').info()
  strictEqual(delayed + completed, JOBS + 1)
  results.figuresOf('promotion')('time without writes, with 10,000 delayed jobs', 'ms', stoppedMs)
}
