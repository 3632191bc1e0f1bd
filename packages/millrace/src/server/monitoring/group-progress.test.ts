import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { newGroupConfig } from '../../client/group/state/configuration.ts'
import { progressOf } from '../../client/group/state/progress.ts'
import { hashOf } from '../../protocol/colliding-ids.ts'
import { encodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { GroupUpdate, StartGroup } from '../../protocol/reader-group/group-updates.ts'
import { UUID_ZERO } from '../../protocol/uuid.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { GroupProgress } from './group-progress.ts'

const NONE = new Map<string, never>()
const range = { low: 0, high: 1 }

function nameOf(number: number, stream = 'shop/orders'): string {
  return `${stream}/${number}.#epoch.0`
}

function start(segments: number, stream = 'shop/orders'): StartGroup {
  const names = Array.from({ length: segments }, (_, number) => nameOf(number, stream))
  return {
    kind: 'start',
    config: newGroupConfig(stream, {}, UUID_ZERO),
    segments: new Map(names.map((name) => [name, { offset: 0, range }])),
    endSegments: NONE,
    updatingConfig: false,
  }
}

function apply(progress: GroupProgress, ...updates: readonly GroupUpdate[]): boolean {
  progress.apply(encodeGroupChange({ kind: 'updates', updates }))
  return progress.streams !== undefined
}

/** Something that a reader may do next. `step` counts up. */
function possible({ random }: World, state: GroupState, step: number): GroupUpdate[] {
  const reader = `reader-${random.between(0, 2)}`
  if (!state.isReaderOnline(reader)) return [{ kind: 'add-reader', reader }]
  const [free] = state.unassigned.keys()
  const [segment] = state.segmentsOf(reader)!.keys()
  if (segment === undefined)
    return free === undefined ? [] : [{ kind: 'acquire-segment', reader, segment: free }]
  const offsets = new Map([[segment, step]])
  const successor = nameOf(100 + step)
  const ranges = new Map([segment, successor].map((name) => [name, range]))
  const checkpoint = `${random.pick(['_SILENT_', 'own'])}${step}`
  return random.pick<GroupUpdate[]>([
    [state.compact()],
    [{ kind: 'release-segment', reader, segment, offset: step }],
    [{ kind: 'remove-reader', reader, owned: random.pick([offsets, NONE]) }],
    [
      {
        kind: 'update-distance-to-tail',
        reader,
        distanceMs: 0,
        lastRead: new Map([[segment, { offset: step, range }]]),
      },
    ],
    [{ kind: 'complete-segment', reader, segment, successors: new Map([[successor, []]]), ranges }],
    [
      { kind: 'create-checkpoint', checkpoint },
      { kind: 'report-checkpoint', checkpoint, reader, positions: offsets },
    ],
  ])
}

test('whatever readers do, the group stands where its whole state says', async () => {
  await simulate('progress', async (world) => {
    const state = new GroupState(start(5))
    const progress = new GroupProgress(() => [])
    apply(progress, start(5))
    for (let step = 1; step < 2000; step++) {
      const updates = possible(world, state, step)
      for (const update of updates) state.apply(update)
      apply(progress, ...updates)
      deepStrictEqual(progress.streams, [
        [{ scope: 'shop', stream: 'orders' }, progressOf(state, 'shop/orders')],
      ])
    }
  })
})

test('invented states are given up before they fill the memory, alone or together, and small groups go on', () => {
  const all: GroupProgress[] = []
  for (let nth = 0; nth < 12; nth++) all.push(new GroupProgress(() => all))
  strictEqual(apply(all[0]!, start(32_000, 'a/b')), false)
  const known = all.slice(0, 11).map((progress) => apply(progress, start(29_000, 'a/b')))
  strictEqual(known.lastIndexOf(true), 9)
  ok(apply(all[10]!, start(9000, 'a/b')))
  ok(apply(all[11]!, start(900, 'a/b')))
})

test('a state with names that no stream can have is unknown, until a whole one follows', () => {
  const progress = new GroupProgress(() => [])
  for (const stream of ['no-slash', `shop/${'x'.repeat(60_000)}`]) {
    ok(apply(progress, start(1)))
    const config = { ...start(1).config, startingStreamCuts: new Map([[stream, undefined]]) }
    strictEqual(apply(progress, { ...start(1), config }), false)
    strictEqual(apply(progress, { kind: 'acquire-segment', reader: 'one', segment: nameOf(0) }), false)
  }
})

test('segments of streams that the group does not read are not kept', () => {
  const progress = new GroupProgress(() => [])
  const successors = new Map([[nameOf(1, `shop/${'ā'.repeat(30_000)}`), []]])
  const ranges = new Map([nameOf(0), ...successors.keys()].map((name) => [name, range]))
  apply(progress, start(1), {
    kind: 'complete-segment',
    reader: 'one',
    segment: nameOf(0),
    successors,
    ranges,
  })
  deepStrictEqual(
    progress.streams?.map(([, { positions }]) => positions.size),
    [0],
  )
})

test('a state whose segments were chosen to collide in a map counts as invented, wherever they are used', () => {
  const chosen: number[] = []
  for (let number = 1; chosen.length < 300; number++)
    if (hashOf(BigInt(number)) % 256 === 0) chosen.push(number)
  for (const numbers of [chosen, chosen.map((_, index) => index + 1)]) {
    const from = new Map(numbers.map((number) => [BigInt(number), 0]))
    const names = numbers.map((number) => nameOf(number))
    const oneByOne = names.map((name): GroupUpdate => {
      const next = [nameOf(0), name]
      const successors = new Map(next.map((one) => [one, []]))
      return {
        kind: 'complete-segment',
        reader: 'anna',
        segment: nameOf(0),
        successors,
        ranges: new Map(next.map((one) => [one, range])),
      }
    })
    for (const updates of [
      [{ ...start(1), endSegments: new Map(names.map((name) => [name, 0])) }],
      [start(1), ...oneByOne],
    ])
      strictEqual(apply(new GroupProgress(() => []), ...updates), numbers !== chosen)
    const config = newGroupConfig('shop/orders', { from }, UUID_ZERO)
    ok(apply(new GroupProgress(() => []), { ...start(1), config }), 'Configured cuts are not even decoded')
  }
})
