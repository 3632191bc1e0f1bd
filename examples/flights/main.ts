/** `npm start -- [--flights N] [--speed N] [--port N]`: replays flights into a stream, with two workers and a page. */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { parseArgs } from 'node:util'
import { loadFlights, replay } from './flights.ts'
import { servePage } from './page.ts'
import { departures } from './streams.ts'

const { values } = parseArgs({
  options: {
    flights: { type: 'string', default: '55000' },
    speed: { type: 'string', default: '360' },
    port: { type: 'string', default: '3000' },
  },
})
const flights = await loadFlights(Number(values.flights))
await departures.create()

const workers = [1, 2].map(() => fork(new URL('delays.ts', import.meta.url)))
const exits = workers.map((worker) => once(worker, 'exit'))
process.once('exit', () => workers.forEach((worker) => worker.kill()))
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit())
console.log(`Open ${await servePage(Number(values.port))}`)
console.log(`The workers are the processes ${workers.map(({ pid }) => pid).join(' and ')}. Try to kill one.`)

for await (const minute of replay(flights, Number(values.speed))) await departures.writeAll(minute)
await departures.seal()
await Promise.all(exits)
console.log('The stream is sealed, and the workers have ended. Press Ctrl-C to close the page.')
