/** Runs Redis for BullMQ: one server that fsyncs before it answers, as Millrace does. */
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { needProgram } from '../../scripts/harness/programs.ts'
import { freePorts } from '../server.ts'
import { makeDirectory } from './directories.ts'
import { LOCAL, plainTarget, type Target, untilOpen, writeLines } from './target.ts'

/** Installs the server, and returns its path. */
export function needRedis(): Promise<string> {
  return needProgram('redis-server', { conda: ['redis-server=8'] })
}

export async function startRedis(): Promise<Target> {
  const command = await needRedis()
  const directory = makeDirectory('redis')
  const [port = 0] = await freePorts(1)
  const config = writeLines(join(directory, 'redis.conf'), [
    `bind ${LOCAL}`,
    `port ${port}`,
    `dir ${JSON.stringify(directory)}`,
    'appendonly yes',
    'appendfsync always',
    // Snapshots and rewrites would slow Redis down.
    'save ""',
    'auto-aof-rewrite-percentage 0',
  ])
  const child = new Child({ name: 'redis-server', command, args: [config] })
  const server = plainTarget({ uri: `${LOCAL}:${port}`, durability: 'D2', children: [child], directory })
  try {
    await untilOpen(port, child)
    return server
  } catch (error) {
    await server.stop()
    throw error
  }
}
