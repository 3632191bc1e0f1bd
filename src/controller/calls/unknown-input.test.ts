/** A feeder whose input cannot be known must hold its outputs' windows. */
import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { StreamMetadata } from '../../client/metadata/metadata.ts'
import { contextOf } from '../../client/store.ts'
import type { Stream } from '../../client/stream.ts'
import { moved } from '../../client/windows/barrier.ts'
import { NEVER, type Stage } from '../../protocol/windows.ts'
import { type App, appOf, READINGS, type Reading } from '../../test-support/harness/windows.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { OutputIndex } from '../group/output-index.ts'
import { Transactions } from '../transaction/transactions.ts'

interface Scene extends App, Pick<TestContext, 'mock'> {
  /** The alias `other/raw`, which points to `other/raw-1`. */
  readonly raw: Stream<Reading>
  stages(): Promise<readonly Stage[]>
  /** For each stage, since when its events have waited. */
  waits(): Promise<readonly (number | undefined)[]>
}

function copy(from: Stream<Reading>, to: Stream<Reading>): Promise<void> {
  return from.group('copy').process(({ value }, step) => step.write(to, value), { until: 'tail' })
}

/** The group `other/copy` has copied all its input to the readings, and has stopped. */
function withFeeder(scenario: (scene: Scene) => Promise<void>): (context: TestContext) => Promise<void> {
  return async ({ mock }) => {
    await simulate(1, async (world) => {
      const { store, close } = await embeddedStore(world.node('a').host)
      const app = await appOf(world, store)
      await app.readings.create()
      await app.group.create()
      await store.stream('other/raw-1').create()
      await store.alias('other/raw').point('other/raw-1')
      const raw = store.stream<Reading>('other/raw', READINGS)
      await raw.write(app.reading('a', 0))
      await copy(raw, app.readings)
      const request = { scope: 'iot', readerGroup: 'count', generation: 0, inputs: [], wantsStages: true }
      const stages = async (): Promise<readonly Stage[]> =>
        (await contextOf(store).controller.getProcessedOffsets(request, {})).stages!
      const waits: Scene['waits'] = async () => (await stages()).map(({ sinceMs }) => sinceMs)
      deepStrictEqual(await waits(), [undefined])
      await scenario({ ...app, mock, raw, stages, waits })
      await close()
    })
  }
}

test(
  'feeders: a reset during the check of a feeder voids that check',
  withFeeder(async ({ raw, mock, waits }) => {
    const finish = mock.method(Transactions.prototype, 'finishSteps').mock
    finish.mockImplementationOnce(async () => void (await raw.group('copy').reset('head')))
    deepStrictEqual(await waits(), [NEVER])
  }),
)

test(
  'feeders: a barrier begins again once the feeders of its stage are known',
  withFeeder(async ({ store, raw, readings, reading, startMs, mock, stages }) => {
    const far = store.stream<Reading>('far/raw', READINGS)
    await far.write(reading('a', 0))
    await copy(far, raw)
    await copy(raw, readings)
    await far.write(reading('a', 1))
    const groupsOf = Reflect.get(OutputIndex.prototype, 'groupsOf')
    const failing = mock.method(
      OutputIndex.prototype,
      'groupsOf',
      function (this: OutputIndex, stream: string) {
        return stream.startsWith('other/')
          ? Promise.reject(new Error('Unavailable'))
          : groupsOf.call(this, stream)
      },
    )
    const broken = await stages()
    failing.mock.restore()
    deepStrictEqual(
      broken.map(({ sinceMs }) => sinceMs),
      [NEVER],
    )
    const barrier = moved({ watermark: startMs, startMs }, broken)
    const known = await stages()
    const next = moved(barrier, known)
    strictEqual('stage' in next && next.stage, known[0]!.id)
  }),
)

test(
  "feeders: a group holds until it has left its alias's deleted stream",
  withFeeder(async ({ store, raw, reading, waits }) => {
    await store.stream('other/raw-2').create()
    await store.alias('other/raw').point('other/raw-2')
    await raw.write(reading('a', 1))
    await store.stream('other/raw-1').delete()
    deepStrictEqual(await waits(), [NEVER])
  }),
)

test(
  "feeders: a reset holds before it has reached the group's log",
  withFeeder(async ({ store, waits }) => {
    const { controller } = contextOf(store)
    const { config } = await controller.getReaderGroupConfig(
      { scope: 'other', readerGroup: 'copy' } as never,
      {},
    )
    await controller.updateReaderGroup(config!, {})
    deepStrictEqual(await waits(), [NEVER])
  }),
)

test(
  'feeders: a corrupt segment holds',
  withFeeder(async ({ mock, waits }) => {
    mock.method(StreamMetadata.prototype, 'stateOf', async () => ({ isCorrupt: true }))
    deepStrictEqual(await waits(), [NEVER])
  }),
)

test(
  'feeders: a backlog that is wholly truncated holds, also when newer events follow',
  withFeeder(async ({ store, raw, reading, goTo, waits }) => {
    await raw.write(reading('a', 1))
    await store.stream('other/raw-1').truncate('tail')
    deepStrictEqual(await waits(), [NEVER])
    await goTo(100)
    await raw.write(reading('a', 100))
    deepStrictEqual(await waits(), [NEVER])
  }),
)
