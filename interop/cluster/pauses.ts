/** Measures how long clients wait after one fault. The functions check the outcome, but leave the times to their caller. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, request } from 'node:http'
import type { AddressInfo } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import kafkajs from 'kafkajs'
import { connect, type Store } from 'millrace'
import { within } from '../../scripts/harness/child.ts'
import type { Network } from './network.ts'
import { Cluster, type Node, type Storage } from './nodes.ts'

const WAIT_MS_MAX = 120_000
const HTTP_PORT = 10_081
/** With this many segments and keys, a batch almost surely goes to every node. */
const WIDE = { key: (number: number) => `${number % 100}`, create: { scaling: { segments: 32 } } }
const BATCH = Array.from({ length: 100 }, (_, key) => key)

export interface Isolation {
  readonly network: Network
  readonly storage: Storage
  readonly how: 'drops' | 'resets'
  readonly hitsController: boolean
}

/**
 * Starts three nodes, and separates one from the others. `recoveryMs` lasts until a client of each node has created, written and
 * read a stream, and Kafka's client has created and written a topic. `healthyMs` is what those calls take without a fault.
 * `returnMs` lasts from the repair until three nodes serve.
 */
export async function measureIsolation(
  directory: string,
  { network, storage, how, hitsController }: Isolation,
): Promise<{ recoveryMs: number; healthyMs: number; longestWriteMs: number; returnMs: number }> {
  const { args, env } = storage.settingsFor(directory)
  const log: string[] = []
  await using cluster = await Cluster.start({
    directory,
    env,
    args: [...args, '--insecure', '--http-port', `${HTTP_PORT}`],
    kafka: true,
    machines: network.machines,
    onLog: (line) => log.push(line),
  })
  const controller = await cluster.untilServedBy()
  const victim = cluster.nodes.find((node) => (node === controller) === hitsController)!
  const others = cluster.nodes.filter((node) => node !== victim)
  const statusOf = async (path: string): Promise<number> => {
    const response = await fetch(`http://${victim.host}:${HTTP_PORT}${path}`)
    await response.text()
    return response.status
  }
  await using clients = new AsyncDisposableStack()
  const stores: Store[] = []
  for (const { host, ports } of cluster.nodes)
    stores.push(clients.use(await connect(`pravega://${host}:${ports.controller}`)))
  const finish = await keepWriting(stores[cluster.nodes.indexOf(victim)]!)
  const callAll = (name: string): Promise<number> =>
    timed(
      'all calls work',
      Promise.all([
        ...stores.map((store, nth) => useStream(store, `${name}-${nth}`)),
        useTopic([victim, ...others], name),
      ]),
    )
  const healthyMs = await callAll('before')

  clients.defer(() => network.heal())
  if (how === 'drops') network.cut(victim.host, 'peers')
  else network.reject(victim.host)
  const recoveryMs = await callAll('during')
  await cluster.untilServedBy(others)
  const untilIsolated = async (): Promise<void> => {
    while (nodesThatLog(log, 'this node is isolated').length === 0) await sleep(100)
  }
  await within(WAIT_MS_MAX, 'the node knows that it is isolated', untilIsolated())
  assert.deepEqual(
    await Promise.all(['/readyz', '/api/streams/pauses/numbers', '/metrics', '/api/cluster'].map(statusOf)),
    [503, 503, 200, 200],
  )

  network.heal()
  const returnMs = await timed('the node returns', cluster.untilServedBy())
  assert.equal(await statusOf('/api/streams/pauses/numbers'), 200)
  const longestWriteMs = await finish()
  assert.deepEqual(nodesThatLog(log, 'has lost its containers'), [victim.name])
  return { recoveryMs, healthyMs, longestWriteMs, returnMs }
}

/** Starts three nodes on MinIO, behind a proxy that swallows one upload of a journal record, or its answer. */
export async function measureUnansweredUpload(
  directory: string,
  { storage, loses }: { readonly storage: Storage; readonly loses: 'request' | 'answer' },
): Promise<{ longestWriteMs: number }> {
  const { args, env } = storage.settingsFor(directory)
  const { hostname, port } = new URL(env!['AWS_ENDPOINT_URL']!)
  let isArmed = false
  const proxy = createServer((incoming, response) => {
    const { method, url: path = '', headers } = incoming
    const isHit = isArmed && method === 'PUT' && path.includes('/cluster/journals/')
    if (isHit) {
      isArmed = false
      response.on('close', () => proxy.emit('abandoned'))
      if (loses === 'request') return void incoming.resume()
    }
    const outgoing = request({ hostname, port, method, path, headers }, (answer) =>
      isHit ? answer.resume() : answer.pipe(response.writeHead(answer.statusCode!, answer.headers)),
    )
    incoming.pipe(outgoing).on('error', () => response.destroy())
  })
  await using _ = proxy.listen(0, '127.0.0.1')
  await once(proxy, 'listening')
  const log: string[] = []
  await using cluster = await Cluster.start({
    directory,
    args,
    env: { ...env, AWS_ENDPOINT_URL: `http://127.0.0.1:${(proxy.address() as AddressInfo).port}` },
    onLog: (line) => log.push(line),
  })
  await cluster.untilServedBy()
  await using store = await connect(cluster.uri)
  const finish = await keepWriting(store)
  isArmed = true
  await within(WAIT_MS_MAX, 'the node gives the upload up', once(proxy, 'abandoned'))
  const longestWriteMs = await finish()
  assert.deepEqual(nodesThatLog(log, 'has left the cluster'), [])
  return { longestWriteMs }
}

/** The result stops the writer, checks that every event is stored once, and resolves with the longest wait in milliseconds. */
async function keepWriting(store: Store): Promise<() => Promise<number>> {
  const stream = store.stream<number>('pauses/numbers', WIDE)
  let [count, longestMs, isOver] = [0, 0, false]
  const write = (): Promise<void> => stream.writeAll(BATCH.map(() => count++))
  await write()
  const writing = (async () => {
    for (; !isOver; await sleep(50)) longestMs = Math.max(longestMs, await timed('a write ends', write()))
  })()
  writing.catch(() => undefined)
  return async () => {
    isOver = true
    await writing
    const read = await Array.fromAsync(stream.read({ until: 'tail' }), ({ value }) => value)
    assert.deepEqual(
      read.toSorted((one, other) => one - other),
      Array.from({ length: count }, (_, nth) => nth),
    )
    return longestMs
  }
}

async function useStream(store: Store, name: string): Promise<void> {
  const stream = store.stream<number>(`pauses/${name}`, WIDE)
  await stream.writeAll(BATCH)
  assert.equal((await Array.fromAsync(stream.read({ until: 'tail' }))).length, BATCH.length)
}

async function useTopic(nodes: readonly Node[], topic: string): Promise<void> {
  const retry = { retries: 200, maxRetryTime: 500 }
  const brokers = nodes.map(({ host, ports }) => `${host}:${ports.kafka}`)
  const producer = new kafkajs.Kafka({ brokers, retry, logLevel: kafkajs.logLevel.NOTHING }).producer({
    retry,
  })
  await producer.connect()
  await using _ = { [Symbol.asyncDispose]: () => producer.disconnect() }
  await producer.send({ topic, messages: [{ value: 'one' }] })
}

async function timed(what: string, work: Promise<unknown>): Promise<number> {
  const startMs = performance.now()
  await within(WAIT_MS_MAX, what, work)
  return Math.round(performance.now() - startMs)
}

function nodesThatLog(log: readonly string[], text: string): string[] {
  return log.filter((line) => line.includes(text)).map((line) => line.split(' ')[0]!)
}
