/**
 * The controller's part in a `keyed-append`. It needs no lock on the keys: a transaction is known by its keys before its commit looks
 * them up, and until they are stored. So the append either sees that transaction and is declined, or precedes the lookup.
 */
import type { CreateTxnResponse, Idempotency } from '../../protocol/controller/messages.ts'
import { parseScopedName, type StreamName } from '../../protocol/names.ts'
import type { StoreWithKeys } from '../../protocol/segment/keyed-append.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import type { ScopeTable } from '../stream/streams.ts'
import { incarnationOf, type StreamIncarnation } from './numbers.ts'
import type { OutcomeParts, Outcomes } from './outcomes.ts'
import { storedKeyOf } from './stream-tokens.ts'
import type { UnfinishedTransactions } from './unfinished.ts'

interface Dependencies extends Pick<OutcomeParts, 'streams' | 'format' | 'findScope'> {
  readonly isCluster?: boolean | undefined
  readonly unfinished: UnfinishedTransactions
  readonly outcomes: Outcomes
}

interface Found {
  readonly name: StreamName
  readonly incarnation: StreamIncarnation
  /** As they are stored. */
  readonly keys: readonly Idempotency[]
}

export class KeyedAppends {
  readonly #parts: Dependencies

  constructor(dependencies: Dependencies) {
    this.#parts = dependencies
  }

  termsOf(
    scope: ScopeTable,
    stream: string,
    record: StreamRecord,
  ): Pick<CreateTxnResponse, 'takesKeyedAppends' | 'keysKeptMs'> {
    return {
      takesKeyedAppends: this.#arePossible(scope, stream, record),
      keysKeptMs: this.#parts.outcomes.keys.keptMsOf(record),
    }
  }

  /** One table must have all keys that count for the stream. Expiry, mirrors, topics and full validation each have further checks. */
  #arePossible(scope: ScopeTable, stream: string, record: StreamRecord): boolean {
    const { isCluster, format, outcomes } = this.#parts
    const { continues, expiry, mirror, settings } = record
    return (
      isCluster !== true &&
      format.allows('linkedFrames') &&
      settings.kind !== 'topic' &&
      settings.validate !== 'full' &&
      (continues ?? expiry ?? mirror) === undefined &&
      outcomes.keys.areHashed(incarnationOf(scope, stream, record))
    )
  }

  /** See `TakeKeys`. `loaded` resolves when the unfinished transactions are in memory. */
  async takeKeys(
    loaded: Promise<void>,
    stream: string,
    asked: readonly Idempotency[],
    store: StoreWithKeys,
  ): Promise<boolean> {
    const { unfinished, outcomes } = this.#parts
    // The client's transaction reports the error.
    const found = await loaded.then(() => this.#find(stream, asked)).catch(() => undefined)
    if (found === undefined) return false
    const { name, incarnation, keys } = found
    return outcomes.keys.addThrough(incarnation, keys, async (entries) => {
      const transactions = unfinished.of(name)
      if (keys.some(({ key }) => transactions?.withKey(key).length)) return false
      const onDurable = (tableSize: number): void => {
        entries.onDurable(tableSize)
        // A mirror asks for keys only after a commit.
        outcomes.noteCommit(name)
      }
      return store({ ...entries, onDurable })
    })
  }

  async #find(scoped: string, asked: readonly Idempotency[]): Promise<Found | undefined> {
    const { streams, findScope } = this.#parts
    const keys = asked.map(({ key, digest }) => ({ key: storedKeyOf(key, undefined), digest }))
    const { scope, name: stream } = parseScopedName(scoped)
    const open = await findScope(scope)
    if (open === undefined) return undefined
    await streams.leaveLostHistory(open, stream, { isEvents: true })
    const record = await streams.peek(open, stream)
    if (record === undefined || !this.#arePossible(open, stream, record)) return undefined
    return { name: { scope, stream }, incarnation: incarnationOf(open, stream, record), keys }
  }
}
