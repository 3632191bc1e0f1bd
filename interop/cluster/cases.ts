/** The cases of `npm run interop` that need a cluster. */
import assert from 'node:assert/strict'
import { JavaPeer } from '../peer.ts'
import { withDirectory } from '../server.ts'
import type { Case } from '../suite.ts'
import { Cluster, type Storage } from './nodes.ts'

export function clusterCases(storage: Storage): readonly Case[] {
  return [
    {
      name: 'discovery: with pravega:// and one address, Java goes on after that node is killed',
      run: () => withDirectory((directory) => discovers(directory, storage)),
    },
  ]
}

async function discovers(directory: string, storage: Storage): Promise<void> {
  await using cluster = await Cluster.start({ directory, ...storage.settingsFor(directory) })
  const known = await cluster.untilServedBy()
  await using java = new JavaPeer(`pravega://${known.host}:${known.ports.controller}`)
  await using other = new JavaPeer(cluster.uri)
  // Unlike the other commands, those of transactions share one client.
  const commit = async (writer: number): Promise<void> => {
    const id = await java.begin('scope', 'stream')
    await java.command('add', id, writer, 10, 10, 0)
    await java.command('commit', id)
    await java.untilCommitted(id)
  }
  await java.command('scope', 'scope')
  await java.command('stream', 'scope', 'stream', 4)
  await commit(1)
  await known.server.child.kill()
  await commit(2)
  assert.equal((await other.events('batch', 'scope', 'stream')).length, 200)
}
