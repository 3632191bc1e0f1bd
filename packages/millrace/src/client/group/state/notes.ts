/**
 * What a group's log says about events that hold up its readers. Java's state has no field for that, so a note is a report
 * for a silent checkpoint that never exists, which every client ignores. A snapshot of the state drops all notes.
 */
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { GroupUpdate } from '../../../protocol/reader-group/group-updates.ts'

const CHECKPOINTS = {
  /** The application has the event at this offset. */
  started: '_SILENT_millrace-started',
  /** An operator has moved the reader's segment to this offset. */
  skipped: '_SILENT_millrace-skipped',
  /** A worker of `process()` is past the events that may have caused the segment's crashes. */
  survived: '_SILENT_millrace-survived',
} as const

export interface Note {
  readonly reader: string
  readonly segment: string
  readonly offset: number
}

export function noteOf(kind: keyof typeof CHECKPOINTS, { reader, segment, offset }: Note): GroupUpdate {
  const positions = new Map([[segment, offset]])
  return { kind: 'report-checkpoint', checkpoint: CHECKPOINTS[kind], reader, positions }
}

/** Has at most one entry of each kind for each segment in the state. */
export class Notes {
  readonly started: Map<string, Note> = new Map()
  readonly skipped: Map<string, Note> = new Map()
  readonly #crashes = new Map<
    string,
    { readonly offset: number; readonly count: number; readonly total: number }
  >()

  /** How many readers in a row have died while the segment was at this position. */
  crashesAt(segment: string, offset: number): number {
    const known = this.#crashes.get(segment)
    return known?.offset === offset ? known.count : 0
  }

  /** How many readers of the segment have died since the last `survived` note, at any position. */
  crashesIn(segment: string): number {
    return this.#crashes.get(segment)?.total ?? 0
  }

  clear(): void {
    for (const notes of [this.started, this.skipped, this.#crashes]) notes.clear()
  }

  /** `state` is the state before the update. */
  apply(update: GroupUpdate, state: GroupState): void {
    if (update.kind === 'start' || update.kind === 'compact') this.clear()
    else if (update.kind === 'complete-segment')
      for (const notes of [this.started, this.skipped, this.#crashes]) notes.delete(update.segment)
    else if (update.kind === 'remove-reader' && update.owned.size === 0)
      for (const [segment, offset] of state.segmentsOf(update.reader) ?? [])
        this.#crashes.set(segment, {
          offset,
          count: this.crashesAt(segment, offset) + 1,
          total: this.crashesIn(segment) + 1,
        })
    else if (update.kind === 'report-checkpoint') {
      const { checkpoint, reader, positions } = update
      if (checkpoint === CHECKPOINTS.survived)
        for (const segment of positions.keys()) this.#crashes.delete(segment)
      if (checkpoint !== CHECKPOINTS.started && checkpoint !== CHECKPOINTS.skipped) return
      const notes = checkpoint === CHECKPOINTS.started ? this.started : this.skipped
      for (const [segment, offset] of positions)
        if (state.segmentsOf(reader)?.has(segment) === true) notes.set(segment, { reader, segment, offset })
    }
  }
}
