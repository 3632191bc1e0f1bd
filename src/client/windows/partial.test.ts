import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import {
  type App,
  appOf,
  countReadings,
  MINUTE,
  type Overrides,
  READINGS,
  type Reading,
} from '../../test-support/harness/windows.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { Diagnostic } from '../diagnostics.ts'
import type { Group } from '../group-handle.ts'

/** The feeder's windows, and those of the roll-up. Minutes count from a border of all windows. */
const [SMALL, LARGE] = [10, 30]

interface Chain extends App {
  at(minute: number): Date
  /** Writes one reading at each of these minutes. */
  writeAt(...minutes: number[]): Promise<void>
  /** Writes one event to `iot/small` for each window with readings. */
  feed(overrides?: Overrides): Promise<void>
  /** Counts the events of a stream, and writes one to `output` for each window. Resolves with `minute count` for each. */
  rollUp(input: string, overrides?: Overrides, output?: string): Promise<string[]>
  /** The windows that were reported as skipped, as `group start end`. */
  readonly skipped: string[]
}

function withChain(scenario: (chain: Chain) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(
      1,
      async (world) => {
        const { host } = world.node('a')
        const zeroMs = Math.floor(host.clock.now() / (60 * MINUTE)) * 60 * MINUTE
        const at = (minute: number): Date => new Date(zeroMs + minute * MINUTE)
        const minuteOf = (date: Date): number => (+date - zeroMs) / MINUTE
        const skipped: string[] = []
        const report = (one: Diagnostic): void => {
          if (one.kind === 'window-skipped')
            skipped.push(`${one.group} ${minuteOf(one.start)} ${minuteOf(one.end)}`)
        }
        const { store, close } = await embeddedStore(host, { report })
        const app = await appOf(world, store)
        const passOn = (name: string): NonNullable<Overrides['onClose']> => {
          const stream = store.stream<Reading>(name, READINGS)
          return ({ key, start }, step) => step.write(stream, { device: key, at: +start })
        }
        for (const name of ['readings', 'small', 'large', 'last']) await store.stream(`iot/${name}`).create()
        const writeAt: Chain['writeAt'] = async (...minutes) => {
          for (const minute of minutes) {
            await world.sleep(Math.max(0, +at(minute) - host.clock.now()))
            await app.readings.write({ device: 'a', at: +at(minute) })
          }
        }
        const feed: Chain['feed'] = (overrides) =>
          app.count({ sizeMs: SMALL * MINUTE, onClose: passOn('iot/small'), ...overrides })
        const rollUp: Chain['rollUp'] = async (input, overrides = {}, output = 'iot/large') => {
          const results: string[] = []
          const onClose: Overrides['onClose'] = (window, step) => {
            results.push(`${minuteOf(window.start)} ${window.value}`)
            return passOn(output)(window, step)
          }
          const name = `${input}${overrides.period ? '-period' : ''}${overrides.onMissed ?? ''}`
          const group: Group<Reading> = store.stream<Reading>(`iot/${input}`, READINGS).group(name)
          const until = overrides.period ? undefined : 'tail'
          await world.sleep(10_000)
          await countReadings(
            store,
            { sizeMs: LARGE * MINUTE, graceMs: 0, until, onClose, ...overrides },
            group,
          )
          return results
        }
        await scenario({ ...app, at, writeAt, feed, rollUp, skipped })
        await close()
      },
      { limitMs: 180 * MINUTE },
    )
  }
}

/** The feeder skips the reading of minute 1, so its results begin with minute 10. */
async function startLate({ group, writeAt, feed }: Chain): Promise<void> {
  await writeAt(1)
  await group.create()
  await group.reset('tail')
  await writeAt(11, 21, 31, 41, 51, 61, 62)
  await feed()
}

