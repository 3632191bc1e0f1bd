/**
 * `node client.ts ADDRESSES`: the long-lived process with all workloads in TypeScript. Like the Java programs, it prints
 * `did WORKLOAD TIME [EVENT]` and `failed WORKLOAD REASON`, and starts a failed workload again.
 */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type Store } from 'millrace'
import { connect as connectWeb } from 'millrace/web'
import { eventually } from '../../scripts/harness/wait.ts'
import { History, parseEvent } from './history.ts'
import { RETENTION_MS, ROLES, SCOPE } from './plan.ts'
import type { Addresses } from './sites.ts'
import { every, eventsOf, follow, keyOf, scan, WORKLOADS, type Workloads } from './workloads.ts'

const RESTART_MS = 5000
/** For the calls that do not retry by themselves. */
const PATIENCE = { everyMs: 2000, timeoutMs: RETENTION_MS / 2 }

const addresses = JSON.parse(process.argv[2]!) as Addresses
const { token, user, password } = addresses
const overHttp = addresses.http.map((url) =>
  connectWeb(url, { token }).stream<string>(`${SCOPE}/orders`, { key: keyOf }),
)

const OVER_HTTP: Workloads = {
  'http-writer': (context) =>
    every(context, 10_000, async (number) => {
      const events = eventsOf(context, number)
      await overHttp[number % overHttp.length]!.writeAll(events)
      for (const event of events) context.did(event)
    }),
  'sse-1': (context) => follow(context, overHttp[0]!.read()),
  'sse-2': (context) => follow(context, overHttp[1]!.read()),
  'sse-3': (context) => follow(context, overHttp[2]!.read()),

  gateway: (context) =>
    scan(context, 'orders', async function* () {
      for (const line of await eventually(readFiles, PATIENCE)) yield JSON.parse(line) as string
    }),

  monitoring: (context) =>
    every(context, 15_000, async () => {
      for (const url of addresses.http) await eventually(() => get(`${url}/metrics`), PATIENCE)
      context.did()
    }),
}

async function get(url: string, { mayBeGone = false } = {}): Promise<string> {
  const headers = { authorization: `Bearer ${token}` }
  const response = await fetch(url, { headers, signal: AbortSignal.timeout(60_000) })
  const body = await response.text()
  if (mayBeGone && response.status === 404) return ''
  assert.ok(response.ok, `${url} answers ${response.status}: ${body}`)
  return body
}

async function readFiles(): Promise<string[]> {
  const directory = `${addresses.gateway}/webhdfs/v1/_jsonl/${SCOPE}/orders`
  const { FileStatuses } = JSON.parse(await get(`${directory}?op=LISTSTATUS`)) as {
    FileStatuses: { FileStatus: { pathSuffix: string }[] }
  }
  // Retention renames the oldest files. They are small, so the check does not need their events.
  const texts = FileStatuses.FileStatus.map(({ pathSuffix }) =>
    get(`${directory}/${pathSuffix}?op=OPEN`, { mayBeGone: true }),
  )
  return (await Promise.all(texts)).join('').split('\n').slice(0, -1)
}

function connectTo(uri: string): Promise<Store> {
  return eventually(() => connect(uri, { credentials: { user, password } }), PATIENCE)
}

const history = new History(ROLES)
const shared = {
  store: await connectTo(addresses.cluster),
  mirror: await connectTo(addresses.mirror),
  history,
  connect: () => connectTo(addresses.cluster),
  now: Date.now,
  sleep,
}
await Promise.all(
  Object.entries({ ...WORKLOADS, ...OVER_HTTP }).map(async ([name, play]) => {
    const did = (event?: string): void => {
      if (event !== undefined) history.add(name, parseEvent(event))
      console.log(['did', name, Date.now(), ...(event?.split(' ', 3) ?? [])].join(' '))
    }
    for (; ; await sleep(RESTART_MS))
      try {
        await play({ ...shared, id: `${name}-${Date.now().toString(36)}`, did })
        assert.fail('The workload has ended')
      } catch (error) {
        console.error(name, error)
        console.log(`failed ${name} ${String(error).replaceAll('\n', ' ')}`)
      }
  }),
)
