/**
 * Decides whether a scope may grow, in memory and on the volume. All growth is measured in segments: a group, a transaction or tags count as some.
 *
 * Memory is kept for segments that are about to be created. It counts as memory of their scope until they are there: otherwise hundreds of
 * changes could begin before the segments of the first one are counted.
 *
 * What is in memory is on the volume, too. A full one takes whatever the controller writes, since nothing could be deleted otherwise. So here is
 * where growth is kept from using up its reserve.
 */
import { ControllerError } from '../../protocol/controller/service.ts'
import { codedMessage } from '../../protocol/wire/coded-message.ts'
import { NEW_SEGMENT_BYTES } from '../limits.ts'

/** What scopes may have in memory (segment-store/state/state-memory.ts). */
export interface ScopeMemory {
  add(scope: string, bytes: number): void
  /** Why nothing more may be added; undefined if it may. */
  shortage(scope: string): string | undefined
}

export interface Volume {
  readonly isDiskFull: boolean
  /** Another program may have taken room while the store was quiet. Resolves when `mayGrow` knows of that. */
  measure(): Promise<void>
  /** Whether so many more bytes leave room for groups to read on, and for deletions. */
  mayGrow(bytes: number): boolean
  /** Whether groups can still store how far they have read. */
  readonly takesSmallChanges: boolean
}

export type Reserve = (segments: number) => void

/** What a new segment writes at most, with its share of the record that is stored in two steps and two twins. */
const WRITTEN_PER_SEGMENT = 4096

/** Segments of several changes. More follows that nobody has reserved, such as the first state of a group. */
const AT_ONCE_ON_FULL_VOLUME = 100

export class SegmentBudget {
  readonly #memory: ScopeMemory
  readonly #volume: Volume
  #reservedByAll = 0
  /** By streams that get segments: gives back what one of these has reserved. */
  readonly #reserved = new Map<string, () => void>()

  constructor(memory: ScopeMemory, volume: Volume) {
    this.#memory = memory
    this.#volume = volume
  }

  /** For what a group has read. Retention may free room once it is known, so this may take what is kept from new segments. */
  requireForCut(scope: string): void {
    this.#requireMemory(scope)
    if (!this.#volume.takesSmallChanges) throw noRoom()
  }

  #requireMemory(scope: string): void {
    const shortage = this.#memory.shortage(scope)
    if (shortage === undefined) return
    throw new ControllerError('resource-exhausted', codedMessage('memory-full', shortage))
  }

  #requireRoom(segments: number): void {
    const all = this.#reservedByAll + segments
    const areMany = this.#volume.isDiskFull && this.#reservedByAll > 0 && all > AT_ONCE_ON_FULL_VOLUME
    if (areMany || !this.#volume.mayGrow(all * WRITTEN_PER_SEGMENT)) throw noRoom()
  }

  /** What `grow` reserves for the segments that it creates is given back as they are there, or at its end. */
  async reserveWhile<R>(
    { scope, id }: { readonly scope: string; readonly id: string },
    grow: (reserve: Reserve) => Promise<R>,
  ): Promise<R> {
    await this.#volume.measure()
    let reserved = 0
    const count = (segments: number): void => {
      this.#memory.add(scope, (segments - reserved) * NEW_SEGMENT_BYTES)
      this.#reservedByAll += segments - reserved
      reserved = segments
    }
    const giveBack = (): void => count(Math.max(0, reserved - 1))
    try {
      return await grow((segments) => {
        count(0)
        this.#requireMemory(scope)
        this.#requireRoom(segments)
        count(segments)
        this.#reserved.set(id, giveBack)
      })
    } finally {
      count(0)
      if (this.#reserved.get(id) === giveBack) this.#reserved.delete(id)
    }
  }

  /** One of the segments is there. */
  recordCreated(id: string): void {
    this.#reserved.get(id)?.()
  }
}

function noRoom(): ControllerError {
  return new ControllerError(
    'resource-exhausted',
    'The disk of the store has no room for this. Truncate streams to make some',
  )
}
