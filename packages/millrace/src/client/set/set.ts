/** The handle that `store.set` returns. It does no I/O until it is used. */
import { inParallel } from '../../base/concurrency/queues.ts'
import { type SpelledName, storedName } from '../../protocol/names.ts'
import type {
  SetChange,
  SetInfo,
  SetName,
  SetRequest,
  SetSettings,
  SetPatch,
  SetUpdate,
} from '../../protocol/admin/sets.ts'
import { called, isMillraceError } from '../errors.ts'
import type { Group, GroupOptions } from '../group/group.ts'
import { checkFinite } from '../metadata/policy-patch.ts'
import { checkOptions } from '../options.ts'
import type { ReadOptions, StreamReader, TombstonesOption } from '../read/reader.ts'
import { contextFor, type StoreContext } from '../store-context.ts'
import { StreamHandle } from '../stream-handle.ts'
import type { Stream, StreamOptions } from '../stream.ts'
import type { Json } from '../values.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { parseStreamName, spelledNames } from '../metadata/stream-name.ts'
import { withSpelling, type ControllerService } from '../../protocol/controller/service.ts'

/** Options of `store.set()`. They say how to decode the events of the members, as in {@link StreamOptions}. */
export type SetOptions<T> = Partial<Pick<StreamOptions<T>, 'key' | 'schema' | 'codec'>>

/** Options of `set.create()` and `set.update()`. */
export interface SetChangeOptions extends Wait {
  /** Changes nothing, and reports what would happen. */
  readonly dryRun?: boolean | undefined
}

/**
 * A stored name for the streams of one scope that have a prefix, given tags or both, or that it lists. It is read like one stream.
 *
 * Calls reject with `not-found` if there is no such set, and with `unsupported` on a Pravega server. A set grants no
 * right: calls reject with `unauthorized` unless the caller has the permission for every member.
 */
export interface StreamSet<T = Json> {
  /** The full name, `scope/set`. */
  readonly name: string
  /**
   * Creates the set, and its scope if needed. If the set exists, it is left as it is and `created` is false.
   *
   * @throws `invalid-argument` without a prefix, a tag or `members`, or if `writesTo` is no member.
   * @throws `conflict` if a stream or alias has the name, or if a stream would be in two sets with a policy.
   * @example
   * ```ts
   * await store.set('shop/eu').create({ prefix: 'eu-', bytesMax: 50 * 2 ** 30 })
   * ```
   */
  create(
    settings: SetSettings,
    options?: SetChangeOptions,
  ): Promise<SetChange & { readonly created: boolean }>
  /**
   * Replaces the given settings. Pass `dryRun` first to learn how much a stricter limit deletes.
   *
   * @throws The same codes as {@link StreamSet.create}.
   */
  update(settings: SetUpdate, options?: SetChangeOptions & { readonly merge?: boolean }): Promise<SetChange>
  /** Changes single tags and retention limits, and keeps the others. `null` removes one. */
  update(settings: SetPatch, options: SetChangeOptions & { readonly merge: true }): Promise<SetChange>
  /** Returns the settings and the members. */
  info(options?: Wait): Promise<SetInfo>
  /** Returns the members as `scope/stream`, sorted. */
  streams(options?: Wait): Promise<readonly string[]>
  /** Reads all members with their tombstones, whose `value` is null. */
  read(options: ReadOptions & TombstonesOption): StreamReader<T | null>
  /** Reads all members, in order per key within each. `event.stream` names the member. See {@link Stream.read}. */
  read(options?: ReadOptions): StreamReader<T>
  /**
   * Returns a handle to a reader group of all members. A stream that joins the set later is read from its head.
   *
   * @example
   * ```ts
   * for await (const { stream, value } of store.set('shop/eu').group('billing').reader()) console.log(stream, value)
   * ```
   */
  group(name: string, options?: GroupOptions): Group<T>
  /** Seals every present member. After a failure some may be sealed, and it is safe to call it again. */
  seal(): Promise<void>
  /** Deletes the set, but none of its streams. They keep the retention that the set gave them. */
  delete(): Promise<void>
}

const SETTINGS = {
  prefix: true,
  tags: true,
  members: true,
  policy: true,
  bytesMax: true,
  expireAfterMs: true,
  writesTo: true,
} as const
const SEALS_AT_ONCE = 8