test(
  "windows: a roll-up skips, counts and reports the window of its feeder's start, and so does the next one",
  withChain(async (chain) => {
    const { store, writeAt, feed, rollUp, skipped } = chain
    await startLate(chain)
    await writeAt(121, 122)
    await feed()
    deepStrictEqual(await rollUp('small'), ['30 3', '60 1'])
    deepStrictEqual((await store.stream('iot/small').group('small').lag()).uncounted?.partial, 1)
    await chain.group.delete()
    await store.stream('iot/large').seal()
    deepStrictEqual(await rollUp('large', { sizeMs: 60 * MINUTE }, 'iot/last'), ['60 1'])
    deepStrictEqual(skipped, ['iot/small 0 30', 'iot/large 0 60'])
  }),
)

for (const [first, results] of [
  [31, ['0 1', '60 1']],
  [21, ['0 1', '30 1', '60 1']],
] as const)
  test(
    `windows: a new feeder beside other writers costs at most the window of its start, after minute ${first}`,
    withChain(async ({ store, group, at, writeAt, feed, rollUp }) => {
      const small = store.stream<Reading>('iot/small', READINGS)
      await small.write({ device: 'a', at: +at(0) })
      await writeAt(first)
      await group.create()
      await group.reset('tail')
      await writeAt(41, 61, 91, 92)
      await feed()
      deepStrictEqual(await rollUp('small'), results)
    }),
  )

const RESETS: readonly (readonly [string, (chain: Chain) => Promise<void>, readonly string[]])[] = [
  [
    'to the tail costs the windows between its runs',
    async ({ group, feed }) => group.reset('tail').then(() => feed()),
    ['0 1', '90 1'],
  ],
  [
    'with resumeAt costs no window',
    async ({ group, at, feed }) => group.reset(at(35)).then(() => feed({ resumeAt: at(40) })),
    ['0 1', '30 2', '60 2', '90 1'],
  ],
  [
    'past deleted events costs the windows around them',
    async ({ readings, feed }) => readings.truncate('tail').then(() => feed({ onMissed: 'skip' })),
    ['0 1', '90 1'],
  ],
]

for (const [name, reset, results] of RESETS)
  test(
    `windows: in a roll-up that is behind, a move of the feeder ${name}`,
    withChain(async (chain) => {
      const { writeAt, feed, rollUp } = chain
      await writeAt(1, 31, 41, 42)
      await feed()
      await writeAt(61)
      await reset(chain)
      await writeAt(71, 91, 121, 122)
      await feed()
      deepStrictEqual(await rollUp('small'), results)
    }),
  )

test(
  "windows: a feeder's gap outlasts its reset, until a run fills it",
  withChain(async (chain) => {
    const { store, group, at, feed, rollUp } = chain
    await startLate(chain)
    await group.reset(at(55))
    await feed({ resumeAt: at(60) })
    deepStrictEqual(await rollUp('small'), ['30 3'])
    await group.reset('head')
    await feed()
    await store.stream('iot/small').group('small').reset('head')
    deepStrictEqual(await rollUp('small'), ['0 5', '30 6'])
  }),
)

test(
  'windows: a roll-up waits until a feeder that was reset knows its gap',
  withChain(async ({ group, writeAt, feed, rollUp }) => {
    await writeAt(1, 11, 12)
    await feed()
    deepStrictEqual(await rollUp('small'), [])
    await writeAt(21, 45)
    await group.reset('tail')
    deepStrictEqual(await rollUp('small'), [])
    await feed()
    await writeAt(61, 91, 92)
    await feed()
    deepStrictEqual(await rollUp('small'), ['60 1'])
  }),
)

test(
  "period: it skips the window of its feeder's gap unless it has onMissed: 'skip', and passes the gap on when it has finished",
  withChain(async (chain) => {
    const { at, rollUp, skipped } = chain
    await startLate(chain)
    const period = { start: at(0), end: at(60) }
    deepStrictEqual(await rollUp('small', { period }), ['30 3'])
    deepStrictEqual(await rollUp('large', { period, sizeMs: 60 * MINUTE }, 'iot/last'), [])
    deepStrictEqual(await rollUp('small', { period, onMissed: 'skip' }, 'iot/last'), ['0 2', '30 3'])
    deepStrictEqual(skipped, ['iot/small-period 0 30', 'iot/large-period 0 60'])
  }),
)
