/** The object that `open` and `connect` return. It reaches its streams through a controller and segment stores. */
import type { Host } from '../base/host.ts'
import { KeyedQueue } from '../base/queues.ts'
import { sleep } from '../base/waiting.ts'
import type { ControllerClient } from '../protocol/controller/service.ts'
import {
  parseScopedName,
  parseSegmentName,
  type ScopedName,
  segmentIdOf,
  type StreamName,
  userNameProblem,
} from '../protocol/names.ts'
import type { Report } from './diagnostics.ts'
import { invalidArgument, storeClosed } from './errors.ts'
import { checkOptions } from './options.ts'
import { listStreams } from './metadata/listing.ts'
import { Locations } from './wire/locations.ts'
import { retryingController } from './wire/retrying-controller.ts'
import type { Wait } from './wire/segment-calls.ts'
import { segmentCalls } from './wire/segment-client.ts'
import { KeyHashes } from './write/key-hashes.ts'
import { Tokens } from './wire/tokens.ts'
import { SlabPool } from './write/slabs.ts'
import { type Closeable, openPool, type StoreContext } from './store-context.ts'
import type { StorePool } from './wire/store-pool.ts'
import { type Stream, StreamHandle, type StreamOptions } from './stream.ts'
import type { StreamInfo } from './metadata/info.ts'
import type { FormOf, Json } from './values.ts'
import { SinkPool } from './write/sink-pool.ts'

export interface Store extends Closeable {
  /**
   * `name` is `scope/stream`, or just the name of a stream in the scope `default`. The first write creates a missing
   * stream, unless the options forbid that. Values that JSON would not give back as they are, such as a `Date`, need a schema or codec.
   */
  stream<T = Json>(name: string, options: StreamOptions<T> & FormOf<NoInfer<T>>): Stream<T>
  /**
   * Lists the streams of one scope or of all, without internal streams, and without those that damage keeps from being described: their
   * `info()` rejects `data-loss`.
   */
  streams(options?: ListOptions): AsyncIterable<StreamInfo>
  stats(): StoreStats
}

export interface ListOptions extends Wait {
  readonly scope?: string | undefined
  readonly tag?: string | undefined
}

export interface StoreStats {
  /** Open connections to segment stores. */
  readonly connections: number
  /** Calls to segment stores that are not answered yet. */
  readonly calls: number
  /** Size of all events that are not durable yet, headers included. */
  readonly pendingBytes: number
  /** Memory of the buffers that hold these events, or are still being sent. */
  readonly writeBufferBytes: number
  /** Number of readers, writers and transactions that have not been closed or ended. */
  readonly open: number
  /** Only for a store that runs in this process. */
  readonly engine?: EngineStats | undefined
}

export interface EngineStats {
  readonly syncs: number
  /** Waiting to be written to the log. */
  readonly queuedBytes: number
  readonly memoryBytes: number
  readonly memoryBytesMax: number
  /** The longest delay of the event loop since the last call. */
  readonly loopDelayMsMax: number
}

export interface StoreParts {
  readonly host: Host
  /** Closed with the store. */
  readonly controller: ControllerClient
  /** Whether the controller is told who calls: then it may give out tokens for the segment stores. */
  readonly hasCredentials?: boolean | undefined
  readonly report?: Report | undefined
  readonly engineStats?: (() => EngineStats | undefined) | undefined
  /** Called last when the store closes. */
  readonly onClose?: (() => Promise<void>) | undefined
}

/** Readers must have a new connection before others take them for dead (`SILENT_MS` in heartbeats.ts). */
const GROUP_KEEP_ALIVE_MS = 1000

const DEFAULT_SCOPE = 'default'

/** A store that closes waits at most this long for pending writes. */
const CLOSE_MS_MAX = 5000
const CLOSE_STEP_MS = 5

/** Makes no connection before the first call needs it. */
export function createStore(parts: StoreParts): Store {
  return new StoreHandle(parts)
}

class StoreHandle implements Store {
  readonly #parts: StoreParts
  readonly #closing: AbortController = new AbortController()
  readonly #context: StoreContext
  #closed: Promise<void> | undefined

