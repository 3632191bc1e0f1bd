/**
 * How a server works with its clients' schemas. A schema or a value can be built to take any amount of time and memory, so
 * the work runs in a worker thread with limits. Get the engine with `(await import('../schemas/engine.ts')).engineOf(host)`.
 */
import type { Host } from '../base/host.ts'
import { inlineEngine, type SchemaEngine } from './jobs.ts'

export type { DecodedPayload, SchemaEngine } from './jobs.ts'

const engines = new WeakMap<Host['processes'], SchemaEngine>()

/** The one engine of the host's process. It needs no closing. A simulated host has no threads, and runs the jobs inline. */
export function engineOf(host: Pick<Host, 'clock' | 'processes'>): SchemaEngine {
  const engine = engines.get(host.processes) ?? inlineEngine()
  engines.set(host.processes, engine)
  return engine
}
