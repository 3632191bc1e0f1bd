/** The workloads of our own client. Each runs until it fails. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import type { MillraceError, Store, Stream } from 'millrace'
import { checkScan, type History, type Mark, parseEvent } from './history.ts'
import { MINUTE_MS, RETENTION_MS, SCOPE, STREAMS, type Workload } from './plan.ts'

const KEYS = 4
const PADDING_BYTES = 150
const IN_FLIGHT_MAX = 100
/** Half minutes in which a stream must both split and merge. A new controller can put off the merges of one wave. */
const SCALING_ROUNDS = 90
/** A fault can cost a job several attempts, and a job that has failed for good would look lost. */
export const QUEUE = { ordered: true, attempts: 100, backoffMs: 100 } as const

export interface Context {
  readonly store: Store
  /** A client of the second site. */
  readonly mirror: Store
  /** Has the writes of this process. */
  readonly history: History
  /** Differs for each start of a workload. */
  readonly id: string
  connect(): Promise<Store>
  now(): number
  sleep(ms: number): Promise<void>
  /** Reports an event that was acknowledged or read, or else a finished round. */
  did(event?: string): void
}

export type Workloads = Partial<Record<Workload, (context: Context) => Promise<void>>>

export const WORKLOADS: Workloads = {
  writer: (context) => write(context, 'orders', 500),
  'job-writer': (context) => write(context, 'jobs', 3000),

  /** Keys also come and go, so compaction must remove tombstones. */
  'price-writer': (context) =>
    every(context, 2000, async (number) => {
      const prices = streamOf(context.store, 'prices')
      const events = eventsOf(context, number)
      const brief = `${context.id}-brief-${number}`
      await Promise.all([prices.writeAll([...events, `${brief} 1`]), prices.remove(brief)])
      for (const event of events) context.did(event)
    }),

  transactions: (context) =>
    every(context, 10_000, async (number) => {
      const orders = streamOf(context.store, 'orders')
      for (const commits of number % 4 === 0 ? [false, true] : [true]) {
        const events = eventsOf(context, commits ? number : 0)
        await using transaction = await orders.transaction({ leaseMs: RETENTION_MS })
        for (const event of events) await transaction.write(event)
        await (commits ? transaction.commit() : transaction.flush())
        if (commits) for (const event of events) context.did(event)
      }
    }),

  reader: (context) => follow(context, streamOf(context.store, 'orders').read()),
  bills: (context) => follow(context, streamOf(context.store, 'bills').read()),
  'topic-reader': (context) => follow(context, streamOf(context.store, 'clicks').read()),
  'view-reader': (context) => follow(context, streamOf(context.store, 'views').read()),
  'mirror-orders': (context) => follow(context, streamOf(context.mirror, 'orders').read()),
  'mirror-clicks': (context) => follow(context, streamOf(context.mirror, 'clicks').read()),

  /** One reader stays, and others join and leave. */
  async group(context) {
    const group = streamOf(context.store, 'orders').group('shipping')
    await using steady = group.reader()
    const reading = follow(context, steady)
    reading.catch(() => undefined)
    await every(context, MINUTE_MS, async () => {
      const guest = group.reader()
      try {
        await Promise.race([reading, follow(context, guest), context.sleep(MINUTE_MS / 2)])
      } finally {
        // A fault can cost a reader its segments. Then `close` reports that events are delivered again.
        await guest.close().catch(unlessUnavailable)
      }
    })
  },

  queue: ({ store, did }) =>
    streamOf(store, 'jobs')
      .queue('work', QUEUE)
      .consume(
        ({ value, attempt }) => {
          if (parseEvent(value).number % 7 === 0 && attempt === 1) throw new Error('A planned failure')
          did(value)
        },
        { concurrency: KEYS },
      ),

  process: ({ store, did }) => bill(store, did),

  /** A window's value lists its events. A fault makes some late, and those are listed on their own. */
  windows({ store, did }) {
    const totals = streamOf(store, 'totals')
    const brief = (event: string): string => event.split(' ', 3).join(' ')
    return streamOf(store, 'views')
      .group('totals')
      .windows({
        sizeMs: 10_000,
        graceMs: 5000,
        initial: [] as string[],
        add: (events, { value }) => [...events, brief(value)],
        onClose({ value }, step) {
          step.write(totals, value.join(','))
          did()
        },
        onUncounted: ({ value }, step) => step.write(totals, brief(value)),
      })
  },

  /** A late event is listed out of order, so this reader sorts them. It misses no repetition, and stops at a gap. */
  async totals({ store, did }) {
    const early = new Map<string, string>()
    const next = new Map<string, number>()
    for await (const { value } of streamOf(store, 'totals').read())
      for (const event of value.split(',')) {
        const { key, number } = parseEvent(event)
        let due = next.get(key) ?? 1
        assert.ok(number >= due && !early.has(`${key} ${number}`), `${event} is aborted, or counted twice`)
        early.set(`${key} ${number}`, event)
        for (; early.has(`${key} ${due}`); due++) {
          did(early.get(`${key} ${due}`))
          early.delete(`${key} ${due}`)
        }
        next.set(key, due)
      }
  },

  'auto-scaling'(context) {
    let counts: number[] = []
    return every(context, MINUTE_MS / 2, async (round) => {
      const { topology } = await streamOf(context.store, 'views').info()
      counts = [...counts.slice(1 - SCALING_ROUNDS), topology.segments.length]
      const [splits, merges] = [1, -1].map((sign) =>
        counts.some((count, nth) => sign * (count - counts[nth - 1]!) > 0),
      )
      assert.ok(round < SCALING_ROUNDS || (splits && merges), `The views had ${counts.join(', ')} segments`)
      context.did()
    })
  },

  scaling: (context) =>
    every(context, MINUTE_MS, async (round) => {
      await streamOf(context.store, 'orders').scale(round % 2 === 0 ? 2 : 4)
      context.did()
    }),

  /** No name is used twice. Every other round has a client of its own, and every third stream is left to expire. */
  churn: (context) =>
    every(context, 20_000, async (round) => {
      await using own = round % 2 === 0 ? await context.connect() : undefined
      const name = `${context.id}-${round}`
      const stream = streamOf(own ?? context.store, name)
      const events = eventsOf(context, 1)
      await stream.create({ metadata: true, expireAfterMs: RETENTION_MS })
      await stream.writeAll(events)
      for (const consumer of [stream.group(name), stream.queue(name, QUEUE)]) {
        const found = new Set<string>()
        await consumer.consume(({ value }: { value: string }) => void found.add(value), { until: 'tail' })
        assert.deepEqual(found, new Set(events))
        // The client does not retry the deletion of a queue.
        while ((await consumer.delete().catch(unlessUnavailable)) === 'unavailable') await context.sleep(1000)
      }
      if (round % 3 !== 0) await stream.delete()
      context.did()
    }),

  /** The older events come from the archive. */
  replay: (context) => scan(context, 'orders', () => eventsIn(context.store, 'orders')),
  compaction: (context) => scan(context, 'prices', () => eventsIn(context.store, 'prices')),
}

