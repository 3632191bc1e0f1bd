/** Checks that an object store can be an archive, and measures its latencies. */
import type { Host } from '../../base/host.ts'
import { type ByteRange, type ObjectStore, ObjectStoreError } from '../../base/object-store.ts'
import { Objects } from '../../segment-store/archive/objects.ts'
import { checkConditionalWrites } from '../../segment-store/archive/probe.ts'

/** A store that checks first and writes later fails only some races. */
const ROUNDS = 20
const SIZES = [1024, 2 ** 20, 16 * 2 ** 20]
/** Reads begin here, so that none of them is for a whole object. */
const OFFSET = 1000

export interface Latency {
  readonly operation: 'put' | 'get'
  readonly bytes: number
  readonly p50Ms: number
  readonly p99Ms: number
}

export interface CheckOptions {
  readonly host: Host
  readonly url: string
  /** Requests for each latency. */
  readonly samples: number
  /** Takes effect between requests, since an aborted upload could still create its object later. */
  readonly stop: AbortSignal
  readonly onPassed: (check: string) => Promise<void>
}

/** Uses only names below `probes/`, and removes them even if it fails. Rejects with `ObjectStoreError`. */
export async function checkArchive(options: CheckOptions): Promise<{ url: string; latencies: Latency[] }> {
  const { host, stop, onPassed } = options
  const store = await host.objectStores.open(options.url)
  const created = new Set<string>()
  const tracked: ObjectStore = {
    ...store,
    create(name, pieces, wait) {
      stop.throwIfAborted()
      created.add(name)
      return store.create(name, pieces, wait)
    },
    async remove(name, wait) {
      await store.remove(name, wait)
      created.delete(name)
    },
  }
  const objects = new Objects({
    host,
    store: tracked,
    closing: new AbortController().signal,
    failsFast: true,
  })
  const prefix = `probes/${host.random.bytes(8).toString('hex')}/`
  try {
    await checkConditionalWrites(objects, host.random, ROUNDS)
    await onPassed('conditional writes')
    await checkContents(objects, prefix)
    await onPassed('ranges, listing and removal')
    return { url: store.url, latencies: await measure(objects, prefix, options) }
  } finally {
    await Promise.allSettled([...created].map((name) => store.remove(name)))
    store.close()
  }
}

async function checkContents(objects: Objects, prefix: string): Promise<void> {
  const listed = async (after?: string): Promise<string> => {
    const found: string[] = []
    await objects.list(
      prefix,
      ({ name, bytes }) => found.push(`${name.slice(prefix.length)}=${bytes}`),
      after,
    )
    return found.join()
  }
  // Names of streams can have a percent sign.
  const [first, second] = [`${prefix}%2Ea`, `${prefix}b`]
  expect(objects, (await objects.read(first)) === undefined, 'returns an object that was never created')
  for (const name of [second, first]) await objects.create(name, [Buffer.from('0123456789')])
  const text = async (range?: ByteRange): Promise<string> => String(await objects.read(first, range))
  expect(objects, (await text()) === '0123456789', 'does not return an object that was just created')
  const ranges = [await text({ from: 2, to: 5 }), await text({ from: 8, to: 20 })]
  expect(objects, ranges.join() === '234,89', 'returns the wrong bytes for a range')
  const listings = [await listed(), await listed(first)]
  expect(
    objects,
    listings.join(' ') === '%2Ea=10,b=10 b=10',
    'does not list new objects by name and in order',
  )
  for (const name of [first, second, first]) await objects.remove(name)
  expect(
    objects,
    (await listed()) === '' && (await objects.read(first)) === undefined,
    'still has a removed object',
  )
}

async function measure(objects: Objects, prefix: string, options: CheckOptions): Promise<Latency[]> {
  const { host, samples, stop } = options
  // Random, in case the storage compresses.
  const content = Buffer.alloc(OFFSET + SIZES.at(-1)!, host.random.bytes(2 ** 20 + 1))
  await objects.create(`${prefix}source`, [content])
  const latencies: Latency[] = []
  for (const operation of ['put', 'get'] as const)
    for (const bytes of SIZES) {
      const part = content.subarray(OFFSET, OFFSET + bytes)
      const times: number[] = []
      for (let sample = 0; sample < samples; sample++) {
        stop.throwIfAborted()
        const name = `${prefix}${bytes}-${sample}`
        const startMs = host.clock.monotonicMs()
        const result = await (operation === 'put'
          ? objects.create(name, [part])
          : objects.read(`${prefix}source`, { from: OFFSET, to: OFFSET + bytes }))
        times.push(host.clock.monotonicMs() - startMs)
        if (typeof result === 'string') await objects.remove(name)
        else expect(objects, result?.equals(part) === true, 'returns the wrong bytes for a range')
      }
      times.sort((a, b) => a - b)
      const percentile = (share: number): number => Number(times[Math.ceil(share * samples) - 1]!.toFixed(2))
      latencies.push({ operation, bytes, p50Ms: percentile(0.5), p99Ms: percentile(0.99) })
    }
  await objects.remove(`${prefix}source`)
  return latencies
}

function expect({ store }: Objects, holds: boolean, fault: string): void {
  if (holds) return
  const message = `${store.url} ${fault}. An archive needs strongly consistent storage, without a cache in front of it`
  throw new ObjectStoreError('invalid', message)
}
