/** The interface of a server under test, and helpers to run third-party servers. */
import { writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import type { Child } from '../../scripts/harness/child.ts'
import { removeDirectory } from './directories.ts'
import { type Usage, usageOf } from './process-usage.ts'

export const LOCAL = '127.0.0.1'
export const START_MS_MAX = 240_000

/** What an acknowledgement guarantees. D2: the event was synced. D1: it is in the page cache, which a power cut loses. D0: nothing. */
export type Durability = 'D2' | 'D1' | 'D0'

export interface Profiling {
  /** Stops the profiler and writes the profile. */
  save(path: string): Promise<void>
}

/** Metrics of a server. */
export interface Counts {
  readonly syncs: number
  readonly frameBytes: number
}

/** A server to be measured. */
export interface Target extends AsyncDisposable {
  readonly uri: string
  /** The CA file that clients must trust, with TLS. */
  readonly ca?: string | undefined
  readonly durability: Durability
  usage(): Usage
  /** Undefined if the server has no such metrics. */
  counts(): Promise<Counts | undefined>
  /** Starts a CPU profile; undefined if that is not possible. */
  profile(): Promise<Profiling | undefined>
  stop(): Promise<void>
}

/** A server that has no metrics for us. `children` are its processes, of which later ones depend on earlier ones. */
export function plainTarget(server: {
  readonly uri: string
  readonly durability: Durability
  readonly children: readonly Child[]
  readonly directory: string
}): Target {
  const { uri, durability, children, directory } = server
  const stop = async (): Promise<void> => {
    for (const child of children.toReversed()) await child.stop()
    removeDirectory(directory)
  }
  return {
    uri,
    durability,
    usage: () => usageOf(children.map(({ pid }) => pid)),
    counts: async () => undefined,
    profile: async () => undefined,
    stop,
    [Symbol.asyncDispose]: stop,
  }
}

export function untilOpen(port: number, child: Child): Promise<void> {
  return child.untilReady(() => isOpen(port), START_MS_MAX)
}

function isOpen(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host: LOCAL, port })
    const answer = (open: boolean): void => {
      socket.destroy()
      resolve(open)
    }
    socket.once('connect', () => answer(true))
    socket.once('error', () => answer(false))
  })
}

/** Writes a configuration file, and returns its path. */
export function writeLines(path: string, lines: readonly string[]): string {
  writeFileSync(path, lines.map((line) => `${line}\n`).join(''))
  return path
}
