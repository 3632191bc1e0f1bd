/** The test store of `millrace/testing`: client, controller and segment store on simulated machines in memory. */
import { invalidArgument } from '../../client/errors.ts'
import { nodeReport } from '../../client/node-diagnostics.ts'
import { checkOptions } from '../../client/options.ts'
import { LiveTime } from '../sim/live-time.ts'
import { World } from '../sim/world.ts'
import { SERVER, SimServer, type TestStore } from './sim-server.ts'

export interface TestStoreOptions {
  /** Decides everything random in the store: the same seed and the same program give the same run. 1 if absent. */
  readonly seed?: number | undefined
  /** The time on the clock of the store when it opens. 1 January 2026 if absent. */
  readonly start?: Date | undefined
}

/** Opens an empty store in memory. Closing it ends all calls that are under way. */
export async function testStore(options: TestStoreOptions = {}): Promise<TestStore> {
  checkOptions('testStore()', options, { seed: true, start: true })
  const { seed = 1, start } = options
  if (!Number.isFinite(seed)) throw invalidArgument(`seed is a number, not ${seed}`)
  const startMs = start?.getTime()
  if (Number.isNaN(startMs)) throw invalidArgument('start is no valid date')
  const world = new World(`testStore ${seed}`, { startMs })
  const time = new LiveTime(world.timeline)
  world.network.conditions.latencyMs = 0
  world.network.conditions.rechunkChance = 0
  world.node(SERVER).disk.delays = { readMs: 0, writeMs: 0, syncMs: 0 }
  const server = new SimServer(world)
  const store = server.connect(world.node('client').host, {
    advance: (ms) => time.advance(ms),
    report: nodeReport,
    onClose: async () => {
      await server.close()
      // Drops all timers that are still pending.
      for (const node of world.nodes) node.crash()
    },
  })
  await server.start()
  return store
}
