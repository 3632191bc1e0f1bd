/** A state that `store.state()` shares with Java's StateSynchronizer. */
import assert from 'node:assert/strict'
import { connect, type State, type Store } from 'millrace'
import { JavaPeer } from '../peer.ts'
import { deploy } from '../deployment.ts'
import { withDirectory } from '../server.ts'
import type { Case } from '../suite.ts'

export const mixedStateCases: readonly Case[] = [
  {
    name: 'mixed: a state created in Java, changed and compacted in both languages',
    run: () => shared('java'),
  },
  {
    name: 'mixed: a state created in TypeScript, changed and compacted in both languages',
    run: () => shared('typescript'),
  },
]

/** As in `StatePeer.java`. */
interface Counter {
  readonly count: number
  readonly misses: number
}

interface Step {
  readonly from: number
  readonly padding?: string
}

function counterIn(store: Store): State<Counter, Step> {
  return store.state<Counter, Step>('mixed/counter', {
    initial: { count: 1000, misses: 0 },
    apply: ({ count, misses }, { from }) => ({ count: count + 1, misses: misses + (from === count ? 0 : 1) }),
  })
}

function shared(creator: 'java' | 'typescript'): Promise<void> {
  return withDirectory(async (directory) => {
    await using server = await deploy({ directory })
    let java: JavaPeer | undefined
    try {
      const { uri } = server
      await using store = await connect(uri)
      if (creator === 'java')
        await store.stream('mixed/counter', { key: null }).create({ scaling: { segments: 1 } })
      else await counterIn(store).change(() => [])
      java = new JavaPeer(uri, { main: 'StatePeer', args: ['mixed', 'counter'] })
      await java.command('initialize', 2000)
      await play(store, java, creator === 'java' ? 2000 : 1000)
    } finally {
      await java?.close()
    }
  })
}

async function play(store: Store, java: JavaPeer, first: number): Promise<void> {
  const counter = counterIn(store)
  let count = first
  const agree = async (): Promise<void> => {
    assert.equal(await java.ask('state'), `${count} 0`)
    for (const one of [counter, counterIn(store)])
      assert.deepEqual(await one.change(() => []), { count, misses: 0 })
  }
  await agree()

  const countHere = async (): Promise<void> => {
    for (let n = 0; n < 50; n++) await counter.change(({ count: from }) => [{ from }, { from: from + 1 }])
  }
  await Promise.all([java.command('count', 100), countHere()])
  count += 200
  await agree()

  // Java truncates at its second snapshot, past what `counter` has read.
  for (const command of ['count 5', 'compact', 'count 5', 'compact']) await java.command(command)
  count += 10
  await truncatedTo(store, 500)
  await agree()

  // Large changes make our client compact, until it has truncated past what Java has read.
  const padding = 'x'.repeat(50_000)
  for (let written = 0; written < 300; written++, count++)
    await counter.change(({ count: from }) => [{ from, padding }])
  await truncatedTo(store, 14_000_000)
  await java.command('count', 1)
  count++
  await agree()
}

async function truncatedTo(store: Store, bytesMax: number): Promise<void> {
  const { bytes } = await store.stream('mixed/counter', { key: null }).info()
  assert(bytes < bytesMax, `the stream still has ${bytes} bytes`)
}
