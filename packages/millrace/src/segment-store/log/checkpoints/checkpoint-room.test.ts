import { deepStrictEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { CheckpointRoom, type StateSize } from './checkpoint-room.ts'

const MiB = 1024 * 1024
const RESERVE = { wantedBytes: 64 * MiB, usableBytes: 64 * MiB, isShort: false }

/** Sizes are in MiB. Each checkpoint has its copy. */
function roomOf(volume: { free: number; saved: number; next: number }): CheckpointRoom {
  const size = (): StateSize => ({ bytes: volume.saved * MiB, nextBytes: volume.next * MiB })
  return new CheckpointRoom({
    reserve: RESERVE,
    freeBytes: async () => volume.free * MiB,
    copyBytes: () => size().bytes,
    sizes: () => [size()],
  })
}

function refused({ refusesEvents, refusesChanges }: CheckpointRoom): string {
  if (refusesChanges) return 'changes'
  return refusesEvents ? 'events' : 'nothing'
}

test('as the margin shrinks, first events are refused, then small changes', async () => {
  const cases = [
    { free: 0, saved: 0, next: 8, refused: 'nothing' },
    { free: 80, saved: 100, next: 100, refused: 'nothing' },
    { free: 60, saved: 100, next: 100, refused: 'events' },
    { free: 0, saved: 100, next: 120, refused: 'events' },
    // What has grown takes its room twice: for this checkpoint, and beside it for the one after it.
    { free: 0, saved: 100, next: 121, refused: 'changes' },
    { free: 0, saved: 0, next: 23, refused: 'changes' },
  ]
  for (const one of cases) {
    const room = roomOf(one)
    await room.look()
    deepStrictEqual({ ...one, refused: refused(room) }, one)
  }
})

test('a state that has grown counts before the volume has told what it has free, and room only afterwards', async () => {
  const volume = { free: 80, saved: 100, next: 100 }
  const room = roomOf(volume)
  await room.look()
  Object.assign(volume, { free: 10_000, next: 200 })
  const looking = room.look()
  deepStrictEqual(refused(room), 'changes')
  deepStrictEqual([await looking, refused(room)], [true, 'nothing'])
})

test('log files on a full volume leave the room for the next checkpoint, however many are made', async () => {
  const volume = { free: 0, saved: 100, next: 120 }
  const room = roomOf(volume)
  for (let files = 0; files < 20; files++) {
    await room.look()
    ok(room.bytesForFile > 0)
    volume.free -= room.bytesForFile / MiB
  }
  ok(volume.free + 64 + volume.saved > volume.next + 20)
})
