import { ok } from 'node:assert/strict'
import { test } from 'node:test'
import { simulate } from '../../testing/sim/simulate.ts'
import { CallPace } from './call-pace.ts'

const { signal } = new AbortController()

test('however many strangers were refused at once, the next one waits for a moment only', async () => {
  await simulate('debt', async (world) => {
    const pace = new CallPace(world.node('server').host.clock)
    for (let count = 0; count < 80_000; count++) pace.noteRefusedStranger()
    const startMs = world.nowMs
    await pace.turnToCheckStranger('other', signal)
    const waitedMs = world.nowMs - startMs
    ok(waitedMs > 400 && waitedMs < 600, `It has waited for ${waitedMs} ms`)
  })
})

test('calls of strangers that come at once are checked one after the other, though none was refused yet', async () => {
  await simulate('burst', async (world) => {
    const pace = new CallPace(world.node('server').host.clock)
    const startMs = world.nowMs
    const check = async (): Promise<void> => {
      await pace.turnToCheckStranger('eve', signal)
      pace.noteRefusedStranger()
    }
    await Promise.all(Array.from({ length: 500 }, check))
    ok(world.nowMs - startMs > 1900)
  })
})

test('a user is read a few times in one turn of the event loop, and others do not wait for the rest', async () => {
  await simulate('users', async (world) => {
    const { clock } = world.node('server').host
    const pace = new CallPace(clock)
    let begun = 0
    const nextLoop = new Promise<void>((resolve) => clock.defer(resolve))
    const calls = Array.from({ length: 900 }, () => pace.turnToReadUser('eve', signal).then(() => begun++))
    await Promise.all([pace.turnToReadUser('alice', signal), nextLoop])
    ok(begun > 0 && begun <= 32, `${begun} turns have begun`)
    await Promise.all(calls)
  })
})

test('strangers are read by the clock, and a region that has much to say holds up neither others nor users', async () => {
  await simulate('strangers', async (world) => {
    const pace = new CallPace(world.node('server').host.clock)
    const startMs = world.nowMs
    const flood = Promise.all(Array.from({ length: 900 }, () => pace.turnToReadStranger('eve', signal)))
    await Promise.all([pace.turnToReadStranger('other', signal), pace.turnToReadUser('alice', signal)])
    ok(world.nowMs - startMs < 5)
    await flood
    ok(world.nowMs - startMs > 200)
  })
})
