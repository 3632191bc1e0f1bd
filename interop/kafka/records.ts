/** Every writer against every reader: keys, headers, times and values are the same through all protocols. */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { connect as connectWeb } from 'millrace/web'
import { until } from '../../scripts/harness/wait.ts'
import { runMillrace } from '../server.ts'
import { type Consumed, JAVA, KAFKAJS, Program } from './clients.ts'
import { type KafkaCase, linesOf, onServer, readTopic, type Scene, SCOPE, START_MS } from './scene.ts'

const topic = 'user_events'
const NAME = `${SCOPE}/${topic}`
const HTTP = ['--http-port', '0']
const KEYS = 40
const PARTITIONS = 3
/** The stream's segments in each round. */
const ROUNDS = [3, 9, 6]

export const recordCases: readonly KafkaCase[] = [
  {
    name: 'records: every writer and reader agrees on a topic, through kill -9',
    run: () => onServer({ [topic]: PARTITIONS }, (scene) => run(scene, { isTopic: true }), HTTP),
  },
  {
    name: 'records: every writer and reader agrees on a stream that splits, through kill -9',
    run: () =>
      onServer(
        { [topic]: { metadata: true, scaling: { segments: PARTITIONS } } },
        (scene) => run(scene, { isTopic: false }),
        HTTP,
      ),
  },
  {
    name: 'records: every reader gets the large keys and headers of a topic',
    run: () => onServer({ [topic]: 1 }, largeHeaders, HTTP),
  },
]

interface Written {
  readonly key: string
  readonly headers: Readonly<Record<string, string>>
  readonly time: Date
  readonly value: number
}

interface Read extends Omit<Written, 'key' | 'time'> {
  readonly key: string | undefined
  readonly time: Date | string | number | undefined
}

async function run(scene: Scene, { isTopic }: { isTopic: boolean }): Promise<void> {
  await using java = await Program.start(JAVA, scene.brokers)
  await java.call('producer', { name: 'plain' })
  await java.call('producer', { name: 'atomic', transactionalId: 'atomic', codec: 'gzip' })
  const writers = writersOf(scene, java)
  const written: Written[] = []
  const write = (writer: keyof typeof writers): Promise<unknown> => {
    const events = Array.from({ length: KEYS }, (_, key) => {
      const value = written.length + key
      return {
        key: `key-${key}`,
        headers: { writer, trace: `${value}` },
        time: new Date(START_MS + value),
        value,
      }
    })
    written.push(...events)
    return writers[writer](events)
  }
  for (const [round, segments] of ROUNDS.entries()) {
    if (round > 0) {
      if (!isTopic) await scene.store.stream(NAME).scale(segments)
      let isBack = false
      const writeOn = async (): Promise<void> => {
        // Only these writers retry by themselves.
        while (!isBack) for (const writer of ['client', 'kafka', 'transaction'] as const) await write(writer)
      }
      await Promise.all([
        writeOn(),
        sleep(200)
          .then(() => scene.server.crash())
          .then(() => {
            isBack = true
          }),
      ])
    }
    for (const writer of Object.keys(writers)) await write(writer as keyof typeof writers)
  }

  for (const [reader, read] of Object.entries(readersOf(scene, java, written.length))) {
    const events = (await read()).map(({ key, headers, time, value }) => ({
      key,
      headers: { ...headers },
      time: new Date(time!),
      value,
    }))
    assert.equal(
      events.length,
      written.length,
      `${reader} has read ${events.length} of ${written.length} events`,
    )
    const found = Map.groupBy(events, ({ key }) => key)
    for (const [key, due] of Map.groupBy(written, (event) => event.key))
      assert.deepEqual({ reader, events: found.get(key) }, { reader, events: due })
  }
  const ofKey = scene.store.stream<number>(NAME).read({ key: 'key-7', until: 'tail' })
  assert.deepEqual(
    await Array.fromAsync(ofKey, ({ value }) => value),
    written.filter(({ key }) => key === 'key-7').map(({ value }) => value),
  )
  const places = (await readTopic(scene.brokers, topic)).map(({ key, partition }) => `${key} ${partition}`)
  assert.equal(new Set(places).size, KEYS, 'each key is in one partition')
}

