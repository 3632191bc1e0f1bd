/**
 * Counts what is always in memory: segments with their writers and attributes, and tables. How much that is depends on clients, and a store that
 * has more of it than the process can hold would not even start again. Once there is no room, nothing is added from outside, while streams and
 * keys can still be deleted.
 *
 * It is counted by scope, so that one that takes all it can get leaves something to the others.
 */
import { FairShare } from '../../base/fair-share.ts'
import { SUBSCRIBERS_SUFFIX, SYSTEM_SCOPE } from '../../protocol/names.ts'

export class StateMemory {
  readonly #scopes: FairShare<string>

  constructor(bytesMax: number = Infinity) {
    this.#scopes = new FairShare(bytesMax)
  }

  get bytesMax(): number {
    return this.#scopes.total
  }

  get bytes(): number {
    return this.#scopes.taken
  }

  /** A segment takes so many bytes more, or fewer if the number is negative. */
  add(segment: string, bytes: number): void {
    this.#scopes.take(scopeOf(segment), bytes)
  }

  /** An entry of a shared table counts for the scope that its key begins with, if any. */
  passToOwner(table: string, key: Buffer, bytes: number): void {
    if (!key.includes('/')) return
    const owner = key.toString()
    if (table.startsWith(OUTCOMES_TABLE) && OUTCOMES_OF_ALL.test(owner)) return
    this.add(table, -bytes)
    this.add(owner, bytes)
  }

  /** Why nothing more may be added to the scope of a segment; undefined if it may. */
  shortage(segment: string): string | undefined {
    const scope = scopeOf(segment)
    // Whatever frees memory needs the server's own tables, too.
    if (scope === SYSTEM_SCOPE || this.#scopes.mayTakeMore(scope)) return undefined
    return `scope ${scope} has ${show(this.#scopes.takenBy(scope))} of streams, writers and table entries in memory, and no room for more; delete some, or give the server's process a larger heap`
  }
}

/** What the controller knows of a scope is memory of that scope. */
const CONTROLLER_TABLE = /^_system\/_tables\/([^/]+)\//

const OUTCOMES_TABLE = '_system/_tables/finished-transactions.'
/** A letter for each transaction, whatever its scope. Such a key only looks as if it began with one. */
const OUTCOMES_OF_ALL = /^ends\/\d+$/

const TABLE_OF_ALL_SCOPES = /^_system\/_tables\/[^/]+$/

/**
 * Whether several scopes can make a table of the controller grow: one for all of them, such as that of the streams' histories, or one with
 * the subscribers of a stream, which need only read it.
 */
export function isShared(table: string): boolean {
  return (
    TABLE_OF_ALL_SCOPES.test(table) || (table.endsWith(SUBSCRIBERS_SUFFIX) && CONTROLLER_TABLE.test(table))
  )
}

/** Tables need not have names that begin with a scope. */
export function scopeOf(segment: string): string {
  const end = segment.indexOf('/')
  return CONTROLLER_TABLE.exec(segment)?.[1] ?? (end < 0 ? segment : segment.slice(0, end))
}

function show(bytes: number): string {
  return `${(bytes / 1024 ** 2).toFixed(1)} MiB`
}
