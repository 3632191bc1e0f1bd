/** Plays the faults of the soak in turn. The first kills the controller, and its successor is spared from then on. */
import { setTimeout as sleep } from 'node:timers/promises'
import { FAULTS, type NodeScene } from '../cluster/faults.ts'
import type { Node } from '../cluster/nodes.ts'
import type { Recorder } from './recorder.ts'
import type { Sites } from './sites.ts'

const CUT_LINK_MS = 45_000

const OF_SITES = {
  outage: FAULTS.outage,
  'kill-minio': ({ minio }: Sites): Promise<void> => minio.restart(),
  'kill-postgres': ({ database }: Sites): Promise<void> => database.restart(),
  async 'cut-mirror'({ network, mirrorHost }: Sites): Promise<void> {
    network.cut(mirrorHost, 'peers')
    await sleep(CUT_LINK_MS)
    network.heal()
  },
}
const ORDER = [
  'kill',
  'isolate',
  'kill-minio',
  'unplug',
  'kill-postgres',
  'outage',
  'drain',
  'cut-mirror',
  'pause',
] as const

export class Faults {
  /** Restarts would hide a leak. */
  survivor: Node
  /** When the last fault ended. Infinite during one. */
  calmSinceMinute = 0
  readonly #sites: Sites
  readonly #recorder: Recorder
  #controller: Node
  #victim: Node | undefined
  #played = 0

  constructor(sites: Sites, recorder: Recorder, controller: Node) {
    this.#sites = sites
    this.#recorder = recorder
    this.#controller = controller
    this.survivor = controller
    recorder.write({ survivor: controller.name })
  }

  /** Removes the fault's cause even if the cluster does not react as it should. */
  async playNext(): Promise<void> {
    const [sites, recorder] = [this.#sites, this.#recorder]
    const { nodes } = sites.cluster
    const name = ORDER[this.#played % ORDER.length]!
    const isFirst = this.#played++ === 0
    // If the survivor has lost the controller, a fault of the new one can bring it back.
    const victim =
      isFirst || this.#controller !== this.survivor
        ? this.#controller
        : nodes.find((node) => node !== this.survivor && node !== this.#victim)!
    const scene: Sites & NodeScene = {
      ...sites,
      victim,
      untilReplaced: async () => void (await sites.untilServedBy(nodes.filter((node) => node !== victim))),
    }
    if (!(name in OF_SITES)) this.#victim = victim
    recorder.say(`fault: ${name}${name in OF_SITES ? '' : ` ${victim.name}`}`)
    recorder.write({ fault: name })
    this.calmSinceMinute = Infinity
    await recorder.attempt(name, () => ({ ...FAULTS, ...OF_SITES })[name](scene))
    sites.network.heal()
    victim.server.child.signal('SIGCONT')
    await this.settle()
    this.calmSinceMinute = recorder.minute
    if (isFirst) {
      this.survivor = this.#controller
      recorder.write({ survivor: this.survivor.name })
    }
    recorder.say(`all nodes serve, and ${this.#controller.name} has the controller`)
  }

  /** Starts the servers that have ended by themselves, which is a failure, and waits until all nodes serve. */
  settle(): Promise<void> {
    const { cluster, mirror, untilServedBy } = this.#sites
    return this.#recorder.attempt('servers', async () => {
      for (const one of [...cluster.nodes, { server: mirror, start: () => mirror.restart() }]) {
        const { child } = one.server
        if (child.alive) continue
        this.#recorder.fail(child.name, `has ended with ${await child.ended}`)
        await one.start()
      }
      this.#controller = await untilServedBy(cluster.nodes)
    })
  }
}
