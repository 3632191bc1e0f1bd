/**
 * `npm run sim -- [SCENARIO...] --seed S`: runs simulations with this seed, to reproduce a failure. `--minutes M` runs new seeds for this long,
 * starting with `--first N`. Without a name all scenarios run. The exit status is 1 after the first failure, which is printed with the
 * command that reproduces it.
 */
import { parseArgs } from 'node:util'
import { absence } from '../src/test-support/streams/absence.ts'
import { LIMIT_MS } from '../src/test-support/archive/archive-checks.ts'
import { bursts } from '../src/test-support/volumes/bursts.ts'
import { playClustered } from '../src/test-support/cluster/clustered.ts'
import { playLoss } from '../src/test-support/cluster/losses.ts'
import { playStoredUsers } from '../src/test-support/cluster/stored-users.ts'
import { playDatabase } from '../src/test-support/cluster/database.ts'
import { playCuts } from '../src/test-support/cluster/cuts.ts'
import { COMBINED, playCombined, playPipeline } from '../src/test-support/combined/scenario.ts'
import { containers } from '../src/test-support/product/containers.ts'
import { copies } from '../src/test-support/archive/copies.ts'
import { crashes } from '../src/test-support/failures/crashes.ts'
import { corruption } from '../src/test-support/failures/corruption.ts'
import { elastic } from '../src/test-support/streams/elastic.ts'
import { forgetting } from '../src/test-support/streams/forgetting.ts'
import { fullRestarts } from '../src/test-support/volumes/full-restarts.ts'
import { groups } from '../src/test-support/streams/groups.ts'
import { KINDS, playKafka } from '../src/test-support/kafka/scenario.ts'
import { playQueue } from '../src/test-support/queues/scenario.ts'
import { lateAnswers } from '../src/test-support/streams/late-answers.ts'
import { mirrors } from '../src/test-support/mirrors/mirrors.ts'
import { positions } from '../src/test-support/streams/positions.ts'
import { retention } from '../src/test-support/streams/retention.ts'
import { slowTruncation } from '../src/test-support/volumes/slow-truncation.ts'
import { smallVolume } from '../src/test-support/volumes/small-volume.ts'
import { switches } from '../src/test-support/streams/switches.ts'
import { playTiering } from '../src/test-support/archive/tiering.ts'
import {
  type Simulation,
  simulate,
  SimulationError,
  type SimulationOptions,
} from '../src/testing/sim/simulate.ts'
import type { World } from '../src/testing/sim/world.ts'

type Scenario = (world: World) => Promise<number>

const SCENARIOS: Readonly<Record<string, Scenario>> = {
  absence,
  bursts,
  cluster: async (world) => (await playClustered(world)).events,
  combined: async (world) => (await playCombined(world)).records,
  containers,
  cuts: playCuts,
  database: playDatabase,
  losses: playLoss,
  users: playStoredUsers,
  copies,
  crashes,
  corruption: async (world) => (await corruption(world)).events,
  elastic,
  forgetting,
  full: fullRestarts,
  groups,
  queue: async (world) => (await playQueue(world, 'server')).jobs,
  'queue-cluster': async (world) => (await playQueue(world, 'cluster')).jobs,
  kafka: async (world) => (await playKafka(world, 'server')).records,
  'kafka-cluster': async (world) => (await playKafka(world, 'cluster')).records,
  'kafka-cluster-switch': async (world) => (await playKafka(world, 'cluster', { switches: true })).switches,
  'kafka-cluster-restore': async (world) => (await playKafka(world, 'cluster', { restores: true })).restores!,
  'kafka-switch': async (world) => (await playKafka(world, 'server', { switches: true })).switches,
  ...Object.fromEntries(
    KINDS.flatMap((kind): [string, (typeof SCENARIOS)[string]][] => [
      [`kafka-${kind}`, async (world) => (await playKafka(world, 'server', { kind })).records],
      [`kafka-cluster-${kind}`, async (world) => (await playKafka(world, 'cluster', { kind })).records],
    ]),
  ),
  late: lateAnswers,
  mirrors,
  pipeline: async (world) => (await playPipeline(world)).records,
  positions,
  retention,
  switches,
  tiering: async (world) => (await playTiering(world)).events,
  truncation: slowTruncation,
  volume: smallVolume,
}

/** The scenarios that need more than an hour of simulated time. */
const LONG: Readonly<Record<string, SimulationOptions>> = {
  combined: COMBINED,
  copies: { limitMs: LIMIT_MS },
  tiering: { limitMs: LIMIT_MS },
}

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { seed: { type: 'string' }, minutes: { type: 'string' }, first: { type: 'string' } },
})
const unknown = positionals.find((name) => SCENARIOS[name] === undefined)
const names = positionals.length > 0 ? positionals : Object.keys(SCENARIOS)
const minutes = Number(values.minutes ?? 1)
const first = Number(values.first ?? 1000)

/** An unhandled error fails the current seed. */
let onStray: (error: unknown) => void = () => undefined
process.on('unhandledRejection', (error) => onStray(error))
process.on('uncaughtException', (error) => onStray(error))

if (unknown !== undefined)
  refuse(`Unknown scenario '${unknown}'. Valid scenarios: ${Object.keys(SCENARIOS).join(', ')}`)
else if (!(minutes > 0) || !Number.isSafeInteger(first))
  refuse('--minutes must be a positive number, and --first an integer')
else process.exitCode = await (values.seed === undefined ? explore() : replay(values.seed))

function refuse(problem: string): void {
  console.error(problem)
  process.exitCode = 2
}

async function replay(seed: string): Promise<number> {
  for (const name of names) {
    const one = await play(name, seed)
    if (one === undefined) return 1
    const { value, simulatedMs, traceHash } = one
    console.log(
      `${name}, seed ${seed}: ${value} events, ${simulatedMs} ms of simulated time, trace ${traceHash}`,
    )
  }
  return 0
}

async function explore(): Promise<number> {
  const started = performance.now()
  let played = 0
  let events = 0
  for (let seed = first; performance.now() - started < minutes * 60_000; seed++) {
    for (const name of names) {
      const one = await play(name, String(seed))
      if (one === undefined) return 1
      played++
      events += one.value
    }
    if (process.stderr.isTTY) process.stderr.write(`\r${played} seeds, ${events} events`)
  }
  const hours = (performance.now() - started) / 3_600_000
  console.log(
    `${names.join(', ')}: ${played} seeds from ${first} on, ${events} events, ` +
      `${Math.round(played / hours)} seeds an hour, ${((hours * 3600) / played).toFixed(3)} s a seed`,
  )
  return 0
}

async function play(name: string, seed: string): Promise<Simulation<number> | undefined> {
  const command = `npm run sim -- ${name}`
  const stray = new Promise<never>((_, reject) => {
    onStray = reject
  })
  try {
    const options = { ...LONG[name], command }
    return await Promise.race([simulate(seed, SCENARIOS[name]!, options), stray])
  } catch (error) {
    const known = error instanceof SimulationError
    console.error(
      known ? `\n${error.message}\nWhat happened last:` : `\nTo reproduce: ${command} --seed ${seed}`,
    )
    if (known) for (const line of error.recent.slice(-40)) console.error(`  ${line}`)
    console.error(known ? error.cause : error)
    return undefined
  }
}
