/** The promises of the threat model in SECURITY.md, for any listener. */
import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import type { Clock } from '../base/host.ts'
import { nodeClock } from '../base/node/clock.ts'
import { simulate } from '../testing/sim/simulate.ts'
import type { World } from '../testing/sim/world.ts'
import { BATCH_BYTES_MAX } from '../broker/partition/limits.ts'
import { type Budget, budgetOf, POOLS, totalBytesOf } from './budget.ts'
import { AdmissionControl, AUTHENTICATION_MS } from './control.ts'
import { ANONYMOUS, EVERYONE, type Flow, type HasLoginEnded } from './flow.ts'

const MIB = 1024 * 1024

class Client {
  readonly flow: Flow
  resumes = 0
  evicted: string | undefined
  waitsForServer = false
  onResume = (): void => undefined

  /** Anonymous without a principal. */
  constructor(control: AdmissionControl, principal?: string) {
    const handler = {
      resume: (): void => {
        this.resumes++
        this.onResume()
      },
      evict: ({ message }: Error): void => {
        this.evicted = message
      },
      isWaitingForServer: () => this.waitsForServer,
    }
    this.flow = principal === 'system' ? control.openSystem(handler) : control.open(handler)
    const refusal = principal === undefined ? undefined : this.flow.assign(principal)
    if (refusal === undefined) return
    this.flow.close()
    handler.evict(refusal)
  }
}

interface Setting {
  readonly world: World
  readonly control: AdmissionControl
  connect(principal?: string): Client
  connectMany(count: number, principal?: string): Client[]
}

/** Runs with the default budget, and checks that closed flows leave no timer, connection or evictable memory behind. */
async function withControl(
  scenario: (setting: Setting) => Promise<void>,
  budget: Partial<Budget> = {},
): Promise<void> {
  await simulate(1, async (world) => {
    const node = world.node('server')
    const control = new AdmissionControl(node.host.clock, { ...budgetOf(), ...budget })
    const clients: Client[] = []
    const connect = (principal?: string): Client => clients[clients.push(new Client(control, principal)) - 1]!
    const connectMany = (length: number, principal?: string): Client[] =>
      Array.from({ length }, () => connect(principal))
    await scenario({ world, control, connect, connectMany })
    for (const { flow } of clients) flow.close()
    await world.sleep(1)
    const { connections, receive, session } = control.stats()
    deepStrictEqual([connections, receive, session, node.held], [0, 0, 0, []])
  })
}

const evictedOf = (clients: readonly Client[]): number[] =>
  clients.flatMap(({ evicted }, index) => (evicted === undefined ? [] : [index]))

test('budget: every limit follows from the memory setting', () => {
  const budget = budgetOf(256 * MIB)
  deepStrictEqual(
    [budget.cache, ...POOLS.map((pool) => budget[pool])].map((bytes) => bytes / MIB),
    [128, 64, 64, 32, 256, 32],
  )
  strictEqual(budget.connections, 8192)
  strictEqual(totalBytesOf(budget) / MIB, 848 + 360 + 64 + 32 + 128)
  deepStrictEqual([budgetOf(1).session / MIB, budgetOf(1).inFlight / MIB], [64, 4])
})

test("budget: the broker's limits shrink to one batch, and those on the heap stop growing", () => {
  const limitsAt = (mib: number): number[] => {
    const { broker, validator, site } = budgetOf(mib * MIB)
    const { scans: _, spares: __, readAhead: ___, ...forBatches } = broker
    return [...Object.values(forBatches), validator, site]
  }
  deepStrictEqual(new Set(limitsAt(16)), new Set([BATCH_BYTES_MAX]))
  deepStrictEqual(
    limitsAt(1024),
    limitsAt(256).map((bytes) => 4 * bytes),
  )
  const { broker, validator } = budgetOf(64 * 1024 * MIB)
  ok(broker.markers + broker.topics + broker.subscriptions + broker.jobs + validator < 1024 * MIB)
})

