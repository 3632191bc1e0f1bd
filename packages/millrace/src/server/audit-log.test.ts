import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { AuditEvent } from '../access/guarded-calls.ts'
import { deferred } from '../base/deferred.ts'
import { embeddedStore } from '../testing/stores/embedded-store.ts'
import { simulate } from '../testing/sim/simulate.ts'
import { AuditLog, auditStream, type AuditLine } from './audit-log.ts'

const sealed: AuditEvent = {
  who: 'alice',
  from: { host: '10.0.0.1', port: 4711 },
  call: 'sealStream',
  resource: 'prn::/scope:shop/stream:orders',
  outcome: 'done',
}
const refused: AuditEvent = { ...sealed, outcome: 'refused' }

test('changes and the first refusal are written at once, and further refusals of one kind once a second', async () => {
  await simulate('audit', async (world) => {
    const lines: AuditLine[] = []
    const target = {
      write: async (some: readonly AuditLine[]) => void lines.push(...some),
      close: async () => undefined,
    }
    const log = new AuditLog({ clock: world.node('server').host.clock, target, onFailure: () => undefined })
    for (let n = 0; n < 1000; n++) log.add(refused)
    log.add({ ...refused, who: undefined })
    log.add(sealed)
    await world.sleep(1)
    deepStrictEqual(
      lines.map(({ outcome }) => outcome),
      ['refused', 'done'],
    )
    await world.sleep(1000)
    deepStrictEqual(
      lines.map(({ who, outcome, times }) => [who, outcome, times]),
      [
        ['alice', 'refused', undefined],
        ['alice', 'done', undefined],
        ['alice', 'refused', 999],
        [undefined, 'refused', undefined],
      ],
    )
    log.add(refused)
    await log.close()
    strictEqual(lines.length, 5)
  })
})

test('a stranger makes the log grow by a few kilobytes a second at most, and hides no other refusal in it', async () => {
  await simulate('flood', async (world) => {
    const lines: AuditLine[] = []
    const target = {
      write: async (some: readonly AuditLine[]) => void lines.push(...some),
      close: async () => undefined,
    }
    const log = new AuditLog({ clock: world.node('server').host.clock, target, onFailure: () => undefined })
    const seconds = 100
    for (let second = 0; second < seconds; second++) {
      for (let n = 0; n < 500; n++)
        log.add({
          ...refused,
          who: `${second}-${n}-`.padEnd(3000, '\u0001'),
          call: 'login',
          resource: 'wrong',
        })
      if (second === 50) log.add(refused)
      await world.sleep(1000)
    }
    await log.close()
    const bytes = lines.reduce((sum, line) => sum + JSON.stringify(line).length, 0)
    ok(bytes / seconds < 10_000, `${bytes / seconds}`)
    strictEqual(
      lines.reduce((sum, { times = 1 }) => sum + times, 0),
      500 * seconds + 1,
    )
    deepStrictEqual(
      lines.slice(0, 100).map(({ who }) => who?.slice(0, 5)),
      Array.from({ length: 100 }, (_, n) => `0-${n}-`.padEnd(5, '\u0001')),
    )
    deepStrictEqual(
      lines.filter(({ call }) => call !== 'login').map(({ who, resource }) => [who, resource]),
      [[refused.who, refused.resource]],
    )
  })
})

test('a target that takes nothing costs no more than some memory, and what is lost is counted', async () => {
  await simulate('stuck', async (world) => {
    const stuck = deferred<void>()
    const lost: number[] = []
    const log = new AuditLog({
      clock: world.node('server').host.clock,
      target: { write: () => stuck.promise, close: async () => undefined },
      onFailure: (_, count) => void lost.push(count),
    })
    log.add(sealed)
    await world.sleep(1)
    for (let n = 0; n < 10_500; n++) log.add(sealed)
    stuck.reject(new Error('The disk is full'))
    await log.close()
    deepStrictEqual(lost, [501, 10_000])
  })
})

test('what is lost is also counted if the target goes on without an error', async () => {
  await simulate('slow', async (world) => {
    const lost: number[] = []
    const log = new AuditLog({
      clock: world.node('server').host.clock,
      target: { write: () => world.sleep(100), close: async () => undefined },
      onFailure: (_, count) => void lost.push(count),
    })
    for (let n = 0; n < 10_500; n++) log.add(sealed)
    await log.close()
    deepStrictEqual(lost, [500])
  })
})

test('a line names the account only where the name of the caller does not tell it', async () => {
  await simulate('accounts', async (world) => {
    const accounts: unknown[] = []
    const write = async (lines: readonly AuditLine[]): Promise<void> =>
      void accounts.push(...lines.map(({ account }) => account))
    const log = new AuditLog({
      clock: world.node('server').host.clock,
      target: { write, close: async () => undefined },
      onFailure: () => undefined,
    })
    log.add({ ...sealed, who: 'alice/backup', account: 'alice' })
    log.add({ ...sealed, who: 'oidc:alice', account: 'oidc:17' })
    await log.close()
    deepStrictEqual(accounts, [undefined, 'oidc:17'])
  })
})

test('the log can be a stream of the store', async () => {
  await simulate('stream', async (world) => {
    const { server, store, close } = await embeddedStore(world.node('a').host)
    const target = auditStream(Promise.resolve(server), 'audit/changes')
    const log = new AuditLog({ clock: world.node('a').host.clock, target, onFailure: () => undefined })
    log.add(sealed)
    await log.close()
    const events: AuditLine[] = []
    for await (const { value } of store
      .stream<AuditLine>('audit/changes', { key: null })
      .read({ until: 'tail' }))
      events.push(value)
    deepStrictEqual(
      events.map(({ who, from, call }) => [who, from, call]),
      [['alice', '10.0.0.1', 'sealStream']],
    )
    await close()
  })
})
