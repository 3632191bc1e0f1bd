import type { Permission } from './resources.ts'

/** Who calls, and what they may do. */
export interface Identity {
  /**
   * The name of a user, or of a token with that of its owner: `alice/backup`. People whom the company's login knows are `oidc:alice`, which no user can be called.
   */
  readonly name: string
  /** Whose share of connections and turns this is, where that is not the name: a token has that of its owner, and people may choose their names at a company's login. */
  readonly account?: string | undefined
  /** When this has to be asked again, by the wall clock. Undefined: nobody knows. */
  readonly untilMs?: number | undefined
  /** Why they may do nothing at all, for those who wonder. */
  readonly hint?: string | undefined
  /** A token may do what both its own access list and that of its owner allow. */
  permissionOn(resource: string): Permission | undefined
}

/** What is only this caller's, and is the same for all their calls. */
export function accountOf(caller: Pick<Identity, 'name' | 'account'> | undefined): string | undefined {
  return caller?.account ?? caller?.name
}

/** `alice` of `alice/billing`, and `oidc` of the people of a company's login. A change of that one's rights concerns the caller, too. */
export function parentOf(name: string): string {
  // Users of Pravega's file may have a slash in their own names.
  return name.replace(/:.*|\/[^/]*$/s, '')
}

export function isConcerned(name: string | undefined, changed: ReadonlySet<string>): boolean {
  return name !== undefined && (changed.has(name) || changed.has(parentOf(name)))
}
