/** The `Stream` handle that `store.stream` returns. It does no I/O until it is used. */
import { lazyModule } from '../base/lazy.ts'
import type { EventPointer } from '../protocol/event-pointer.ts'
import { type StreamName, writtenScopedName } from '../protocol/names.ts'
import type { IndexQuery } from '../protocol/segment/segment-index.ts'
import { StreamChanges } from './metadata/changes.ts'
import type { Stream } from './stream.ts'
import { checkPointer, renamedPointer, showCut, type StreamCut, withTags } from './metadata/cuts.ts'
import { type Position, timeOf } from './read/positions.ts'
import { seek, type SeekOptions } from './read/seek.ts'
import { asMillraceError, invalidArgument } from './errors.ts'
import { DelayLimit } from './write/delay-limit.ts'
import { removalOf, TOMBSTONE, type WriteOptions } from './write/event-pusher.ts'
import { KindGuard } from './write/kind-guard.ts'
import type { EventForm } from './read/events.ts'
import { checkedGroupName, type Group, GroupHandle, type GroupOptions } from './group-handle.ts'
import { checkPolicy } from './metadata/policy.ts'
import type { PolicyPatch } from './metadata/policy-patch.ts'
import type { ReadOptions, StreamReader, TombstonesOption } from './read/reader.ts'
import { cutAt, type HandleParts, openReader, openSource, segmentsOf } from './stream-reads.ts'
import type { ScaleTo } from './scaling/plan.ts'
import type { StreamOptions } from './stream-options.ts'
import { unlessMissing, type Wait } from './wire/segment-calls.ts'
import type { OnHeld } from './wire/segment-connection.ts'
import type { StoreContext } from './store-context.ts'
import { describeStream, type StreamInfo } from './metadata/info.ts'
import type { SegmentInfo, SegmentsOptions } from './parts/segments.ts'
import type { StreamSource } from './read/stream-source.ts'
import { StreamWrites } from './stream-writes.ts'
import { type Creation, orCreate, orCreateIfAsked } from './write/creation.ts'
import { type Cut, StreamMetadata } from './metadata/metadata.ts'
import { createAtSites } from './metadata/mirror.ts'
import { laterStreams, resolve } from './metadata/resolve.ts'
import type { Topology } from './metadata/topology.ts'
import { watchTopology } from './scaling/watch.ts'
import type { Transaction, TransactionOptions, TransactionParts } from './transaction/transaction.ts'
import type { TransactionStatus } from './transaction/calls.ts'
import { streamForm } from './values.ts'
import { withRegistry } from './registry/codec.ts'
import type { Writer } from './write/writer.ts'
import { eventTimeOf } from './time/writer-time.ts'
import { checkOptions } from './options.ts'
import { QueueHandle } from './queue/queue.ts'
import type { Queue, QueueOptions } from './queue/types.ts'
import { codecs } from './codecs.ts'
import type { ScheduleOptions } from './schedule/schedule.ts'
import type { OutputParts } from './steps/handles.ts'

const loadLag = lazyModule(() => import('./group/lag.ts'))
const loadScaling = lazyModule(() => import('./scaling/scaling.ts'))
const loadSchedule = lazyModule(() => import('./schedule/schedule.ts'))
const loadTransaction = lazyModule(() => import('./transaction/transaction.ts'))
const loadTransactionCalls = lazyModule(() => import('./transaction/calls.ts'))

interface Hooks<T> extends Pick<EventForm<T>, 'optionsOf' | 'delayOf' | 'onMalformed' | 'writesDeadLetters'> {
  /** The `create` policy is not the user's, so an existing stream need not have its kind. */
  readonly acceptsAnyKind?: boolean
}

export class StreamHandle<T> implements Stream<T> {
  readonly name: string
  /** For front ends, which pass `notBefore` as a header. Not part of the public API. */
  readonly delayLimit: DelayLimit
  readonly #context: StoreContext
  readonly #metadata: StreamMetadata
  readonly #form: EventForm<T>
  readonly #writes: StreamWrites<T>
  readonly #create: Creation['create']
  /** Any use creates the stream. After that, the start of a step must not bring back one that is deleted. */
  #isUsed = false

