/** Finds where the newest events of a stream begin. A search through the client would take seconds with 1,000 segments. */
import { dateOf } from '../../base/date.ts'
import type { StreamCut } from '../../client/read/cuts.ts'
import type { Stream } from '../../client/stream.ts'
import type { Backend } from '../backend.ts'

/** Each round divides the span of time into this many parts. */
const PARTS = 16

interface Search {
  readonly count: number
  readonly signal: AbortSignal
}

/**
 * The cuts around the last `count` events. Segments have no common order, so arrival times decide between them, as
 * exactly as their indexes know those.
 */
export async function lastEvents(
  backend: Backend,
  stream: Stream<Uint8Array>,
  { count, signal }: Search,
): Promise<{ readonly from: StreamCut; readonly until: StreamCut }> {
  const wait = { signal }
  const cuts: StreamCut[] = []
  for (const position of [...(await oldestWanted(backend, stream, { count, signal })), 'tail'])
    cuts.push(await stream.cut(position, wait))
  const until = cuts.at(-1)!
  let from = cuts[0]!
  let surplus = (await stream.segments({ from, until, signal })).reduce(
    (sum, one) => sum + one.events,
    -count,
  )
  // A reader interleaves segments in any order, so the older part needs a reader of its own.
  for (const next of cuts.slice(1)) {
    if (surplus <= 0) break
    const reader = stream.read({ from, until: next, signal })
    from = next
    for await (const _event of reader)
      if (--surplus === 0) {
        from = reader.cut()
        break
      }
  }
  return { from, until }
}

/** The oldest wanted event follows the first position, and precedes the second if there is one. */
async function oldestWanted(
  { arrivals, host }: Backend,
  stream: Stream<Uint8Array>,
  { count, signal }: Search,
): Promise<('head' | Date)[]> {
  const segments = (await stream.segments({ signal })).filter(({ events }) => events > 0)
  if (segments.reduce((sum, { events }) => sum + events, 0) <= count) return ['head']
  let [bucketMs, wanted] = [PARTS ** 10, count]
  let fromMs = Math.ceil(host.clock.now()) + 1 - bucketMs
  while (bucketMs > 1) {
    bucketMs /= PARTS
    const query = { fromMs, bucketMs, count: PARTS, isRounded: true }
    const found = await arrivals(
      segments.map(({ id }) => ({ segment: `${stream.name}/${id}`, ...query })),
      signal,
    )
    let nth = PARTS - 1
    for (; nth > 0; nth--) {
      const events = found.reduce((sum, one) => sum + (typeof one === 'object' ? one.events[nth]! : 0), 0)
      if (events >= wanted) break
      wanted -= events
    }
    fromMs += nth * bucketMs
  }
  return [dateOf(fromMs), dateOf(fromMs + 1)]
}
