/** The object that `store.stream` returns. It makes no call before the program uses it. */
import { orAborted } from '../base/waiting.ts'
import {
  CreateStreamStatus,
  DeleteStreamStatus,
  ScaleType,
  type StreamConfig,
  UpdateStreamStatus,
} from '../protocol/controller/messages.ts'
import { KEEPS_RETENTION, KEEPS_SCALING } from '../protocol/controller/service.ts'
import type { StreamName } from '../protocol/names.ts'
import { Completion } from './write/completion.ts'
import {
  checkReached,
  type CutOptions,
  isTruncatedTo,
  parseCut,
  showCut,
  type StreamCut,
  tailOf,
} from './read/cuts.ts'
import { type Position, timeOf, writtenPosition } from './read/positions.ts'
import { cutAtTime } from './read/time-cut.ts'
import {
  asMillraceError,
  invalidArgument,
  isMillraceError,
  MillraceError,
  partlyWritten,
  streamNotFound,
  streamSealed,
} from './errors.ts'
import { EventPusher, isCollection, type WriteOptions } from './write/event-pusher.ts'
import type { EventForm } from './read/events.ts'
import { checkedGroupName, type Group, GroupHandle, type GroupOptions } from './group/group.ts'
import { checkPolicy, configOf, isInForce, type StreamPolicy } from './metadata/policy.ts'
import {
  type EventSource,
  type ReadOptions,
  skipsCorrupt,
  StreamEventReader,
  type StreamReader,
} from './read/reader.ts'
import type { ScaleTo } from './scaling/plan.ts'
import { scaleStream } from './scaling/scaling.ts'
import type { StandardSchemaV1 } from './schema.ts'
import type { Wait } from './wire/segment-calls.ts'
import type { ConnectionParts } from './wire/segment-connection.ts'
import { openPool, type StoreContext } from './store-context.ts'
import { describeStream, type StreamInfo } from './metadata/info.ts'
import { listSegments, PARTS_MAX, type SegmentInfo, type SegmentsOptions } from './parts/segments.ts'
import { findSplits, parseParts } from './parts/splits.ts'
import { SplitsSource } from './parts/splits-source.ts'
import { type Gap, StreamSource } from './read/stream-source.ts'
import type { EventSink } from './write/event-sink.ts'
import type { Source } from './write/segment-writer.ts'
import { StreamWriter } from './write/stream-writer.ts'
import { type Cut, StreamMetadata } from './metadata/metadata.ts'
import type { Topology } from './metadata/topology.ts'
import { watchTopology } from './scaling/watch.ts'
import {
  newTransaction,
  reopenTransaction,
  type Transaction,
  type TransactionOptions,
  type TransactionParts,
} from './transaction/transaction.ts'
import { transactionCalls, type TransactionStatus } from './transaction/calls.ts'
import { type Codec, type Json, valueForm } from './values.ts'
import { EventWriter, type Writer } from './write/writer.ts'
import { checkOptions, checkWriteAll } from './options.ts'

export interface StreamOptions<T> {
  /**
   * Returns the key of a value. Events of one key stay in order. With `null`, only events that are written with the option `key`
   * have an order.
   */
  readonly key: ((value: T) => string) | null
  /**
   * Any synchronous Standard Schema (Zod, Valibot, ArkType). It checks values before they are written and after they were read.
   * Its output is what is written, and what reading returns.
   */
  readonly schema?: StandardSchemaV1<unknown, T> | undefined
  /** Replaces JSON as the format of events. */
  readonly codec?: Codec<T> | undefined
  /**
   * How to create the stream if it is missing when it is first written, read, scaled or updated. With `false` it must exist. By default the first write creates it, and
   * reading a missing stream fails: its name may be a mistake.
   */
  readonly create?: false | StreamPolicy | undefined
}

