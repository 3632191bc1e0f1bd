/** An alias as the controller, our client and the HTTP API describe it. All names are without their scope. */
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
