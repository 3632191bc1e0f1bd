import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Clock } from '../../base/host.ts'
import { type Sender, UnfinishedFrames } from './unfinished-frames.ts'

const KIB = 1024

class FakeSender implements Sender {
  readonly user: string | undefined
  strangerFrom: string | undefined
  isInside = false
  awaitsDisk = false
  crowded = false
  failure: string | undefined

  constructor(user?: string) {
    this.user = user
  }

  setCrowded(crowded: boolean): void {
    this.crowded = crowded
  }

  fail(error: Error): void {
    this.failure = error.message
  }
}

/** What is deferred happens after each note, unless `isBusy` is set. */
function setUp() {
  const loop = { isBusy: false, deferred: [] as (() => void)[] }
  let due: (() => void) | undefined
  const clock: Clock = {
    now: () => 0,
    monotonicMs: () => 0,
    defer: (callback) => void loop.deferred.push(callback),
    setTimer: (_delay, callback) => {
      due = callback
      return {
        cancel: () => {
          due = undefined
        },
      }
    },
  }
  const unfinished = new UnfinishedFrames({ clock, bytesMax: 1000 * KIB })
  const frames = {
    note(sender: Sender, bytes: number, missing?: number): void {
      unfinished.note(sender, bytes, missing)
      if (!loop.isBusy) for (const callback of loop.deferred.splice(0)) callback()
    },
    get bytes(): number {
      return unfinished.bytes
    },
  }
  return { loop, frames, senders: Array.from({ length: 4 }, () => new FakeSender()), elapse: () => due?.() }
}

function crowded(senders: readonly FakeSender[]): boolean[] {
  return senders.map((sender) => sender.crowded)
}

test('below the limit all connections go on', () => {
  const { frames, senders } = setUp()
  for (const sender of senders) frames.note(sender, 250 * KIB)
  strictEqual(frames.bytes, 1000 * KIB)
  deepStrictEqual(crowded(senders), [false, false, false, false])
  frames.note(senders[0]!, 10 * KIB)
  strictEqual(frames.bytes, 750 * KIB)
})

test('beyond the limit as many connections go on as there is room for what their frames lack, and others when one is complete', () => {
  const { frames, senders } = setUp()
  const [a, b, c, d] = senders as [FakeSender, FakeSender, FakeSender, FakeSender]
  frames.note(a, 300 * KIB, 200 * KIB)
  frames.note(b, 300 * KIB, 200 * KIB)
  frames.note(c, 300 * KIB, 200 * KIB)
  frames.note(d, 200 * KIB, 200 * KIB)
  deepStrictEqual(crowded(senders), [false, false, true, true])
  // What arrives for a frame with room needs no more of it.
  frames.note(b, 400 * KIB, 100 * KIB)
  deepStrictEqual(crowded(senders), [false, false, true, true])
  frames.note(b, 100 * KIB, 400 * KIB)
  deepStrictEqual(crowded(senders), [false, false, false, false])
})

test('small frames find room beside large ones, and the oldest frame goes on whatever it lacks', () => {
  const { frames, senders } = setUp()
  const [a, b, c, d] = senders as [FakeSender, FakeSender, FakeSender, FakeSender]
  frames.note(a, 500 * KIB, 9000 * KIB)
  frames.note(b, 600 * KIB, 9000 * KIB)
  frames.note(c, 100 * KIB, 250 * KIB)
  frames.note(d, 100 * KIB, 150 * KIB)
  deepStrictEqual(crowded(senders), [false, true, false, false])
  // The end of a block may be as large as the block.
  frames.note(c, 350 * KIB, 9000 * KIB)
  deepStrictEqual(crowded(senders), [false, true, true, false])
  frames.note(a, 9500 * KIB)
  frames.note(a, 0)
  deepStrictEqual(crowded(senders), [false, false, true, false])
})

test('whoever has many unfinished frames leaves room to others', () => {
  const { frames, senders } = setUp()
  const missing = [9000, 9000, 200, 150, 100, 80, 60, 50, 40, 40, 30, 30, 20, 20, 20, 20, 20, 20, 20, 20]
  for (const lacking of missing) frames.note(new FakeSender('mallory'), 100 * KIB, lacking * KIB)
  const [a, b, c] = senders as [FakeSender, FakeSender, FakeSender, FakeSender]
  frames.note(a, 100 * KIB, 50 * KIB)
  frames.note(b, 100 * KIB, 50 * KIB)
  frames.note(c, 100 * KIB, 9000 * KIB)
  deepStrictEqual(crowded([a, b, c]), [false, false, true])
  frames.note(a, 0)
  frames.note(b, 0)
  deepStrictEqual(crowded([c]), [false])
})

