/** What can happen to a cluster. Each fault ends with its cause removed. */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Network } from './network.ts'
import type { Cluster, Node, Storage, StorageKind } from './nodes.ts'

/** Longer than the silence after which a dead node is evicted, but too short for a living one to be isolated. */
const PARTITION_MS = 10_000
/** Longer than the silence of its journal after which a node on BookKeeper drops its containers. */
const OUTAGE_MS = 40_000

export interface NodeScene {
  readonly cluster: Cluster
  readonly network: Network
  readonly victim: Node
  /** Resolves when the other nodes have all containers, and each has acknowledged a write. */
  untilReplaced(): Promise<void>
}

export interface Scene extends NodeScene {
  readonly storage: Storage
  /** Resolves when every load has had another event acknowledged. */
  untilAcked(): Promise<void>
  random(): number
}

export type FaultName = keyof typeof FAULTS

export const FAULTS = {
  async kill({ victim, untilReplaced }: NodeScene): Promise<void> {
    await victim.server.child.kill()
    await untilReplaced()
    await victim.start()
  },

  /** The new process finds its previous run in the roster, or while that is evicted. */
  async restart({ victim }: NodeScene): Promise<void> {
    await victim.server.child.kill()
    await victim.start()
  },

  async 'kill-all'({ cluster }: NodeScene): Promise<void> {
    await cluster.kill()
    await cluster.startAll()
  },

  /** The node wakes up with requests for containers that it has lost. */
  async pause({ victim, untilReplaced }: NodeScene): Promise<void> {
    victim.server.child.signal('SIGSTOP')
    await untilReplaced()
    victim.server.child.signal('SIGCONT')
  },

  async drain({ victim, untilReplaced }: NodeScene): Promise<void> {
    await victim.server.stop()
    await untilReplaced()
    await victim.start()
  },

  /** Nobody is evicted, because the node still writes its journal. */
  async 'cut-peers'({ network, victim }: NodeScene): Promise<void> {
    network.cut(victim.host, 'peers')
    await sleep(PARTITION_MS)
    network.heal()
  },

  /** The node hands its containers over through the storage. */
  async isolate({ network, victim, untilReplaced }: NodeScene): Promise<void> {
    network.cut(victim.host, 'peers')
    await untilReplaced()
    network.heal()
  },

  /** To each side, the other looks as if its processes had ended. */
  async 'reject-peers'({ network, victim, untilReplaced }: NodeScene): Promise<void> {
    network.reject(victim.host)
    await untilReplaced()
    network.heal()
  },

  async 'cut-storage'({ network, victim, untilReplaced }: NodeScene): Promise<void> {
    network.cut(victim.host, 'storage')
    await untilReplaced()
    network.heal()
  },

  /** Clients still reach the node, which must not acknowledge anything. */
  async 'cut-both'({ network, victim, untilReplaced }: NodeScene): Promise<void> {
    network.cut(victim.host, 'peers', 'storage')
    await untilReplaced()
    network.heal()
  },

  async unplug({ network, victim, untilReplaced }: NodeScene): Promise<void> {
    network.cut(victim.host, 'peers', 'storage', 'clients')
    await untilReplaced()
    network.heal()
  },

  async outage({ network, cluster }: NodeScene): Promise<void> {
    for (const { host } of cluster.nodes) network.cut(host, 'storage')
    await sleep(OUTAGE_MS)
    network.heal()
  },

  /** Writing goes on with two bookies, and they suffice to recover the ledgers of a node. */
  async bookie(scene: Scene): Promise<void> {
    const { bookies } = scene.storage
    const bookie = bookies[Math.floor(scene.random() * bookies.length)]
    assert.ok(bookie !== undefined, 'The fault bookie needs BookKeeper')
    await bookie.kill()
    await scene.untilAcked()
    await FAULTS.kill(scene)
    await bookie.restart()
  },

  /** PostgreSQL replays its log. The nodes cannot know which of their last statements it has committed. */
  async 'database-crash'({ storage }: Scene): Promise<void> {
    await storage.database!.restart()
  },

  /** The dead node cannot check its objects afterwards, and the others must not wait for it. */
  async 'database-and-node'({ storage, victim, untilReplaced }: Scene): Promise<void> {
    await Promise.all([storage.database!.restart(), victim.server.child.kill()])
    await untilReplaced()
    await victim.start()
  },

  async 'database-and-all'({ storage, cluster }: Scene): Promise<void> {
    await Promise.all([storage.database!.restart(), cluster.kill()])
    await cluster.startAll()
  },
} as const

export function faultsOn(kind: StorageKind): FaultName[] {
  return (Object.keys(FAULTS) as FaultName[]).filter((name) =>
    name === 'bookie' ? kind === 'bookkeeper' : !name.startsWith('database-') || kind.startsWith('postgres'),
  )
}
