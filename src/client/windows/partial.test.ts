import { deepStrictEqual, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { parseEventPointer } from '../../protocol/event-pointer.ts'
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
import type { ProcessOptions } from '../process/types.ts'

/** The feeder's windows, and those of the roll-up. Minutes count from a border of all windows. */
const [SMALL, LARGE] = [10, 30]

interface Chain extends App {
  at(minute: number): Date
  /** Writes one reading at each of these minutes. */
  writeAt(...minutes: number[]): Promise<void>
  /** Writes one event to `iot/small` for each window with readings. */
  feed(overrides?: Overrides): Promise<void>
  /** Copies the readings to `output` with `process()`, in place of `feed`. */
  copy(options?: Pick<ProcessOptions, 'onMissed' | 'until' | 'signal'>, output?: string): Promise<void>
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
        const copy: Chain['copy'] = (options, output = 'iot/small') => {
          const stream = store.stream<Reading>(output, READINGS)
          return app.group.process(({ value }, step) => step.write(stream, value), {
            until: 'tail',
            ...options,
          })
        }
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
        await scenario({ ...app, at, writeAt, feed, copy, rollUp, skipped })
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

type Move = readonly [name: string, move: (chain: Chain) => Promise<unknown>, results: readonly string[]]

const tail = ({ group }: Chain): Promise<void> => group.create().then(() => group.reset('tail'))

const STARTS: readonly Move[] = [
  ['at the head costs no window', async () => undefined, ['0 1', '30 2', '60 1']],
  ['at the tail costs the window of its start', tail, ['60 1']],
  [
    'at a head that was cut costs the window of its start',
    ({ readings }) => readings.truncate('tail'),
    ['60 1'],
  ],
]

for (const [name, start, results] of STARTS)
  test(
    `windows: a process() that starts ${name}`,
    withChain(async (chain) => {
      const { writeAt, copy, rollUp, skipped } = chain
      await writeAt(1, 31)
      await start(chain)
      await writeAt(41, 61, 91, 92)
      await copy()
      deepStrictEqual(await rollUp('small'), results)
      deepStrictEqual(skipped, results.includes('30 2') ? [] : ['iot/small 30 60'])
    }),
  )

test(
  'windows: a process() that starts within an import costs the old windows that it writes to, and no earlier one',
  withChain(async (chain) => {
    const { store, readings, at, writeAt, copy, rollUp, skipped } = chain
    await store.stream<Reading>('iot/small', READINGS).write({ device: 'a', at: +at(-290) })
    await readings.write({ device: 'a', at: +at(-110) })
    await tail(chain)
    await readings.writeAll([-50, -100].map((minute) => ({ device: 'a', at: +at(minute) })))
    await writeAt(91, 121, 122)
    await copy()
    deepStrictEqual(await rollUp('small'), ['-300 1', '90 1'])
    deepStrictEqual(skipped, ['iot/small -120 -90', 'iot/small -60 -30'])
  }),
)

const WHOLE = ['0 1', '30 2', '60 2', '90 1']
const truncate = ({ readings }: Chain): Promise<unknown> => readings.truncate('tail')
const scale = async ({ readings }: Chain): Promise<unknown> => readings.scale(2)

const MOVES: readonly Move[] = [
  ['is reset to the tail costs the windows between its runs', tail, ['0 1', '90 1']],
  ['is reset twice costs them too', async (chain) => tail(chain).then(() => tail(chain)), ['0 1', '90 1']],
  [
    'is reset to its checkpoint costs no window',
    async ({ group }) => group.reset(await group.checkpoint()),
    WHOLE,
  ],
  [
    'is reset to the tail and back costs no window',
    async ({ group }) => {
      const position = await group.checkpoint()
      await group.reset('tail')
      await group.reset(position)
    },
    WHOLE,
  ],
  ['passes a scale costs no window', scale, WHOLE],
  [
    "passes deleted events with onMissed: 'skip' costs the windows around them",
    async (chain) => truncate(chain).then(() => chain.copy({ onMissed: 'skip' })),
    ['0 1', '90 1'],
  ],
  [
    'passes a deleted segment costs the windows around it',
    async (chain) => {
      await scale(chain)
      await truncate(chain)
      await chain.copy({ onMissed: 'skip' })
    },
    ['0 1', '90 1'],
  ],
  [
    "is reset to 'retained' costs the windows around the deleted events",
    async (chain) => truncate(chain).then(() => chain.group.reset('retained')),
    ['0 1', '90 1'],
  ],
  [
    'is reset to a head that was cut costs the windows around the deleted events',
    async (chain) => truncate(chain).then(() => chain.group.reset('head')),
    ['0 1', '90 1'],
  ],
  [
    'has processed events before their deletion costs no window',
    async (chain) => chain.copy().then(() => truncate(chain)),
    WHOLE,
  ],
]

for (const [name, move, results] of MOVES)
  test(
    `windows: a process() that ${name}`,
    withChain(async (chain) => {
      const { writeAt, copy, rollUp } = chain
      await writeAt(1, 31, 41)
      await copy()
      await writeAt(61)
      await move(chain)
      await writeAt(71, 91, 121, 122)
      await copy()
      deepStrictEqual(await rollUp('small'), results)
    }),
  )

test(
  'windows: a window that ends before a reset process() starts again is skipped',
  withChain(async (chain) => {
    const { writeAt, copy, rollUp, skipped } = chain
    await writeAt(1, 31)
    await copy()
    await writeAt(41, 61)
    await tail(chain)
    deepStrictEqual(await rollUp('small'), ['0 1'])
    deepStrictEqual(skipped, ['iot/small 30 60'])
  }),
)

test(
  'windows: after a reset that skips nothing, only a new output of a process() lacks the earlier events',
  withChain(async ({ group, writeAt, copy, rollUp }) => {
    await writeAt(1, 31)
    await copy()
    await group.reset(await group.checkpoint())
    await writeAt(41, 61, 91, 92)
    await copy({}, 'iot/large')
    deepStrictEqual(await rollUp('large', {}, 'iot/last'), ['60 1'])
  }),
)

test(
  'windows: a replay fills the gap of a process()',
  withChain(async (chain) => {
    const { group, writeAt, copy, rollUp } = chain
    await writeAt(1, 31)
    await tail(chain)
    await copy()
    await group.reset('head')
    await writeAt(41, 61, 62)
    await copy()
    deepStrictEqual(await rollUp('small'), ['0 1', '30 2'])
  }),
)

test(
  'windows: a process() that is reset to its checkpoint in the middle of a merge costs no window',
  withChain(async ({ store, readings, group, at, writeAt, copy, rollUp }) => {
    const small = store.stream<Reading>('iot/small', READINGS)
    await readings.scale(2)
    await readings.writeAll('abcdefgh'.split('').map((device) => ({ device, at: +at(0) })))
    await readings.scale(1)
    let first: string | undefined
    const failing = group.process(
      ({ value, pointer }, step) => {
        first ??= parseEventPointer(pointer).segment
        if (parseEventPointer(pointer).segment !== first) throw new Error('stop')
        step.write(small, value)
      },
      { until: 'tail', attempts: 3 },
    )
    await rejects(failing, { message: 'stop' })
    await group.reset(await group.checkpoint())
    await writeAt(31, 32)
    await copy()
    deepStrictEqual(await rollUp('small'), Array(8).fill('0 1'))
  }),
)
