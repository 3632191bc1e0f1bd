import { ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { sized, slowTest } from '../size.ts'
import { KAFKA_BUGS } from './planted-bugs.ts'
import { KINDS, playKafka, type Seen } from './scenario.ts'

/** Seeds to try before a planted bug counts as undetected. */
const SEEDS_MAX = 30

for (const [on, scenario] of [
  ['server', 'kafka'],
  ['cluster', 'kafka-cluster'],
] as const) {
  const options = { command: `npm run sim -- ${scenario}` }

  test(`simulation: Kafka's clients and ours get each committed record once and in order, on a failing ${on}`, async () => {
    const totals = new Map<string, number>()
    for (let seed = 0; seed < sized(on === 'server' ? KINDS.length : 1, 60); seed++) {
      const kind = KINDS[seed % KINDS.length]!
      const command = `${options.command}-${kind}`
      const { value } = await simulate(seed, (world) => playKafka(world, on, { kind }), { command })
      for (const [what, times] of Object.entries(value)) totals.set(what, (totals.get(what) ?? 0) + times)
    }
    // The result means nothing unless each of these happened.
    for (const what of sized(
      ['records', 'commits'],
      [...totals.keys()].filter((one) => one !== 'switches'),
    ))
      ok(totals.get(what)! >= sized(1, 20), `${what}: ${totals.get(what)}`)
  })

  test(`simulation: Kafka's clients go through the switches of an alias, on a failing ${on}`, async () => {
    const play = (world: World): Promise<Seen> => playKafka(world, on, { switches: true })
    let switches = 0
    // The faults of a seed can prevent every switch.
    for (let seed = 0; seed < sized(1, 20) || (switches === 0 && seed < 4); seed++)
      switches += (await simulate(seed, play, { command: `${options.command}-switch` })).value.switches
    ok(switches >= sized(1, 20), `${switches} switches`)
  })

  slowTest(`simulation: the ${scenario} scenario is deterministic`, async () => {
    const play = async (): Promise<string> =>
      (await simulate('replay', (world) => playKafka(world, on), options)).traceHash
    strictEqual(await play(), await play())
  })
}

slowTest(
  'simulation: a backup of a failing cluster restores all earlier commits, whole transactions and matching positions',
  async () => {
    const play = (world: World): Promise<Seen> => playKafka(world, 'cluster', { restores: true })
    let restores = 0
    for (let seed = 0; seed < 15; seed++)
      restores += (await simulate(seed, play, { command: 'npm run sim -- kafka-cluster-restore' })).value
        .restores!
    ok(restores >= 15, `${restores} restores`)
  },
)

for (const [name, { symptom, replace }] of Object.entries(KAFKA_BUGS))
  slowTest(`simulation: detects the planted bug '${name}'`, async () => {
    const remove = replace()
    try {
      for (let seed = 0; seed < SEEDS_MAX; seed++)
        if (symptom.test(await simulate(seed, (world) => playKafka(world, 'server')).then(() => '', String)))
          return
    } finally {
      remove()
    }
    ok(false, 'No seed has detected it')
  })