/** Copies the orders to the bills. If the table lacks the key's previous order, the bill gets the number 0, which fails the history. */
export function bill(store: Store, onEvent: () => void, options: { until?: 'tail' } = {}): Promise<void> {
  const bills = streamOf(store, 'bills')
  return streamOf(store, 'orders')
    .group('billing')
    .process(
      async ({ value }, step) => {
        const { key, number, sentMs } = parseEvent(value)
        const previous = (await step.get(key)) ?? 0
        step.put(key, number)
        step.write(bills, `${key} ${number === previous + 1 ? number : 0} ${sentMs}`)
        onEvent()
      },
      { table: store.table<number>(`${SCOPE}/billed`), ...options },
    )
}

export function keyOf(event: string): string {
  return parseEvent(event).key
}

export function streamOf(store: Store, name: string): Stream<string> {
  return store.stream<string>(`${SCOPE}/${name}`, { key: keyOf, create: false })
}

/** From the head to the tail. */
export async function* eventsIn(store: Store, name: string): AsyncGenerator<string> {
  for await (const { value } of streamOf(store, name).read({ until: 'tail', tombstones: true }))
    if (value !== null) yield value
}

/** One event for each key of the workload. */
export function eventsOf({ id, now }: Context, number: number): string[] {
  return Array.from(
    { length: KEYS },
    (_, key) => `${id}-${key} ${number} ${now()} ${randomBytes(PADDING_BYTES).toString('hex')}`,
  )
}

/** Counts the rounds from 1. A late round is not made up for, so no burst follows a fault. */
export async function every(
  { sleep }: Pick<Context, 'sleep'>,
  periodMs: number,
  play: (round: number) => Promise<void>,
): Promise<void> {
  for (let round = 1; ; round++) await Promise.all([play(round), sleep(periodMs)])
}

export async function follow({ did }: Context, events: AsyncIterable<{ value: string }>): Promise<void> {
  for await (const { value } of events) did(value)
}

/** Reads a whole stream again and again. It must have this process's events of the last two minutes. */
export function scan(context: Context, stream: string, read: () => AsyncIterable<string>): Promise<void> {
  const { history, now, sleep, did } = context
  const isCompacted = STREAMS[stream]!.compact === true
  let marks: (Mark & { atMs: number })[] = []
  return every(context, MINUTE_MS / 2, async () => {
    const to = { ...history.mark(), atMs: now() }
    marks = [...marks.filter(({ atMs }) => atMs > to.atMs - 2 * MINUTE_MS), to]
    // The gateway caches lengths for a second.
    await sleep(2000)
    await checkScan(read(), { stream, from: marks[0]!, to, isCompacted }).then(
      () => did(),
      (error: unknown) => {
        // Retention or compaction can overtake a slow pass, at the gateway by a whole file. Such a pass counts as no progress.
        if (now() - marks[0]!.atMs < RETENTION_MS - 1.5 * MINUTE_MS) throw error
      },
    )
  })
}

function unlessUnavailable(error: MillraceError): 'unavailable' {
  if (error.code !== 'unavailable') throw error
  return error.code
}

/** Does not wait for each acknowledgement, so a fault finds many writes in flight. */
function write(context: Context, name: string, periodMs: number): Promise<void> {
  const stream = streamOf(context.store, name)
  const recent: Promise<void>[] = []
  return every(context, periodMs, async (number) => {
    for (const event of eventsOf(context, number)) {
      const written = stream.write(event).then(() => context.did(event))
      written.catch(() => undefined)
      if (recent.push(written) > IN_FLIGHT_MAX) await recent.shift()
    }
  })
}