test("budget: the guide's formula for RAM covers the total, and the chart uses that formula", () => {
  const read = (path: string): string => readFileSync(new URL(`../../${path}`, import.meta.url), 'utf8')
  const [, times, plus] = /^RAM = (\d+) × --memory .* (\d+) MiB$/m.exec(read('docs/guide/sizing.md'))!
  for (const mib of [16, 32, 64, 256, 1024, 65_536]) {
    const budget = budgetOf(mib * MIB)
    const totalMib = (totalBytesOf(budget) + budget.compaction) / MIB
    const formulaMib = Number(times) * mib + Number(plus)
    ok(totalMib <= formulaMib && totalMib > formulaMib / 2, `${totalMib} MiB at ${mib} MiB`)
  }
  ok(read('deploy/chart/templates/_helpers.tpl').includes(`| mul ${times} | add ${plus})`))
})

test('connections: an anonymous one is closed at the deadline, and an authenticated one stays', () =>
  withControl(async ({ world, connect, control }) => {
    const clients = [connect(), connect('ann'), connect('system')]
    let aborts = 0
    control.guard(() => aborts++)
    control.guard(() => aborts++)()
    await world.sleep(AUTHENTICATION_MS - 1000)
    deepStrictEqual([evictedOf(clients), aborts], [[], 0])
    await world.sleep(2000)
    deepStrictEqual([evictedOf(clients), aborts], [[0], 1])
  }))

test('connections: at the limit the oldest anonymous one goes, so that a user can still connect', () =>
  withControl(
    async ({ connect, connectMany, control }) => {
      const clients = [connect('ann'), ...connectMany(101), connect('bob')]
      deepStrictEqual(evictedOf(clients), [1, 2, 3])
      match(clients[1]!.evicted!, /limit of 100 connections \(--max-connections\)/)
      deepStrictEqual([control.stats().connections, control.stats().evictions], [100, 3])
    },
    { connections: 100 },
  ))

test('connections: one user leaves some to others, and an open server keeps some for health checks', async () => {
  const admitted = (clients: readonly Client[]): number => clients.length - evictedOf(clients).length
  const limit = { connections: 160 }
  await withControl(async ({ connectMany }) => {
    const ofEve = connectMany(200, 'eve')
    deepStrictEqual([admitted(ofEve), admitted(connectMany(10, 'ann'))], [113, 10])
    match(ofEve.at(-1)!.evicted!, /^Too many connections: user "eve" has 113,/)
  }, limit)
  await withControl(async ({ connectMany }) => {
    deepStrictEqual([admitted(connectMany(200, EVERYONE)), admitted(connectMany(10))], [150, 10])
  }, limit)
})

test('in flight: a greedy user is held to its share, while other users and the controller continue', () =>
  withControl(async ({ world, connect, connectMany, control }) => {
    const ofEve = connectMany(4, 'eve')
    for (const { flow } of ofEve) while (!flow.isBlocked) flow.charge('inFlight', MIB)
    // The last connection was light, so it got one request in.
    strictEqual(control.stats().inFlight, 49 * MIB)
    const ann = connect('ann').flow
    ann.charge('inFlight', MIB)
    ok(!ann.isBlocked)
    const system = connect('system').flow
    while (!system.isBlocked) system.charge('inFlight', MIB)
    strictEqual(control.stats().inFlight, (50 + 16) * MIB)
    const waiter = ofEve.at(-1)!
    ofEve[0]!.flow.charge('inFlight', -4 * MIB)
    await world.sleep(1)
    deepStrictEqual([waiter.resumes, waiter.flow.isBlocked], [1, false])
  }))

test('in flight: light flows pass a full pool, up to a fixed overdraft', () =>
  withControl(async ({ connectMany, control }) => {
    for (const { flow } of connectMany(4, EVERYONE)) while (!flow.isBlocked) flow.charge('inFlight', MIB)
    for (const { flow } of connectMany(2000, EVERYONE)) if (!flow.isBlocked) flow.charge('inFlight', MIB / 64)
    strictEqual(control.stats().inFlight, (64 + 16) * MIB)
  }))

test('in flight: the light flows of one user leave room for another, also in the overdraft', () =>
  withControl(async ({ connect, connectMany }) => {
    for (const { flow } of connectMany(2000, 'eve')) if (!flow.isBlocked) flow.charge('inFlight', MIB / 16)
    for (const { flow } of connectMany(100, 'ivy')) flow.expect(MIB)
    const { flow } = connect('ann')
    ok(!flow.isBlocked)
    flow.expect(8 * MIB)
    ok(!flow.isBlocked)
  }))

