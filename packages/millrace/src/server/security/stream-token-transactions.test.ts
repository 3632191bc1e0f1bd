import { deepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { createStore, type Store } from '../../client/store.ts'
import { withCredentials } from '../../client/wire/credentials.ts'
import { connectLocalController } from '../../client/wire/local-controller.ts'
import { STREAM_TOKEN_TRANSACTIONS } from '../../protocol/access/stream-token-rights.ts'
import { PingTxnStatus, type TxnId, TxnState } from '../../protocol/controller/messages.ts'
import type { ControllerClient } from '../../protocol/controller/service.ts'
import { CONTROLLER, type SecuredServer, securedServer } from '../../test-support/harness/secured-server.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'

const { leaseMs, lifetimeMs, unfinishedMax } = STREAM_TOKEN_TRANSACTIONS
const FULL = 'prn::*,READ_UPDATE'
const DENIED = { code: 'permission-denied' }
const streamInfo = { scope: 'shop', stream: 'chat-1' }
const lease = BigInt(leaseMs)
const PLAIN = { streamInfo, lease, scaleGracePeriod: 0n }

interface Scene {
  readonly world: World
  readonly server: SecuredServer
  readonly owner: Store
  /** With a token of this user for the streams `shop/chat-*`. */
  visitorOf(issuer: string): Promise<ControllerClient>
}

function withScene(scenario: (scene: Scene) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const server = await securedServer(world, { owner: FULL, site: FULL })
      const owner = server.connect('owner')
      for (const name of ['shop/chat-1', 'shop/chat-2']) await owner.stream(name).create()
      const visitorOf = async (issuer: string): Promise<ControllerClient> => {
        const terms = { prefix: 'shop/chat-', permission: 'write', ttlMs: 3_600_000 } as const
        const token = await server.connect(issuer).token(terms)
        return withCredentials(connectLocalController(world.node('visitor').host, CONTROLLER), { token })
      }
      await scenario({ world, server, owner, visitorOf })
      await server.close()
    })
  }
}

function withKey(key: string): typeof PLAIN & { idempotency: { key: string; digest: string } } {
  return { ...PLAIN, idempotency: { key, digest: '0'.repeat(32) } }
}

function ending(txnId: TxnId): {
  streamInfo: typeof streamInfo
  txnId: TxnId
  writerId: string
  timestamp: bigint
} {
  return { streamInfo, txnId, writerId: '', timestamp: 0n }
}

test(
  'stream tokens: write with an idempotency key or a condition, and have no other transactions',
  withScene(async ({ world, server, owner, visitorOf }) => {
    const visitor = await visitorOf('site')
    await rejects(visitor.createTransaction(PLAIN), DENIED)
    await rejects(visitor.createTransaction({ ...withKey('k'), lease: lease + 1n }), DENIED)
    const { txnId: own } = await visitor.createTransaction(withKey('k'))
    await rejects(visitor.pingTransaction({ streamInfo, txnId: own, lease, prepare: true }), DENIED)
    await rejects(visitor.commitTransaction({ ...ending(own), writerId: 'clock' }), DENIED)
    const { txnId } = await server.controllerFor('site').createTransaction(PLAIN)
    await rejects(visitor.pingTransaction({ streamInfo, txnId, lease }), DENIED)
    await rejects(visitor.commitTransaction(ending(txnId)), DENIED)
    await rejects(visitor.abortTransaction(ending(txnId)), DENIED)

    const { host } = world.node('visitor')
    await using store = createStore({ host, controller: visitor, hasCredentials: true })
    const chat = store.stream<number>('shop/chat-1', { key: null })
    for (const _ of range(0, 2)) await chat.writeAll([1, 2], { idempotencyKey: 'once' })
    await chat.write(3, { ifTail: await chat.cut('tail') })
    deepStrictEqual(await readAll(owner.stream('shop/chat-1')), [1, 2, 3])
  }),
)

test(
  'stream tokens: pings keep a transaction open only for minutes',
  withScene(async ({ world, visitorOf }) => {
    const visitor = await visitorOf('site')
    const { txnId } = await visitor.createTransaction(withKey('k'))
    const ping = async (asked: bigint): Promise<number> =>
      (await visitor.pingTransaction({ streamInfo, txnId, lease: asked })).status
    strictEqual(await ping(lease + 1n), PingTxnStatus.LEASE_TOO_LARGE)
    const statuses = new Set<number>()
    for (let ms = 0; ms <= lifetimeMs + leaseMs; ms += leaseMs / 2) {
      statuses.add(await ping(lease))
      await world.sleep(leaseMs / 2)
    }
    const { OK, MAX_EXECUTION_TIME_EXCEEDED } = PingTxnStatus
    deepStrictEqual([...statuses], [OK, MAX_EXECUTION_TIME_EXCEEDED, PingTxnStatus.ABORTED])
    strictEqual((await visitor.checkTransactionState(ending(txnId))).state, TxnState.ABORTED)
  }),
)

test(
  'stream tokens: those of one issuer share a limit on transactions, which its revocation frees',
  withScene(async ({ world, server, owner, visitorOf }) => {
    const [visitor, second, ofOther] = [
      await visitorOf('site'),
      await visitorOf('site'),
      await visitorOf('owner'),
    ]
    const begun = await Promise.all(
      range(0, unfinishedMax).map((nth) => visitor.createTransaction(withKey(`${nth}`))),
    )
    const elsewhere = { ...withKey('more'), streamInfo: { ...streamInfo, stream: 'chat-2' } }
    await rejects(second.createTransaction(elsewhere), { code: 'failed-precondition' })
    await ofOther.createTransaction(elsewhere)
    await server.connect('site').stream('shop/chat-1').write(1, { idempotencyKey: 'of the issuer' })
    await visitor.abortTransaction(ending(begun[0]!.txnId))
    await world.sleep(1000)
    await second.createTransaction(elsewhere)

    server.grant('site', undefined)
    await rejects(visitor.pingTransaction({ streamInfo, txnId: begun[1]!.txnId, lease }), {
      code: 'unauthenticated',
    })
    await world.sleep(leaseMs + 1000)
    const { transactions } = await server.controllerFor('owner').listUnfinishedTransactions(streamInfo)
    deepStrictEqual(transactions, [])
    deepStrictEqual(await readAll(owner.stream('shop/chat-1')), [1])
  }),
)
