import { equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import type { Address } from '../base/host.ts'
import { sleep } from '../base/waiting.ts'
import { simulate } from '../testing/sim/simulate.ts'
import { type Attempt, HashQueue, type Outcome } from './hash-queue.ts'

const HASH_MS = 50
const ATTACK_MS = 30_000

interface Attack {
  readonly perSecond: number
  from(attempt: number): Address
  /** The address of those who send right passwords. Without it, each has one of their own. */
  readonly victims?: string
}

/** Somebody sends wrong passwords. Meanwhile users send their right ones. */
async function attack({ perSecond, from, victims }: Attack) {
  let hashes = 0
  const outcomes = new Map<Outcome, number>()
  const { value: waitedMs } = await simulate('attack', async (world) => {
    const { host: server } = world.node('server')
    const turns = new HashQueue(server)
    const ask = (attempt: Omit<Attempt, 'hash'>, isRight: boolean): Promise<Outcome> =>
      turns.check({
        ...attempt,
        hash: async () => {
          hashes++
          await sleep(server.clock, HASH_MS)
          return isRight
        },
      })
    const guesses: Promise<unknown>[] = []
    const guess = async (attempt: number): Promise<void> => {
      const outcome = await ask({ from: from(attempt), name: `guess-${attempt}`, isKnown: false }, false)
      outcomes.set(outcome, (outcomes.get(outcome) ?? 0) + 1)
    }
    const attacker = (async () => {
      for (let attempt = 0; attempt < (ATTACK_MS / 1000) * perSecond; attempt++) {
        guesses.push(guess(attempt))
        await world.sleep(1000 / perSecond)
      }
    })()
    const waited: number[] = []
    while (world.nowMs < ATTACK_MS * 0.8) {
      await world.sleep(world.random.between(400, 600))
      const person = waited.length
      const startMs = world.nowMs
      const address = { host: victims ?? `192.168.0.${person}`, port: 50_000 + person }
      // Clients try again if they hear that the server is busy.
      while ((await ask({ from: address, name: `user-${person % 3}`, isKnown: true }, true)) !== 'right')
        await world.sleep(100)
      waited.push(world.nowMs - startMs)
    }
    await Promise.all([attacker, ...guesses])
    return waited
  })
  return { hashes: hashes - waitedMs.length, outcomes, waitedMs: waitedMs.sort((a, b) => b - a) }
}

test('a hundred wrong passwords a second from one place delay others by two hashes at most, and take a tenth of one thread', async () => {
  const places = {
    address: () => '10.0.0.7',
    region: (attempt: number) => `2001:db8:1:${attempt.toString(16)}::1`,
  }
  for (const place of Object.values(places)) {
    const from = (attempt: number): Address => ({ host: place(attempt), port: attempt })
    const { hashes, waitedMs } = await attack({ perSecond: 100, from })
    ok(waitedMs[0]! <= 3 * HASH_MS, `${waitedMs}`)
    ok(hashes <= 5 + ATTACK_MS / (10 * HASH_MS), `${hashes}`)
  }
})

test('whoever guesses passwords keeps out nobody whose name they do not know, even from the same address', async () => {
  for (const perSecond of [10, 100, 1000]) {
    const from = (attempt: number): Address => ({ host: '10.0.0.7', port: attempt })
    const { waitedMs } = await attack({ perSecond, from, victims: '10.0.0.7' })
    ok(waitedMs[0]! <= 5000, `${perSecond}: ${waitedMs}`)
  }
})

test('nor with a new address for each guess', async () => {
  const from = (attempt: number): Address => ({ host: `10.${attempt >> 8}.${attempt & 255}.1`, port: 1 })
  for (const victims of [undefined, '10.0.0.1']) {
    const { waitedMs } = await attack({ perSecond: 1000, from, ...(victims && { victims }) })
    ok(waitedMs[0]! <= 2000, `${waitedMs}`)
  }
})

test('whoever knows the name as well has no more chances than the user elsewhere, on however many connections', async () => {
  const from = (attempt: number): Address => ({ host: '10.0.0.7', port: attempt })
  await simulate('typo', async (world) => {
    const { host } = world.node('server')
    const turns = new HashQueue(host)
    const ask = (address: Address, isRight: boolean): Promise<Outcome> =>
      turns.check({
        from: address,
        name: 'alice',
        isKnown: true,
        hash: () => sleep(host.clock, HASH_MS).then(() => isRight),
      })
    const home = { host: '192.168.0.1', port: 1 }
    await ask(home, false)
    const guesses = Array.from({ length: 900 }, (_, attempt) => ask(from(attempt), false))
    equal(await ask(home, true), 'right')
    ok(world.nowMs < 10_000, `${world.nowMs}`)
    turns.close()
    await Promise.all(guesses)
  })
})

test('in a crowd, a name that nobody has waits for as long as one that somebody has', async () => {
  const waitMsOf = async (isKnown: boolean): Promise<number> => {
    const { value } = await simulate('names', async (world) => {
      const { host } = world.node('server')
      const turns = new HashQueue(host)
      let sumMs = 0
      for (let round = 0; round < 500; round++) {
        const ask = (name: string, hasUser: boolean): Promise<Outcome> => {
          const hash = async (): Promise<boolean> => {
            await sleep(host.clock, HASH_MS)
            return false
          }
          return turns.check({ from: { host: `10.0.${round}.1`, port: 1 }, name, isKnown: hasUser, hash })
        }
        const others = Array.from({ length: 100 }, (_, index) => ask(`${index}`, index % 33 === 0))
        const startMs = world.nowMs
        await ask('eve', isKnown)
        sumMs += world.nowMs - startMs
        await Promise.all(others)
      }
      return sumMs / 500
    })
    return value
  }
  const [known, unknown] = [await waitMsOf(true), await waitMsOf(false)]
  ok(Math.abs(known / unknown - 1) < 0.1, `${known} ${unknown}`)
})

test('a server that stops hashes nothing more for those who wait', async () => {
  await simulate('stop', async (world) => {
    const { host } = world.node('server')
    const turns = new HashQueue(host)
    let hashes = 0
    const hash = async (): Promise<boolean> => {
      hashes++
      await sleep(host.clock, HASH_MS)
      return false
    }
    const asked = Array.from({ length: 100 }, (_, port) =>
      turns.check({ from: { host: '10.0.0.7', port }, name: 'alice', isKnown: true, hash }),
    )
    await world.sleep(1.5 * HASH_MS)
    turns.close()
    const outcomes = await Promise.all(asked)
    equal(outcomes.filter((outcome) => outcome === 'busy').length, 98)
    equal(hashes, 2)
  })
})

test('whoever guesses the password of a user on hundreds of connections at once does not delay that user elsewhere', async () => {
  await simulate('at once', async (world) => {
    const { host } = world.node('server')
    const turns = new HashQueue(host)
    const ask = (from: Address, isRight: boolean): Promise<Outcome> => {
      const hash = async (): Promise<boolean> => {
        await sleep(host.clock, HASH_MS)
        return isRight
      }
      return turns.check({ from, name: 'alice', isKnown: true, hash })
    }
    const guesses = Array.from({ length: 300 }, (_, port) => ask({ host: '10.0.0.7', port }, false))
    const startMs = world.nowMs
    equal(await ask({ host: '192.168.0.1', port: 1 }, true), 'right')
    ok(world.nowMs - startMs <= 3 * HASH_MS, `${world.nowMs - startMs}`)
    turns.close()
    await Promise.all(guesses)
  })
})
