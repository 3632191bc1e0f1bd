import { deepStrictEqual, rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { contextOf } from '../../client/store.ts'
import { FormatGate } from '../../protocol/store-format.ts'
import { LONE_SITE, openController } from '../../test-support/harness/controller.ts'
import { appOf, MINUTE } from '../../test-support/harness/windows.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { checkedWindowing, type Windowing } from './windowing.ts'

const DAYS = { sizeMs: undefined, per: 'day', timeZone: 'Asia/Kolkata' } as const

test('windowing: an invalid size, calendar or period is refused, and unknown fields are not stored', () => {
  const calendar = { per: 'day', timeZone: 'UTC' }
  const invalid = [
    { windowMs: 0 },
    { windowMs: undefined, calendar },
    ...[
      null,
      'day',
      { per: 'day' },
      { ...calendar, per: 'year' },
      { ...calendar, timeZone: 'Mars/Olympus' },
    ].map((one) => ({ calendar: one })),
    ...[null, {}, { startMs: 1, endMs: 1 }, { startMs: '0', endMs: 1 }, { startMs: 0, endMs: 9e15 }].map(
      (period) => ({ period }),
    ),
  ]
  for (const fields of invalid)
    throws(() => checkedWindowing({ windowMs: 1, ...fields } as Windowing), { code: 'invalid-argument' })
  const padded = { windowMs: 1, calendar: { ...calendar, more: 1 } }
  deepStrictEqual(checkedWindowing(padded as Windowing), { windowMs: 1, calendar })
})

test('windowing: a run keeps its calendar or period through a restart, and an older server is refused', async () => {
  await simulate(1, async (world) => {
    const { host } = world.node('a')
    const first = await embeddedStore(host)
    const before = await appOf(world, first.store)
    await before.write('a', 0)
    await before.count(DAYS)
    await first.close()
    const { store, close } = await embeddedStore(host)
    const { count, group, startMs } = await appOf(world, store)
    await count({ ...DAYS, timeZone: 'Asia/Calcutta' })
    for (const other of [
      { ...DAYS, timeZone: 'UTC' },
      { ...DAYS, per: 'week' as const },
      { sizeMs: 86_400_000 },
    ])
      await rejects(count(other), { code: 'conflict', message: /a day in Asia\/.*Use another group/ })

    await group.reset('head')
    const ending = (minutes: number) => ({
      period: { start: new Date(before.startMs), end: new Date(before.startMs + minutes * MINUTE) },
      until: undefined,
    })
    await world.sleep(startMs - before.startMs + 3 * MINUTE)
    await count(ending(1))
    for (const other of [ending(2), {}])
      await rejects(count(other), {
        code: 'conflict',
        message: /it totals the period from .*Use another group/,
      })

    await group.reset('head')
    Object.assign(contextOf(store).controller, { getProcessedOffsets: async () => ({ offsets: [] }) })
    for (const options of [DAYS, ending(1)]) await rejects(count(options), { code: 'unsupported' })
    await close()
  })
})

test('windowing: a calendar or a period needs format 12', async () => {
  const sites = { ...LONE_SITE, format: new FormatGate(() => 11, 12) }
  const controller = openController(undefined, undefined, { sites })
  const request = {
    scope: 'a',
    readerGroup: 'g',
    groupId: '',
    generation: 0,
    table: '',
    outputs: [],
    windowMs: 1,
  }
  deepStrictEqual(await controller.service.startProcessing(request), { retry: 'stale' })
  for (const more of [
    { calendar: { per: 'day', timeZone: 'UTC' } },
    { period: { startMs: 0, endMs: 1 } },
  ] as const)
    await rejects(controller.service.startProcessing({ ...request, ...more }), /needs format 12/)
  await controller.close()
})