test('in flight: what a closed flow is charged counts for the other flows of its principal', () =>
  withControl(async ({ connect }) => {
    const closed = [connect('eve').flow, connect('ivy').flow]
    for (const flow of closed) flow.close()
    const { flow: earlier } = connect('eve')
    for (const flow of closed) flow.charge('inFlight', 30 * MIB)
    deepStrictEqual(
      [earlier, connect('ivy').flow, connect('ann').flow].map((flow) => flow.hasCapacity('inFlight')),
      [false, false, true],
    )
  }))

test('in flight: a scope regains the overdraft when its waiting writes are given up', () =>
  withControl(async ({ connect, control: { tenants } }) => {
    tenants.setRules(new Map([['shop', { weight: 1, writeBytesPerSecond: 1000, guarantees: new Map() }]]))
    const turns = Array.from(
      { length: 5 },
      () => tenants.enter('shop/orders/0.#epoch.0', MIB, () => undefined)!,
    )
    connect(EVERYONE).flow.charge('inFlight', 64 * MIB)
    const { flow } = connect(EVERYONE)
    const { backlog } = turns[0]!
    flow.backlog = backlog
    strictEqual(flow.isBlocked, true)
    for (const turn of turns) turn.end()
    deepStrictEqual([flow.isBlocked, backlog.waitingBytes], [false, 0])
  }))

test('in flight: work stays charged to its principal after the connection has closed', () =>
  withControl(async ({ connect }) => {
    const { flow } = connect('eve')
    flow.charge('inFlight', 48 * MIB)
    flow.close()
    deepStrictEqual(
      [connect('eve'), connect('ann')].map((again) => again.flow.hasCapacity('inFlight')),
      [false, true],
    )
  }))

test('receive: large requests wait for a reservation, and small ones do not', () =>
  withControl(async ({ world, connect, connectMany }) => {
    const ofEve = connectMany(4, 'eve')
    const others = [connect('eve'), connect('ann')]
    for (const { flow } of ofEve) flow.expect(16 * MIB)
    others[0]!.flow.expect(60_000)
    others[1]!.flow.expect(16 * MIB)
    const blocked = (): boolean[] => [...ofEve, ...others].map(({ flow }) => flow.isBlocked)
    deepStrictEqual(blocked(), [false, false, false, true, false, false])
    ofEve[0]!.flow.expect(0)
    await world.sleep(1)
    deepStrictEqual([blocked().includes(true), ofEve[3]!.resumes], [false, 1])
  }))

test('receive: other users and ordinary batches pass a pool that one user has filled', () =>
  withControl(
    async ({ connect }) => {
      const requests = [
        ['eve', 8],
        ['eve', 8],
        ['eve', 1],
        ['ann', 8],
        ['ann', 8],
      ] as const
      const blocked = requests.map(([principal, mebibytes]) => {
        const { flow } = connect(principal)
        flow.expect(mebibytes * MIB)
        return flow.isBlocked
      })
      deepStrictEqual(blocked, [false, true, false, false, true])
    },
    budgetOf(16 * MIB),
  ))

test('receive: requests that grow after their first part do not deadlock', () =>
  withControl(async ({ world, connectMany }) => {
    const clients = connectMany(8, EVERYONE)
    for (const { flow } of clients) flow.expect(8 * MIB)
    for (const { flow } of clients.toReversed()) flow.expect(16 * MIB)
    for (const { flow } of clients) {
      ok(!flow.isBlocked)
      flow.expect(0)
      await world.sleep(1)
    }
  }))

test('receive: while others wait, only a holder that has stopped sending is closed', () =>
  withControl(async ({ world, connectMany }) => {
    const clients = connectMany(6, EVERYONE)
    const [, sending, pausedByServer] = clients as [Client, Client, Client]
    pausedByServer.waitsForServer = true
    for (const { flow } of clients.slice(0, 3)) flow.expect(22 * MIB)
    await world.sleep(60_000)
    deepStrictEqual(evictedOf(clients), [])
    sending.flow.expect(22 * MIB, 100_000)
    for (const { flow } of clients.slice(3)) flow.expect(22 * MIB)
    for (let second = 1; second <= 9; second++) {
      sending.flow.expect(22 * MIB, 100_000 + second * 10_000)
      await world.sleep(1000)
    }
    deepStrictEqual(evictedOf(clients), [0])
    match(clients[0]!.evicted!, /^Stalled request/)
  }))

