/** An unmodified Java group that reads a set of streams by the set's name. */
import assert from 'node:assert/strict'
import { setTimeout as pause } from 'node:timers/promises'
import { connect } from 'millrace'
import { deploy } from '../deployment.ts'
import { JavaPeer } from '../peer.ts'
import { withDirectory } from '../server.ts'
import type { Case } from '../suite.ts'

const EVENTS = 500
const KEYS = 10
const PATIENCE_MS = 60_000

export const setCases: readonly Case[] = [
  {
    name: 'sets: a Java group gets every event of streams that are created or tagged while it runs',
    run: () =>
      withDirectory(async (directory) => {
        await using server = await deploy({ directory })
        await play(server.uri)
        await server.stop()
      }),
  },
]

async function play(uri: string): Promise<void> {
  await using store = await connect(uri)
  const set = store.set('shop/eu')
  await set.create({ prefix: 'eu-', tags: { tier: 'gold' } })
  /** The next sequence number of each writer and key. */
  const next = new Map<string, number>()
  const disorder: string[] = []
  let count = 0
  const onEvent = (words: readonly string[]): void => {
    const [writer, key, sequence] = words.slice(-3)
    if (Number(sequence) !== (next.get(`${writer} ${key}`) ?? 0)) disorder.push(words.join(' '))
    next.set(`${writer} ${key}`, Number(sequence) + 1)
    count++
  }
  const readers = new JavaPeer(uri, { main: 'GroupPeer', args: ['shop', 'billing', 'eu'], onEvent })
  const writers = new JavaPeer(uri)
  let written = 0
  const write = (name: string): Promise<unknown> =>
    writers.command('write', 'shop', name, ++written, KEYS, EVENTS, 32)
  const untilRead = async (): Promise<void> => {
    const signal = AbortSignal.timeout(PATIENCE_MS)
    while (count < written * EVENTS && !signal.aborted) await pause(50)
    assert.deepEqual({ count, disorder }, { count: written * EVENTS, disorder: [] })
  }
  const stream = (name: string) => store.stream(`shop/${name}`, { key: null })
  const tags = { tier: 'gold' }
  try {
    // The group begins on an empty set.
    await readers.command('create', 1000)
    for (const id of ['one', 'two']) await readers.command('open', id)
    await stream('eu-created').create({ tags, scaling: { segments: 3 } })
    await write('eu-created')
    await untilRead()

    await writers.command('stream', 'shop', 'eu-tagged', 2)
    await write('eu-tagged')
    await stream('eu-tagged').scale(3)
    await write('eu-tagged')
    assert.equal(count, EVENTS)
    await stream('eu-tagged').update({ tags })
    await untilRead()

    // A member that the group has finished is not read again when the next one joins.
    await stream('eu-created').seal()
    await stream('eu-home').create({ tags })
    await set.update({ writesTo: 'eu-home' })
    await write('eu')
    await untilRead()
    assert.equal((await stream('eu-home').info()).events, EVENTS)
    for (const id of ['one', 'two']) await readers.command('close', id)
    await untilRead()
  } finally {
    await Promise.all([readers.close(), writers.close()])
  }
}
