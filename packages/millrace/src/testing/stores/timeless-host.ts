import type { Host } from '../../base/host.ts'
import { memoryNetwork } from '../../base/memory-network.ts'
import { nodeHost } from '../../base/node/host.ts'

/** Node's event loop and a network in memory. Work takes no time here, so a server handles as much in each turn of the loop on any machine. */
export function timelessHost(): Host {
  const real = nodeHost()
  return { ...real, clock: { ...real.clock, monotonicMs: () => 0 }, network: memoryNetwork(real.clock) }
}
