/**
 * A step can write only through a handle of its store, and programs make their handles before the call. So a starting worker names
 * those to the controller, and their windows wait for it before its first write. See controller/calls/possible-feeders.ts.
 */
import { orAborted, pause, within } from '../../base/concurrency/waiting.ts'
import type { Clock } from '../../base/host.ts'
import { OUTPUTS_MAX, POSSIBLE_RENEWAL_MS } from '../../protocol/steps.ts'

/** A call that takes longer to start must not stop the others. */
const START_MS_MAX = 60_000

export class PossibleOutputs {
  /** Oldest first. A program may make a handle for each request. */
  readonly #streams = new Set<string>()
  /** One for each call that has yet to name them. */
  readonly #starts = new Set<Promise<void>>()

  add(stream: string): void {
    this.#streams.delete(stream)
    this.#streams.add(stream)
    if (this.#streams.size > OUTPUTS_MAX) this.#streams.delete(this.#streams.values().next().value!)
  }

  besides(input: string): readonly string[] {
    return [...this.#streams].filter((stream) => stream !== input)
  }

  /** `othersStarted` waits until the result is called. */
  starting(): () => void {
    const { promise, resolve } = Promise.withResolvers<void>()
    this.#starts.add(promise)
    return () => {
      this.#starts.delete(promise)
      resolve()
    }
  }

  /** Stages that a program starts together must know of each other before one of them closes a window. */
  async othersStarted(clock: Clock, signal: AbortSignal): Promise<void> {
    const started = async (): Promise<void> => {
      while (this.#starts.size > 0) await Promise.all(this.#starts)
    }
    if (this.#starts.size > 0) await within(clock, START_MS_MAX, () => orAborted(started(), signal))
  }
}

/** Repeats `announce` until it resolves with false. The worker's steps report any lasting failure. */
export async function keepAnnouncing(
  clock: Clock,
  announce: () => Promise<boolean>,
  signal: AbortSignal,
): Promise<void> {
  do await pause(clock, POSSIBLE_RENEWAL_MS, signal, { weak: true })
  while (!signal.aborted && (await announce().catch(() => true)))
}
