import { deepStrictEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import type { World } from '../../testing/sim/world.ts'
import { createStore } from '../store.ts'
import type { Stream } from '../stream.ts'
import { connectLocalController } from '../wire/local-controller.ts'

const until = 'tail'

interface Scene {
  readonly world: World
  readonly stream: Stream<string>
  /** Reads the sealed stream to its end. */
  finish(): Promise<void>
}

/** Each takes the event `lost` from a group with `keeps`. */
const DELETERS: Record<string, (scene: Scene) => Promise<unknown>> = {
  async 'a truncation'({ stream }) {
    await stream.write('lost')
    await stream.truncate('tail')
  },
  async ageMsMax({ stream, world }) {
    await stream.write('lost')
    await stream.update({ retention: { ageMs: 5000, ageMsMax: 20_000 } })
    await world.sleep(60_000)
  },
  async 'the deletion of its stream'({ stream, world }) {
    await stream.write('lost')
    await stream.delete()
    await stream.create()
    await world.sleep(1000)
  },
  async 'a truncation of the stream that replaces a finished one'({ stream, world, finish }) {
    await stream.seal()
    await finish()
    await stream.delete()
    await stream.write('lost')
    await world.sleep(1000)
    await stream.truncate('tail')
  },
}

for (const [deleter, take] of Object.entries(DELETERS))
  for (const [how, name, create] of [
    ['consume', 'shop/orders', { partitions: 1 }],
    ['process', 'shop/orders', {}],
    ['consume', 'shop/all', {}],
  ] as const)
    test(
      `missed events: ${how}() of ${name} reports ${deleter}, and continues`,
      withBroker(async ({ world }) => {
        const { host } = world.node('client')
        const kinds: string[] = []
        const controller = connectLocalController(host, { host: 'server', port: 9090 })
        const store = createStore({ host, controller, report: ({ kind }) => void kinds.push(kind) })
        const stream = store.stream<string>('shop/orders', { create })
        await stream.create()
        await store.set('shop/all').create({ prefix: 'orders' })
        const group = store.stream<string>(name).group('billing', { keeps: 'unread' })
        await group.create()
        const seen: string[] = []
        const note = ({ value }: { value: string }): number => seen.push(value)
        const read = (): Promise<void> =>
          how === 'process' ? group.process(note, { until }) : group.consume(note, { until })
        // A set has no end.
        const finish = name === stream.name ? () => group.consume(note) : read
        await take({ world, stream, finish })
        await read()
        ok(kinds.includes('events-missed'))
        await stream.write('kept')
        await read()
        deepStrictEqual(seen, ['kept'])
      }),
    )
