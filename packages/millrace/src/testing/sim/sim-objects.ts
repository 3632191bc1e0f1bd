/** Simulated object stores. A request and its answer each take time, and either can be lost. */
import { assert } from '../../base/assert.ts'
import type { Clock } from '../../base/host.ts'
import {
  type ListedObject,
  type ObjectStore,
  ObjectStoreError,
  type ObjectStores,
} from '../../base/object-store.ts'
import { untilAborted } from '../../base/concurrency/waiting.ts'
import { SimProcess, type Timeline } from './sim-clock.ts'
import type { SimRandom } from './sim-random.ts'

const TIMEOUT_MS = 10_000

export interface BucketConditions {
  /** The mean time of a request, and of its answer. */
  delayMs: number
  /** While set, every request is refused with this error. */
  refusal: ObjectStoreError | undefined
  /** Creating and removing objects below this prefix is denied. */
  deniedPrefix?: string | undefined
  /** The chance that a request never arrives, and that its answer is lost. */
  lossChance: number
  /** The chance that a change times out, and still takes effect up to `lateMsMax` later. */
  lateChance: number
  lateMsMax: number
  /** Objects per page of a listing. */
  pageSize: number
  /** Creates overwrite, as in a store without conditional writes. */
  ignoresConditions: boolean
}

export class SimBucket {
  readonly objects: Map<string, Buffer> = new Map()
  readonly conditions: BucketConditions = {
    delayMs: 10,
    refusal: undefined,
    lossChance: 0,
    lateChance: 0,
    lateMsMax: 2 * 3_600_000,
    pageSize: 1000,
    ignoresConditions: false,
  }
  /** The requests that have taken effect. */
  readonly counts: Record<'create' | 'read' | 'list' | 'remove', number> = {
    create: 0,
    read: 0,
    list: 0,
    remove: 0,
  }
  /** Called just before a create or a removal takes effect. */
  onChange: (name: string, content: Buffer | undefined) => void = () => undefined
  readonly #url: string
  readonly #timeline: Timeline
  readonly #random: SimRandom
  /** Owns the requests in flight, which outlive the process that sent them. */
  readonly #process = new SimProcess('bucket')

  constructor(url: string, timeline: Timeline, random: SimRandom) {
    this.#url = url
    this.#timeline = timeline
    this.#random = random
  }

  /** A client in the process of this clock. */
  connect(clock: Clock): ObjectStore {
    const { objects, conditions } = this
    const send = <T>(
      kind: keyof SimBucket['counts'],
      signal: AbortSignal | undefined,
      effect: () => T,
      changed?: string,
    ): Promise<T> =>
      this.#send(clock, { changed, signal }, () => {
        this.counts[kind]++
        return effect()
      })
    return {
      url: this.#url,
      create: (name, pieces, { signal } = {}) => {
        assert(!/(^|\/)[._]/.test(name), 'Directories and HDFS do not list names that begin with . or _')
        const content = Buffer.concat(pieces)
        return send(
          'create',
          signal,
          () => {
            if (objects.has(name) && !conditions.ignoresConditions) return 'exists'
            this.onChange(name, content)
            objects.set(name, content)
            return 'created'
          },
          name,
        )
      },
      read: (name, range, { signal } = {}) =>
        send('read', signal, () => {
          const bytes = objects.get(name)?.subarray(range?.from, range?.to)
          return bytes && Buffer.from(bytes)
        }),
      async *list(prefix, { after = '', signal } = {}) {
        for (let last = after; ; ) {
          const page = await send('list', signal, (): ListedObject[] =>
            [...objects.keys()]
              .filter((name) => name.startsWith(prefix) && name > last)
              .toSorted()
              .slice(0, conditions.pageSize)
              .map((name) => ({ name, bytes: objects.get(name)!.length })),
          )
          if (page.length === 0) return
          yield* page
          last = page.at(-1)!.name
        }
      },
      remove: (name, { signal } = {}) =>
        send(
          'remove',
          signal,
          () => {
            if (objects.has(name)) this.onChange(name, undefined)
            objects.delete(name)
          },
          name,
        ),
      close: () => undefined,
    }
  }

  #send<T>(
    clock: Clock,
    { changed, signal }: { changed: string | undefined; signal: AbortSignal | undefined },
    effect: () => T,
  ): Promise<T> {
    const { conditions } = this
    const random = this.#random
    const delayMs = (): number => random.exponential(conditions.delayMs)
    return untilAborted<T>(
      (resolve, reject) => {
        let isOver = false
        let timer = clock.setTimer(TIMEOUT_MS, () => {
          isOver = true
          reject(new ObjectStoreError('unavailable', `${this.#url} did not answer in time`))
        })
        const answer = (settle: () => void): void => {
          if (isOver || random.chance(conditions.lossChance)) return
          timer.cancel()
          timer = clock.setTimer(delayMs(), settle)
        }
        const isLate = changed !== undefined && random.chance(conditions.lateChance)
        const arrivalMs = isLate ? random.between(TIMEOUT_MS, conditions.lateMsMax) : delayMs()
        if (!random.chance(conditions.lossChance))
          this.#timeline.schedule('object', this.#process, arrivalMs, () => {
            const { deniedPrefix } = conditions
            const isDenied = deniedPrefix !== undefined && changed?.startsWith(deniedPrefix) === true
            const refusal = isDenied
              ? new ObjectStoreError('denied', `${changed} is denied`)
              : conditions.refusal
            if (refusal !== undefined) return answer(() => reject(refusal))
            const result = effect()
            answer(() => resolve(result))
          })
        return () => {
          isOver = true
          timer.cancel()
        }
      },
      [signal],
    )
  }
}

/** Every URL is a bucket, which begins empty. */
export function simObjectStores(bucket: (url: string) => SimBucket, clock: Clock): ObjectStores {
  return { open: async (url) => bucket(url).connect(clock) }
}