  constructor(parts: StoreParts) {
    const { host, report = () => undefined } = parts
    const closing = this.#closing.signal
    const controller = retryingController({ host, controller: parts.controller, closing })
    const tokens = parts.hasCredentials === true ? new Tokens(host.clock, controller) : undefined
    const locations = new Locations(async (segment, { signal }) => {
      const { scope, stream, number, epoch } = parseSegmentName(segment)
      const segmentId = segmentIdOf({ number, epoch })
      const { endpoint, port } = await controller.getURI(
        { streamInfo: { scope, stream }, segmentId },
        { signal },
      )
      return { host: endpoint, port }
    })
    this.#parts = parts
    const pools = new Set<StorePool>()
    const callPool = openPool({ host, report, pools, tokens })
    this.#context = {
      host,
      controller,
      controllerOnce: parts.controller,
      segments: segmentCalls({ host, locations, pool: callPool }),
      locations,
      pools,
      callPool,
      groupPool: openPool({ host, report, pools, tokens }, { keepAliveMs: GROUP_KEEP_ALIVE_MS }),
      appendPool: openPool({ host, report, pools, tokens }),
      tokens,
      slabs: new SlabPool(),
      keyHashes: new KeyHashes(),
      report,
      closing,
      sharedSinks: new SinkPool(host.random),
      updates: new KeyedQueue(),
      open: new Set(),
      sinks: new Set(),
    }
  }

  stream<T = Json>(name: string, options: StreamOptions<T>): Stream<T> {
    this.#closing.signal.throwIfAborted()
    return new StreamHandle(this.#context, parseStreamName(name), options)
  }

  streams(options: ListOptions = {}): AsyncIterable<StreamInfo> {
    this.#closing.signal.throwIfAborted()
    checkOptions('streams()', options, { scope: true, tag: true, signal: true })
    const { scope, tag, signal } = options
    return listStreams(this.#context, { scope, tag, signal })
  }

  stats(): StoreStats {
    const { callPool, pools, sinks, open, slabs } = this.#context
    let connections = 0
    for (const pool of pools) connections += pool.connections
    let pendingBytes = 0
    for (const { bytes } of sinks) pendingBytes += bytes
    return {
      connections,
      calls: callPool.waiting,
      pendingBytes,
      writeBufferBytes: slabs.pinnedBytes,
      open: open.size,
      engine: this.#parts.engineStats?.(),
    }
  }

  close(): Promise<void> {
    this.#closed ??= this.#close()
    return this.#closed
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close()
  }

  async #close(): Promise<void> {
    const { pools, open, sinks } = this.#context
    await this.#finishWrites()
    this.#closing.abort(storeClosed())
    for (const sink of sinks) sink.close()
    // A writer that has lost events reports that when the program closes it, not here.
    await Promise.allSettled([...open].map((closeable) => closeable.close()))
    for (const pool of pools) pool.close()
    await this.#parts.controller.close()
    await this.#parts.onClose?.()
  }

  /** Lets pending writes succeed if the program closes the store without awaiting them. */
  async #finishWrites(): Promise<void> {
    const { clock } = this.#parts.host
    const startMs = clock.monotonicMs()
    while (this.stats().pendingBytes > 0 && clock.monotonicMs() - startMs < CLOSE_MS_MAX)
      await sleep(clock, CLOSE_STEP_MS)
  }
}

/** Throws `invalid-argument` if a program cannot use this name for a stream. */
function parseStreamName(name: string): StreamName {
  if (typeof name !== 'string')
    throw invalidArgument(`The name of a stream must be a string, not ${typeof name}`)
  const { scope, name: stream } = name.includes('/') ? split(name) : { scope: DEFAULT_SCOPE, name }
  const problem = userNameProblem('scope', scope) ?? userNameProblem('stream', stream)
  if (problem !== undefined) throw invalidArgument(problem)
  return { scope, stream }
}

function split(name: string): ScopedName {
  try {
    return parseScopedName(name)
  } catch (error) {
    throw invalidArgument(`A stream's name has the form scope/stream, not '${name.slice(0, 600)}'`, error)
  }
}