export interface Stream<T = Json> {
  readonly name: string
  /** Resolves when the event is durable. If the signal aborts, the event may still become durable. */
  write(value: T, options?: Wait & WriteOptions): Promise<void>
  /**
   * Resolves when all events are durable. If it rejects, some of them may be: all before an invalid value, or those for which the disk still had
   * room. Such an error is never `retryable`. Use a transaction to write all or none.
   *
   * An array or a set is taken during the call, as if by a `write` for each value. The values of other iterables are taken as there is room: until
   * the call has ended, what they come from must not change, and later writes may come between them.
   */
  writeAll(values: Iterable<T>, options?: Wait): Promise<void>
  /**
   * With more than `bytesMax` bytes that are not durable yet, `push` asks the program to wait. Each writer has an order of its own: `flush` it before
   * you write the same key in another way.
   */
  writer(options?: { bytesMax?: number | undefined }): Writer<T>
  /** Reads without a group, so the position is not recorded. */
  read(options?: ReadOptions): StreamReader<T>
  /**
   * Lists what there is to read between two places, segment by segment, each after its predecessors. `read({ segments })` reads the entries:
   * give each to a worker of your own.
   */
  segments(options?: SegmentsOptions): Promise<readonly SegmentInfo[]>
  /** Readers of a group share the stream, and the group records their positions. Pravega's clients can join it. */
  group(name: string, options?: GroupOptions): Group<T>
  /** The events of a transaction become readable all together when it is committed, or never. */
  transaction(options?: TransactionOptions): Promise<Transaction<T>>
  /** Opens a transaction that another process began, or this one before a restart. It may have been committed already. */
  openTransaction(id: string, options?: TransactionOptions): Promise<Transaction<T>>
  /** May be `unknown` from 24 hours after the end of the transaction. */
  transactionStatus(id: string, options?: Wait): Promise<TransactionStatus>
  /** The cut of a word or a time. Pravega's own servers do not know when events have arrived (`unsupported`). */
  cut(at: Position, options?: Wait): Promise<StreamCut>
  /**
   * Splits and merges segments while the stream is written and read. Events of one key stay in order. A number asks for that many
   * equal segments, and changes as few as possible. Resolves with the new topology.
   *
   * A writer in Java that has missed two changes, for example in an outage, may wait for ever if both cut new segments across the
   * borders of old ones, as from 2 to 3 and then to 5 (`StreamSegments.verifyReplacementRange`). It can follow any number of
   * splits of single segments and merges of whole ones, which is all that auto-scaling does.
   */
  scale(to: ScaleTo, options?: Wait): Promise<Topology>
  /**
   * Yields the current topology, then the new one after each change, except for changes that the stream has forgotten before the program
   * asked for them. Ends when the stream is deleted.
   */
  watch(options?: Wait): AsyncIterable<Topology>
  /**
   * Resolves with false if the stream exists already. If the server was restarted meanwhile, this call itself may have created it: the
   * controller does not tell which. A `policy` takes the place of the option `create` as a whole.
   */
  create(policy?: StreamPolicy): Promise<boolean>
  /**
   * Changes only what the policy mentions. If that is another number of segments, the stream is scaled. Updates through one store
   * run one after the other. If updates of two stores overlap, one may undo the other's change of tags, and with Pravega's own server any
   * change: its protocol can only replace the whole policy.
   */
  update(policy: StreamPolicy): Promise<void>
  info(options?: Wait): Promise<StreamInfo>
  /** Deletes all events before the place. Has no effect if they are gone already. Rejects `invalid-argument` if the head has passed it for only some keys. */
  truncate(before: Position): Promise<void>
  /** Ends the stream: it takes no more events, and those in it can still be read. */
  seal(): Promise<void>
  /** Seals the stream, then deletes it. */
  delete(): Promise<void>
}

const BYTES_MAX = 16 * 1024 * 1024
/** After this many, another program that changes the same part of the policy has the last word. */
const UPDATE_TRIES_MAX = 5

/**
 * All handles of a stream write through one sink, or their events would lose their order. If the stream is missing, the first write that may create it
 * says how. When that is settled, the next write takes its place.
 */
const creations = new WeakMap<EventSink, { create: false | StreamPolicy; completion: Completion }>()

export class StreamHandle<T> implements Stream<T> {
  readonly name: string
  readonly #context: StoreContext
  readonly #metadata: StreamMetadata
  readonly #form: EventForm<T>
  readonly #pusher: EventPusher<T>
  readonly #create: false | StreamPolicy
  readonly #isAskedToCreate: boolean
  readonly #onGap = (gap: Gap): void =>
    this.#context.report({ kind: 'events-missed', stream: this.name, ...gap })