export class SetHandle<T> implements StreamSet<T> {
  readonly name: string
  readonly #context: StoreContext
  readonly #set: SetName
  readonly #stream: Stream<T>

  constructor(context: StoreContext, name: SpelledName, options: SetOptions<T>) {
    checkOptions('set()', options, { key: true, schema: true, codec: true })
    this.#context = contextFor(context, name)
    this.#set = { scope: name.scope, set: name.stream }
    this.#stream = new StreamHandle(context, name, { ...options, key: options.key ?? null, create: false })
    this.name = this.#stream.name
  }

  create(
    settings: SetSettings,
    options: SetChangeOptions = {},
  ): Promise<SetChange & { readonly created: boolean }> {
    return this.#call(async ({ controller }) => {
      const request = this.#request(settings, options)
      const { scope } = request
      const wait = { signal: options.signal }
      if (!request.dryRun && !(await controller.checkScopeExists({ scope }, wait)).exists)
        await controller.createScope({ scope }, wait)
      return this.#spelled(this.#controllerFor(settings).createSet(request, wait), wait)
    })
  }

  update(
    settings: SetPatch,
    { merge, ...options }: SetChangeOptions & { readonly merge?: boolean } = {},
  ): Promise<SetChange> {
    return this.#call(async () => {
      checkFinite(settings)
      const wait = { signal: options.signal }
      return this.#spelled(
        this.#controllerFor(settings).updateSet({ ...this.#request(settings, options), merge }, wait),
        wait,
      )
    })
  }

  info({ signal }: Wait = {}): Promise<SetInfo> {
    return this.#call(async ({ controller }) => {
      const { prefixSpelling, ...info } = await this.#spelled(controller.describeSet(this.#set, { signal }), {
        signal,
      })
      const target = info.streams
        .map((one) => one.split('/')[1]!)
        .find((one) => storedName(one) === info.writesTo)
      return {
        ...info,
        name: this.name,
        ...(prefixSpelling !== undefined && { prefix: prefixSpelling }),
        ...(target !== undefined && { writesTo: target }),
      }
    })
  }

  async streams(options: Wait = {}): Promise<readonly string[]> {
    return (await this.info(options)).streams
  }

  read(options?: ReadOptions): StreamReader<T> {
    return this.#stream.read(options)
  }

  group(name: string, options?: GroupOptions): Group<T> {
    return this.#stream.group(name, options)
  }

  async seal(): Promise<void> {
    await inParallel(await this.streams(), SEALS_AT_ONCE, async (member) => {
      await new StreamHandle(this.#context, parseStreamName(member), { key: null })
        .seal()
        .catch((error: unknown) => {
          if (!isMillraceError(error) || error.code !== 'stream-not-found') throw error
        })
    })
  }

  delete(): Promise<void> {
    return this.#call(async ({ controller }) => void (await controller.deleteSet(this.#set)))
  }

  #controllerFor({ writesTo: spelling }: SetPatch): ControllerService {
    const { controller } = this.#context
    if (typeof spelling !== 'string') return controller
    return withSpelling(controller, { scope: this.#set.scope, stream: storedName(spelling), spelling })
  }

  #request(settings: SetPatch, options: SetChangeOptions): SetRequest {
    checkOptions('a set', settings, SETTINGS)
    checkOptions('a change of a set', options, { dryRun: true, signal: true })
    const { prefix, writesTo } = settings
    const stored = {
      ...settings,
      ...(typeof prefix === 'string' && { prefix: storedName(prefix) }),
      ...(typeof writesTo === 'string' && { writesTo: storedName(writesTo) }),
    }
    return {
      ...this.#set,
      settings: stored,
      ...(typeof prefix === 'string' && { prefixSpelling: prefix }),
      dryRun: options.dryRun ?? false,
    }
  }

  async #spelled<R extends Pick<SetInfo, 'streams'>>(response: Promise<R>, wait: Wait): Promise<R> {
    const result = await response
    return { ...result, streams: await spelledNames(this.#context.controller, result.streams, wait) }
  }

  #call<R>(call: (context: StoreContext) => Promise<R>): Promise<R> {
    return called(this.name, () => call(this.#context))
  }
}
