/**
 * The one gate for what an older release would misread or lose. A store keeps its format until the operator finishes the
 * upgrade, so that a rollback works. See "Change a stored format" in CONTRIBUTING.md.
 */
import type { Problem } from './admin/activity.ts'
import { rejection } from './controller/rejection.ts'

/** Each addition with its first format, its name in a message, and `feature` or `fix`. A store that lacks a fix has a problem. */
const ADDITIONS = {
  /** Its order logs have batches, in which format 11 would serve truncated records. */
  migratedMirror: [12, 'A mirror of a migrated store', 'feature'],
  /** Format 11 would miss these keys, and store a repeated write twice. */
  hashedKeys: [
    12,
    'Storing idempotency keys as hashes, with a share for each issuer of stream tokens,',
    'fix',
  ],
  /** Format 11 would drop the keys after 24 hours. */
  longIdempotency: [12, 'An idempotencyMs of more than 24 hours', 'feature'],
  /** Format 11 would give the events to another partition than this release has, and so skip or repeat some. */
  bareEvents: [
    12,
    "Keeping the keys of Pravega's writers in one of Kafka's partitions through a scale",
    'fix',
  ],
  /** Format 11 cannot read them, so it has parts only where it could not have stored the checkpoint. */
  checkpointParts: [12, 'Splitting every large checkpoint', 'feature'],
  /** Format 11 would report the remaining records of the batch as lost. */
  cutBatches: [12, "Erasing the deleted part of a topic's batch", 'fix'],
  /** Format 11 would take such a run for one with windows of a fixed size, over all times. */
  calendarsAndPeriods: [12, 'A `per` or a `period` in windows()', 'feature'],
  /** After a crash, format 11 could keep only some of them, and so lose or repeat the records of a batch. */
  linkedFrames: [12, "Storing a Kafka producer's records in a stream with one fsync", 'feature'],
  /** After a crash, format 11 would keep only the first key, and store a repeat of the other writes twice. */
  moreKeys: [12, 'One transaction for several writes with idempotency keys', 'feature'],
  /** For tests: stands in for an addition of the format after the newest. */
  next: [13, 'The addition of the next format', 'fix'],
} as const

export type Addition = keyof typeof ADDITIONS

export class FormatGate {
  readonly #current: () => number
  readonly #newest: number

  /** The format of a cluster rises while its nodes run. It never falls. `newest` is the newest that this release writes. */
  constructor(current: () => number, newest: number) {
    this.#current = current
    this.#newest = newest
  }

  /** For an addition without which the store works as the older release did. */
  allows(addition: Addition): boolean {
    return this.#current() >= ADDITIONS[addition][0]
  }

  /** For an addition that a user has asked for. Throws the rejection `unsupported`. */
  require(addition: Addition): void {
    if (this.allows(addition)) return
    const [format, what] = ADDITIONS[addition]
    throw rejection(
      'unsupported',
      `${what} needs format ${format}, but this store has format ${this.#current()}. Run \`millrace upgrade --finish\`. In a cluster, upgrade all nodes, and start them without --cluster-format`,
    )
  }

  /** One for each fix that this release has, and that waits for the upgrade to be finished. */
  problems({ isNode, directory }: { readonly isNode: boolean; readonly directory: string }): Problem[] {
    const current = this.#current()
    const remedy = isNode
      ? 'Upgrade all nodes, and then restart each without --cluster-format.'
      : `Stop all that uses the store, back it up, and run "millrace upgrade --finish --data ${directory}".`
    return Object.values(ADDITIONS)
      .filter(([format, , kind]) => kind === 'fix' && current < format && format <= this.#newest)
      .map(([format, what]) => {
        const summary = `${what} needs format ${format}, but this store has format ${current}.`
        return { code: 'upgrade-unfinished', severity: 'warning', summary, remedy }
      })
  }
}
