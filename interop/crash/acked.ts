/**
 * `acked.ts URI SCOPE STREAM LOG SEED plain|elastic fast|paced|slow`: the counterpart of `Acked.java` with our client. Writes and reads
 * across server kills until stdin ends. Lists acknowledged, sent and read events in LOG, LOG.sent and LOG.read.
 * With `elastic` it also scales the stream and writes transactions, listed in LOG.transactions. The lines "behind" and
 * "level" from `Acked.java` on stdin pause and resume the scaling.
 */
import { createWriteStream } from 'node:fs'
import { createInterface } from 'node:readline'
import { finished } from 'node:stream/promises'
import { setTimeout as pause } from 'node:timers/promises'
import { connect, type ScaleTo, type Topology } from 'millrace'
import { writeTransactions } from './acked-transactions.ts'
import { type NumberedEvent, type SizedEvent, sizedStream } from '../numbered.ts'
import { seededRandom } from './random.ts'

/** The writers of the Java program have lower numbers. */
const WRITER_FIRST = 100
const WRITERS = 4
const KEYS = 16
/** Only one: with more, the Java writers cannot keep up, as `Acked.java` explains. */
const TRANSACTION_WRITERS = [150]
const SEGMENTS_MIN = 2
const SEGMENTS_MAX = 8
const SCALE_PAUSE_MS_MIN = 2000
const SCALE_PAUSE_MS_MAX = 8000
const IN_FLIGHT_MAX = 256
const EVENTS_PER_PAUSE = 8
const PAUSE_MS = { fast: 4, paced: 40, slow: 400 }
const TELL_MS = 20

const [uri = '', scope = '', streamName = '', logPath = '', seed = '', manner = '', pace] =
  process.argv.slice(2)
const isPaced = pace === 'paced' || pace === 'slow'
const logs = {
  acked: createWriteStream(logPath),
  sent: createWriteStream(`${logPath}.sent`),
  read: createWriteStream(`${logPath}.read`),
}
let acked = 0
let failed = 0
let told = 0
let isJavaBehind = false
const stopping = new AbortController()
const readerStopping = new AbortController()
/** The highest sequence of each writer and key. */
const highest = { acked: new Map<number, number>(), read: new Map<number, number>() }
createInterface({ input: process.stdin })
  .on('line', (line) => {
    isJavaBehind = line === 'behind'
  })
  .once('close', () => stopping.abort())

const token = process.env['MILLRACE_TOKEN']
const store = await connect(uri, { credentials: token === undefined ? undefined : { token } })
const stream = sizedStream(store, `${scope}/${streamName}`)
const telling = setInterval(tell, TELL_MS)
const reading = read()
const writing = Array.from({ length: WRITERS }, (_, index) => write(WRITER_FIRST + index))
if (manner === 'elastic') writing.push(transact(), scale())
await Promise.all(writing)
if (isPaced)
  for (const [id, sequence] of highest.acked)
    while ((highest.read.get(id) ?? -1) < sequence) await pause(TELL_MS)
readerStopping.abort()
await reading
clearInterval(telling)
tell()
const { topology } = await stream.info()
await store.close()
for (const log of Object.values(logs)) await finished(log.end())
console.log(`done ${acked} acknowledged, ${failed} failed in the client, ${topology.epoch + 1} epochs`)

async function write(writer: number): Promise<void> {
  const random = seededRandom(Number(seed) * 31 + writer)
  const next = Array.from({ length: KEYS }, () => 0)
  const inFlight = new Set<Promise<void>>()
  while (!stopping.signal.aborted) {
    for (let i = 0; i < EVENTS_PER_PAUSE && inFlight.size < IN_FLIGHT_MAX; i++) {
      const key = Math.floor(random() * KEYS)
      const sequence = next[key]!++
      const bytes = Math.floor(random() * (random() < 1 / 200 ? 300_000 : 500))
      const writing = send({ writer, key, sequence, bytes }).finally(() => inFlight.delete(writing))
      inFlight.add(writing)
    }
    await pause(isPaced ? PAUSE_MS[pace] : PAUSE_MS.fast)
  }
  await Promise.all(inFlight)
}

async function send(event: SizedEvent): Promise<void> {
  note(logs.sent, event)
  try {
    await stream.write(event)
    note(logs.acked, event)
    raise(highest.acked, event)
    acked++
  } catch (error) {
    // The outcome is unknown, and the event is not retried.
    failed++
    if (failed === 1) console.log(`a write failed: ${(error as Error).message}`)
  }
}

function transact(): Promise<void> {
  return writeTransactions({
    uri,
    stream: `${scope}/${streamName}`,
    log: `${logPath}.transactions`,
    seed: Number(seed),
    writers: TRANSACTION_WRITERS,
    stopping: stopping.signal,
  })
}

/**
 * Splits or merges one or two segments at a time, like `Scaling.java`: Java writers fail if all segments change twice in a row. Other programs
 * scale the same stream, and the server is killed, so a scale may fail.
 */
async function scale(): Promise<void> {
  const random = seededRandom(Number(seed))
  const { signal } = stopping
  while (!signal.aborted) {
    await pause(SCALE_PAUSE_MS_MIN + random() * (SCALE_PAUSE_MS_MAX - SCALE_PAUSE_MS_MIN))
    while (isJavaBehind && !signal.aborted) await pause(TELL_MS)
    try {
      const { topology } = await stream.info({ signal })
      await stream.scale(someScale(topology.segments, random), { signal })
    } catch (error) {
      if (!signal.aborted) console.log(`a scale failed: ${(error as Error).message}`)
    }
  }
}

function someScale(segments: Topology['segments'], random: () => number): ScaleTo {
  const { length } = segments
  if (length <= SEGMENTS_MIN || (length < SEGMENTS_MAX && random() < 0.5)) {
    const { id, range } = segments[Math.floor(random() * length)]!
    const border = range.low + (range.high - range.low) * (0.3 + 0.4 * random())
    return {
      seal: [id],
      into: [
        { low: range.low, high: border },
        { low: border, high: range.high },
      ],
    }
  }
  const first = Math.floor(random() * (length - 1))
  const pair = segments.slice(first, first + 2)
  return { seal: pair.map(({ id }) => id), into: [{ low: pair[0]!.range.low, high: pair[1]!.range.high }] }
}

async function read(): Promise<void> {
  const { signal } = readerStopping
  while (!signal.aborted) {
    try {
      const reader = stream.group('tail-typescript').reader({ signal })
      for await (const { value } of reader) {
        note(logs.read, value)
        raise(highest.read, value)
      }
    } catch (error) {
      if (signal.aborted) return
      console.log(`the reader restarts after ${(error as Error).message}`)
      await pause(1000)
    }
  }
}

function note(log: typeof logs.sent, { writer, key, sequence }: NumberedEvent): void {
  log.write(`${writer} ${key} ${sequence}\n`)
}

function raise(sequences: Map<number, number>, { writer, key, sequence }: NumberedEvent): void {
  const id = writer * KEYS + key
  sequences.set(id, Math.max(sequences.get(id) ?? -1, sequence))
}

function tell(): void {
  if (acked > told) console.log(`acked ${acked}`)
  told = acked
}
