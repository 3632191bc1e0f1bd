/**
 * `node interop/rest/run.ts`: sends the same requests to the REST APIs of Pravega 0.13 and of Millrace, and compares the
 * statuses and bodies. Needs `npm run peers -- pravega-server`.
 *
 * Not compared: the bodies of errors, which are empty or plain text in Pravega, the order of sets, and absolute times.
 */
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { connect } from 'millrace'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { until } from '../../scripts/harness/wait.ts'
import { ServerProcess, usePlainStreams, withDirectory } from '../server.ts'
import { type Request, sendAll } from './requests.ts'
import { type Running, startStandalone } from './standalone.ts'

interface Exchange extends Request {
  readonly status: number
  readonly mediaType: string | undefined
  readonly answer: unknown
}

const REQUEST_MS_MAX = 60_000
/** Arrays whose order Pravega takes from a hash table. */
const SETS = ['scopes', 'streams', 'tags', 'readerGroups', 'segments']
const TIMES = ['timestamp', 'start']

async function startMillrace(directory: string): Promise<Running> {
  const server = new ServerProcess({ data: join(directory, 'data'), httpPort: 0 })
  const controller = await server.ready
  return { child: server.child, controller, http: server.http! }
}

async function record(
  start: (directory: string) => Promise<Running>,
  directory: string,
): Promise<Exchange[]> {
  const { child, controller, http } = await start(directory)
  await using _ = { [Symbol.asyncDispose]: () => child.kill() }
  await using store = await connect(controller)
  const exchanges: Exchange[] = []
  await sendAll({
    store,
    async send(line, body, more = {}) {
      const [method = '', path] = line.split(' ')
      const response = await fetch(`${http}${path}`, {
        method,
        signal: AbortSignal.timeout(REQUEST_MS_MAX),
        ...(body !== undefined && {
          headers: { 'content-type': more.type ?? 'application/json' },
          body: typeof body === 'string' ? body : JSON.stringify(body),
        }),
      })
      const text = await response.text()
      const mediaType = text === '' ? undefined : response.headers.get('content-type')?.split(';')[0]
      const answer: unknown = response.ok && mediaType === 'application/json' ? JSON.parse(text) : text
      exchanges.push({ line, body, ...more, status: response.status, mediaType, answer })
      return answer
    },
  })
  return exchanges
}

/** Sorts sets and properties, drops the `ignored` properties, and replaces each time by its rank in the body. */
function canonical({ answer }: Exchange, ignored: readonly string[] = []): string {
  const times = new Set<unknown>()
  JSON.stringify(answer, (name, value: unknown) => {
    if (TIMES.includes(name)) times.add(value)
    return value
  })
  const ranks = [...times].map(Number).toSorted((one, other) => one - other)
  const visit = (value: unknown, name = ''): unknown => {
    if (TIMES.includes(name)) return ranks.indexOf(Number(value))
    if (typeof value !== 'object' || value === null) return value
    if (Array.isArray(value)) {
      const items = value.map((item) => visit(item))
      if (SETS.includes(name)) items.sort((a, b) => JSON.stringify(a).localeCompare(JSON.stringify(b)))
      return items
    }
    const kept = Object.entries(value).filter(([key]) => !ignored.includes(key))
    kept.sort(([a], [b]) => a.localeCompare(b))
    return Object.fromEntries(kept.map(([key, item]) => [key, visit(item, key)]))
  }
  return JSON.stringify(visit(answer))
}

function isAsExpected(theirs: Exchange, ours: Exchange): boolean {
  const { statuses = [theirs.status, theirs.status], properties } = ours.differs ?? {}
  if (!isDeepStrictEqual([theirs.status, ours.status], statuses)) return false
  if (ours.status >= 400) return ours.mediaType === 'application/problem+json'
  if (properties !== undefined && canonical(theirs) === canonical(ours)) return false
  return theirs.mediaType === ours.mediaType && canonical(theirs, properties) === canonical(ours, properties)
}

/** Pravega computes its health on a timer, and reports UNKNOWN before that. */
async function startPravega(directory: string): Promise<Running> {
  const running = await startStandalone(directory)
  const isUp = async (): Promise<boolean> => (await fetch(`${running.http}/v1/health/GRPCServer`)).ok
  await until('Pravega knows its health', isUp, { everyMs: 500 })
  return running
}

endOnSignals()
usePlainStreams()
const millrace = await withDirectory((directory) => record(startMillrace, directory))
const pravega = await withDirectory((directory) => record(startPravega, directory))
const deliberate = new Map<string, number>()
let [same, failed] = [0, 0]
for (const [index, ours] of millrace.entries()) {
  const theirs = pravega[index]!
  if (!isAsExpected(theirs, ours)) {
    failed++
    console.log(`FAIL ${ours.line} ${JSON.stringify(ours.body)?.slice(0, 200) ?? ''}`)
    if (ours.differs !== undefined) console.log(`     expected: ${JSON.stringify(ours.differs)}`)
    console.log(`     Pravega:  ${theirs.status} ${theirs.mediaType} ${canonical(theirs)}`)
    console.log(`     Millrace: ${ours.status} ${ours.mediaType} ${canonical(ours)}`)
  } else if (ours.differs === undefined) same++
  else deliberate.set(ours.differs.why, (deliberate.get(ours.differs.why) ?? 0) + 1)
}
console.log(`${millrace.length} requests: ${same} alike, ${failed} failed. Deliberate differences:`)
for (const [why, count] of deliberate) console.log(`${String(count).padStart(4)}  ${why}`)
process.exitCode = failed === 0 ? 0 : 1
