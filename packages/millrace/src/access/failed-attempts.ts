/** Where wrong passwords have come from lately. */
import type { Address, Clock } from '../base/host.ts'

const REMEMBERED_MS = 10 * 60_000
const REMEMBERED_MAX = 10_000

export class FailedAttempts {
  readonly #clock: Clock
  /** When each source has failed; the last one to fail is last. */
  readonly #failedAtMs = new Map<string, number>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add(source: string): void {
    const nowMs = this.#clock.monotonicMs()
    this.#failedAtMs.delete(source)
    this.#failedAtMs.set(source, nowMs)
    for (const [oldest, failedAtMs] of this.#failedAtMs) {
      if (failedAtMs + REMEMBERED_MS > nowMs && this.#failedAtMs.size <= REMEMBERED_MAX) return
      this.#failedAtMs.delete(oldest)
    }
  }

  /** Whether there were any from there. */
  has(source: string): boolean {
    return this.#failedAtMs.has(source)
  }

  delete(source: string): void {
    this.#failedAtMs.delete(source)
  }
}

/** The first 48 bits of an IPv6 address, since many have all that begin with the same ones. All of any other address, which may be written as one of IPv6. */
export function regionOf(from: Address | undefined): string {
  const host = from?.host.replace(/^::ffff:(?=\d+\.)/i, '') ?? ''
  if (!host.includes(':') || host.includes('/')) return host
  const [before = '', after] = host.split('::')
  const first = before === '' ? [] : before.split(':')
  const last = after === undefined || after === '' ? [] : after.split(':')
  const zeros = Array.from({ length: Math.max(0, 8 - first.length - last.length) }, () => '0')
  return [...first, ...zeros, ...last].slice(0, 3).join(':')
}
