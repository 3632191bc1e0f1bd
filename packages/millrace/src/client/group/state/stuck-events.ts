/**
 * The events on which readers have spent a minute. They are notes as in notes.ts, but the server's replicas keep them too.
 * A snapshot drops them, and each reader then writes its own again.
 */
import { parseEventPointer, showEventPointer } from '../../../protocol/event-pointer.ts'
import { ProtocolError } from '../../../protocol/protocol-error.ts'
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { GroupUpdate } from '../../../protocol/reader-group/group-updates.ts'

export const STUCK_MS = 60_000
/** The name ends with the event's pointer. */
const STUCK = '_SILENT_millrace-stuck-'

export interface StuckEvent {
  readonly reader: string
  readonly segment: string
  /** The reader's position. In a topic, the event can begin later. */
  readonly offset: number
  readonly pointer: string
}

export function stuckNoteOf({ reader, segment, offset, pointer }: StuckEvent): GroupUpdate {
  const positions = new Map([[segment, offset]])
  return { kind: 'report-checkpoint', checkpoint: STUCK + pointer, reader, positions }
}

export class StuckEvents {
  readonly #byReader = new Map<string, StuckEvent>()

  /** Those whose reader has not saved a later position. */
  current(state: GroupState): StuckEvent[] {
    return [...this.#byReader.values()].filter(
      ({ reader, segment, offset }) => (state.segmentsOf(reader)?.get(segment) ?? Infinity) <= offset,
    )
  }

  clear(): void {
    this.#byReader.clear()
  }

  apply(update: GroupUpdate, state: GroupState): void {
    if (update.kind === 'start' || update.kind === 'compact') this.clear()
    if (update.kind === 'remove-reader') this.#byReader.delete(update.reader)
    if (update.kind !== 'report-checkpoint' || !update.checkpoint.startsWith(STUCK)) return
    const { reader, checkpoint, positions } = update
    // Operators paste the pointer into a shell, and a member can add any segment to the state.
    if (/[^\w./#:@-]/.test(checkpoint)) return
    try {
      const pointer = parseEventPointer(checkpoint.slice(STUCK.length))
      const { segment } = pointer
      const offset = positions.get(segment)
      if (offset !== undefined && state.segmentsOf(reader)?.has(segment) === true)
        this.#byReader.set(reader, { reader, segment, offset, pointer: showEventPointer(pointer) })
    } catch (error) {
      // Any member can write any name, and Java's readers ignore it too.
      if (!(error instanceof ProtocolError)) throw error
    }
  }
}
