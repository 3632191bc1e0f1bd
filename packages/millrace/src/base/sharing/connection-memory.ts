/**
 * Bounds the memory that the clients of a server take for one purpose. Beyond the limit, the connection that takes the most is closed, so
 * a client that takes more and more harms only itself. Of those that take about as much it is the oldest one: thousands that stay must not
 * shut out whoever comes. Where users are known, it is a connection of the one whose connections take the most together.
 */

/** To find that connection takes a walk through all of them. So more of its kind are closed, as long as they free at most this share of the limit. */
const FREED_AT_ONCE = 1 / 16

export class ConnectionMemory<C> {
  readonly #bytesMax: number
  readonly #disconnect: (connection: C) => void
  readonly #userOf: (connection: C) => string | undefined
  readonly #taken = new Map<C, number>()
  /** Those that were told to close. They give their memory back in a later turn of the event loop, and must not be chosen again meanwhile. */
  readonly #closing = new Map<C, number>()
  #total = 0
  #closingBytes = 0

  constructor(options: {
    bytesMax: number
    disconnect: (connection: C) => void
    userOf?: (connection: C) => string | undefined
  }) {
    this.#bytesMax = options.bytesMax
    this.#disconnect = options.disconnect
    this.#userOf = options.userOf ?? ((): undefined => undefined)
  }

  get bytes(): number {
    return this.#total
  }

  /** A connection takes so many bytes more, or fewer if the number is negative. */
  add(connection: C, bytes: number): void {
    const isClosing = this.#closing.has(connection)
    const account = isClosing ? this.#closing : this.#taken
    const taken = (account.get(connection) ?? 0) + bytes
    this.#total += bytes
    if (isClosing) this.#closingBytes += bytes
    if (taken === 0) account.delete(connection)
    else account.set(connection, taken)
    if (bytes <= 0 || this.#total - this.#closingBytes <= this.#bytesMax) return
    const chosen = this.#choose()
    for (const [one, own] of chosen) {
      this.#taken.delete(one)
      this.#closing.set(one, own)
      this.#closingBytes += own
    }
    for (const one of chosen.keys()) this.#disconnect(one)
  }

  /** With their bytes. */
  #choose(): ReadonlyMap<C, number> {
    const greediest = this.#greediest()
    if (greediest === undefined) return new Map()
    const user = this.#userOf(greediest)
    const bytes = this.#taken.get(greediest)!
    const chosen = new Map<C, number>([[greediest, bytes]])
    let leftBytes = this.#bytesMax * FREED_AT_ONCE - bytes
    for (const [connection, own] of this.#taken) {
      if (connection === greediest || 2 * own < bytes || this.#userOf(connection) !== user) continue
      leftBytes -= own
      if (leftBytes < 0) break
      chosen.set(connection, own)
    }
    return chosen
  }

  #greediest(): C | undefined {
    const ownerOf = (connection: C): C | string => this.#userOf(connection) ?? connection
    const totals = new Map<C | string, number>()
    for (const [connection, taken] of this.#taken) {
      const owner = ownerOf(connection)
      totals.set(owner, (totals.get(owner) ?? 0) + taken)
    }
    const owner = most(totals)
    return most([...this.#taken].filter(([connection]) => ownerOf(connection) === owner))
  }
}

/** The first one of which no later one has taken twice as much. */
function most<K>(taken: Iterable<readonly [K, number]>): K | undefined {
  let greediest: K | undefined
  let bytes = 0
  for (const [key, own] of taken) {
    if (own < 2 * bytes) continue
    greediest = key
    bytes = own
  }
  return greediest
}
