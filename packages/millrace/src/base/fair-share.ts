/**
 * Counts by user how much is taken of what all share. A user may take more while having less than three times what is free. One alone gets three
 * quarters of it, two get three sevenths each: there is always something for the next, without a setting.
 */
const SHARE = 3

export class FairShare<User> {
  readonly total: number
  #taken = 0
  readonly #byUser = new Map<User, number>()

  constructor(total: number) {
    this.total = total
  }

  get taken(): number {
    return this.#taken
  }

  takenBy(user: User): number {
    return this.#byUser.get(user) ?? 0
  }

  mayTakeMore(user: User): boolean {
    return this.takenBy(user) < SHARE * (this.total - this.#taken)
  }

  /** Gives back if the number is negative. */
  take(user: User, amount: number): void {
    const taken = this.takenBy(user) + amount
    this.#taken += amount
    if (taken === 0) this.#byUser.delete(user)
    else this.#byUser.set(user, taken)
  }
}
