/**
 * Finds the groups whose steps may write to a stream, without a scan. It is built from their records at its first use, so it also
 * has what other releases have recorded. It may list too many groups, and never lacks one.
 */
import { Lazy } from '../../base/lazy.ts'
import type { Results } from '../../protocol/admin/mirror-progress.ts'

export class OutputIndex {
  /** Groups as `scope/group`, by `scope/stream` or by scope. */
  readonly #groups = new Map<string, Set<string>>()
  readonly #loaded: Lazy<true>

  /** `load` calls `add` for each stored group. */
  constructor(load: () => Promise<void>) {
    this.#loaded = new Lazy(() => load().then(() => true))
  }

  /** Call it before the record is written, because the outcome of a write can be unknown. */
  add(group: string, results: Results | undefined): void {
    for (const key of keysOf(results)) this.#groups.getOrInsertComputed(key, () => new Set()).add(group)
  }

  remove(group: string, results: Results | undefined): void {
    for (const key of keysOf(results)) {
      const groups = this.#groups.get(key)
      groups?.delete(group)
      if (groups?.size === 0) this.#groups.delete(key)
    }
  }

  async groupsOf(stream: string): Promise<readonly string[]> {
    await this.#loaded.get()
    return [stream, scopeOf(stream)].flatMap((key) => [...(this.#groups.get(key) ?? [])])
  }
}

export function mayWriteTo(results: Results | undefined, stream: string): boolean {
  const scope = scopeOf(stream)
  return keysOf(results).some((key) => key === stream || key === scope)
}

/** A group with more outputs than its record lists is looked for only in their scopes, so that it cannot hold up other tenants. */
function keysOf(results: Results | undefined): readonly string[] {
  const outputs = results?.outputs ?? []
  const scopes = results?.isPartial ? outputs.map(scopeOf) : []
  return [...outputs, ...scopes]
}

/** Never throws, because older releases have stored any text with a slash. */
function scopeOf(stream: string): string {
  return stream.split('/')[0]!
}
