/** An alias. The client and the HTTP API give each name as `scope/name`, and the controller's calls without its scope. */
export interface AliasInfo {
  readonly name: string
  /** The stream that takes the alias's writes. */
  readonly target: string
  /** The streams that a new reader goes through, oldest first. Each switch adds one, and the last is the target. */
  readonly streams: readonly string[]
}

export interface AliasName {
  readonly scope: string
  readonly alias: string
}

export interface AliasChange extends AliasName {
  readonly target: string
  /** The change is refused unless the alias has this target. `null` requires that the alias does not exist. */
  readonly ifTarget?: string | null | undefined
}