async function largeHeaders(scene: Scene): Promise<void> {
  await using java = await Program.start(JAVA, scene.brokers)
  await java.call('producer', { name: 'plain' })
  await java.call('producer', { name: 'atomic', transactionalId: 'atomic', codec: 'gzip' })
  const { kafka, kafkaTransaction } = writersOf(scene, java)
  const many = Object.fromEntries(Array.from({ length: 1000 }, (_, nth) => [`h${nth}`, 'v'.repeat(100)]))
  const events = [
    { key: 'stack', headers: { stack: 'x'.repeat(200_000) } },
    { key: 'k'.repeat(70_000), headers: { kind: 'key' } },
    { key: 'many', headers: many },
  ].map((event, value) => ({ ...event, value, time: new Date(START_MS) }))
  await kafka(events)
  await kafkaTransaction(events)
  for (const [reader, read] of Object.entries(readersOf(scene, java, 2 * events.length))) {
    const got = (await read()).map(({ key, headers, time, value }) => ({
      key,
      headers: { ...headers },
      value,
      time: new Date(time!),
    }))
    assert(isDeepStrictEqual(got, [...events, ...events]), `${reader} has read other events`)
  }
}

function writersOf(scene: Scene, java: Program) {
  const stream = scene.store.stream<number>(NAME)
  const produce = (name: string, events: readonly Written[]): Promise<void> =>
    java.write(
      name,
      topic,
      events.map(({ time, value, ...rest }) => ({
        ...rest,
        partition: -1,
        timestamp: time.getTime(),
        value: `${value}`,
      })),
    )
  const lines = (events: readonly Written[]): string =>
    events.map((event) => `${JSON.stringify(event)}\n`).join('')
  return {
    kafka: (events) => produce('plain', events),
    async kafkaTransaction(events) {
      for (const end of ['abort', 'commit'] as const) {
        await java.call('begin', { name: 'atomic' })
        await produce('atomic', events)
        await java.call(end, { name: 'atomic' })
      }
    },
    client: (events) => Promise.all(events.map(({ value, ...options }) => stream.write(value, options))),
    async transaction(events) {
      await using transaction = await stream.transaction()
      for (const { value, ...options } of events) await transaction.write(value, options)
      await transaction.commit()
    },
    async web(events) {
      const own = connectWeb(httpOf(scene)).stream<number>(NAME)
      await Promise.all(events.map(({ value, ...options }) => own.write(value, options)))
    },
    async http(events) {
      const headers = { 'content-type': 'application/x-ndjson' }
      const response = await fetch(`${eventsUrl(scene)}?records=true`, {
        method: 'POST',
        headers,
        body: lines(events),
      })
      assert(response.ok, await response.text())
    },
    commandLine: async (events) =>
      runMillrace(['write', NAME, '--records', '--server', scene.server.uri], { input: lines(events) }),
  } satisfies Record<string, (events: readonly Written[]) => Promise<unknown>>
}

function readersOf(scene: Scene, java: Program, count: number): Record<string, () => Promise<Read[]>> {
  const stream = scene.store.stream<number>(NAME)
  const parse = (text: string): Read[] =>
    linesOf(text)
      .map((line) => JSON.parse(line) as Read)
      .filter((line) => 'value' in line)
  const eventOf = ({ key, headers, timestamp, value }: Consumed): Read => ({
    key: key!,
    headers,
    time: timestamp,
    value: Number(value),
  })
  const consume = async (program: Program): Promise<Read[]> => {
    const consumer = await program.consume({ topic })
    await until('the consumer has read everything', () => consumer.records().length >= count)
    return consumer.records().map(eventOf)
  }
  return {
    java: () => consume(java),
    async kafkajs() {
      await using program = await Program.start(KAFKAJS, scene.brokers)
      return await consume(program)
    },
    kcat: async () => (await readTopic(scene.brokers, topic)).map(eventOf),
    client: () => Array.fromAsync(stream.read({ until: 'tail' })),
    async group() {
      const events: Read[] = []
      await using reader = stream.group('readers').reader({ signal: AbortSignal.timeout(60_000) })
      for await (const event of reader) if (events.push(event) === count) break
      return events
    },
    web: () => Array.fromAsync(connectWeb(httpOf(scene)).stream<number>(NAME).read({ until: 'tail' })),
    http: async () => parse(await (await fetch(`${eventsUrl(scene)}?until=tail`)).text()),
    commandLine: async () => parse(runMillrace(['read', NAME, '--json', '--server', scene.server.uri])),
  }
}

/** The port changes with each restart. */
function httpOf({ server }: Scene): string {
  return server.servers()[0]!.server.http!
}

function eventsUrl(scene: Scene): string {
  return `${httpOf(scene)}/api/streams/${NAME}/events`
}
