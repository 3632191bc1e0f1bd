import { deepStrictEqual, doesNotThrow, rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { PERIOD_MS } from '../../client/windows/calendar.ts'
import type { Calendar } from '../../protocol/steps.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
import { appOf, countReadings, MINUTE, READINGS, type Reading } from '../../test-support/harness/windows.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { Feeder } from './feeders.ts'
import { requireWholeWindows } from './roll-up.ts'

const HOUR = 60 * MINUTE

/** A size, or `per` and a zone, or nothing for a `process()`. */
type Size = number | `${Calendar['per']} ${string}` | undefined

function pipelineOf(sizes: readonly Size[]): readonly Feeder[] {
  const feeders: Feeder[] = []
  for (const [nth, size] of sizes.entries()) {
    const [per, timeZone] = String(size).split(' ') as [Calendar['per'], string]
    const shape =
      typeof size === 'string'
        ? { windowMs: PERIOD_MS[per], calendar: { per, timeZone } }
        : { windowMs: size }
    const record = { config: { generation: 0n }, run: { generation: 0n, ...shape } }
    feeders.push({ group: `iot/g-${nth}`, record, links: feeders.slice(-1) } as unknown as Feeder)
  }
  return feeders
}

for (const [sizes, fitting] of [
  [[HOUR, 'day Asia/Kolkata'], 900_000],
  [[HOUR, undefined, 'day Asia/Kolkata'], 900_000],
  [[HOUR, 'day Australia/Lord_Howe'], 900_000],
  [[24 * HOUR, 'month America/New_York'], HOUR],
  [['day Europe/London', 24 * HOUR], 24 * HOUR],
  [['week UTC', 'month UTC'], 24 * HOUR],
  [[2 * MINUTE, 5 * MINUTE], MINUTE],
  [[HOUR, 'day Europe/Berlin', 'month Europe/Berlin']],
  [[15 * MINUTE, 'week Asia/Kathmandu']],
  [['day Asia/Kolkata', 'month Asia/Calcutta']],
  [[HOUR, 7 * MINUTE]],
] as readonly (readonly [readonly Size[], number?])[])
  test(`roll-up: ${sizes.join(' into ')} is ${fitting === undefined ? 'allowed' : 'refused'}`, () => {
    const check = (): void =>
      requireWholeWindows(pipelineOf(sizes), { nowMs: Date.parse('2026-01-15'), caller: undefined })
    if (fitting === undefined) doesNotThrow(check)
    else throws(check, new RegExp(`its feeder iot/g-0.*sizeMs: ${fitting},`))
  })

test('roll-up: a window that cuts those of a feeder gets no result, and the error hides a feeder of others', async () => {
  await simulate(1, async (world) => {
    const users = { admin: 'prn::*,READ_UPDATE', guest: 'prn::/scope:iot/*,READ_UPDATE' }
    const secured = await securedServer(world, users)
    const { store, readings, reading, totals } = await appOf(world, secured.connect('admin'))
    const raw = store.stream<Reading>('secret/raw', READINGS)
    await raw.write(reading('a', 0))
    await raw.seal()
    await countReadings(
      store,
      { onClose: ({ key, start }, step) => step.write(readings, { device: key, at: +start }) },
      raw.group('minutes'),
    )
    await readings.seal()
    for (const [user, message] of [
      ['admin', /cut those of its feeder secret\/minutes, which have a size of 60000 ms/],
      ['guest', /cut those of a feeder\. /],
    ] as const)
      await rejects(countReadings(secured.connect(user), { sizeMs: 90_000 }), { code: 'conflict', message })
    deepStrictEqual(await totals(), [])
    await secured.close()
  })
})
