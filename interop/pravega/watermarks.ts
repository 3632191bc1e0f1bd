/** Watermarks between Java's client and ours, in both directions. */
import assert from 'node:assert/strict'
import { setTimeout as pause } from 'node:timers/promises'
import { connect, type Reader, type Stream } from 'millrace'
import { JavaPeer } from '../peer.ts'
import { deploy } from '../deployment.ts'
import { withDirectory } from '../server.ts'
import type { Case } from '../suite.ts'

const PATIENCE_MS = 50_000

/** As in `WatermarkCases.java`, each event is its own time. */
const codec = {
  encode(time: number): Uint8Array {
    const bytes = Buffer.alloc(8)
    bytes.writeBigInt64BE(BigInt(time))
    return bytes
  },
  decode: (bytes: Uint8Array): number => Number(Buffer.from(bytes).readBigInt64BE()),
}

export interface WatermarkScene {
  readonly times: Stream<number>
  /** Runs `WatermarkPeer.java`. */
  readonly java: JavaPeer
  /** For each kind of reader, a function that resolves when its watermark is this time. */
  readonly until: Readonly<Record<'Java' | 'plain' | 'group', (time: number) => Promise<unknown>>>
}

export const watermarkCases: readonly Case[] = [
  {
    name: 'mixed watermarks: times that Java notes and commits reach our readers, through a scale',
    run: () =>
      onOwnServer(async ({ times, java, until }) => {
        await java.command('note', 1000)
        await Promise.all([until.plain(1000), until.group(1000)])
        await times.scale(3)
        await java.command('commit', 2000)
        await Promise.all([until.plain(2000), until.group(2000)])
      }),
  },
  {
    name: "mixed watermarks: our writers' times reach Java's reader",
    run: () =>
      onOwnServer(async ({ times, until }) => {
        await using slow = times.writer()
        await slow.push(1000)
        await times.writeAll(Array.from({ length: 20 }, () => 3000))
        await until.Java(1000)
        slow.noteTime(new Date(2000))
        await until.Java(2000)
        await slow.close()
        await until.Java(3000)
      }),
  },
  {
    name: 'mixed watermarks: readers in both languages share a group and its watermark',
    run: () =>
      onOwnServer(async ({ times, until }) => {
        await times.writeAll(Array.from({ length: 20 }, () => 1000))
        await until.Java(1000)
        // Java's reader has acquired every segment, so this one learns the position from the group's state alone.
        await using member = times.group('java').reader()
        const following = follow(member)
        await times.writeAll(Array.from({ length: 20 }, () => 2000))
        await Promise.race([Promise.all([until.Java(2000), untilFrom(member, 2000)]), following])
      }),
  },
]

function onOwnServer(play: (scene: WatermarkScene) => Promise<void>): Promise<void> {
  return withDirectory(async (directory) => {
    await using server = await deploy({ directory })
    await watermarkScene(server.uri, play)
    await server.stop()
  })
}

/** A stream with a Java reader, a plain reader and a group of two readers. Fails if one of them gets a late event. */
export async function watermarkScene(
  uri: string,
  play: (scene: WatermarkScene) => Promise<void>,
): Promise<void> {
  await using store = await connect(uri)
  const times = store.stream<number>('mixed/times', { key: null, codec, time: (time) => new Date(time) })
  await times.create({ scaling: { segments: 2 } })
  const java = new JavaPeer(uri, { main: 'WatermarkPeer', args: ['mixed', 'times'] })
  const plain = times.read()
  const members = [times.group('ours').reader(), times.group('ours').reader()]
  const reading = Promise.all([plain, ...members].map(follow))
  const until = {
    Java: (time: number) => java.command('until', time),
    plain: (time: number) => untilFrom(plain, time),
    group: (time: number) => Promise.all(members.map((member) => untilFrom(member, time))),
  }
  try {
    await Promise.race([play({ times, java, until }), reading])
  } finally {
    await Promise.all([java, plain, ...members].map((each) => each.close()))
  }
}

function fromOf(reader: Reader<number>): number {
  return reader.timeWindow().from?.getTime() ?? 0
}

async function follow(reader: Reader<number>): Promise<void> {
  for await (const { value } of reader) assert.ok(value >= fromOf(reader), `event ${value} is late`)
}

async function untilFrom(reader: Reader<number>, time: number): Promise<void> {
  const signal = AbortSignal.timeout(PATIENCE_MS)
  while (fromOf(reader) < time && !signal.aborted) await pause(50)
  assert.equal(fromOf(reader), time)
}
