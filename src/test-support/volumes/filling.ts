/** A server with small files and its client, and ways to fill its volume with events. */
import type { Host } from '../../base/host.ts'
import { isMillraceError } from '../../client/errors.ts'
import { createStore, type Store } from '../../client/store.ts'
import type { Stream } from '../../client/stream.ts'
import { type Server, type ServerOptions, startServer } from '../../server/server.ts'
import type { SimNode, World } from '../../testing/sim/world.ts'

export const MB: number = 1024 * 1024
/** A sixteenth of the usual sizes. */
export const LOG: ServerOptions['log'] = { fileBytesFirst: MB / 4, fileBytesMax: 4 * MB, sparseFromBytes: 0 }

export async function openOn(
  node: SimNode,
  host: Host = node.host,
): Promise<{ server: Server; store: Store }> {
  const server = await startServer({ host, data: 'data', containers: 4, log: LOG })
  return { server, store: createStore({ host: server.host, controller: server.connectController() }) }
}

export function streamOf(store: Store, name: string): Stream<string> {
  return store.stream<string>(`shop/${name}`, { key: null })
}

/** Writes until the disk is full. Returns how many events were written. */
export async function fill(stream: Stream<string>, eventBytes: number): Promise<number> {
  let written = 0
  while (await tryWrite(stream, String(written).padEnd(eventBytes))) written++
  return written
}

/** Also fills the space left for small events, and space that checkpoints and compaction free later. */
export async function fillCompletely(world: World, stream: Stream<string>): Promise<void> {
  while ((await fill(stream, 50_000)) + (await fill(stream, 10)) > 0) await world.sleep(5000)
}

/** Repeats `ask` until it is refused twice. One refusal can be transient, while compaction holds an extra copy. */
export async function untilRefused(world: World, ask: () => Promise<boolean>): Promise<void> {
  do {
    while (await ask());
    await world.sleep(2000)
  } while (await ask())
}

/** False if the disk is full. */
export function tryWrite(stream: Stream<string>, value: string): Promise<boolean> {
  return fitsOnDisk(stream.write(value))
}

export async function fitsOnDisk(call: Promise<unknown>): Promise<boolean> {
  try {
    await call
    return true
  } catch (error) {
    if (isMillraceError(error) && error.code === 'disk-full') return false
    throw error
  }
}
