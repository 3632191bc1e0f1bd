/** What happens to a pipeline while its writers go on. Most of it outlasts a window and its grace. */
import { isMillraceError } from '../../../client/errors.ts'
import { ObjectStoreError } from '../../../base/object-store.ts'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import type { Run } from '../run.ts'
import { SCOPE, scoped } from '../site.ts'
import type { Pipeline } from './pipeline.ts'
import { STAGES_SCOPE } from './stages.ts'
import { INPUT } from './writers.ts'

const LENGTHS_MS = [500, 3000, 8000, 15_000, 40_000]
const BALLAST = 'x'.repeat(2 ** 20)

interface Fault {
  /** Whether it is possible. Default: always. */
  when?(run: Run): boolean
  /** `forMs` is how long it lasts. */
  play(pipeline: Pipeline, forMs: number, random: SimRandom): Promise<void>
}

/** These concern the store. */
export const OUTAGES: Readonly<Record<string, Fault>> = {
  'a server crashes under a pipeline': {
    play: ({ run }, forMs, random) => run.primary.crash(forMs, machineOf(run, random)),
  },

  'a server restarts under a pipeline': {
    async play({ run }, forMs, random) {
      await run.primary.stop(machineOf(run, random))
      await run.world.sleep(forMs)
      await run.primary.start()
    },
  },

  'a server freezes under a pipeline': {
    async play({ run }, forMs, random) {
      const node = run.world.node(machineOf(run, random))
      node.pause()
      await run.world.sleep(forMs)
      node.resume()
    },
  },

  'a disk stalls under a pipeline': {
    when: ({ primary }) => !primary.isCluster,
    async play({ run }, forMs) {
      const { disk } = run.world.node(run.primary.name)
      const { delays } = disk
      disk.delays = { ...delays, syncMs: forMs / 8 }
      await run.world.sleep(forMs)
      disk.delays = delays
    },
  },

  'a disk fills up under a pipeline': {
    when: (run) => !run.primary.isCluster && !run.has('archive'),
    async play({ run }, forMs) {
      const { disk } = run.world.node(run.primary.name)
      const { capacityBytes } = disk
      const ballast = run.primary.store.stream<string>(`ballast/${run.nextId()}`)
      await run.retry(() => ballast.create())
      disk.capacityBytes = disk.usedBytes + BALLAST.length
      try {
        for (;;) await ballast.write(BALLAST)
      } catch (error) {
        if (!isMillraceError(error) || error.code !== 'disk-full') throw error
      }
      await run.world.sleep(forMs)
      disk.capacityBytes = capacityBytes
      await run.retry(() => ballast.delete())
    },
  },

  'a database is down under a pipeline': {
    when: (run) => run.primary.isCluster && run.has('database'),
    async play({ run }, forMs, random) {
      const { database } = run.primary
      database.conditions.refusal = new ObjectStoreError('unavailable', 'The database is down')
      await run.world.sleep(forMs)
      database.conditions.refusal = undefined
      if (random.chance(0.5)) database.restart()
      else database.failOver()
    },
  },

  'a quota refuses a pipeline': {
    async play({ run }, forMs, random) {
      const scope = run.primary.store.scope(random.pick([SCOPE, SCOPE, STAGES_SCOPE]))
      run.note(`  in ${scope.name}`)
      await run.retry(() => scope.update({ quota: { bytes: 1, graceMs: 0 } }))
      await run.world.sleep(forMs)
      await run.retry(() => scope.update({ quota: null }))
    },
  },

  'a writer of a pipeline is cut off': {
    async play({ run, ledger, writers }, forMs, random) {
      const { name } = random.pick(writers).node
      run.note(`  ${name}`)
      ledger.declareAbsence(name, run.dateMs, run.dateMs + forMs)
      run.world.network.partition([name], run.primary.machines)
      await run.world.sleep(forMs)
      run.world.network.heal()
    },
  },
}

/** These may come during an outage. */
export const DISTURBANCES: Readonly<Record<string, Fault>> = {
  'a stage is killed': {
    async play({ run, stages }, forMs, random) {
      const stage = random.pick(stages)
      stage.killAll()
      await run.world.sleep(forMs)
      stage.join()
    },
  },

  'a stage is stopped': {
    async play({ run, stages }, forMs, random) {
      const stage = random.pick(stages)
      stage.stopAll()
      await run.world.sleep(forMs)
      stage.join()
      stage.join()
    },
  },

  'a worker of a stage freezes': {
    async play({ run, stages }, forMs, random) {
      const { node } = random.pick(stages).join()
      await run.world.sleep(random.between(1000, 5000))
      run.note(`  ${node.name} freezes`)
      node.pause()
      await run.world.sleep(forMs)
      node.resume()
    },
  },

  'a worker of a stage dies at a commit point': {
    async play({ run, stages }, forMs, random) {
      const stage = random.pick(stages)
      for (const worker of stage.workers) stage.killAtCommit(worker, random.pick(['before', 'after']))
      await run.world.sleep(forMs)
      stage.join()
    },
  },

  'a stage is slow': {
    async play({ run, rekeying }, forMs, random) {
      rekeying.delayMs = random.pick([2000, 9000])
      await run.world.sleep(forMs)
      rekeying.delayMs = 0
    },
  },

  'a stream of a pipeline scales': {
    async play({ run, stages, isTopic }, forMs, random) {
      const names = stages.map(({ input }) => input).filter((name) => !isTopic || name !== scoped(INPUT))
      const stream = run.primary.store.stream(random.pick(names), { create: false })
      // Each of Kafka's partitions needs a segment.
      const segments = random.between(1, 4) + (stream.name === scoped(INPUT) && run.has('kafka') ? 3 : 0)
      await run.world.sleep(random.integer(forMs))
      run.note(`  ${stream.name} gets ${segments} segments`)
      await run.retry(() => stream.update({ scaling: { segments } }))
      await run.retry(() => stream.scale(segments))
    },
  },

  'the writers of a pipeline are quiet': {
    async play({ run, writers }, forMs) {
      for (const writer of writers) writer.isQuiet = true
      await run.world.sleep(forMs)
      for (const writer of writers) writer.isQuiet = false
    },
  },
}

/** Plays one of the faults that are possible. */
export async function playOneOf(
  faults: Readonly<Record<string, Fault>>,
  pipeline: Pipeline,
  random: SimRandom,
): Promise<void> {
  const { run } = pipeline
  const [name, fault] = random.pick(Object.entries(faults).filter(([, one]) => one.when?.(run) !== false))
  const forMs = random.pick(LENGTHS_MS)
  await run.world.sleep(random.integer(3000))
  run.note(`${name}, for ${forMs / 1000} s`)
  await fault.play(pipeline, forMs, random.fork('play'))
  run.note(`  over: ${name}`)
  run.count(name)
}

function machineOf(run: Run, random: SimRandom): string {
  const machine = random.pick(run.primary.machines)
  run.note(`  ${machine}`)
  return machine
}