test('while others wait, only a connection that sends next to nothing is closed', () => {
  const { frames, senders, elapse } = setUp()
  const [a, b, c] = senders as [FakeSender, FakeSender, FakeSender, FakeSender]
  frames.note(a, 600 * KIB, 100 * KIB)
  frames.note(b, 500 * KIB, 100 * KIB)
  frames.note(c, 100 * KIB, 900 * KIB)
  deepStrictEqual(crowded(senders), [false, false, true, false])
  elapse()
  frames.note(a, 664 * KIB, 36 * KIB)
  frames.note(b, 510 * KIB, 90 * KIB)
  elapse()
  deepStrictEqual(
    senders.map((sender) => sender.failure !== undefined),
    [false, true, false, false],
  )
  frames.note(b, 0)
  deepStrictEqual(crowded(senders), [false, false, false, false])
})

test('a connection whose frames wait for the disk is not blamed for it', () => {
  const { frames, senders, elapse } = setUp()
  const [a, b] = senders as [FakeSender, FakeSender, FakeSender, FakeSender]
  a.awaitsDisk = true
  frames.note(a, 600 * KIB)
  frames.note(b, 500 * KIB, 500 * KIB)
  for (let i = 0; i < 3; i++) elapse()
  strictEqual(a.failure, undefined)
  a.awaitsDisk = false
  for (let i = 0; i < 2; i++) elapse()
  strictEqual(typeof a.failure, 'string')
})

test('the oldest frame of each user goes on, whatever others keep waiting', () => {
  const { frames } = setUp()
  for (let count = 0; count < 20; count++) frames.note(new FakeSender('mallory'), 70 * KIB, 16_000 * KIB)
  const [first, second] = [new FakeSender('alice'), new FakeSender('alice')]
  for (const sender of [first, second]) frames.note(sender, 70 * KIB, 3000 * KIB)
  deepStrictEqual(crowded([first, second]), [false, true])
})

test('not all of hundreds of users go on at once', () => {
  const { frames } = setUp()
  frames.note(new FakeSender('first'), 1001 * KIB)
  const senders = Array.from({ length: 24 }, (_, nth) => new FakeSender(`user ${nth}`))
  for (const sender of senders) frames.note(sender, 70 * KIB, 16_300 * KIB)
  const late = Array.from({ length: 100 }, (_, nth) => new FakeSender(`late ${nth}`))
  for (const sender of late) frames.note(sender, 70 * KIB, 16_300 * KIB)
  ok(late.filter((one) => !one.crowded && one.failure === undefined).length <= 1)
})

test('the frames are walked once in a turn of the event loop, and not for bytes that change nothing', () => {
  const { frames, loop } = setUp()
  const senders = Array.from({ length: 500 }, () => new FakeSender('mallory'))
  for (const sender of senders) frames.note(sender, 70 * KIB, 100)
  loop.isBusy = true
  for (const sender of senders) frames.note(sender, 70 * KIB + 1, 99)
  strictEqual(loop.deferred.length, 0)
  for (const sender of senders) frames.note(sender, 70 * KIB + 2, 9000 * KIB)
  for (const sender of senders) frames.note(sender, 0)
  deepStrictEqual([loop.deferred.length, frames.bytes], [1, 0])
})

test('small frames on thousands of connections have a limit, of which a user leaves some to others', () => {
  const { frames } = setUp()
  const senders = Array.from({ length: 6000 }, () => new FakeSender('mallory'))
  for (const sender of senders) frames.note(sender, 64 * KIB, 1)
  const kept = senders.filter(({ failure }) => failure === undefined)
  ok(kept.length > 4000 && kept.length < 5000, `${kept.length} connections are left`)
  const [alice, inside, again] = [
    new FakeSender('alice'),
    new FakeSender('mallory'),
    new FakeSender('mallory'),
  ]
  inside.isInside = true
  for (const sender of [alice, inside]) frames.note(sender, 8000 * KIB, 1)
  for (const sender of kept) frames.note(sender, 0)
  frames.note(again, 64 * KIB, 1)
  deepStrictEqual([alice.failure, inside.failure, again.failure], [undefined, undefined, undefined])
})

test('strangers have little memory of their own, make nobody wait, and may always send a short request', () => {
  const { frames } = setUp()
  const stranger = (from: string, bytes: number): FakeSender => {
    const sender = new FakeSender()
    sender.strangerFrom = from
    frames.note(sender, bytes, 1000)
    return sender
  }
  for (let count = 0; count < 2000; count++) stranger('10.0.0.1', 70 * KIB)
  ok(frames.bytes <= 24 * KIB * KIB, `They have ${frames.bytes} bytes`)
  const user = new FakeSender('alice')
  frames.note(user, 70 * KIB, 16_000 * KIB)
  const others = [stranger('10.0.0.1', 4 * KIB), stranger('10.0.0.2', 1000 * KIB), user]
  ok(others.every((one) => one.failure === undefined && !one.crowded))
})
