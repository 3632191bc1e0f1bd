import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { type Deferred, deferred } from '../base/deferred.ts'
import { World } from '../testing/sim/world.ts'
import { nextLoopIteration } from '../testing/sim/loop-iteration.ts'
import { PasswordChecks } from './password-checks.ts'
import type { User } from './users.ts'

/** Passwords whose hashes end when the test says so. */
class Hashes {
  readonly running: Deferred<boolean>[] = []
  readonly users = new Map<string, User>()
  readonly checks = new PasswordChecks(new World('checks').node('server').host, () => this.users)

  add(name: string, text = name): void {
    const fits = (): Promise<boolean> => {
      const running = deferred<boolean>()
      this.running.push(running)
      return running.promise
    }
    this.users.set(name, { name, access: [], password: { text, fits } })
  }

  /** The only hash that runs ends. */
  async end(fits: boolean): Promise<void> {
    await new Promise<void>((resolve) => nextLoopIteration(resolve))
    equal(this.running.length, 1)
    this.running.pop()?.resolve(fits)
    await new Promise<void>((resolve) => nextLoopIteration(resolve))
  }
}

test('there is one hash at a time, one for all who send the same, and none for what is known', async () => {
  const hashes = new Hashes()
  hashes.add('alice')
  hashes.add('bob')
  const ask = async (name: string, password = 'a'): Promise<string> => {
    const user = await hashes.checks.userOf({ name, password }, undefined)
    return typeof user === 'object' ? user.name : user
  }
  const asked = [ask('alice'), ask('alice'), ask('eve'), ask('bob')]
  // Eve is drawn before bob, and what she sends happens to be the password of another.
  for (const fits of [true, true, false]) await hashes.end(fits)
  deepEqual(await Promise.all(asked), ['alice', 'alice', 'wrong', 'wrong'])
  deepEqual([await ask('alice'), await ask('bob')], ['alice', 'wrong'])
  equal(hashes.running.length, 0)
})

test('a password that is replaced while it is hashed lets nobody in', async () => {
  const hashes = new Hashes()
  const changes = { one: () => hashes.add('alice', 'new'), two: () => void hashes.users.delete('alice') }
  for (const [password, replace] of Object.entries(changes)) {
    hashes.add('alice')
    const asked = hashes.checks.userOf({ name: 'alice', password }, undefined)
    await new Promise<void>((resolve) => nextLoopIteration(resolve))
    replace()
    await hashes.end(true)
    equal(await asked, 'wrong')
  }
})

test('whoever guesses a password learns nothing without a hash, even of one that is remembered', async () => {
  const hashes = new Hashes()
  hashes.add('alice')
  const ask = async (password: string, host: string, port = 1): Promise<string> => {
    const user = await hashes.checks.userOf({ name: 'alice', password }, { host, port })
    return typeof user === 'object' ? 'right' : user
  }
  const first = ask('secret', 'shared')
  await hashes.end(true)
  equal(await first, 'right')
  const guess = ask('one', 'shared', 2)
  deepEqual([await ask('two', 'shared', 2), await ask('secret', 'shared', 2)], ['busy', 'busy'])
  // Her own connection goes on, and so do new ones from elsewhere.
  deepEqual([await ask('secret', 'shared'), await ask('secret', 'home')], ['right', 'right'])
  let outcome: string | undefined
  void ask('secret', 'shared', 3).then((one) => (outcome = one))
  await hashes.end(false)
  deepEqual([await guess, outcome], ['wrong', undefined])
  await hashes.end(true)
  equal(outcome, 'right')
})

test('an address that had to be forgotten, since ten thousand others have guessed, learns nothing without a hash either', async () => {
  const hashes = new Hashes()
  hashes.add('alice')
  const first = hashes.checks.userOf({ name: 'alice', password: 'secret' }, { host: 'home', port: 1 })
  await hashes.end(true)
  await first
  const askBriefly = (password: string, host: string): Promise<unknown> => {
    const stop = new AbortController()
    const asked = hashes.checks.userOf({ name: 'alice', password }, { host, port: 2 }, stop.signal)
    stop.abort('given up')
    return asked.catch((reason: unknown) => reason)
  }
  for (let nth = 0; nth <= 10_000; nth++) await askBriefly(`guess ${nth}`, `host-${nth}`)
  equal(await askBriefly('secret', 'host-0'), 'given up')
  // Where she has logged in before, and nobody has guessed, she need not wait.
  equal(await askBriefly('secret', 'home'), hashes.users.get('alice'))
})

test('a password is not hashed once all calls with it have gone, and they do not wait for it', async () => {
  const hashes = new Hashes()
  hashes.add('alice')
  const ask = (password: string, port: number, signal?: AbortSignal): Promise<unknown> =>
    hashes.checks.userOf({ name: 'alice', password }, { host: 'home', port }, signal)
  const leaving = new AbortController()
  const first = ask('first', 1)
  const gone = [ask('guess', 2, leaving.signal), ask('shared', 3, leaving.signal)]
  const staying = ask('shared', 4)
  leaving.abort(new Error('gone'))
  for (const call of gone) await rejects(call, /gone/)
  for (let times = 0; times < 2; times++) await hashes.end(true)
  await Promise.all([first, staying])
  equal(hashes.running.length, 0)
})

test('a call that is given up already does not learn whether its password is the remembered one', async () => {
  const hashes = new Hashes()
  hashes.add('alice')
  const first = hashes.checks.userOf({ name: 'alice', password: 'secret' }, { host: 'home', port: 1 })
  await hashes.end(true)
  await first
  const signal = AbortSignal.abort(new Error('given up'))
  for (const password of ['guess', 'secret'])
    await rejects(
      hashes.checks.userOf({ name: 'alice', password }, { host: 'far', port: 1 }, signal),
      /given up/,
    )
})
