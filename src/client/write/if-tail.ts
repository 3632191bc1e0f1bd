/**
 * Writes with `ifTail`: a conditional append to the segment of the events' key. Where keys are stored, the server passes
 * over recent events of other keys. If it refuses, the client searches for the key up to the tail, and tries again there.
 */
import { Backoff, orAborted } from '../../base/concurrency/waiting.ts'
import type { KeyRange } from '../../protocol/key-range.ts'
import { EVENT_BYTES_MAX, EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { looksLikePosition } from '../../protocol/position.ts'
import { Tolerates } from '../../protocol/segment/key-condition.ts'
import {
  afterLostResponse,
  eventsOutcomeUnknown,
  invalidArgument,
  isMillraceError,
  MillraceError,
  type Sending,
} from '../errors.ts'
import { WantedKey } from '../read/key.ts'
import { KeySearch, tailConflict } from '../find/key-search.ts'
import type { Cut, Segment, StreamMetadata } from '../metadata/metadata.ts'
import { chainOf, resolve, targetOf } from '../metadata/resolve.ts'
import {
  checkReached,
  cutOfAnother,
  parseCuts,
  type ParsedCuts,
  type StreamCut,
  withTags,
} from '../metadata/cuts.ts'
import type { EventForm } from '../read/events.ts'
import { isOfEarlierEpoch } from '../metadata/segment-order.ts'
import type { ClientContext } from '../context.ts'
import { routeOf } from '../wire/routes.ts'
import { isSegmentError, unlessMissing, type Wait } from '../wire/segment-calls.ts'
import { type Author, type Append, ConditionalWriter, newAuthor } from './conditional-writer.ts'
import type { EncodedEvent } from './event-pusher.ts'
import { withHeaders } from './event-queue.ts'
import { isSameKey, type Key, keyIn } from '../events/event-metadata.ts'
import type { KeyHashes } from './key-hashes.ts'
import type { KindGuard } from './kind-guard.ts'
import { payloadsOf } from './one-append.ts'
import { Routing, SINGLE_ORDER } from './routing.ts'

/** How often other keys or scales may overtake a write. */
const ROUNDS_MAX = 20
const IN_DOUBT_MAX = 10_000

export interface IfTailContext extends ClientContext {
  readonly keyHashes: KeyHashes
  /** Writer identities for `ifTail`. They are reused, because the store keeps each one in memory for weeks. */
  readonly idleAuthors: Author[]
  /** The latest writes with `ifTail` that have failed but may be stored, each as its stream, position and key. */
  readonly writesInDoubt: Set<string>
}

interface Parts<T> {
  readonly context: IfTailContext
  readonly metadata: StreamMetadata
  readonly guard: KindGuard
  readonly form: EventForm<T>
}

/** Where the events go now, and their bytes for that kind of stream. */
interface Route {
  readonly target: StreamMetadata
  readonly open: readonly bigint[]
  readonly segment: Segment
  readonly data: Buffer
}

type Outcome = 'stored' | 'grown' | 'sealed'

/** Rejects `conflict` unless the condition of `WriteOptions.ifTail` holds, or `position-lost`. */
export async function writeIfTail<T>(
  parts: Parts<T>,
  events: readonly EncodedEvent[],
  ifTail: StreamCut,
  sending: Sending,
): Promise<void> {
  if (typeof ifTail !== 'string' || !looksLikePosition(ifTail))
    throw invalidArgument("ifTail must be an exact position, such as the result of stream.cut('tail')")
  const cuts = parseCuts(ifTail, parts.metadata.stream)
  const { metadata } = parts
  const { stream } = metadata
  if (cuts.of(stream) === undefined) {
    const target = await targetOf(metadata, { signal: sending.signal })
    const cut = await cuts.find(target, { signal: sending.signal })
    if (cut === undefined && target === metadata) throw cutOfAnother(stream)
  }
  if (events.length === 0) return
  const key = keyIn(events[0]!.metadata)
  if (events.some((event) => !isSameKey(keyIn(event.metadata), key)))
    throw invalidArgument(`All events of a write to ${stream} with ifTail must have the same key`)
  const { writesInDoubt } = parts.context
  // Without the bytes, because a repeated event can have a new timestamp.
  const id = `${stream} ${ifTail} ${key?.toString()}`
  const noteDoubt = (): void => {
    if (sending.mayBeStored) writesInDoubt.add(id)
    if (writesInDoubt.size > IN_DOUBT_MAX) writesInDoubt.delete(writesInDoubt.values().next().value!)
  }
  const writing = new ConditionalWrite(parts, events, cuts, sending).run()
  try {
    // The caller gets its rejection at the abort, even if the write then succeeds.
    await orAborted(writing, sending.signal)
    if (sending.signal?.aborted) noteDoubt()
  } catch (error) {
    if (!isMillraceError(error) || error.code !== 'conflict') noteDoubt()
    // A `conflict` would make the application write the events again, at the new tail.
    else if (writesInDoubt.has(id)) throw repeatInDoubt(stream)
    // Later writes of the key wait for an aborted one to end.
    return writing
  }
}

function repeatInDoubt(stream: string): MillraceError {
  const problem = `The events may already be in ${stream}: the condition no longer holds, and an earlier write with this key and ifTail had an unknown outcome. Read from the ifTail position, and look for your own event. Decide again only if it is not there`
  return new MillraceError('unknown-outcome', problem, { stream })
}

class ConditionalWrite<T> {
  readonly #parts: Parts<T>
  readonly #events: readonly EncodedEvent[]
  readonly #key: Key | undefined
  readonly #cuts: ParsedCuts
  readonly #sending: Sending
  readonly #wait: Wait

  constructor(parts: Parts<T>, events: readonly EncodedEvent[], cuts: ParsedCuts, sending: Sending) {
    this.#parts = parts
    this.#events = events
    this.#key = keyIn(events[0]!.metadata)
    this.#cuts = cuts
    this.#sending = sending
    this.#wait = { signal: sending.signal }
  }

  async run(): Promise<void> {
    const { context, form } = this.#parts
    let route = await this.#route()
    if (this.#key === undefined || route.segment.kind === undefined) return this.#ifSegmentUnchanged(route)
    const isDerived = typeof form.keyOf === 'function'
    const search = new KeySearch(context, form, new WantedKey(this.#key, { isDerived }), this.#wait.signal)
    // The key has no event between the application's position and this cut.
    let cut = await this.#cutIn(route.target, search)
    const backoff = new Backoff(context.host)
    // During a scale, a reader can reach the successors before they are listed as open.
    while (await this.#isAhead(route, cut)) {
      await backoff.wait(this.#wait.signal, context.closing)
      route = await this.#route()
      if (route.segment.kind === undefined) return this.#ifSegmentUnchanged(route)
      cut = await this.#cutIn(route.target, search)
    }
    for (let lost = 0; lost < ROUNDS_MAX;) {
      const [{ target, open, segment }, from] = [route, cut]
      // One search at a time, so that a burst of writes does not open a connection for each.
      if (hasScaled(route, from))
        cut = await context.updates.run(segment.name, () => search.inStream(target, from, open))
      const tried = cut
      const outcome = await this.#append(
        route,
        tried,
        isDerived ? Tolerates.otherKeys : Tolerates.otherKeysAndKeyless,
      )
      if (outcome === 'stored') return
      if (outcome === 'grown')
        cut = await context.updates.run(segment.name, () => search.inSegment(target, tried, segment))
      else {
        await backoff.wait(this.#wait.signal, context.closing)
        route = await this.#route()
        if (route.segment.kind === undefined) return this.#ifSegmentUnchanged(route)
        if (route.target.stream !== target.stream) cut = await this.#cutIn(route.target, search)
      }
      // The wait for a scale to finish is no lost round.
      if (outcome === 'grown' || route.segment.name !== segment.name) lost++
    }
    const problem = `Nothing was written to ${form.stream} because of contention: other keys or scales overtook the write ${ROUNDS_MAX} times. No event of its own key was found, so you can repeat it with the same ifTail`
    throw new MillraceError('conflict', problem, { stream: form.stream })
  }

  async #isAhead({ target, open }: Route, cut: Cut): Promise<boolean> {
    const newest = open.reduce((one, other) => (isOfEarlierEpoch(one, other) ? other : one))
    const later = [...cut.keys()].find((id) => isOfEarlierEpoch(newest, id))
    if (later === undefined) return false
    return (
      (await unlessMissing(this.#parts.context.segments.segmentState(target.nameOf(later), this.#wait))) !==
      undefined
    )
  }

  async #ifSegmentUnchanged(route: Route): Promise<void> {
    const { stream, keyOf } = this.#parts.form
    // The alias may have moved to another stream since the cut.
    const cut: Cut = this.#cuts.of(route.target.stream) ?? new Map<bigint, number>()
    if (this.#key === undefined && keyOf === null && cut.size > 1)
      throw invalidArgument(`A write with ifTail needs a key, because ${stream} has several segments`)
    const start = cut.has(route.segment.id) ? cut : await this.#carried(route, cut)
    const outcome = await this.#append(route, start, undefined)
    if (outcome === 'stored') return
    // After a restore, this very write makes the store replace the segment.
    const now = outcome === 'sealed' ? await this.#route() : route
    if (now.segment.name !== route.segment.name) return this.#ifSegmentUnchanged(now)
    const what = outcome === 'grown' ? 'no longer ends at' : 'was sealed after'
    throw tailConflict(
      stream,
      `the segment ${what} the ifTail position. Without a stored key, the condition covers the whole segment`,
    )
  }

  /** The start of the route's segment, if only scales to the same keys lie between the cut and there. Otherwise the cut. */
  async #carried({ target, segment }: Route, cut: Cut): Promise<Cut> {
    const [{ segments }, wait] = [this.#parts.context, this.#wait]
    const hasSameKeys = ({ low, high }: KeyRange): boolean => low === segment.low && high === segment.high
    const ranges = await target.rangesOf([...cut.keys()], wait)
    let id = [...ranges].find(([, range]) => hasSameKeys(range))?.[0]
    while (id !== segment.id) {
      if (id === undefined) return cut
      const state = await target.stateOf(segments, id, wait)
      if (state?.sealed !== true || state.writeOffset !== (cut.get(id) ?? 0)) return cut
      id = (await target.successors(id, wait)).find(hasSameKeys)?.id
    }
    const start = await withTags(target, segments, new Map([[id, 0]]), wait)
    // In this order, a restore at any time fails either this check or the tag of the start.
    await checkReached(target, segments, { cut, wait })
    return start
  }

  async #route(): Promise<Route> {
    const { context, metadata, guard } = this.#parts
    const open = await context.joined.share(`writable ${metadata.stream}`, this.#wait.signal, (wait) =>
      metadata.writable(wait),
    )
    const target = metadata.ofSegment(open[0]!.name)
    const routing = new Routing(open)
    const conflict = guard.refusalOf(routing.kind, target === metadata)
    if (conflict !== undefined) throw conflict
    const nowMs = context.host.clock.now()
    const { hasEnvelopes } = routing
    const payloads = payloadsOf(this.#events, { stream: metadata.stream, hasEnvelopes, nowMs })
    const hash = this.#key === undefined ? SINGLE_ORDER : context.keyHashes.of(this.#key)
    const segment = routeOf(open, routing.hashOf(hash, this.#events[0]!.metadata))!
    return { target, open: open.map(({ id }) => id), segment, data: oneAppendOf(payloads, metadata.stream) }
  }

  /** The application's cut of the target. After a switch, it searches the earlier streams, and returns the place of the switch. */
  async #cutIn(target: StreamMetadata, search: KeySearch<T>): Promise<Cut> {
    const own = this.#cuts.of(target.stream)
    if (own !== undefined) return own
    const { metadata, context } = this.#parts
    for (const oldest of (await resolve(metadata, this.#wait)).streams) {
      const chain = await chainOf(metadata.of(oldest), this.#wait)
      for (const link of chain) await this.#cuts.find(link.metadata, this.#wait)
      const last = chain.findIndex((link) => link.metadata.stream === target.stream)
      const first = chain.findIndex((link) => this.#cuts.of(link.metadata.stream) !== undefined)
      if (first < 0 || last < first) continue
      for (const { metadata: one, entry } of chain.slice(first, last))
        await search.inStream(one, this.#cuts.of(one.stream) ?? entry!)
      return withTags(target, context.segments, chain[last]!.entry!, this.#wait)
    }
    throw tailConflict(
      metadata.stream,
      `it now writes to ${target.stream}, which does not continue the ifTail position`,
    )
  }

  async #append({ target, segment, data }: Route, cut: Cut, tolerates: number | undefined): Promise<Outcome> {
    const [{ context }, sending, wait] = [this.#parts, this.#sending, this.#wait]
    const { id, name, kind, expireAfterMs } = segment
    // The cut lacks a segment that was created after it, and has no offset for one that a reader had not reached.
    const expectedOffset = cut.get(id) ?? -1
    const conditional = { data, expectedOffset, tag: cut.tags?.get(id), expireAfterMs, tolerates, sending }
    const attempt = async (): Promise<Outcome> => {
      const result = await append(this.#parts, name, conditional)
      sending.mayBeStored = result === 'stored'
      return result
    }
    let outcome = expectedOffset < 0 ? 'sealed' : await attempt()
    // Behind an open Kafka transaction, a partition refuses although its tail has not moved. After a `conflict`, the
    // application would find the same tail and try again at once.
    for (const backoff = new Backoff(context.host); kind === 'topic' && outcome === 'grown';) {
      const state = await unlessMissing(context.segments.segmentState(name, wait))
      if (state?.writeOffset !== expectedOffset) break
      await backoff.wait(wait.signal, context.closing)
      outcome = await attempt()
    }
    if (outcome === 'stored') context.writes.count(this.#events.length, data.length)
    if (outcome === 'sealed' && cut.tags?.size) await checkReached(target, context.segments, { cut, wait })
    return outcome
  }
}

/** Whether segments other than the route's can have events of the key after the cut. */
function hasScaled({ segment, open }: Route, cut: Cut): boolean {
  if ((cut.get(segment.id) ?? -1) < 0) return true
  // The growth of a topic moves keys between any two segments.
  return (
    segment.kind === 'topic' &&
    [...cut.keys()].some((id) => isOfEarlierEpoch(id, segment.id) && !open.includes(id))
  )
}

async function append(
  { context, metadata }: Pick<Parts<unknown>, 'context' | 'metadata'>,
  segment: string,
  conditional: Append,
): Promise<Outcome> {
  const { host, locations, appendPool: pool, idleAuthors } = context
  const author = idleAuthors.pop() ?? newAuthor(host)
  const writer = new ConditionalWriter({ host, locations, pool }, segment, author)
  try {
    return (await writer.append(conditional)) ? 'stored' : 'grown'
  } catch (error) {
    const isDeleted = isSegmentError(error, 'no-such-segment')
    // A `conflict` would make the application write the events again.
    if (writer.isInDoubt)
      throw isDeleted
        ? eventsOutcomeUnknown(metadata.stream, segment)
        : afterLostResponse(error, metadata.stream)
    if (isDeleted || isSegmentError(error, 'sealed')) return 'sealed'
    throw error
  } finally {
    // An attempt that is still in flight must not be mistaken for the next call's.
    if (!writer.isInDoubt) idleAuthors.push(author)
  }
}

function oneAppendOf(payloads: readonly Buffer[], stream: string): Buffer {
  const length = payloads.reduce((sum, bytes) => sum + EVENT_HEADER_BYTES + bytes.length, 0)
  if (length > EVENT_HEADER_BYTES + EVENT_BYTES_MAX) {
    const problem = `Write with ifTail too large for ${stream}: ${length - EVENT_HEADER_BYTES} bytes, and the limit for all its events is ${EVENT_BYTES_MAX}`
    throw new MillraceError('event-too-large', problem, { stream, bytesMax: EVENT_BYTES_MAX })
  }
  return withHeaders(payloads)
}
