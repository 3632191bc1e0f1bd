/** Serves index.html, which asks for `/state` every second. */
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { type Day, days, departures, enriched, group, type Total, totals, uncounted } from './streams.ts'

const PAGE = readFileSync(new URL('index.html', import.meta.url))
const HOURS_SHOWN = 36
const hours = new Map<string, Total[]>()
const lastDays = new Map<string, Day>()
const counts = { counted: 0, uncounted: 0 }

async function followTotals(): Promise<void> {
  for await (const { value } of totals.read()) {
    if (!hours.has(value.hour)) hours.set(value.hour, [])
    hours.get(value.hour)!.push(value)
    counts.counted += value.flights
  }
}

async function followDays(): Promise<void> {
  for await (const { value } of days.read()) lastDays.set(value.state, value)
}

async function followUncounted(): Promise<void> {
  for await (const _ of uncounted.read()) counts.uncounted++
}

async function state(): Promise<string> {
  const { topology } = await departures.info()
  const { watermark, readers } = await enriched.group(group).lag()
  const shown = [...hours.keys()].sort().slice(-HOURS_SHOWN)
  const recent = shown.flatMap((hour) => hours.get(hour))
  return JSON.stringify({
    ...counts,
    ...topology,
    watermark,
    workers: readers.length,
    totals: recent,
    days: [...lastDays.values()],
  })
}

/** Resolves with the page's address. */
export async function servePage(port: number): Promise<string> {
  void Promise.all([followTotals(), followDays(), followUncounted()])
  const server = createServer(async (request, response) => {
    if (request.url !== '/state') return response.writeHead(200, { 'content-type': 'text/html' }).end(PAGE)
    return state().then(
      (json) => response.writeHead(200, { 'content-type': 'application/json' }).end(json),
      (error) => response.writeHead(503).end(String(error)),
    )
  })
  await once(server.listen(port, '127.0.0.1'), 'listening')
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}
