import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { crashTest, testStore } from 'millrace/testing'
import type { Store } from 'millrace'
import { seededRandom } from '../../interop/crash/random.ts'
import { sized, slowTest } from '../../packages/millrace/src/testing/size.ts'
import { faultsOf } from './invoices.ts'
import { type Invoice, invoicesIn, ordersIn, type Step, work } from './invoicing.ts'
import { Progress } from './progress.ts'

const STEPS: readonly Step[] = ['begun', 'written', 'prepared', 'committed', 'settled']
const PROGRESS = 'shop/invoicing-progress'

const CUSTOMERS = 20

/** Writes more orders, and counts them by customer. */
async function order(store: Store, ordered: Map<string, number>, count: number): Promise<void> {
  await ordersIn(store).writeAll(
    Array.from({ length: count }, (_, index) => {
      const customer = `customer-${index % CUSTOMERS}`
      const number = ordered.get(customer) ?? 0
      ordered.set(customer, number + 1)
      return { customer, number, cents: 100 * (index + 1) }
    }),
  )
}

/** Works until a step was reached `times` times, and then fails with an unexpected error. */
async function workUntil(
  store: Store,
  step: Step,
  times = 1,
  { orEnd = false }: { orEnd?: boolean } = {},
): Promise<void> {
  const failure = new Error(`after ${step}`)
  let left = times
  const onStep = (reached: Step): void => {
    if (reached === step && --left === 0) throw failure
  }
  const working = work(store, { until: 'tail', onStep })
  if (!orEnd) return rejects(working, failure)
  await working.catch((error: unknown) => {
    if (error !== failure) throw error
  })
}

async function invoicesOf(store: Store): Promise<readonly Invoice[]> {
  const invoices: Invoice[] = []
  for await (const { value } of invoicesIn(store).read({ until: 'tail' })) invoices.push(value)
  return invoices
}

for (const step of STEPS)
  test(`a failure after '${step}' causes no missing or duplicate invoices`, async () => {
    await using store = await testStore()
    const ordered = new Map<string, number>()
    // The first round fails with an empty progress, the others continue an earlier one.
    for (let round = 0; round < 3; round++) {
      await order(store, ordered, 10)
      await workUntil(store, step)
    }
    await work(store, { until: 'tail' })
    deepEqual(faultsOf(await invoicesOf(store), ordered), [])
  })

test('orders are invoiced with tax, and working again without new orders does nothing', async () => {
  await using store = await testStore()
  await ordersIn(store).write({ customer: 'ada', number: 0, cents: 1000 })
  await work(store, { until: 'tail' })
  await work(store, { until: 'tail' })
  deepEqual(await invoicesOf(store), [{ customer: 'ada', number: 0, cents: 1000, taxCents: 200 }])
})

test('if the lease of a prepared transaction runs out, its orders are invoiced again', async () => {
  await using store = await testStore()
  const ordered = new Map<string, number>()
  await order(store, ordered, 10)
  await workUntil(store, 'prepared')
  const progress = await Progress.begin(store, PROGRESS)
  const { prepared } = progress
  await progress.close()
  // The failed worker still renews the lease, since it is in this process. The abort has the effect of a time-out.
  const abandoned = await invoicesIn(store).openTransaction(prepared?.transaction ?? '')
  await abandoned.abort()
  await order(store, ordered, 10)
  await work(store, { until: 'tail' })
  deepEqual(faultsOf(await invoicesOf(store), ordered), [])
})

slowTest('scaling of both streams and power cuts between the steps do no harm', async () => {
  await using store = await testStore()
  const ordered = new Map<string, number>()
  let segments = 1
  for (const step of [...STEPS, ...STEPS]) {
    await order(store, ordered, 10)
    await workUntil(store, step)
    segments = (segments % 3) + 1
    await ordersIn(store).scale(segments)
    await order(store, ordered, 5)
    await invoicesIn(store).create()
    await invoicesIn(store).scale(4 - segments)
    await store.crash()
  }
  await work(store, { until: 'tail' })
  deepEqual(faultsOf(await invoicesOf(store), ordered), [])
})

for (const seed of sized([13], [13, 20, 24]))
  test(`failures while the input merges segments cause no missing or duplicate invoices (seed ${seed})`, async () => {
    await using store = await testStore({ seed })
    const random = seededRandom(seed)
    const below = (count: number): number => Math.floor(random() * count)
    const ordered = new Map<string, number>()
    for (let round = 0; round < 12; round++) {
      await order(store, ordered, 60)
      await ordersIn(store).scale(1 + below(4))
      await order(store, ordered, below(60))
      await workUntil(store, STEPS[below(STEPS.length)]!, 1 + below(5), { orEnd: true })
    }
    await work(store, { until: 'tail' })
    deepEqual(faultsOf(await invoicesOf(store), ordered), [])
  })

test('a worker that was replaced does not commit', async () => {
  await using store = await testStore()
  const ordered = new Map<string, number>()
  await order(store, ordered, 10)
  let other: Progress | undefined
  const taking: Promise<void>[] = []
  const onStep = (step: Step): void => {
    if (step !== 'written') return
    taking.push(
      Progress.begin(store, PROGRESS).then((progress) => {
        other = progress
      }),
    )
  }
  await rejects(work(store, { until: 'tail', onStep }), /Another worker has begun/)
  await Promise.all(taking)
  equal(other?.prepared, undefined)
  await other?.close()
  deepEqual(await invoicesOf(store), [])
  await work(store, { until: 'tail' })
  deepEqual(faultsOf(await invoicesOf(store), ordered), [])
})

test('kills at any moment, power cuts and a bad network cause no missing or duplicate invoices', async () => {
  const ordered = new Map<string, number>()
  await crashTest((store) => work(store, { until: 'tail' }), {
    seeds: Number(process.env['SEEDS'] ?? sized(6, 30)),
    prepare: async (store) => {
      ordered.clear()
      // Each segment has a transaction of its own.
      await ordersIn(store).create({ scaling: { segments: 2 } })
      await order(store, ordered, CUSTOMERS)
    },
    check: async (store) => deepEqual(faultsOf(await invoicesOf(store), ordered), []),
  })
})