  /** `hooks` are for front ends. See records.ts. */
  constructor(context: StoreContext, name: StreamName, options: StreamOptions<T>, hooks: Hooks<T> = {}) {
    checkOptions('stream()', options, {
      key: true,
      schema: true,
      register: true,
      codec: true,
      time: true,
      create: true,
    })
    if (typeof options.key !== 'function' && options.key !== null && options.key !== undefined)
      throw invalidArgument(
        'The `key` option must be a function that returns the routing key of a value, or null',
      )
    if (options.create !== undefined && options.create !== false) checkPolicy(options.create)
    this.#context = context
    this.#metadata = new StreamMetadata(context.controller, name)
    this.name = writtenScopedName(name)
    const ensureStream = (): Promise<unknown> =>
      this.#call(() => orCreate(this.#parts, () => this.#metadata.writable({}), {}))
    const bound = withRegistry(
      { controller: context.controller, known: context.known, name, ensureStream },
      options,
    )
    this.#form = {
      stream: this.name,
      values: streamForm(this.name, bound, context),
      keyOf: options.key,
      optionsOf: hooks.optionsOf,
      delayOf: hooks.delayOf,
      onMalformed: hooks.onMalformed,
      writesDeadLetters: hooks.writesDeadLetters,
      timeOf: options.time === undefined ? undefined : eventTimeOf(options.time, this.name),
    }
    this.#create = options.create
    this.delayLimit = new DelayLimit(context, this.#metadata, options.create)
    const required = hooks.acceptsAnyKind === true || options.create === false ? undefined : options.create
    const newCreation = (): Creation => ({ create: this.#create, guard: new KindGuard(this.name, required) })
    this.#writes = new StreamWrites(this.stepParts, newCreation)
    if (typeof options.create === 'object' && !context.hasManyCallers)
      context.plannedOutputs.add(this.name, (wait) => this.#createIfUnused(wait))
  }

  write(value: T, options?: Wait & WriteOptions): Promise<void> {
    this.#isUsed = true
    return this.#writes.write(value, options)
  }

  writeAll(values: Iterable<T>, options: Wait & WriteOptions = {}): Promise<void> {
    this.#isUsed = true
    return this.#call(() => this.#writes.writeAll(values, options))
  }

  remove(key: string | Uint8Array | null, options: Wait & WriteOptions = {}): Promise<void> {
    return this.#call(() => this.write(TOMBSTONE as T, removalOf(key, options)))
  }

  writer(options: { bytesMax?: number | undefined } = {}): Writer<T> {
    this.#isUsed = true
    return this.#writes.writer(options)
  }

  read(options: ReadOptions & Partial<TombstonesOption> = {}): StreamReader<T> {
    return openReader(this.#parts, options)
  }

  /** For front ends, which pass whole batches on without decoding each event. Not part of the public API. */
  source(
    options: ReadOptions & Partial<TombstonesOption> & { readonly signal: AbortSignal },
    bytesMax: number,
    onHeld?: OnHeld,
  ): Promise<StreamSource> {
    const askedMs = this.#context.host.clock.monotonicMs()
    return this.#call(() =>
      openSource(this.#parts, options, { signal: options.signal, askedMs, bytesMax, onHeld }),
    )
  }

  /** For front ends. Not part of the public API. */
  askIndex(segment: string, question: IndexQuery, wait: Wait): Promise<number | undefined> {
    return this.#call(() => unlessMissing(this.#context.segments.ask(segment, question, wait)))
  }

  /** For front ends. Not part of the public API. */
  renamedPointer(pointer: EventPointer, wait: Wait): Promise<EventPointer> {
    return this.#call(() => renamedPointer(pointer, [this.#metadata], wait))
  }

  /** For front ends. Not part of the public API. */
  checkPointer(pointer: EventPointer, wait: Wait): Promise<void> {
    return this.#call(() => checkPointer(this.#metadata, this.#context.segments, pointer, wait))
  }

  /** Whether the position is a time before the stream existed, which suggests that event time was meant. For front ends. Not part of the public API. */
  async isBeforeCreation(position: Position | undefined, wait: Wait): Promise<boolean> {
    const ms = position === undefined ? undefined : timeOf(position, this.#context.host.clock.now())
    if (typeof ms !== 'number') return false
    // The read has succeeded, and only its note would be missing.
    const config = await this.#metadata.config(wait).catch(() => undefined)
    return ms < (config?.createdAtMs ?? 0)
  }

  /** What `truncate` would delete, and where. For front ends. Not part of the public API. */
  previewTruncate(at: Position, wait: Wait): Promise<{ events: number; bytes: number; cut: StreamCut }> {
    return this.#call(async () => {
      const parts = this.#parts
      await this.#metadata.writable(wait)
      const cut = await this.#cutOf(at, { ...wait, deletes: true })
      if (!(await this.#metadata.coversAllKeys(cut, wait)))
        throw invalidArgument(`Cannot truncate ${this.name}: the cut is invalid`)
      const { movementOf, partsAfter } = await loadLag(this.#context.host)
      const before = await partsAfter(parts, { cut: await this.#metadata.head(wait) }, wait)
      const after = await partsAfter(parts, { cut }, wait)
      const { skipped: events, skippedBytes: bytes } = await movementOf(parts, { before, after }, wait)
      return {
        events,
        bytes,
        cut: showCut(this.#metadata.info, await withTags(this.#metadata, this.#context.segments, cut, wait)),
      }
    })
  }

  segments(options: SegmentsOptions = {}): Promise<readonly SegmentInfo[]> {
    return this.#call(() => segmentsOf(this.#parts, options))
  }

  group(name: string, options: GroupOptions = {}): Group<T> {
    this.#context.closing.throwIfAborted()
    checkOptions('group()', options, { from: true, keeps: true })
    const { from, keeps } = options
    if (keeps !== undefined && keeps !== 'unread' && keeps !== 'unreleased')
      throw invalidArgument(`keeps must be 'unread' or 'unreleased', not '${String(keeps)}'`)
    const { scope } = this.#metadata.info
    const identity = {
      name: checkedGroupName(scope, name),
      context: this.#context,
      metadata: this.#metadata,
    }
    return new GroupHandle({
      identity,
      form: this.#form,
      from,
      keeps,
      orCreate: (call) => orCreateIfAsked(this.#parts, call, {}),
      openOther: (other, create) =>
        new StreamHandle(
          this.#context,
          other,
          { codec: codecs.bytes, create },
          { acceptsAnyKind: true, writesDeadLetters: true },
        ),
    })
  }

  queue(name: string, options: QueueOptions = {}): Queue<T> {
    this.#context.closing.throwIfAborted()
    checkedGroupName(this.#metadata.info.scope, name)
    const source = { ...this.#metadata.info, queue: name }
    const ensureStream = (wait: Wait) => orCreate(this.#parts, () => this.#metadata.config(wait), wait)
    return new QueueHandle({ context: this.#context, form: this.#form, source, ensureStream }, options)
  }

  async schedule(name: string, options: ScheduleOptions<T>): Promise<void> {
    const { schedule } = await loadSchedule(this.#context.host)
    const ensureStream = (wait: Wait) => orCreate(this.#parts, () => this.#metadata.writable(wait), wait)
    return schedule({ context: this.#context, stream: this, ensureStream }, name, options)
  }

  transaction(options: TransactionOptions = {}): Promise<Transaction<T>> {
    const begin = async (): Promise<Transaction<T>> =>
      (await loadTransaction(this.#context.host)).newTransaction(this.#transactions, options)
    return this.#call(() => this.stepParts.orCreate(begin, options))
  }

  openTransaction(id: string, options: TransactionOptions = {}): Promise<Transaction<T>> {
    return this.#call(() =>
      this.#ifKindFits(
        async () =>
          (await loadTransaction(this.#context.host)).reopenTransaction(this.#transactions, id, options),
        options,
      ),
    )
  }

  transactionStatus(id: string, options: Wait = {}): Promise<TransactionStatus> {
    return this.#call(async () =>
      (await loadTransactionCalls(this.#context.host))
        .transactionCalls(this.#transactions.calls, id)
        .status(options),
    )
  }

  cut(at: Position, options: Parameters<Stream<T>['cut']>[1] = {}): Promise<StreamCut> {
    return this.#call(() => cutAt(this.#parts, at, options))
  }

  scale(to: ScaleTo, options: Wait = {}): Promise<Topology> {
    const { host, controller } = this.#context
    const parts = { host, controller, metadata: this.#metadata }
    return this.#call(async () => {
      await this.#createIfAsked(options)
      return (await loadScaling(host)).scaleStream(parts, to, options)
    })
  }

  watch(options: Wait = {}): AsyncIterable<Topology> {
    const { host, closing } = this.#context
    return watchTopology({ host, closing, metadata: this.#metadata }, options)
  }

  create(
    policy: Parameters<Stream<T>['create']>[0] = this.#create === false ? {} : (this.#create ?? {}),
  ): Promise<boolean> {
    return this.#call(async () => {
      if (policy?.sites !== undefined) {
        const { sites, ...own } = policy
        checkPolicy(own)
        return createAtSites(this.#context.controller, this.#metadata.info, { ...own, sites }, (name) =>
          new StreamHandle(this.#context, name, { key: null }).create(own),
        )
      }
      checkPolicy(policy)
      return this.#changes.create(policy)
    })
  }

  update(policy: PolicyPatch, options: { readonly merge?: boolean } = {}): Promise<void> {
    return this.#call(async () => {
      checkOptions('update()', options, { merge: true })
      checkPolicy(policy)
      await this.#context.updates.run(this.name, async () => {
        await this.#createIfAsked({})
        await this.#changes.update({ policy, merge: options.merge })
      })
    })
  }

  info(options: Wait = {}): Promise<StreamInfo> {
    return this.#call(async () => {
      let metadata = this.#metadata
      const { kind, streams } = await resolve(metadata, options)
      if (kind === 'alias')
        metadata = metadata.of((await laterStreams(metadata.of(streams[0]!), options)).at(-1) ?? streams[0]!)
      if (kind === 'set')
        throw invalidArgument(`${this.name} is a set. Ask for the info of one of its streams`)
      return describeStream(this.#context.segments, metadata, options)
    })
  }

  truncate(before: Position): Promise<void> {
    return this.#call(async () => {
      const cut = await this.#cutOf(before, { deletes: true, mayBeBeyond: true })
      await this.#metadata.unlessReplaced(cut, this.#changes.truncate(cut), {})
    })
  }

  seal(): Promise<void> {
    return this.#call(() => this.#changes.seal())
  }

  delete(): Promise<void> {
    this.#context.plannedOutputs.remove(this.name)
    return this.#call(() => this.#changes.delete(() => this.#writes.forgetKind()))
  }

  /** For front ends, whose clients renew leases themselves. */
  static transactionsOf<V>(stream: Stream<V>): TransactionParts<V> {
    return (stream as StreamHandle<V>).#transactions
  }

  get stepParts(): OutputParts<T> {
    return {
      ...this.#transactions,
      orCreate: (call, wait) => orCreate(this.#parts, () => this.#ifKindFits(call, wait), wait),
    }
  }

  async #createIfUnused(wait: Wait): Promise<void> {
    if (this.#isUsed) return
    const creator = { context: this.#context, metadata: this.#metadata, creation: this.#writes.creation }
    await this.#call(() => orCreate(creator, () => this.#metadata.config(wait), wait))
  }

  get #parts(): HandleParts<T> {
    this.#isUsed = true
    const { creation } = this.#writes
    return { context: this.#context, metadata: this.#metadata, form: this.#form, creation }
  }

  get #changes(): StreamChanges {
    this.#isUsed = true
    return new StreamChanges(this.#context.controller, this.#metadata)
  }

  get #transactions(): TransactionParts<T> {
    const { host, controller, controllerOnce, closing } = this.#context
    const calls = { host, controller, controllerOnce, closing, metadata: this.#metadata }
    return { context: this.#context, form: this.#form, delayLimit: this.delayLimit, calls }
  }

  /** Rejects `invalid-argument` for an alias or a set. */
  async #cutOf(position: Position, options: SeekOptions): Promise<Cut> {
    return this.#metadata.ownCut(await seek(this.#parts, position, options))
  }

  /** Runs before a change instead of wrapping it, so that a concurrent delete is not undone. */
  async #createIfAsked(wait: Wait): Promise<void> {
    if (typeof this.#create === 'object') await orCreate(this.#parts, () => this.#metadata.config(wait), wait)
  }

  /** For transactions, whose events do not pass the handle's sinks. */
  async #ifKindFits<R>(call: () => Promise<R>, { signal }: Wait): Promise<R> {
    const metadata = this.#metadata
    const { guard } = this.#writes.creation
    const { joined } = this.#context
    const [first] = guard.acceptsAll
      ? []
      : await joined.share(`current ${metadata.stream}`, signal, (wait) => metadata.current(wait))
    const conflict = first && guard.refusalOf(first.kind, metadata.ofSegment(first.name) === metadata)
    if (conflict !== undefined) throw conflict
    return call()
  }

  /** Converts lower-layer errors to `MillraceError`. */
  async #call<R>(call: () => Promise<R>): Promise<R> {
    try {
      return await call()
    } catch (error) {
      throw asMillraceError(error, this.name)
    }
  }
}
