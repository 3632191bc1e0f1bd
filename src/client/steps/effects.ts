/** Buffers what the handlers of one step write, and remembers the version of each key that they read. */
import { TICK_HEADER } from '../../protocol/admin/queues.ts'
import { TIME_MS_MAX } from '../../protocol/segment/envelope.ts'
import { invalidArgument } from '../errors.ts'
import { checkOptions } from '../options.ts'
import type { StoreContext } from '../store-context.ts'
import { isKey, keyOf } from '../table/keys.ts'
import { newWriteId, WRITE_ID_BYTES } from '../table/table-segment.ts'
import {
  isSegmentError,
  type TableChange,
  type TableCondition,
  type TableEntry,
  type Wait,
} from '../wire/segment-calls.ts'
import { envelopeBytesMax, type EventOptions, withoutHeader } from '../events/event-metadata.ts'
import { EVENT_OPTIONS, EventPusher, type Pushed, removalOf, TOMBSTONE } from '../write/event-pusher.ts'
import { keptOptions } from '../write/kept.ts'
import { type OutputParts, partsOf, type TableParts } from './handles.ts'
import type { Step } from './step.ts'

/** A step takes no further event beyond these. They leave the last event more than half of one table request. */
const KEYS_TARGET = 4000
const TABLE_BYTES_TARGET = 4 * 1024 * 1024
const OUTPUT_BYTES_TARGET = 8 * 1024 * 1024
const OUTPUTS_TARGET = 32
/** As stored in an envelope. */
const NO_TIME = -1
const TICK = Buffer.from(TICK_HEADER)

export interface Output {
  readonly parts: OutputParts
  readonly events: Pushed[]
}

interface Cell {
  readonly key: Buffer
  readonly condition: TableCondition
  value: Buffer | undefined
  isChanged: boolean
}