  constructor(context: StoreContext, name: StreamName, options: StreamOptions<T>) {
    checkOptions('stream()', options, { key: true, schema: true, codec: true, create: true })
    if (typeof options.key !== 'function' && options.key !== null)
      throw invalidArgument(
        'The option `key` of a stream is a function that returns the key of a value, or null',
      )
    if (options.create !== undefined && options.create !== false) checkPolicy(options.create)
    this.#context = context
    this.#metadata = new StreamMetadata(context.controller, name)
    this.name = this.#metadata.stream
    this.#form = {
      stream: this.name,
      values: valueForm(this.name, options),
      keyOf: options.key,
    }
    this.#pusher = new EventPusher(this.#form, context.keyHashes, () => context.host.random.ratio())
    this.#create = options.create ?? {}
    this.#isAskedToCreate = typeof options.create === 'object'
  }

  write(value: T, options: Wait & WriteOptions = {}): Promise<void> {
    return this.#call(async () => {
      if (options.key === undefined) checkOptions('write()', options, { key: true, signal: true })
      options.signal?.throwIfAborted()
      const completion = new Completion()
      const turn = this.#pusher.pushInOrder(this.#sharedSink(completion), value, options, completion)
      if (turn !== undefined) await turn
      await orAborted(completion.done(), options.signal)
    })
  }

  writeAll(values: Iterable<T>, options: Wait = {}): Promise<void> {
    return this.#call(async () => {
      checkWriteAll(values, options)
      const { signal } = options
      signal?.throwIfAborted()
      const completion = new Completion()
      try {
        if (isCollection(values))
          await this.#pusher.pushAllInOrder(this.#sharedSink(completion), values, { signal }, completion)
        else await this.#pushOneByOne(values, { signal }, completion)
        await orAborted(completion.done(), signal)
      } catch (error) {
        // Only then it is known what was written.
        const written = await orAborted(completion.stored(), signal)
        const failure = asMillraceError(completion.error ?? error, this.name)
        if (written === 0 || !isMillraceError(failure)) throw failure
        // After other failures, more may have been written than is known.
        const isExact = failure.retryable || completion.error === undefined
        throw isExact ? partlyWritten(failure, this.name, written) : failure
      }
    })
  }

  async #pushOneByOne(values: Iterable<T>, { signal }: Wait, completion: Completion): Promise<void> {
    let sink = this.#sharedSink(completion)
    for (const value of values) {
      // The pool may have closed the sink while it was idle.
      if (sink.closed) sink = this.#sharedSink(completion)
      const turn = this.#pusher.pushInOrder(sink, value, { signal, waitsForDiskSpace: true }, completion)
      if (turn !== undefined) await turn
      if (completion.error !== undefined) break
    }
  }

  writer(options: { bytesMax?: number | undefined } = {}): Writer<T> {
    this.#context.closing.throwIfAborted()
    checkOptions('writer()', options, { bytesMax: true })
    const { bytesMax = BYTES_MAX } = options
    if (!Number.isSafeInteger(bytesMax) || bytesMax < 1)
      throw invalidArgument(`bytesMax must be a whole number from 1 on, not ${bytesMax}`)
    const { open, sharedSinks } = this.#context
    const source = sharedSinks.takeSource()
    const sink = this.#newSink(bytesMax, source)
    const made: EventWriter<T> = new EventWriter({
      stream: this.name,
      sink,
      push: (value, options, completion) => this.#pusher.push(sink, value, options, completion),
      onClosed: () => {
        open.delete(made)
        sharedSinks.releaseSource(source)
      },
    })
    open.add(made)
    return made
  }

  read(options: ReadOptions = {}): StreamReader<T> {
    this.#context.closing.throwIfAborted()
    checkOptions('read()', options, {
      from: true,
      until: true,
      segments: true,
      onDecodeError: true,
      onDamage: true,
      signal: true,
    })
    if (options.segments !== undefined) return this.#readParts(options, options.segments)
    const { clock } = this.#context.host
    const askedMs = clock.monotonicMs()
    const from = writtenPosition(options.from ?? 'head', clock.now())
    let source: StreamSource | undefined
    const open = async (signal: AbortSignal): Promise<EventSource> => {
      source = await this.#open(options, { signal, askedMs })
      return source
    }
    return new StreamEventReader({ context: this.#context, form: this.#form, options, open }, () => {
      const position = source?.position
      if (position !== undefined) return showCut(this.#metadata.info, position)
      if (from !== 'tail') return from
      throw invalidArgument(
        `This reader has not found the tail of ${this.name} yet. To know where it begins, give it from: await stream.cut('tail')`,
      )
    })
  }

  segments(options: SegmentsOptions = {}): Promise<readonly SegmentInfo[]> {
    return this.#call(async () => {
      checkOptions('segments()', options, { from: true, until: true, parts: true, signal: true })
      const { parts, signal } = options
      if (parts !== undefined && (!Number.isInteger(parts) || parts < 1 || parts > PARTS_MAX))
        throw invalidArgument(`parts must be a whole number from 1 to ${PARTS_MAX}, not ${parts}`)
      const from = await this.#orCreateIfAsked(() => this.#cutOf(options.from ?? 'head', { signal }), {
        signal,
      })
      const until = await this.#cutOf(options.until ?? 'tail', { signal, breaks: new Map() })
      const connections = this.#connections()
      try {
        return await listSegments(
          { ...connections, metadata: this.#metadata, segments: this.#context.segments, onGap: this.#onGap },
          { from, until, count: parts },
          { signal },
        )
      } finally {
        connections.pool.close()
      }
    })
  }

  group(name: string, options: GroupOptions = {}): Group<T> {
    this.#context.closing.throwIfAborted()
    checkOptions('group()', options, { from: true, keeps: true })
    const { from = 'head', keeps } = options
    if (keeps !== undefined && keeps !== 'unread' && keeps !== 'unreleased')
      throw invalidArgument(`A group keeps 'unread' or 'unreleased' events, not '${String(keeps)}'`)
    const identity = {
      context: this.#context,
      metadata: this.#metadata,
      name: checkedGroupName(this.#metadata.info.scope, name),
    }
    return new GroupHandle({
      identity,
      form: this.#form,
      from,
      keeps,
      cutOf: (...call) => this.#cutOf(...call),
      orCreate: (call) => this.#orCreateIfAsked(call),
    })
  }

  transaction(options: TransactionOptions = {}): Promise<Transaction<T>> {
    return this.#call(() => this.#orCreate(() => newTransaction(this.#transactions, options), options))
  }

  openTransaction(id: string, options: TransactionOptions = {}): Promise<Transaction<T>> {
    return this.#call(() => reopenTransaction(this.#transactions, id, options))
  }

  transactionStatus(id: string, options: Wait = {}): Promise<TransactionStatus> {
    return this.#call(() => transactionCalls(this.#transactions.calls, id).status(options))
  }

  cut(at: Position, options: Wait = {}): Promise<StreamCut> {
    return this.#call(async () => {
      const cut = await this.#orCreateIfAsked(() => this.#cutOf(at, options), options)
      return showCut(this.#metadata.info, cut)
    })
  }

  scale(to: ScaleTo, options: Wait = {}): Promise<Topology> {
    const { host, controller } = this.#context
    const parts = { host, controller, metadata: this.#metadata }
    return this.#call(async () => {
      await this.#createIfAsked(options)
      return scaleStream(parts, to, options)
    })
  }

  watch(options: Wait = {}): AsyncIterable<Topology> {
    const { host, closing } = this.#context
    return watchTopology({ host, closing, metadata: this.#metadata }, options)
  }

  create(policy: StreamPolicy = this.#create === false ? {} : this.#create): Promise<boolean> {
    return this.#call(async () => {
      checkPolicy(policy)
      return this.#make(policy)
    })
  }

  update(policy: StreamPolicy): Promise<void> {
    return this.#call(async () => {
      checkPolicy(policy)
      await this.#context.updates.run(this.name, async () => {
        await this.#createIfAsked({})
        await this.#update(policy)
      })
    })
  }

  info(options: Wait = {}): Promise<StreamInfo> {
    return this.#call(() => describeStream(this.#context.segments, this.#metadata, options))
  }

  truncate(before: Position): Promise<void> {
    return this.#call(async () => {
      const cut = await this.#cutOf(before, {}, { deletes: true, mayBeBeyond: true })
      await this.#metadata.unlessReplaced(cut, this.#truncateAt(cut), {})
    })
  }

  async #truncateAt(cut: Cut): Promise<void> {
    const { status } = await this.#context.controller.truncateStream({ streamInfo: this.#metadata.info, cut })
    const { FAILURE, STREAM_SEALED } = UpdateStreamStatus
    // The answer to an earlier attempt may have been lost, or another program have truncated further.
    if ((status === FAILURE || status === STREAM_SEALED) && (await isTruncatedTo(this.#metadata, cut))) return
    if (status !== FAILURE) return this.#check(status, UpdateStreamStatus)
    throw invalidArgument(
      `${this.name} cannot be truncated there: the cut lies partly before its head or is not valid`,
    )
  }

  seal(): Promise<void> {
    return this.#call(async () => {
      const meant = await this.#metadata.presentStream()
      const { status } = await this.#context.controller.sealStream(this.#metadata.info, meant)
      this.#check(status, UpdateStreamStatus)
    })
  }

  delete(): Promise<void> {
    return this.#call(async () => {
      const { controller } = this.#context
      const { info } = this.#metadata
      const meant = await this.#metadata.presentStream()
      // The stream was there a moment ago. If it is not found now, the answer to an earlier attempt was lost, or another program has
      // deleted it, too.
      const sealed = await controller.sealStream(info, meant)
      if (sealed.status === UpdateStreamStatus.STREAM_NOT_FOUND) return
      this.#check(sealed.status, UpdateStreamStatus)
      const { status } = await controller.deleteStream(info, meant)
      // Pravega's controller may find a new stream, which is open.
      const { STREAM_NOT_FOUND, STREAM_NOT_SEALED } = DeleteStreamStatus
      if (status !== STREAM_NOT_FOUND && status !== STREAM_NOT_SEALED) this.#check(status, DeleteStreamStatus)
    })
  }

  get #transactions(): TransactionParts<T> {
    const { host, controller, controllerOnce, closing } = this.#context
    const calls = { host, controller, controllerOnce, closing, metadata: this.#metadata }
    return { context: this.#context, form: this.#form, calls }
  }

  /** The controller replaces the whole policy, which has no version. So this looks whether another program has undone the change. */
  async #update(policy: StreamPolicy): Promise<void> {
    const marks = {
      ...(policy.scaling === undefined && { [KEEPS_SCALING]: 'true' }),
      ...(policy.retention === undefined && { [KEEPS_RETENTION]: 'true' }),
    }
    const meant = { metadata: { ...(await this.#metadata.presentStream()).metadata, ...marks } }
    let present = await this.#presentConfig(policy)
    for (let tries = 0; tries < UPDATE_TRIES_MAX; tries++) {
      const config = configOf(policy, this.#metadata.info, present)
      const { status } = await this.#context.controller.updateStream(config, meant)
      this.#check(status, UpdateStreamStatus)
      present = await this.#presentConfig(policy)
      if (isInForce(policy, present)) return
    }
  }

  /**
   * What an update with this policy starts from. If it does not mention scaling, it states the present number of segments: with the number
   * from the stream's creation, Pravega's controllers would undo `scale`.
   */
  async #presentConfig({ scaling }: StreamPolicy): Promise<StreamConfig> {
    const [config, { length }] = await Promise.all([
      this.#metadata.config(),
      scaling === undefined ? this.#metadata.current() : [],
    ])
    const { scalingPolicy } = config
    if (length === 0 || scalingPolicy.scaleType !== ScaleType.FIXED_NUM_SEGMENTS) return config
    return { ...config, scalingPolicy: { ...scalingPolicy, minNumSegments: length } }
  }

  #check(status: number, statuses: typeof UpdateStreamStatus | typeof DeleteStreamStatus): void {
    if (status === statuses.SUCCESS) return
    if (status === statuses.STREAM_NOT_FOUND) throw streamNotFound(this.name)
    if ('STREAM_SEALED' in statuses && status === statuses.STREAM_SEALED) throw streamSealed(this.name)
    if ('SCOPE_NOT_FOUND' in statuses && status === statuses.SCOPE_NOT_FOUND) throw streamNotFound(this.name)
    throw new MillraceError('internal', `The controller failed to change ${this.name}`, { stream: this.name })
  }

  #sharedSink(completion: Completion): EventSink {
    this.#context.closing.throwIfAborted()
    const sink = this.#context.sharedSinks.get(this.name, (source) => this.#newSink(BYTES_MAX, source))
    const first = creations.get(sink)
    if (first === undefined || first.create === false || first.completion.settled)
      creations.set(sink, { create: this.#create, completion })
    return sink
  }

  #newSink(bytesMax: number, source: Source): EventSink {
    const { host, locations, slabs, appendPool } = this.#context
    const { sink }: StreamWriter = new StreamWriter(
      { host, locations, slabs, pool: appendPool, source },
      this.#metadata,
      {
        bytesMax,
        orCreate: (call) => this.#orCreate(call, {}, sink),
        onClosed: () => this.#context.sinks.delete(sink),
      },
    )
    this.#context.sinks.add(sink)
    return sink
  }

  async #open(
    options: ReadOptions,
    { signal, askedMs }: { signal: AbortSignal; askedMs: number },
  ): Promise<StreamSource> {
    const from = await this.#orCreateIfAsked(
      () => this.#cutOf(options.from ?? 'head', { signal }, { askedMs }),
      { signal },
    )
    const until =
      options.until === undefined
        ? undefined
        : await this.#cutOf(options.until, { signal, breaks: new Map() }, { askedMs })
    return new StreamSource(this.#connections(), this.#metadata, {
      from,
      until,
      skipCorrupt: skipsCorrupt(options),
      onGap: this.#onGap,
    })
  }

  #readParts(options: ReadOptions, segments: NonNullable<ReadOptions['segments']>): StreamReader<T> {
    if (options.from !== undefined || options.until !== undefined)
      throw invalidArgument(
        'read() takes either `segments` or positions. Give `from` and `until` to stream.segments(), which lists what is between them',
      )
    const asked = parseParts(segments)
    const open = async (signal: AbortSignal): Promise<EventSource> => {
      const metadata = this.#metadata
      const splits = await findSplits({ metadata, segments: this.#context.segments }, asked, { signal })
      const skipCorrupt = skipsCorrupt(options)
      return new SplitsSource(this.#connections(), metadata, { splits, skipCorrupt, onGap: this.#onGap })
    }
    return new StreamEventReader({ context: this.#context, form: this.#form, options, open }, () => {
      throw invalidArgument('Only a reader of the whole stream has a cut, not one of single segments')
    })
  }

  /** With connections of their own, so that nothing else waits for the events. */
  #connections(): ConnectionParts {
    const { host, locations } = this.#context
    return { host, locations, pool: openPool(this.#context) }
  }

  /** A truncation finds out by itself whether a cut lies beyond the end. */
  async #cutOf(
    position: Position,
    options: CutOptions,
    { deletes = false, mayBeBeyond = false, askedMs = this.#context.host.clock.monotonicMs() } = {},
  ): Promise<Cut> {
    const { segments, host } = this.#context
    const time = timeOf(position, host.clock.now())
    if (time === 'head') return this.#metadata.head(options)
    if (time === 'tail') return tailOf(this.#metadata, segments, options)
    if (typeof time === 'number') {
      const isAge = typeof position === 'object' && 'agoMs' in position
      const when = isAge ? { agoMs: position.agoMs, askedMs, deletes } : time
      return cutAtTime(this.#metadata, { segments, clock: host.clock }, { when, wait: options })
    }
    const cut = parseCut(this.#metadata.info, time)
    if (!mayBeBeyond) await checkReached(this.#metadata, segments, { cut, wait: options })
    return cut
  }

  /** Before a change, and not around it: a stream that somebody deletes while it changes must not come back. */
  async #createIfAsked(wait: Wait): Promise<void> {
    if (this.#isAskedToCreate) await this.#orCreate(() => this.#metadata.config(wait), wait)
  }

  #orCreateIfAsked<R>(call: () => Promise<R>, wait: Wait = {}): Promise<R> {
    return this.#isAskedToCreate ? this.#orCreate(call, wait) : call()
  }

  /** If the call finds no stream, creates it and calls again, unless the options forbid that. */
  async #orCreate<R>(call: () => Promise<R>, wait: Wait, sink?: EventSink): Promise<R> {
    try {
      return await call()
    } catch (error) {
      const isMissing = error instanceof MillraceError && error.code === 'stream-not-found'
      const create = (sink && creations.get(sink)?.create) ?? this.#create
      if (!isMissing || create === false) throw error
      await orAborted(this.#make(create), wait.signal)
      return call()
    }
  }

  async #make(policy: StreamPolicy): Promise<boolean> {
    const config = configOf(policy, this.#metadata.info)
    const { controller } = this.#context
    let { status } = await controller.createStream(config)
    // Not before: whoever may make streams in a scope need not be allowed to make scopes.
    if (status === CreateStreamStatus.SCOPE_NOT_FOUND) {
      await controller.createScope({ scope: config.streamInfo.scope })
      status = (await controller.createStream(config)).status
    }
    if (status === CreateStreamStatus.STREAM_EXISTS) return false
    if (status === CreateStreamStatus.SUCCESS) return true
    throw new MillraceError('internal', `The controller failed to create ${this.name}`, { stream: this.name })
  }

  /** Every error that leaves is one that programs know. */
  async #call<R>(call: () => Promise<R>): Promise<R> {
    try {
      return await call()
    } catch (error) {
      throw asMillraceError(error, this.name)
    }
  }
}
