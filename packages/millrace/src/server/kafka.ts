/** Connects the Kafka broker to its server. Loaded only when it is needed. */
import { type Address, showAddress } from '../base/host.ts'
import type { ClusterNode } from '../cluster/node.ts'
import type { Member } from '../cluster/roster.ts'
import { Broker } from '../kafka/broker.ts'
import type { BrokerAddress, Cluster, BrokerEnv } from '../kafka/env.ts'
import { javaHashCode } from '../protocol/hash.ts'
import { CRC_LOADED } from '../protocol/kafka/batch.ts'

export { figuresOf, groupFigures } from '../kafka/figures.ts'
export { groupResource } from '../kafka/groups/names.ts'
export { listenForKafka, settingsOf } from '../kafka/listener.ts'
export { topicService } from '../kafka/service.ts'

export async function openBroker(
  env: Omit<BrokerEnv, 'cluster'>,
  node: ClusterNode | undefined,
  /** This node's Kafka port as clients reach it. */
  own: () => Address | undefined,
): Promise<Broker> {
  await CRC_LOADED
  return new Broker({ ...env, cluster: node && clusterOf(node, own) })
}

function clusterOf(node: ClusterNode, own: () => Address | undefined): Cluster {
  const brokerOf = (member: Member['id']): BrokerAddress | undefined => {
    const address = member === node.self?.id ? own() : node.peers.stateOf(member)?.kafka
    // Clients keep state for each id, so a node that restarts at its address should keep its id.
    return address && { ...address, id: javaHashCode(showAddress(address)) >>> 1 }
  }
  return {
    brokers() {
      const all = node.roster.members.flatMap(({ id }) => brokerOf(id) ?? [])
      return [...new Map(all.map((broker) => [broker.id, broker])).values()]
    },
    ownerOf: (container) => brokerOf(node.roster.owners[container]!.member),
    forward: async (container, request, signal) =>
      (
        await node.routes.forward(
          container,
          (to) => node.peers.call(to, 'broker', { request }, { signal }),
          signal,
        )
      ).response,
  }
}
