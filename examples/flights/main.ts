/** `npm start -- [--flights N] [--speed N] [--port N]`: replays flights into a stream, with two workers for each stage and a page. */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { parseArgs } from 'node:util'
import { loadFlights, loadStates, replay } from './flights.ts'
import { servePage } from './page.ts'
import { departures, enriched, states, totals } from './streams.ts'

const { values } = parseArgs({
  options: {
    flights: { type: 'string', default: '55000' },
    speed: { type: 'string', default: '360' },
    port: { type: 'string', default: '3000' },
  },
})
const flights = await loadFlights(Number(values.flights))
await Promise.all(loadStates().map(([airport, state]) => states.put(airport, state)))
await departures.create()

const stages = Object.entries({ 'enrich.ts': departures, 'delays.ts': enriched, 'daily.ts': totals }).map(
  ([file, input]) => {
    const workers = [1, 2].map(() => fork(new URL(file, import.meta.url)))
    return { file, input, workers, exits: workers.map((worker) => once(worker, 'exit')) }
  },
)
process.once('exit', () => stages.flatMap(({ workers }) => workers).forEach((worker) => worker.kill()))
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit())
console.log(`Open ${await servePage(Number(values.port))}`)
const pids = stages.map(({ file, workers }) => `${workers.map(({ pid }) => pid).join(' and ')} for ${file}`)
console.log(`The workers are the processes ${pids.join(', ')}. Try to kill one.`)

for await (const minute of replay(flights, Number(values.speed))) await departures.writeAll(minute)
// A seal closes the last windows. Each stage must have finished before the input of the next one is sealed.
for (const { file, input, exits } of stages) {
  await input.seal()
  const statuses = await Promise.all(exits)
  if (!statuses.some(([status]) => status === 0)) throw new Error(`No worker of ${file} has finished`)
}
console.log('The stream is sealed, and the workers have ended. Press Ctrl-C to close the page.')