export class Effects<V> {
  /** By the name of the stream. */
  readonly outputs: Map<string, Output> = new Map()
  readonly step: Step<V> = {
    write: (stream, value, options) => this.#write(stream, value, options),
    remove: (stream, key, options = {}) => this.#write(stream, TOMBSTONE, removalOf(key, options)),
    get: (key) => this.#read(key, (value) => value),
    put: (key, value) => this.#put(key, this.#table.encode(this.#table.check(value))),
    delete: (key) => this.#put(key, undefined),
    update: (key, change) =>
      this.#read(key, (value) => {
        const given = change(value)
        const next = given === undefined ? undefined : this.#table.check(given)
        this.#set(key, next === undefined ? undefined : this.#table.encode(next))
        return next as typeof given
      }),
  }
  /** A read that the store has failed. It fails the step even if the handler catches it, because the event is not at fault. */
  failure: { readonly error: unknown } | undefined
  isClosed = false
  readonly #context: StoreContext
  readonly #givenTable: TableParts<V> | undefined
  readonly #wait: Wait
  readonly #handles = new Map<unknown, { parts: OutputParts; pusher: EventPusher<unknown> }>()
  readonly #prefetched = new Map<string, TableEntry | undefined>()
  readonly #cells = new Map<string, Cell>()
  /** Calls that wait for a read, and writes that wait for their codec. */
  readonly #pending: (() => Promise<unknown>)[] = []
  /** What the running handler has changed, for `abandonEvent`. */
  readonly #undo: (() => void)[] = []
  /** Resolves after the last call that waits for a read. Undefined if none waits. */
  #queue: Promise<unknown> | undefined
  /** The calls that an update's callback makes are part of that update, and do not wait. */
  #isApplying = false
  #holdsWrites = false
  #tableBytes = 0
  #outputBytes = 0
  /** The default time of the running handler's outputs. */
  #timeMs: number | undefined

  constructor(context: StoreContext, table: TableParts<V> | undefined, wait: Wait) {
    this.#context = context
    this.#givenTable = table
    this.#wait = wait
  }

  get isFull(): boolean {
    return (
      this.#cells.size >= KEYS_TARGET ||
      this.#tableBytes >= TABLE_BYTES_TARGET ||
      this.#outputBytes >= OUTPUT_BYTES_TARGET ||
      this.outputs.size >= OUTPUTS_TARGET
    )
  }

  get isSettled(): boolean {
    return this.#pending.length === 0
  }

  get keysRead(): readonly string[] {
    return [...this.#cells].filter(([, { condition }]) => condition !== 'any').map(([key]) => key)
  }

  /**
   * The step for a handler whose outputs have this time, unless they bring their own. So a later `windows()` totals them by when
   * their cause happened, not by when it was processed. NaN stores no time, and undefined the worker's clock.
   */
  stepAt(timeMs: number | undefined): Step<V> {
    // A topic would refuse a larger time, and so one bad input would stop the group.
    this.#timeMs = timeMs === undefined || Math.abs(timeMs) <= TIME_MS_MAX ? timeMs : NO_TIME
    return this.step
  }

  /** Finishes the calls of a handler that has returned. */
  async settle(): Promise<void> {
    for (const finish of this.#pending) await finish()
    this.#pending.length = 0
    this.#holdsWrites = false
  }

  finishEvent(): void {
    // Setting a length is slow, and most events of `windows()` have no effects.
    if (this.#undo.length > 0) this.#undo.length = 0
  }

  /** Ends the step with only the effects of its finished events. */
  abandonEvent(): void {
    this.isClosed = true
    while (this.#undo.length > 0) this.#undo.pop()!()
  }

  /** Reads likely keys in one request. Only those that a handler asks for become conditions of the step. */
  async prefetch(likely: ReadonlySet<string | undefined>): Promise<void> {
    const keys = [...likely].filter(isKey).slice(0, 2 * KEYS_TARGET)
    if (keys.length === 0) return
    try {
      const entries = await this.#table.segment.read(
        keys.map((key) => Buffer.from(key)),
        this.#wait,
      )
      for (const [index, key] of keys.entries()) this.#prefetched.set(key, entries[index])
    } catch (error) {
      // The values exceed one reply, so each is read when it is needed.
      if (!isSegmentError(error, 'invalid')) throw error
    }
  }

  tableChange(): TableChange {
    const id = newWriteId(this.#context.host.random)
    const cells = [...this.#cells.values()]
    const changed = cells.filter(({ isChanged }) => isChanged)
    return {
      puts: changed.flatMap(({ key, condition, value }) =>
        value ? { key, condition, value: Buffer.concat([id, value]) } : [],
      ),
      removals: changed.filter(({ value }) => value === undefined),
      checks: cells.filter(({ isChanged }) => !isChanged),
    }
  }

  get #table(): TableParts<V> {
    return this.#requireTable()
  }

  #requireTable(): TableParts<V> {
    this.#requireOpen()
    if (this.#givenTable !== undefined) return this.#givenTable
    throw invalidArgument('This step has no table. Pass one: group.process(handler, { table })')
  }

  #requireOpen(): void {
    if (this.isClosed) throw invalidArgument('This step has ended. Use a step only until its handler returns')
  }

  /** `use` runs in the same tick as the lookup, so that concurrent updates of a key lose nothing. */
  async #read<R>(key: string, use: (value: V | undefined) => R): Promise<R> {
    const table = this.#table
    const apply = (): R => {
      const entry = this.#prefetched.get(key)
      const { value } =
        this.#cells.get(key) ??
        this.#add(key, entry?.version ?? 'absent', entry?.value.subarray(WRITE_ID_BYTES))
      return use(value && table.decode(key, Buffer.from(value)))
    }
    if (this.#cells.has(key) || this.#prefetched.has(key))
      return this.#mustWait ? this.#enqueue(apply) : apply()
    const reading = table.segment
      .read([keyOf(key)], this.#wait)
      .then(([entry]) => this.#prefetched.set(key, entry))
    reading.catch((error: unknown) => {
      this.failure ??= { error }
    })
    return this.#enqueue(apply, reading)
  }

  get #mustWait(): boolean {
    return this.#queue !== undefined && !this.#isApplying
  }

  /** Calls take effect in their order, even if the handler does not await them. Their reads still run concurrently. */
  #enqueue<R>(apply: () => R, reading?: Promise<unknown>): Promise<R> {
    const result = Promise.resolve(this.#queue).then(async () => {
      try {
        await reading
        this.#isApplying = true
        return apply()
      } finally {
        this.#isApplying = false
        if (this.#queue === done) this.#queue = undefined
      }
    })
    const done: Promise<unknown> = result.catch(() => undefined)
    this.#queue = done
    this.#pending.push(() => done)
    return result
  }

  /** For a call that returns no promise. Its error fails the event. */
  #defer(apply: () => void): void {
    const result = this.#enqueue(apply)
    this.#pending.push(() => result)
  }

  #put(key: string, value: Buffer | undefined): void {
    this.#requireTable()
    if (this.#mustWait && isKey(key)) this.#defer(() => this.#set(key, value))
    else this.#set(key, value)
  }

  #add(key: string, condition: TableCondition, value?: Buffer): Cell {
    const cell = { key: keyOf(key), condition, value, isChanged: false }
    this.#cells.set(key, cell)
    this.#undo.push(() => this.#cells.delete(key))
    this.#tableBytes += cell.key.length + (value?.length ?? 0)
    return cell
  }

  #set(key: string, value: Buffer | undefined): void {
    this.#requireTable()
    const cell = this.#cells.get(key) ?? this.#add(key, 'any')
    this.#tableBytes += (value?.length ?? 0) - (cell.value?.length ?? 0)
    const { value: before, isChanged } = cell
    this.#undo.push(() => Object.assign(cell, { value: before, isChanged }))
    cell.value = value
    cell.isChanged = true
  }

  #write(stream: unknown, value: unknown, options: EventOptions | undefined): void {
    this.#requireOpen()
    if (options !== undefined) checkOptions('step.write()', options, EVENT_OPTIONS)
    if (!this.#handles.has(stream)) {
      const parts = partsOf<OutputParts>(stream, 'stream', this.#context)
      this.#handles.set(stream, {
        parts,
        pusher: new EventPusher(parts.form, this.#context, () => 0),
      })
    }
    const { parts, pusher } = this.#handles.get(stream)!
    const { preparation } = parts.delayLimit.formFor(parts.form.values, options)
    this.#holdsWrites ||= preparation?.isDone === false
    if (!this.#holdsWrites) {
      const event = pusher.encode(value, options)
      if (!this.#mustWait) return this.#append(parts, event)
      // An earlier call may have to hold its write by then.
      return this.#defer(() =>
        this.#holdsWrites
          ? void this.#pending.push(async () => this.#append(parts, event))
          : this.#append(parts, event),
      )
    }
    const held = pusher.hold(value, options && keptOptions(options))
    const hold = (): void =>
      void this.#pending.push(async () => {
        await preparation?.run()
        this.#append(parts, pusher.encode(held, undefined))
      })
    if (this.#mustWait) this.#defer(hold)
    else hold()
  }

  #append(parts: OutputParts, given: Pushed): void {
    this.#requireOpen()
    const event = this.#timeMs === undefined ? given : withDefaultTime(given, this.#timeMs)
    const output = this.outputs.get(parts.form.stream)
    this.#undo.push(() => (output ? output.events.pop() : this.outputs.delete(parts.form.stream)))
    if (output === undefined) this.outputs.set(parts.form.stream, { parts, events: [event] })
    else output.events.push(event)
    this.#outputBytes += event.encoded.length + envelopeBytesMax(event.metadata)
  }
}

/** Unlike the option `time`, this does not make a plain stream refuse the event. */
function withDefaultTime(event: Pushed, timeMs: number): Pushed {
  const { encoded, hash, metadata } = event
  if (typeof metadata === 'object') {
    if (metadata.timeMs !== undefined) return event
    // With its input's time and this header, a queue would take the output for a schedule's tick, and skip it.
    const headers = metadata.headers && withoutHeader(metadata.headers, TICK)
    return { encoded, hash, metadata: { ...metadata, headers, timeMs } }
  }
  const timed = { key: metadata, headers: undefined, timeMs, isTombstone: false, isRequired: false }
  return { encoded, hash, metadata: timed }
}
