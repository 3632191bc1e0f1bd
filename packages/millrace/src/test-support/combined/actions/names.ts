/**
 * No user reads, writes or deletes beyond their rights, and no name reaches a stream of another spelling. The clients of the other
 * actions have no credentials, so this one starts a site that enforces users.
 */
import { deepStrictEqual, ok } from 'node:assert/strict'
import { called, isMillraceError } from '../../../client/errors.ts'
import { contextOf, type Store } from '../../../client/store.ts'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import { allow, SecuredSite } from '../../harness/secured-site.ts'
import { collect } from '../../harness/values.ts'
import type { Run } from '../run.ts'

/** Each user may do everything with the topics that start like this. */
const PREFIXES = { dot: 'hr.', underscore: 'hr_', both: 'hr' }
const USERS = Object.keys(PREFIXES) as (keyof typeof PREFIXES)[]
const NAMES = ['hr.pay', 'hr_pay']
const REFUSALS = ['unauthorized', 'conflict', 'stream-not-found', 'not-found']
const ATTEMPTS = 16

/** A use that reads resolves with the values. `own` is a new stream that the user may create. */
type Use = (store: Store, name: string, fresh: { id: string; own: string }) => Promise<unknown[] | void>

const valuesOf = (events: readonly { value: unknown }[]): unknown[] => events.map(({ value }) => value)

const USES: Readonly<Record<string, Use>> = {
  write: (store, name, { id }) => store.stream(name, { create: { metadata: true } }).write(id, { key: 'k' }),
  read: async (store, name) => valuesOf(await collect(store.stream(name).read({ until: 'tail' }))),
  group: async (store, name, { id }) =>
    valuesOf(await collect(store.stream(name).group(id).reader({ until: 'tail' }))),
  // The client's own lookups would refuse first, and a user can leave them out.
  async queue(store, name, { id }) {
    await contextOf(store).controller.putQueue({
      scope: 'default',
      queue: id,
      stream: name.replace('_', '.'),
      spelling: name,
    })
  },
  async 'dead letter'(store, name, { id, own }) {
    const queue = store
      .stream(own, { create: { metadata: true } })
      .queue(id, { deadLetter: name, attempts: 1 })
    await queue.create()
    await store.stream(own).write(id, { key: 'k' })
    await queue.consume(() => Promise.reject(new Error('It fails')), { until: 'tail' })
  },
  delete: (store, name) => store.stream(name).delete(),
}

export async function useNames(run: Run, random: SimRandom): Promise<void> {
  const users = Object.fromEntries(
    USERS.map((user) => [user, { acls: [allow('TOPIC', PREFIXES[user]), allow('GROUP', 'id')] }]),
  )
  const site = new SecuredSite(run.world, users, {
    // All clusters of one world would share a bucket.
    isCluster: random.fork('cluster').chance(0.2) && !run.has('cluster'),
  })
  await site.start()
  const admin = site.as('admin')
  await admin.stream('other').create()
  /** What the application knows from the answers. */
  let known: { readonly name: string; readonly values: string[] } | undefined
  for (let nth = 0; nth < ATTEMPTS; nth++) {
    const [user, name, id] = [random.pick(USERS), random.pick(NAMES), `id${nth}`]
    const use = known === undefined && random.chance(0.7) ? 'write' : random.pick(Object.keys(USES))
    const what = `${user} tries ${use} on ${name}, and the stream is ${known?.name ?? 'missing'}`
    run.note(what)
    const writes = use === 'write' || use === 'dead letter'
    const isAllowed = name.startsWith(PREFIXES[user]) && (known === undefined ? writes : known.name === name)
    const outcome = await called(name, () =>
      USES[use]!(site.as(user), name, { id, own: PREFIXES[user] + id }),
    ).catch((error: unknown) => {
      if (!isMillraceError(error) || !REFUSALS.includes(error.code)) throw error
      return error
    })
    if (isMillraceError(outcome)) {
      ok(!isAllowed, `rights: refused when ${what}: ${outcome.message}`)
      ok(
        known?.name.startsWith(PREFIXES[user]) === true || !outcome.message.includes('is spelled'),
        `rights: a hint when ${what}`,
      )
      if (known !== undefined && known.name !== name) run.count('another spelling is refused')
    } else {
      ok(isAllowed, `rights: accepted when ${what}`)
      if (writes) {
        known ??= { name, values: [] }
        known.values.push(id)
      }
      if (use === 'delete') known = undefined
      if (outcome !== undefined) deepStrictEqual(outcome, known!.values, `rights: other events when ${what}`)
    }
    await run.eventually(async () => {
      const found = known && (await USES['read']!(admin, known.name, { id, own: '' }))
      return String(found) === String(known?.values)
        ? undefined
        : `rights: found ${String(found)} after ${what}`
    })
  }
  await site.close()
}
