/**
 * `npm run example -- exactly-once [--kills N] [--seed S]`: writes orders while both streams scale and two workers are
 * killed repeatedly, sometimes with the server. At the end there must be exactly one invoice for each order, in order.
 */
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { connect, type Store } from 'millrace'
import { seededRandom } from '../../interop/crash/random.ts'
import { ServerProcess, withDirectory } from '../../interop/server.ts'
import { Child, endOnSignals, within } from '../../scripts/harness/child.ts'
import { faultsOf } from './invoices.ts'
import { type Invoice, invoicesIn, ordersIn } from './invoicing.ts'

const { values } = parseArgs({
  options: {
    kills: { type: 'string', default: '10' },
    seed: { type: 'string', default: `${process.pid}${Date.now() % 100_000}` },
  },
})
const KILLS = Number(values.kills)
const SEED = Number(values.seed)
const CUSTOMERS = 20
/** Orders are written in groups of this size. */
const ORDERS_EACH = 5
const ORDER_EVERY_MS = 10
/** Most kills come while the workers commit steps. The others come at any time, even while the program starts. */
const AT_WORK_CHANCE = 0.7
const AT_WORK_MS_MAX = 200
const ANY_MOMENT_MS_MAX = 1500
const SERVER_CHANCE = 0.1
const SCALE_CHANCE = 0.2
const SEGMENTS_MAX = 4
/** Sometimes the next worker starts only after the leases of the open transactions have run out. */
const LONG_PAUSE_CHANCE = 0.02
const LONG_PAUSE_MS = 22_000
const STEP_MS_MAX = 60_000
const LAST_MS_MAX = 120_000
const LAST_LOOK_MS = 1000

/** The invoicing program, as a process that can be killed. */
class Worker {
  readonly #child: Child

  constructor(controller: string) {
    this.#child = new Child({
      name: 'the worker',
      command: process.execPath,
      args: [join(import.meta.dirname, 'invoicing.ts'), controller],
    })
  }

  async kill(): Promise<void> {
    this.#child.signal('SIGKILL')
    const status = await this.#child.ended
    if (status !== 'SIGKILL') throw this.#child.failure(`ended with ${status} before it was killed`)
  }
}

/** Writes orders until `stop` is called. */
class Customers {
  /** Number of orders by customer. */
  readonly ordered = new Map<string, number>()
  readonly #stopping = new AbortController()
  readonly #done: Promise<void>

  constructor(store: Store) {
    this.#done = this.#run(store)
    this.#done.catch(() => undefined)
  }

  get count(): number {
    let sum = 0
    for (const count of this.ordered.values()) sum += count
    return sum
  }

  /** Resolves when all orders are durable. */
  async stop(): Promise<void> {
    this.#stopping.abort()
    await this.#done
  }

  async #run(store: Store): Promise<void> {
    const writer = ordersIn(store).writer()
    for (let index = 0; !this.#stopping.signal.aborted; await setTimeout(ORDER_EVERY_MS)) {
      for (let left = ORDERS_EACH; left > 0; left--, index++) {
        const customer = `customer-${index % CUSTOMERS}`
        const number = this.ordered.get(customer) ?? 0
        const room = writer.push({ customer, number, cents: 100 + (index % 900) })
        this.ordered.set(customer, number + 1)
        if (room !== undefined) await room
      }
    }
    await writer.close()
  }
}

async function run(directory: string): Promise<undefined> {
  const random = seededRandom(SEED)
  await using server = new ServerProcess({ data: join(directory, 'data') })
  try {
    const controller = await server.ready
    await using store = await connect(controller)
    const customers = new Customers(store)
    for (let kill = 1; kill <= KILLS; kill++) {
      const workers = [new Worker(controller), new Worker(controller)]
      const scaling = random() < SCALE_CHANCE ? scaleOne(store, random) : undefined
      if (random() < AT_WORK_CHANCE) {
        await within(STEP_MS_MAX, 'a new invoice is there', nextInvoice(store))
        await setTimeout(random() * AT_WORK_MS_MAX)
      } else await setTimeout(random() * ANY_MOMENT_MS_MAX)
      const isServerKilled = random() < SERVER_CHANCE
      if (isServerKilled) await server.child.kill()
      await Promise.all(workers.map((worker) => worker.kill()))
      if (isServerKilled) await server.restart()
      await scaling
      if (random() < LONG_PAUSE_CHANCE) await setTimeout(LONG_PAUSE_MS)
      const also = isServerKilled ? ', together with the server' : ''
      console.log(`kill ${kill}${also}; ${customers.count} orders`)
    }
    await customers.stop()
    await check(store, controller, customers)
    await server.stop()
  } catch (error) {
    console.log(`last output of the server:\n${server.child.lastOutput}`)
    throw error
  }
  return undefined
}

async function nextInvoice(store: Store): Promise<void> {
  await using reader = invoicesIn(store).read({ from: 'tail' })
  await reader[Symbol.asyncIterator]().next()
}

/** Scales one of the two streams while it is in use. */
async function scaleOne(store: Store, random: () => number): Promise<void> {
  const stream = random() < 0.5 ? ordersIn(store) : invoicesIn(store)
  await stream.create()
  const { segments } = await stream.scale(1 + Math.floor(random() * SEGMENTS_MAX))
  console.log(`${stream.name} has ${segments.length} segments`)
}

/** Lets a last worker finish the remaining orders, and checks all invoices. */
async function check(store: Store, controller: string, customers: Customers): Promise<void> {
  const began = performance.now()
  const worker = new Worker(controller)
  const last: Invoice[] = []
  const reading = (async () => {
    for await (const { value } of invoicesIn(store).read()) if (last.push(value) >= customers.count) break
  })()
  await within(LAST_MS_MAX, `${customers.count} invoices are there`, reading).catch((error: unknown) => {
    console.log(`${last.length} invoices for ${customers.count} orders`)
    throw error
  })
  // Time for surplus invoices to arrive.
  await setTimeout(LAST_LOOK_MS)
  await worker.kill()
  const invoices: Invoice[] = []
  for await (const { value } of invoicesIn(store).read({ until: 'tail' })) invoices.push(value)
  const faults = faultsOf(invoices, customers.ordered)
  if (faults.length > 0) throw new Error(`${faults.length} faults:\n${faults.slice(0, 20).join('\n')}`)
  const seconds = ((performance.now() - began) / 1000).toFixed(1)
  console.log(`${customers.count} orders, ${invoices.length} invoices, each once and in order (${seconds} s)`)
}

endOnSignals()
console.log(`seed ${SEED}; repeat with: npm run example -- exactly-once --kills ${KILLS} --seed ${SEED}`)
const failure = await withDirectory(run).catch((error: unknown) => error as Error)
console.log(failure === undefined ? 'exactly once: passed' : `exactly once: FAILED: ${failure.message}`)
process.exit(failure === undefined ? 0 : 1)
