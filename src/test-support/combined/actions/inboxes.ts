/** What may go wrong between a Kafka producer's batch and the segments of its stream. */
import { ok } from 'node:assert/strict'
import { mock } from 'node:test'
import { sleep } from '../../../base/concurrency/waiting.ts'
import { Broker } from '../../../broker/broker.ts'
import type { Delivery } from '../../../protocol/kafka/topics.ts'
import { isMillraceError } from '../../../client/errors.ts'
import { SegmentStore } from '../../../segment-store/segment-store.ts'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import { patch } from '../../cluster/planted-bugs.ts'
import { cutUp } from '../../streams/elastic.ts'
import { checkCopy } from '../checks.ts'
import type { Feed } from '../model.ts'
import type { Actions, Run } from '../run.ts'
import { SCOPE } from '../site.ts'
import { write } from './writes.ts'

const PARTITIONS = 8

export const INBOXES: Actions = {
  'produce where the cut is forbidden': {
    needs: ['kafka', 'forbidden cuts'],
    weight: 8,
    when: (_, feed) =>
      feed.kind === 'metadata' &&
      !feed.isSealed &&
      ![...feed.records.values()].some(({ protocol }) => protocol === 'kafka'),
    async play(run, feed, random) {
      const [stream, scope] = [run.primary.stream(feed.target), run.primary.store.scope(SCOPE)]
      const countSegments = async (): Promise<number> => (await stream.info()).topology.segments.length
      const obstacle = random.pick(['quota', 'guarantee'])
      const forbid = (isOn: boolean): Promise<unknown> =>
        obstacle === 'quota'
          ? scope.update({ quota: isOn ? { segments: 1, graceMs: 0 } : null })
          : stream.update({ guarantee: isOn ? { bytesPerSecond: 100_000 } : null })
      await forbid(true)
      const before = await countSegments()
      feed.isTopic = true
      await write(run, feed, random)
      await checkCopy(run, run.primary, feed)
      const after = await countSegments()
      // Under a guarantee, the load may still split a segment.
      ok(after <= before || (obstacle === 'guarantee' && after < 4 * before), `cut: despite a ${obstacle}`)
      if (after < PARTITIONS && (await run.primary.kafka.partitionsOf(feed.name)) >= PARTITIONS)
        run.count(`a ${obstacle} forbids the cut`)
      await forbid(false)
    },
  },

  'delay the deliveries': {
    needs: ['kafka'],
    weight: 3,
    when: takesProducers,
    async play(run, feed, random) {
      const scale = async (): Promise<void> => {
        await run.world.sleep(random.fork('scale').exponential(100))
        if (run.has('scaling')) await splitAndMerge(run, feed, random.fork('split'))
      }
      await withSlowDeliveries(run, random, () =>
        Promise.all([write(run, feed, random, { rounds: 6 }), scale()]),
      )
    },
  },

  'kill a leader after its delivery': {
    needs: ['kafka', 'crashes'],
    weight: 4,
    when: takesProducers,
    play: (run, feed, random) =>
      interrupt(run, feed, random, async ({ machine, segment, send }) => {
        await send().catch(() => undefined)
        await splitAndMerge(run, feed, random.fork('split'), segment)
        run.note(`  ${machine} crashes`)
        await run.primary.crash(random.fork('down').integer(3000), machine)
        run.count('a leader dies between a delivery and its cursor')
      }),
  },

  'stall a leader before its delivery': {
    needs: ['kafka', 'cluster'],
    weight: 10,
    when: (run, feed) => run.primary.isCluster && takesProducers(run, feed),
    play: (run, feed, random) =>
      interrupt(run, feed, random, async ({ machine, segment, send, sendLate }) => {
        const { primary, world } = run
        const node = world.node(machine)
        const [stalled, other] = [primary.serverOn(machine), primary.machines.find((one) => one !== machine)!]
        const { rejoins } = stalled.node!.counts
        run.note(`  ${machine} stalls`)
        run.suspensions++
        node.pause()
        await run.eventually(async () =>
          primary.serverOn(other).store.containers.every(({ failure }) => failure === undefined)
            ? undefined
            : `stuck: ${other} has not replaced ${machine}`,
        )
        // The successor may have repeated the delivery by then, or not.
        await world.sleep(random.fork('late').pick([0, 15_000]))
        if (random.fork('scales').chance(0.7)) await splitAndMerge(run, feed, random.fork('split'), segment)
        if (await sendLate(other)) run.count('a replaced leader still delivers')
        node.resume()
        send().catch(() => undefined)
        await run.eventually(async () =>
          stalled.node!.counts.rejoins > rejoins && stalled.node!.self !== undefined
            ? undefined
            : `stuck: ${machine} has not joined again`,
        )
      }),
  },
}

