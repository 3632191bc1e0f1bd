import { equal } from 'node:assert/strict'
import { test } from 'node:test'
import { LiveTime } from '../testing/sim/live-time.ts'
import { World } from '../testing/sim/world.ts'
import { addressPrefix } from '../base/address-prefix.ts'
import { RecentKeys } from './recent-keys.ts'

function attempts() {
  const world = new World('attempts')
  const time = new LiveTime(world.timeline)
  const failed = new RecentKeys(world.node('server').host.clock)
  return {
    time,
    fail: (host: string) => failed.add(addressPrefix({ host, port: 2 })),
    has: (host: string) => failed.has(addressPrefix({ host, port: 1 })),
  }
}

test('a wrong password is remembered for ten minutes', async () => {
  const { time, fail, has } = attempts()
  fail('10.0.0.7')
  equal(has('10.0.0.7'), true)
  equal(has('10.0.0.8'), false)
  await time.advance(9 * 60_000)
  fail('10.0.0.8')
  equal(has('10.0.0.7'), true)
  await time.advance(2 * 60_000)
  fail('10.0.0.8')
  equal(has('10.0.0.7'), false)
})

test('an address of IPv6 counts with its neighbours, and one of IPv4 is the same in both forms', () => {
  const { fail, has } = attempts()
  fail('2001:db8:1:2::7')
  equal(has('2001:db8:1:3::7'), true)
  equal(has('2001:db8:2:2::7'), false)
  fail('::1')
  equal(has('::2'), true)
  equal(has('10.0.0.7'), false)
  fail('::ffff:10.0.0.7')
  equal(has('10.0.0.7'), true)
  equal(has('::ffff:10.0.0.8'), false)
  fail('/srv/data/controller.socket')
  equal(has('/srv/data/controller.socket'), true)
})

test('ten thousand addresses are remembered, those that failed last', () => {
  const { fail, has } = attempts()
  for (let index = 0; index < 12_000; index++) fail(`10.0.${index >> 8}.${index & 255}`)
  equal(has('10.0.7.207'), false)
  equal(has('10.0.7.208'), true)
})