test('session: a full pool evicts the largest flow of the largest principal, and never the controller', () =>
  withControl(async ({ connect, control }) => {
    const sizes = [
      ['system', 300],
      ['ann', 100],
      ['eve', 50],
      ['eve', 60],
      ['eve', 46],
      ['bob', 1],
    ] as const
    const clients = sizes.map(([principal, mebibytes]) => {
      const client = connect(principal)
      client.flow.charge('session', mebibytes * MIB)
      return client
    })
    deepStrictEqual(evictedOf(clients), [3])
    match(clients[3]!.evicted!, /\(eve\) holds 60 MiB .* limit is 256 MiB \(--memory\)/)
    // The listener releases its own charges later. They must not count twice.
    clients[3]!.flow.charge('session', -60 * MIB)
    strictEqual(control.stats().session, (300 + 197) * MIB)
  }))

test('anonymous: flows hold little memory, reserve none, and evict no user', () =>
  withControl(async ({ connect, connectMany, control }) => {
    const ann = connect('ann')
    ann.flow.charge('session', 200 * MIB)
    const anonymous = connectMany(100)
    for (const { flow } of anonymous) {
      flow.expect(16 * MIB)
      if (!flow.isBlocked) flow.charge('inFlight', MIB)
      flow.charge('session', MIB)
    }
    const { receive, inFlight, session } = control.stats()
    deepStrictEqual([receive, inFlight, session, ann.evicted], [0, 4 * MIB, 216 * MIB, undefined])
    strictEqual(evictedOf(anonymous).at(-1), 83)
  }))

test('anonymous: one greedy flow neither blocks nor evicts the others', () =>
  withControl(async ({ connect }) => {
    const [older, greedy] = [connect(), connect()]
    older.flow.charge('session', 1024)
    while (!greedy.flow.isBlocked) greedy.flow.charge('inFlight', 1024)
    ok(!older.flow.isBlocked)
    greedy.flow.charge('session', 16 * MIB)
    deepStrictEqual(evictedOf([older, greedy]), [1])
  }))

test('anonymous: charges move to the principal with the flow', () =>
  withControl(async ({ connect }) => {
    const [ann, other] = [connect(), connect()]
    ann.flow.charge('session', 15 * MIB)
    ann.flow.assign('ann')
    other.flow.charge('session', 15 * MIB)
    deepStrictEqual(evictedOf([ann, other]), [])
  }))

test('anonymous: a shared flow has no deadline, and moves between principals with its charges', () =>
  withControl(async ({ world, connect }) => {
    const [proxy, direct] = [connect(), connect('ann')]
    proxy.flow.share()
    await world.sleep(2 * AUTHENTICATION_MS)
    proxy.flow.assign('ann')
    proxy.flow.charge('reply', 30 * MIB)
    ok(!direct.flow.hasCapacity('reply'))
    proxy.flow.assign('bob')
    ok(direct.flow.hasCapacity('reply'))
    for (const { flow } of [proxy, direct]) flow.assign(ANONYMOUS)
    deepStrictEqual([proxy.flow.isAnonymous, direct.flow.isAnonymous], [true, false])
  }))

/** An event loop in which only work takes time. */
class Loop {
  nowMs = 0
  readonly deferred: (() => void)[] = []
  readonly clock: Clock = {
    now: () => this.nowMs,
    monotonicMs: () => this.nowMs,
    setTimer: () => ({ cancel: () => undefined }),
    defer: (callback) => void this.deferred.push(callback),
  }

  iterate(): void {
    for (const callback of this.deferred.splice(0)) callback()
  }
}

test('time: each principal gets its allowance per loop iteration, however many connections it has', () => {
  const loop = new Loop()
  const control = new AdmissionControl(loop.clock)
  const flood = (principal: string | undefined, connections: number, stepMs: number): number[] => {
    const usedMs = Array.from({ length: connections }, () => 0)
    for (const index of usedMs.keys()) {
      const client = new Client(control, principal)
      client.onResume = () =>
        client.flow.run(() => {
          loop.nowMs += stepMs
          usedMs[index]! += stepMs
          return true
        })
      client.onResume()
    }
    return usedMs
  }
  const floods = [
    flood('eve', 100, 0.5),
    flood('slow', 100, 50),
    flood(undefined, 20, 0.5),
    flood('ann', 1, 0.5),
  ]
  for (let iteration = 0; iteration < 1000; iteration++) loop.iterate()
  const perIteration = floods.map((usedMs) => Math.round(usedMs.reduce((sum, ms) => sum + ms) / 1000))
  deepStrictEqual(perIteration, [20, 20, 2, 3])
  for (const usedMs of floods) ok(Math.min(...usedMs) > 0.75 * Math.max(...usedMs))
})

