import { deepStrictEqual, match, notStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout } from 'node:timers/promises'
import type { StreamCut } from '../../client/read/cuts.ts'
import type { Stream } from '../../client/stream.ts'
import { crashTest } from './crash-test.ts'
import { CrashRun, HANG_LIMITS, type HangLimits, type Program } from './run.ts'
import type { TestStore } from './sim-server.ts'

const NUMBERS: readonly number[] = Array.from({ length: 10 }, (_, index) => index)

function ordersIn(store: TestStore): Stream<number> {
  return store.stream<number>('shop/orders', { key: String })
}

function billsIn(store: TestStore): Stream<number> {
  return store.stream<number>('shop/bills', { key: String, create: {} })
}

async function order(store: TestStore): Promise<void> {
  await ordersIn(store).writeAll(NUMBERS)
}

async function numbersIn(stream: Stream<number>): Promise<number[]> {
  const numbers: number[] = []
  for await (const { value } of stream.read({ until: 'tail' })) numbers.push(value)
  return ascending(numbers)
}

function ascending(numbers: readonly number[]): number[] {
  return numbers.toSorted((one, other) => one - other)
}

/** Wrong: a crash between the bill and the record of its order makes a second bill. */
async function billTwice(store: TestStore): Promise<void> {
  for await (const { value } of ordersIn(store).group('billing').reader({ id: 'worker', until: 'tail' }))
    await billsIn(store).write(value)
}

async function checkBills(store: TestStore): Promise<void> {
  deepStrictEqual(await numbersIn(billsIn(store)), NUMBERS)
}

interface Failure extends Error {
  readonly seed: number
  readonly cause: Error
}

async function failureOf(testing: Promise<void>): Promise<Failure> {
  let failure: unknown
  await rejects(testing, (error) => {
    failure = error
    return true
  })
  return failure as Failure
}

test('a program that hands out segments, and acknowledges each when its results are stored, leaves out nothing', async () => {
  const bills = new Set<number>()
  await crashTest(
    async (store) => {
      const orders = ordersIn(store)
      for await (const segment of orders.group('billing').segments({ until: 'tail' })) {
        for await (const { value } of orders.read({ segments: [segment] })) bills.add(value)
        await segment.ack()
      }
    },
    {
      seeds: 10,
      prepare: async (store) => {
        bills.clear()
        await order(store)
        await ordersIn(store).scale(3)
        await ordersIn(store).writeAll(NUMBERS.map((number) => number + 10))
      },
      check: async () =>
        deepStrictEqual(ascending([...bills]), [...NUMBERS, ...NUMBERS.map((number) => number + 10)]),
    },
  )
})

test('a program that keeps its place together with its results passes', async () => {
  let place: StreamCut | undefined
  let bills: number[] = []
  let starts = 0
  await crashTest(
    async (store) => {
      starts++
      const reader = ordersIn(store).read({ from: place ?? 'head', until: 'tail' })
      for await (const { value } of reader) {
        bills.push(value)
        place = reader.cut()
      }
    },
    {
      seeds: 30,
      prepare: async (store) => {
        place = undefined
        bills = []
        await order(store)
      },
      check: async () => deepStrictEqual(ascending(bills), NUMBERS),
    },
  )
  ok(starts > 40, `30 lives have ${starts} starts`)
})

test('a program that writes and acknowledges without a transaction is caught, and its seed gives the same life', async () => {
  const options = { prepare: order, check: checkBills }
  const failure = await failureOf(crashTest(billTwice, { seeds: 30, ...options }))
  match(failure.message, new RegExp(`\\{ seed: ${failure.seed} \\}`))
  match(failure.message, /ms {2}the program is killed while it waits for stream\('shop\/\w+'\)\.\w+/)
  match(failure.message, /an event comes again from stream\('shop\/orders'\)\.group\('billing'\)/)
  strictEqual(failure.cause.name, 'AssertionError')
  match(failure.cause.stack ?? '', /checkBills/)
  const again = await failureOf(crashTest(billTwice, { seed: failure.seed, ...options }))
  strictEqual(again.message, failure.message)
})

