/** Finds the newest events of a stream without reading the older ones. */
import type { StreamCut } from '../../client/read/cuts.ts'
import type { Event } from '../../client/read/events.ts'
import type { Stream } from '../../client/stream.ts'
import type { Wait } from '../../client/wire/segment-calls.ts'

/**
 * Resolves with the last `count` events, and the cut after them. Segments have no common order, so arrival times decide
 * between them, as exactly as the server's index knows those. Pravega's server has no index, so there all is read.
 */
export async function lastEvents<T>(
  stream: Stream<T>,
  count: number,
  wait: Wait,
): Promise<{ readonly events: readonly Event<T>[]; readonly end: StreamCut }> {
  const cuts: StreamCut[] = []
  for (const position of [...(await oldestWanted(stream, count, wait)), 'tail'])
    cuts.push(await stream.cut(position, wait))
  const events: Event<T>[] = []
  // A reader interleaves segments in any order, so the older part needs a reader of its own.
  for (let next = 1; next < cuts.length; next++)
    for await (const batch of stream.read({ from: cuts[next - 1], until: cuts[next], ...wait }).batches()) {
      for (const event of batch) events.push(event)
      if (events.length > 2 * count) events.splice(0, events.length - count)
    }
  return { events: events.slice(-count), end: cuts.at(-1)! }
}

/** Bisects time. The oldest wanted event follows the first position, and precedes the second if there is one. */
async function oldestWanted<T>(stream: Stream<T>, count: number, wait: Wait): Promise<('head' | Date)[]> {
  const { oldest, events } = await stream.info(wait)
  if (oldest === undefined || events <= count) return ['head']
  const firstMs = oldest.getTime()
  let [lowMs, highMs] = [firstMs, Date.now()]
  while (highMs - lowMs > 1) {
    const from = new Date(Math.floor((lowMs + highMs) / 2))
    const newer = (await stream.segments({ from, ...wait })).reduce((sum, one) => sum + one.events, 0)
    if (newer === count) return [from]
    if (newer > count) lowMs = from.getTime()
    else highMs = from.getTime()
  }
  return [lowMs === firstMs ? 'head' : new Date(lowMs), new Date(highMs)]
}