test('time: turns are charged for all their promises, and leave the event loop to others', async () => {
  let nowMs = 0
  const control = new AdmissionControl({ ...nodeClock, monotonicMs: () => nowMs })
  const [greedy, other] = [new Client(control, 'greedy'), new Client(control, 'other')]
  let finished = 0
  const work = async (): Promise<void> => {
    await control.takeTurn('greedy')
    for (let step = 0; step < 5; step++) await Promise.resolve().then(() => nowMs++)
    finished++
  }
  const all = Promise.all(Array.from({ length: 100 }, work))
  await new Promise(setImmediate)
  await other.flow.takeTurn()
  ok(finished > 0 && finished <= 3, `${finished} turns of 5 ms came first`)
  await all
  for (const { flow } of [greedy, other]) flow.close()
})

test('time: light use never blocks a flow, and rarely costs a scheduling round', () => {
  const loop = new Loop()
  const { flow } = new Client(new AdmissionControl(loop.clock), 'ann')
  let rounds = 0
  for (let iteration = 0; iteration < 1000; iteration++) {
    flow.spend(0.125)
    ok(!flow.isBlocked)
    rounds += loop.deferred.length
    loop.iterate()
  }
  strictEqual(rounds, 50)
})

/** A stream of the client's connection. The caller closes it. */
function streamOf(
  { flow }: Client,
  principal?: string,
  login?: HasLoginEnded,
): { flow: Flow; isEvicted: boolean } {
  const handler = {
    resume: () => undefined,
    evict: () => {
      stream.isEvicted = true
    },
  }
  const stream = { flow: flow.openStream(handler), isEvicted: false }
  if (principal !== undefined) strictEqual(stream.flow.assign(principal, login), undefined)
  return stream
}

test('streams: each is blocked and evicted alone, and the connection of a proxy waits for no visitor', () =>
  withControl(
    async ({ connect, control }) => {
      const connection = connect()
      const ada = streamOf(connection, 'ada')
      ada.flow.spend(50)
      ok(connection.flow.isBlocked)
      const bob = streamOf(connection)
      bob.flow.share()
      bob.flow.assign('bob')
      ada.flow.spend(50)
      deepStrictEqual(
        [ada, bob].map(({ flow }) => flow.isBlocked),
        [true, false],
      )
      let hasRun = false
      await new Promise<void>((resolve) => {
        connection.onResume = resolve
      })
      ada.flow.spend(100)
      connection.flow.run(() => {
        hasRun = true
        return false
      })
      ok(hasRun)
      connection.flow.charge('session', 1)
      ada.flow.charge('session', 2 * MIB)
      deepStrictEqual([ada.isEvicted, bob.isEvicted, connection.evicted], [true, false, undefined])
      strictEqual(control.stats().connections, 1)
      bob.flow.close()
    },
    { session: MIB },
  ))

test('streams: they take no connection slots, but their first one needs a slot for its connection', () =>
  withControl(
    async ({ connect, connectMany }) => {
      const connection = connect()
      const streams = Array.from({ length: 100 }, () => streamOf(connection, 'ada'))
      ok(connectMany(16, 'ada').some(({ evicted }) => evicted !== undefined))
      const refused = streamOf(connect())
      ok(refused.flow.assign('ada') instanceof Error)
      for (const { flow } of [...streams, refused]) flow.close()
    },
    { connections: 16 },
  ))

test('streams: a connection with several principals stays in the share of the first', () =>
  withControl(
    async ({ connect }) => {
      const held = []
      for (let refusal: Error | undefined; refusal === undefined;) {
        const connection = connect()
        const [own, visitor] = [streamOf(connection), streamOf(connection)]
        refusal = own.flow.assign('ada') ?? visitor.flow.assign('visitors')
        for (const { flow } of [own, visitor]) flow.close()
        if (refusal === undefined) held.push(connection)
      }
      strictEqual(held.length, 90)
      ok(connect('ada').evicted !== undefined)
    },
    { connections: 128 },
  ))

