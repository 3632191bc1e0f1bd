import { ok } from 'node:assert/strict'
import { test } from 'node:test'
import { memoryNetwork } from '../../base/memory-network.ts'
import { LONG_MIN } from '../../protocol/wire/commands.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import { WireClient } from '../../testing/scenes/wire-client.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { memoryStore } from '../../testing/stores/memory-store.ts'
import { startSegmentServer } from './segment-server.ts'

test('once a megabyte is under way, small changes wait until it is known whether there is room for them', async () => {
  await simulate('small changes', async (world) => {
    const node = world.node('server').host
    const host = { ...node, network: memoryNetwork(node.clock) }
    const { store, log } = memoryStore(host, {})
    const server = await startSegmentServer({ host, store, inside: { host: 'store', port: 1 } })
    const outside = { host: 'store', port: 2 }
    await host.network.listen(outside, server.take)
    const client = await WireClient.connect(host.network, outside)
    log.automatic = false
    log.admission = () => 'wait'
    const segment = 'shop/prices'
    store.containerOf(segment).submit({ kind: 'create', name: segment, type: 'table', attributes: [] })
    const entries = [{ key: Buffer.from('key'), version: LONG_MIN, value: Buffer.alloc(100_000) }]
    const request = { segment, delegationToken: '', tableSegmentOffset: -1, entries }
    for (let count = 1; count <= 30; count++)
      client.send({ kind: 'update-table-entries', requestId: requestIdOf(count), ...request })
    await world.sleep(100)
    const { inFlightBytes } = store
    ok(inFlightBytes > 1_000_000 && inFlightBytes < 1_500_000, `${inFlightBytes} bytes are under way`)
    log.admission = () => 'open'
    store.onRoom()
    await world.sleep(100)
    ok(store.inFlightBytes > 3_000_000)
    await server.close()
  })
})
