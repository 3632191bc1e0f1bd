/** Runs NATS JetStream for comparison: one server that fsyncs before it acknowledges, as Millrace does. */
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { needProgram } from '../../scripts/harness/programs.ts'
import { freePorts } from '../server.ts'
import { makeDirectory } from './directories.ts'
import { LOCAL, plainTarget, type Target, untilOpen, writeLines } from './target.ts'

/** Installs the server, and returns its path. */
export function needNats(): Promise<string> {
  // Debian 12 has version 2.9, which lacks `sync_interval`.
  return needProgram('nats-server', { go: 'github.com/nats-io/nats-server/v2@v2.15.3' })
}

export async function startNats(): Promise<Target> {
  const command = await needNats()
  const directory = makeDirectory('nats')
  const [port = 0] = await freePorts(1)
  const uri = `${LOCAL}:${port}`
  const config = writeLines(join(directory, 'nats.conf'), [
    `listen: "${uri}"`,
    `jetstream { store_dir: ${JSON.stringify(directory)}, sync_interval: always }`,
  ])
  const child = new Child({ name: 'nats-server', command, args: ['--config', config] })
  const server = plainTarget({ uri, durability: 'D2', children: [child], directory })
  try {
    await untilOpen(port, child)
    return server
  } catch (error) {
    await server.stop()
    throw error
  }
}