/** A login that ends with a change of this user. */
const loginOf =
  (user: string): HasLoginEnded =>
  (changed) =>
    changed.has(user)

test('logins: a connection whose login has ended closes at its deadline, unless it presents another', () =>
  withControl(async ({ world, control, connectMany }) => {
    const clients = connectMany(4)
    const [idle, renewed, moved, proxy] = clients.map(({ flow }) => flow) as [Flow, Flow, Flow, Flow]
    proxy.share()
    for (const flow of [idle, renewed, moved, proxy]) flow.assign('eve', loginOf('eve'))
    moved.assign('bob', loginOf('bob'))
    control.reviewLogins(new Set(['eve']))
    await world.sleep(AUTHENTICATION_MS - 1000)
    idle.assign(ANONYMOUS)
    renewed.assign('eve', loginOf('eve/new'))
    deepStrictEqual(evictedOf(clients), [])
    await world.sleep(2 * AUTHENTICATION_MS)
    deepStrictEqual([evictedOf(clients), proxy.isAnonymous], [[0], true])
  }))

test('logins: a connection outlasts its login only for a stream of another one, or as that of a proxy', () =>
  withControl(async ({ world, control, connectMany }) => {
    const clients = connectMany(3)
    const [alone, mixed, proxy] = clients as [Client, Client, Client]
    const ofEve = [streamOf(alone), streamOf(mixed), streamOf(proxy)]
    ofEve[2]!.flow.share()
    for (const { flow } of ofEve) flow.assign('eve', loginOf('eve'))
    const ofBob = streamOf(mixed, 'bob', loginOf('bob'))
    const revoke = async (user: string): Promise<number[]> => {
      control.reviewLogins(new Set([user]))
      await world.sleep(2 * AUTHENTICATION_MS)
      return evictedOf(clients)
    }
    deepStrictEqual(await revoke('eve'), [0])
    deepStrictEqual([ofEve.every(({ isEvicted }) => isEvicted), ofBob.isEvicted], [true, false])
    deepStrictEqual(await revoke('bob'), [0, 1])
  }))

test('streams: anonymous ones are evicted from the connections that have many, before an older single one', () =>
  withControl(async ({ connect, connectMany }) => {
    const probe = streamOf(connect())
    probe.flow.charge('session', 24 * 1024)
    const streams = connectMany(40).flatMap((connection) =>
      Array.from({ length: 30 }, () => streamOf(connection)),
    )
    for (const { flow } of streams) flow.charge('session', 24 * 1024)
    deepStrictEqual([streams.some(({ isEvicted }) => isEvicted), probe.isEvicted], [true, false])
    for (const { flow } of [probe, ...streams]) flow.close()
  }))

test('streams: one that closes gives up its first turn at once, and the others get theirs', () =>
  withControl(async ({ connect }) => {
    const connection = connect()
    const flows = Array.from({ length: 4 }, () => streamOf(connection, 'ada').flow)
    connection.flow.spend(100)
    const order: string[] = []
    const turns = flows.map(async (flow, nth) => order.push(`${nth} ${await flow.takeFirstTurn()}`))
    for (const nth of [0, 2]) flows[nth]!.close()
    await Promise.all(turns)
    deepStrictEqual(order, ['2 false', '0 false', '1 true', '3 true'])
    for (const flow of flows) flow.close()
  }))

test('streams: the anonymous ones of a connection have the limits of one flow together', () =>
  withControl(async ({ connect }) => {
    const [honest, greedy] = [connect(), connect()]
    honest.flow.charge('session', 1000)
    const streams = Array.from({ length: 100 }, () => streamOf(greedy))
    for (const { flow } of streams.slice(0, 4)) flow.charge('inFlight', MIB / 4)
    deepStrictEqual([streams[4]!.flow.isBlocked, honest.flow.isBlocked], [true, false])
    for (const { flow } of streams.slice(0, 4)) flow.charge('inFlight', -MIB / 4)
    for (const { flow } of streams) flow.charge('session', MIB / 4)
    deepStrictEqual([streams.some(({ isEvicted }) => isEvicted), honest.evicted], [true, undefined])
    for (const { flow } of streams) flow.close()
  }))
