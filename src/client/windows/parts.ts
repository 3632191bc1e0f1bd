/** What the parts of one worker of `group.windows()` share. */
import type { Worker } from '../process/process.ts'
import type { Entries } from './entries.ts'
import type { Settings } from './options.ts'

/** With the entries of its segments, a step's windows fit into one table request. */
export const WINDOWS_PER_STEP = 4000

export interface WindowsParts<T, A> extends Worker<T> {
  readonly windows: Settings<T, A>
  readonly entries: Entries
  /** Whether the steps of another group write to the input. */
  isFed(): Promise<boolean>
}
