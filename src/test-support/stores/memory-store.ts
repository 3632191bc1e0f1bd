/** A segment store over a log in memory. */
import { budgetOf } from '../../admission/budget.ts'
import { AdmissionControl } from '../../admission/control.ts'
import type { Host } from '../../base/host.ts'
import { FormatGate } from '../../protocol/store-format.ts'
import { BlockCache } from '../../segment-store/container/block-cache.ts'
import { Container } from '../../segment-store/container/container.ts'
import { VERSION } from '../../segment-store/identity.ts'
import { SegmentLoads } from '../../segment-store/load/segment-loads.ts'
import { Outages } from '../../segment-store/outages/outages.ts'
import { SegmentStore } from '../../segment-store/segment-store.ts'
import { StateMemory } from '../../segment-store/state/state-memory.ts'
import { StoreTime } from '../../segment-store/store-time.ts'
import { MemoryLog } from './memory-log.ts'

export interface MemoryStore {
  readonly store: SegmentStore
  readonly log: MemoryLog
  /** For a segment server on this store. */
  readonly admission: AdmissionControl
}

/** Opens a store. If `log` is given, the store recovers from it. */
export function memoryStore(
  host: Host,
  options: { log?: MemoryLog; containers?: number; memoryBytesMax?: number } = {},
): MemoryStore {
  const { log = new MemoryLog(), containers: count = 4, memoryBytesMax = 16 * 1024 * 1024 } = options
  const budget = budgetOf(memoryBytesMax)
  const cache = new BlockCache({ bytesMax: budget.cache })
  const inFlight = { bytes: 0 }
  const loads = new SegmentLoads(host.clock)
  const time = new StoreTime(host)
  const containers = Array.from({ length: count }, (_, id) => {
    const container = new Container({
      id,
      time,
      cache,
      inFlight,
      loads,
      defer: (next) => host.clock.defer(next),
    })
    log.recover(id, container.recovery())
    container.open(log)
    return container
  })
  time.start(containers.map(({ storedTime }) => storedTime))
  const nothing = async (): Promise<void> => undefined
  const lock = { check: nothing, release: nothing }
  const store = new SegmentStore({
    host,
    time,
    outages: new Outages(host.clock, time),
    directory: 'memory',
    identity: { storeId: Buffer.alloc(16), containers: count, version: VERSION },
    format: new FormatGate(() => VERSION, VERSION),
    era: 1,
    marking: { era: 0 },
    lock,
    log,
    cache,
    inFlight,
    loads,
    stateMemory: new StateMemory(),
    containers,
  })
  return { store, log, admission: new AdmissionControl(host.clock, budget) }
}