test('a program that collects events, and asks for the next ones before it has stored them, is caught', async () => {
  const bills = new Set<number>()
  const collect = async (store: TestStore): Promise<void> => {
    let some: number[] = []
    const flush = (): void => {
      for (const number of some) bills.add(number)
      some = []
    }
    for await (const { value } of ordersIn(store).group('billing').reader({ id: 'worker', until: 'tail' })) {
      some.push(value)
      if (some.length === 4) flush()
    }
    flush()
  }
  const prepare = async (store: TestStore): Promise<void> => {
    bills.clear()
    await order(store)
  }
  const check = async (): Promise<void> => deepStrictEqual(ascending([...bills]), NUMBERS)
  const { cause } = await failureOf(crashTest(collect, { seeds: 20, prepare, check }))
  strictEqual(cause.name, 'AssertionError')
})

/** Plays a life with a program that gets orders, and resolves with its timeline. */
async function play(seed: number, program: Program, limits?: HangLimits): Promise<string> {
  const life = new CrashRun(seed, { prepare: order, program }, limits)
  await life.play()
  return life.timeline.toString()
}

test('a life does not depend on how long the program works without the store', async () => {
  const bill = async (store: TestStore, pauseMs: number | undefined): Promise<void> => {
    for await (const { value } of ordersIn(store).group('billing').reader({ id: 'worker', until: 'tail' })) {
      if (pauseMs !== undefined) await setTimeout(pauseMs)
      await billsIn(store).write(value)
    }
  }
  const timeline = await play(3, (store) => bill(store, undefined))
  strictEqual(await play(3, (store) => bill(store, 2)), timeline)
  notStrictEqual(await play(4, (store) => bill(store, undefined)), timeline)
})

test('what a dead program still does has no effect', async () => {
  const dead: TestStore[] = []
  let called = 0
  const program = async (store: TestStore): Promise<void> => {
    for (const zombie of dead) {
      called++
      zombie.failSync()
      void zombie.crash()
      void zombie.clock.advance(1).then(() => ok(false))
      void billsIn(zombie)
        .write(-1)
        .finally(() => ok(false))
    }
    dead.push(store)
    for (const number of NUMBERS) await ordersIn(store).write(number)
    dead.pop()
  }
  const check = async (store: TestStore): Promise<void> => {
    await billsIn(store).create()
    deepStrictEqual(await numbersIn(billsIn(store)), [])
  }
  await crashTest(program, { seeds: 20, prepare: async () => void dead.splice(0), check })
  ok(called > 10, `${called} dead programs acted`)
})

test('an error of the program fails the test at once, but not one that faults can cause', async () => {
  let starts = 0
  const wrong = async (store: TestStore): Promise<void> => {
    starts++
    await ordersIn(store).info()
    throw new TypeError('a mistake')
  }
  const { cause } = await failureOf(crashTest(wrong, { seed: 1, prepare: order }))
  strictEqual(cause.message, 'a mistake')
  const failing = async (store: TestStore): Promise<void> => {
    if (++starts % 3 === 0) store.failSync()
    await ordersIn(store).write(0)
  }
  starts = 0
  await crashTest(failing, { seeds: 10 })
  ok(starts > 10)
})

test('a program may stop waiting for the store after some real time', async () => {
  const untilQuiet = async (store: TestStore): Promise<void> => {
    const events = ordersIn(store).read()[Symbol.asyncIterator]()
    while ((await Promise.race([events.next(), setTimeout(20)])) !== undefined);
  }
  await play(1, untilQuiet, { ...HANG_LIMITS, ms: 1000 })
})

const IMPATIENCE: HangLimits = { ms: 30_000, events: 4000, turns: 100 }

test('a program that never finishes is found, and what it waits for is named', async () => {
  const follow = async (store: TestStore): Promise<void> => {
    for await (const _ of ordersIn(store).read());
  }
  await rejects(
    play(1, follow, IMPATIENCE),
    /does not finish.*\n.*waits for stream\('shop\/orders'\)\.read\(\)\.next\(\), called at .*follow.*crash-test\.test/,
  )
  const ask = async (store: TestStore): Promise<void> => {
    for (;;) await ordersIn(store).info()
  }
  await rejects(play(1, ask, { ...IMPATIENCE, ms: 1e9 }), /waits for stream\('shop\/orders'\)\.info\(\)/)
  await rejects(
    play(1, () => new Promise(() => undefined), IMPATIENCE),
    /something else than the store/,
  )
})