function takesProducers(_: Run, feed: Feed): boolean {
  return feed.isTopic && feed.kind !== 'topic' && !feed.isSealed
}

/** A delivery that its leader is about to send. */
interface Caught {
  readonly machine: string
  readonly segment: string
  /** Sends it from the leader. */
  send(): Promise<unknown>
  /** Lets it arrive at another node, as if the network had held it back. Resolves with whether that node has served it. */
  sendLate(machine: string): Promise<boolean>
}

/** Passes each delivery at the primary site through `hook` during the work. Unless it `writesDirectly`, each batch has one. */
async function withDeliveries<T>(
  run: Run,
  { writesDirectly }: { readonly writesDirectly: boolean },
  hook: (delivery: Caught, broker: Broker) => Promise<unknown>,
  work: () => Promise<T>,
): Promise<T> {
  const site = run.primary
  const brokers = new Map<string, Broker>()
  const remove = patch(
    Broker.prototype,
    'call',
    (call) =>
      function (this: Broker, container, name, request, signal) {
        const send = (): Promise<unknown> => call.call(this, container, name, request, signal)
        const machine = site.machineOf(this.env.store)
        if (machine !== undefined) brokers.set(machine, this)
        if (name !== 'deliver' || machine === undefined) return send()
        const sendLate = async (to: string): Promise<boolean> =>
          'response' in ((await brokers.get(to)?.serve({ name, request })) ?? {})
        return hook({ machine, segment: (request as Delivery).segment, send, sendLate }, this)
      } as Broker['call'],
  )
  const canLink = writesDirectly ? undefined : mock.getter(SegmentStore.prototype, 'canLink', () => false)
  try {
    return await work()
  } finally {
    canLink?.mock.restore()
    remove()
  }
}

/** Other writers and the controller then overtake the batches in the inboxes. */
export function withSlowDeliveries<T>(run: Run, random: SimRandom, work: () => Promise<T>): Promise<T> {
  const own = random.fork('delays')
  const delay = ({ send }: Caught, { env }: Broker): Promise<unknown> =>
    sleep(env.host.clock, own.exponential(own.pick([5, 200]))).then(send)
  return withDeliveries(run, { writesDirectly: random.fork('direct').chance(0.5) }, delay, work)
}

/** Writes, and hands one delivery to `fault`, which must end its leader. That leader never gets the answer. */
async function interrupt(
  run: Run,
  feed: Feed,
  random: SimRandom,
  fault: (delivery: Caught) => Promise<void>,
): Promise<void> {
  let passes = random.fork('nth').integer(4)
  let faulting: Promise<void> | undefined
  const failed = Promise.withResolvers<never>()
  const hook = (delivery: Caught): Promise<unknown> => {
    if (passes-- !== 0) return delivery.send()
    faulting = fault(delivery)
    faulting.catch(failed.reject)
    return Promise.withResolvers().promise
  }
  await withDeliveries(run, { writesDirectly: false }, hook, async () => {
    await Promise.race([write(run, feed, random, { rounds: 5 }), failed.promise])
    passes = -1
    await faulting
  })
}

/** Splits the named segment or any other, and often merges its parts again. Auto-scaling and commits may get in the way. */
async function splitAndMerge(run: Run, feed: Feed, random: SimRandom, name = ''): Promise<void> {
  const stream = run.primary.stream(feed.target)
  const openSegments = async () => (await run.retry(() => stream.info())).topology.segments
  const scale = (seal: Awaited<ReturnType<typeof openSegments>>, parts: number): Promise<boolean> =>
    run
      .retry(() => stream.scale({ seal: seal.map(({ id }) => id), into: cutUp(run.world, seal, parts) }))
      .then(
        () => true,
        (error: unknown) => {
          if (isMillraceError(error) && ['segment-not-open', 'conflict'].includes(error.code)) return false
          // Half of a segment that is not cut yet can have the keys of several partitions.
          if (isMillraceError(error) && error.message.includes('would span more than one')) return false
          throw error
        },
      )
  const before = await openSegments()
  const split = before.find(({ id }) => name.endsWith(`/${id}`)) ?? random.pick(before)
  if (!(await scale([split], 2)) || random.chance(0.3)) return
  const { low, high } = split.range
  const parts = (await openSegments()).filter(({ range }) => low <= range.low && range.high <= high)
  if (parts.length > 1 && (await scale(parts, 1))) run.count('segments merge during a delivery')
}
