/**
 * Chooses the readers for which the server writes heartbeats in one round. No client pays for these writes, and anybody who may read in a
 * group can invent readers. So users share the bytes of a round equally, down to a minimum; the readers of one who needs more take turns.
 */

/** For some 2,000 readers. */
const ROUND_BYTES = 256 * 1024
/** However many users there are, each gets enough for a small group. */
const USER_BYTES_MIN = 4096
/** The work on a write, and on each reader in it, counts as so many bytes. */
const WRITE_BYTES = 2048
const BEAT_BYTES = 64

export interface SilentReader {
  /** The heartbeats of one group are written together. */
  readonly group: object
  readonly reader: string
  readonly line: { readonly user?: string | undefined } | undefined
  /** When it was last chosen. */
  readonly turnMs: number
}

export function chosenInRound<R extends SilentReader>(silent: readonly R[]): R[] {
  const ofUsers = [...Map.groupBy(silent, ({ line }) => line?.user).values()]
  // What the modest leave goes to those after them.
  ofUsers.sort((one, other) => one.length - other.length)
  const chosen: R[] = []
  let freeBytes = ROUND_BYTES
  for (const [nth, readers] of ofUsers.entries()) {
    let leftBytes = Math.max(freeBytes / (ofUsers.length - nth), USER_BYTES_MIN)
    const groups = new Set<object>()
    for (const one of readers.sort((first, second) => first.turnMs - second.turnMs)) {
      const bytes = BEAT_BYTES + Buffer.byteLength(one.reader) + (groups.has(one.group) ? 0 : WRITE_BYTES)
      if (bytes > leftBytes) break
      leftBytes -= bytes
      freeBytes -= bytes
      groups.add(one.group)
      chosen.push(one)
    }
  }
  return chosen
}
