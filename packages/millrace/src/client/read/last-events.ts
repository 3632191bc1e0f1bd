/** Finds the newest events of a stream without reading the older ones. */
import { dateOf } from '../../base/date.ts'
import type { StreamCut } from './cuts.ts'
import type { Event } from './events.ts'
import type { Stream } from '../stream.ts'
import type { Wait } from '../wire/segment-calls.ts'

type Search = Wait & { readonly nowMs: number }

/**
 * Resolves with the last `count` events, and the cut after them. Segments have no common order, so arrival times decide
 * between them, as exactly as the server's index knows those. Pravega's server has no index, so there all is read.
 */
export async function lastEvents<T>(
  stream: Stream<T>,
  count: number,
  { nowMs, ...wait }: Search,
): Promise<{ readonly events: readonly Event<T>[]; readonly end: StreamCut }> {
  const cuts = await cutsAround(stream, count, { nowMs, ...wait })
  const events: Event<T>[] = []
  // A reader interleaves segments in any order, so the older part needs a reader of its own.
  for (let next = 1; next < cuts.length; next++)
    for await (const batch of stream.read({ from: cuts[next - 1], until: cuts[next], ...wait }).batches()) {
      for (const event of batch) events.push(event)
      if (events.length > 2 * count) events.splice(0, events.length - count)
    }
  return { events: events.slice(-count), end: cuts.at(-1)! }
}

/** The cuts around the events that `lastEvents` returns. It holds none of them in memory. */
export async function lastEventsRange<T>(
  stream: Stream<T>,
  count: number,
  { nowMs, ...wait }: Search,
): Promise<{ readonly from: StreamCut; readonly until: StreamCut }> {
  const cuts = await cutsAround(stream, count, { nowMs, ...wait })
  const until = cuts.at(-1)!
  let from = cuts[0]!
  let surplus = (await stream.segments({ from, until, ...wait })).reduce(
    (sum, one) => sum + one.events,
    -count,
  )
  for (const next of cuts.slice(1)) {
    if (surplus <= 0) break
    const reader = stream.read({ from, until: next, ...wait })
    from = next
    for await (const _event of reader)
      if (--surplus === 0) {
        from = reader.cut()
        break
      }
  }
  return { from, until }
}

/** The cuts of `oldestWanted`, and the tail. */
async function cutsAround<T>(
  stream: Stream<T>,
  count: number,
  { nowMs, ...wait }: Search,
): Promise<StreamCut[]> {
  const cuts: StreamCut[] = []
  for (const position of [...(await oldestWanted(stream, count, { nowMs, ...wait })), 'tail'])
    cuts.push(await stream.cut(position, wait))
  return cuts
}

/** Bisects time. The oldest wanted event follows the first position, and precedes the second if there is one. */
async function oldestWanted<T>(
  stream: Stream<T>,
  count: number,
  { nowMs, ...wait }: Search,
): Promise<('head' | Date)[]> {
  const { oldest, events } = await stream.info(wait)
  if (oldest === undefined || events <= count) return ['head']
  const firstMs = oldest.getTime()
  let [lowMs, highMs] = [firstMs, Math.ceil(nowMs)]
  while (highMs - lowMs > 1) {
    const from = dateOf(Math.floor((lowMs + highMs) / 2))
    const newer = (await stream.segments({ from, ...wait })).reduce((sum, one) => sum + one.events, 0)
    if (newer === count) return [from]
    if (newer > count) lowMs = from.getTime()
    else highMs = from.getTime()
  }
  return [lowMs === firstMs ? 'head' : dateOf(lowMs), dateOf(highMs)]
}
