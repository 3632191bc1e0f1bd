/** The rows for HTTP. */
import { strictEqual } from 'node:assert/strict'
import { PARSE } from './floors.ts'
import {
  CALLERS,
  filledStream,
  HEADERS,
  inCallers,
  newStream,
  type Row,
  type Setting,
  type Work,
} from './row.ts'

const LINES_PER_POST = 1000
const JOBS_PER_CALL = 100
const LINE_FEED = 10
const EMPTY = 'an empty route'
/** A request for each event takes long. */
const SINGLE_SHARE = 0.2

interface Batch {
  readonly receipt: string
  readonly events: readonly unknown[]
  readonly jobs: readonly { readonly receipt: string }[]
}

async function send(
  url: string,
  { headers, ...request }: Omit<RequestInit, 'headers'> & { headers?: Record<string, string> },
): Promise<Response> {
  const response = await fetch(url, { ...request, headers: { 'accept-encoding': 'identity', ...headers } })
  if (!response.ok) throw new Error(`${url} has answered ${response.status}: ${await response.text()}`)
  return response
}

async function call(method: string, url: string, body: object = {}): Promise<Batch> {
  const response = await send(url, {
    method,
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify(body),
  })
  return JSON.parse((await response.text()) || '{}') as Batch
}

function reading(accept: string, linesPerEvent: number): Row['prepare'] {
  return async (setting) => {
    await filledStream(setting)
    return async () => {
      const response = await send(`${setting.api}/streams/${setting.name}/events?until=tail`, {
        headers: { accept },
      })
      let lines = 0
      for await (const chunk of response.body!)
        for (let at = chunk.indexOf(LINE_FEED); at >= 0; at = chunk.indexOf(LINE_FEED, at + 1)) lines++
      // Server-sent events have a few more messages.
      if (lines < linesPerEvent * setting.films.length)
        throw new Error(`${setting.name} has only ${lines} lines`)
    }
  }
}

/** `take` handles one batch of the group or queue at the URL, and resolves with its size. */
function consuming(kind: 'groups' | 'queues', take: (url: string) => Promise<number>): Row['prepare'] {
  return async (setting) => {
    const { api, name, films } = setting
    await filledStream(setting)
    const url = `${api}/${kind}/${name}`
    await call('PUT', url, { stream: name.split('/')[1] })
    return async () => {
      let count = 0
      while (count < films.length) count += await take(url)
      strictEqual(count, films.length)
    }
  }
}

function posting(url: string, { films }: Setting): Work {
  return inCallers(films, CALLERS, (film) => call('POST', url, film))
}

export const EMPTY_ROUTE: Row = {
  name: EMPTY,
  share: SINGLE_SHARE,
  prepare: (setting) => posting(`${setting.emptyRoute}/events`, setting),
}

export const HTTP_ROWS: readonly Row[] = [
  {
    name: 'POST of one event',
    against: EMPTY,
    share: SINGLE_SHARE,
    async prepare(setting) {
      await newStream(setting)
      return posting(`${setting.api}/streams/${setting.name}/events?key=/title`, setting)
    },
  },
  {
    name: 'POST of lines with ?key=',
    against: PARSE,
    async prepare(setting) {
      await newStream(setting)
      const query = new URLSearchParams([
        ['key', '/title'],
        ...Object.entries(HEADERS).map(([name, value]): [string, string] => ['header', `${name}=${value}`]),
      ])
      const url = `${setting.api}/streams/${setting.name}/events?${query.toString()}`
      const lines = setting.films.map((film) => JSON.stringify(film))
      const headers = { 'content-type': 'application/x-ndjson' }
      return async () => {
        for (let first = 0; first < lines.length; first += LINES_PER_POST)
          await (
            await send(url, {
              method: 'POST',
              headers,
              body: lines.slice(first, first + LINES_PER_POST).join('\n'),
            })
          ).text()
      }
    },
  },
  { name: 'GET', against: PARSE, prepare: reading('application/x-ndjson', 1) },
  { name: 'server-sent events', against: PARSE, prepare: reading('text/event-stream', 3) },
  {
    name: 'polls of a group',
    against: PARSE,
    share: 0.5,
    prepare: consuming('groups', async (url) => {
      const { events, receipt } = await call('POST', `${url}/readers/worker/poll`)
      await call('POST', `${url}/readers/worker/ack`, { receipt })
      return events.length
    }),
  },
  {
    name: 'jobs of a queue',
    against: PARSE,
    share: 0.5,
    prepare: consuming('queues', async (url) => {
      const { jobs } = await call('POST', `${url}/receive`, { limit: JOBS_PER_CALL, worker: 'worker' })
      await call('POST', `${url}/settle`, { jobs: jobs.map(({ receipt }) => ({ receipt, outcome: 'ack' })) })
      return jobs.length
    }),
  },
]
