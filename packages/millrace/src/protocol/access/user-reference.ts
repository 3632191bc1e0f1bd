/** The part of an `Identity` that is stored, to look up its rights later. */
export interface UserReference {
  readonly name: string
  readonly oidc?:
    | { readonly name: string; readonly subject: string; readonly groups: readonly string[] }
    | undefined
}
