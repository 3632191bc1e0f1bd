/** Tests whether a program does its work in spite of crashes. */
import { invalidArgument } from '../../client/errors.ts'
import { checkOptions } from '../../client/options.ts'
import { CrashRun, type Programs } from './run.ts'
import type { TestStore } from './sim-server.ts'

export interface CrashTestOptions extends Omit<Programs, 'program'> {
  /** The number of lives. 100 if absent, or 1 if there is a `seed`. */
  readonly seeds?: number | undefined
  /** The seed of the first life; the others have the numbers after it. 1 if absent. */
  readonly seed?: number | undefined
}

const DEFAULT_RUNS = 100

/** A life in which the program did not do its work. `cause` is the original error. */
class CrashTestError extends Error {
  override readonly name = 'CrashTestError'
  readonly seed: number

  constructor(seed: number, cause: unknown, timeline: string) {
    const problem = cause instanceof Error ? cause.message : String(cause)
    super(
      `With seed ${seed}: ${problem}\n\nTo run only this life, give crashTest the option { seed: ${seed} }. ` +
        `What happened last, in simulated time:\n${timeline}`,
      { cause },
    )
    this.seed = seed
  }
}

/**
 * Runs a program through many simulated lives with crashes and repeated deliveries; a failure names its seed.
 *
 * In each life the program is called with a new store on the same data, again after each crash, until it resolves. Calls on the store of a
 * killed program never settle. Rejects if the program or `check` fails, or if the program does not finish once the faults have ended.
 */
export async function crashTest(
  program: (store: TestStore) => Promise<void>,
  options: CrashTestOptions = {},
): Promise<void> {
  if (typeof program !== 'function')
    throw invalidArgument('`crashTest` takes a program: a function of a store')
  checkOptions('crashTest()', options, { seeds: true, seed: true, prepare: true, check: true })
  const { seed: first = 1, seeds = options.seed === undefined ? DEFAULT_RUNS : 1, prepare, check } = options
  if (!Number.isSafeInteger(first)) throw invalidArgument(`seed is a whole number, not ${first}`)
  if (!Number.isSafeInteger(seeds) || seeds < 1)
    throw invalidArgument(`seeds is a number of lives, not ${seeds}`)
  for (let seed = first; seed < first + seeds; seed++) {
    const life = new CrashRun(seed, { prepare, program, check })
    try {
      await life.play()
    } catch (error) {
      throw new CrashTestError(seed, error, life.timeline.toString())
    }
  }
}
