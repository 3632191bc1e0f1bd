import type { Host } from '../../base/host.ts'
import { memoryNetwork } from '../../base/memory-network.ts'
import { nodeHost } from '../../base/node/host.ts'

/**
 * Node's event loop and a network in memory. Work takes no time here, so a server handles as much in each turn of the loop on any machine. And weak
 * timers never come due, so no test is slow enough to get the keep-alive for a connection that has waited a second.
 */
export function timelessHost(): Host {
  const real = nodeHost()
  const setTimer: Host['clock']['setTimer'] = (delayMs, callback, options) =>
    real.clock.setTimer(delayMs, options?.weak === true ? () => undefined : callback, options)
  const clock = { ...real.clock, monotonicMs: () => 0, setTimer }
  return { ...real, clock, network: memoryNetwork(real.clock) }
}
