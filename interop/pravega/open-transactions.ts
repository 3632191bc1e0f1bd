/** Keeps thousands of transactions open while the server is killed, measures their memory, and checks how each ends. */
import assert from 'node:assert/strict'
import { deploy } from '../deployment.ts'
import { JavaPeer } from '../peer.ts'
import { withDirectory } from '../server.ts'
import { usageOf } from '../servers/process-usage.ts'
import type { Case } from '../suite.ts'

const OPEN_SHORT = 1000
const OPEN_LONG = 5000
const GROWTH_BYTES_MAX = 100 * 1024 * 1024
const MIB = 1024 * 1024

/** `long`: opens enough transactions for the memory limit to apply. */
export function openTransactionCases({ long }: { readonly long: boolean }): readonly Case[] {
  const count = long ? OPEN_LONG : OPEN_SHORT
  return [
    {
      name: `open transactions: ${count}, half of them committed after a kill, the others timed out`,
      run: () => manyOpen(count),
    },
  ]
}

async function manyOpen(count: number): Promise<void> {
  await withDirectory(async (directory) => {
    await using server = await deploy({ directory })
    const peer = new JavaPeer(server.uri, { main: 'OpenTransactions', args: ['stream'] })
    try {
      const residentBytes = (): number =>
        usageOf(server.servers().map((one) => one.server.child.pid)).residentBytes
      // The first round loads code and buffers, whose memory does not count.
      await peer.command('open', count)
      await peer.command('end')
      const before = residentBytes()
      const started = performance.now()
      await peer.command('open', count)
      const openMs = performance.now() - started
      const grown = residentBytes() - before
      console.log(
        `     ${count} opened in ${(openMs / 1000).toFixed(1)} s; the server has ${(before / MIB).toFixed(0)} MiB before ` +
          `and ${(grown / MIB).toFixed(0)} MiB more with them`,
      )
      if (count >= OPEN_LONG) assert(grown <= GROWTH_BYTES_MAX, `${grown} bytes more are at most 100 MiB`)
      await peer.command('leave')
      await server.crash()
      await peer.command('commit', count / 2)
      await peer.command('gone')
      await peer.command('events', count / 2)
      await server.stop()
    } finally {
      await peer.close()
    }
  })
}
