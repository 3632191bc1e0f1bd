/**
 * Keeps memory for segments that are about to be created. It counts as memory of their scope until they are there: otherwise hundreds of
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

/** What the volume has: `little` if it is full, and its reserve still takes small changes. */
export type Room = 'enough' | 'little' | 'none'

/** A change that `isOwed` may be of any size on a full volume: the events of a commit may be what fills it, and can be truncated only afterwards. */
export type Reserve = (segments: number, options?: { readonly isOwed: boolean }) => void

/** For all changes on a full volume until something is truncated or deleted. They write up to some 500 KB, and leave the rest to the readers of groups. */
const SEGMENTS_ON_FULL_VOLUME = 100

export class SegmentMemory {
  readonly #memory: ScopeMemory
  readonly #room: () => Room
  #takenWhileFull = 0
  /** By streams that get segments: gives back what one of these has reserved. */
  readonly #reserved = new Map<string, () => void>()

  constructor(memory: ScopeMemory, room: () => Room) {
    this.#memory = memory
    this.#room = room
  }

  /** Throws if the scope may have nothing more, or the volume has no room for a change of so many segments. */
  require(scope: string, segments = 0, options?: Parameters<Reserve>[1]): void {
    const shortage = this.#memory.shortage(scope)
    if (shortage !== undefined)
      throw new ControllerError('resource-exhausted', codedMessage('memory-full', shortage))
    const room = this.#room()
    const taken = room === 'enough' ? 0 : this.#takenWhileFull + segments
    const isTooMuch = (options?.isOwed === true ? taken - segments : taken) > SEGMENTS_ON_FULL_VOLUME
    if (room === 'none' || isTooMuch)
      throw new ControllerError(
        'resource-exhausted',
        'The disk of the store is full. Truncate streams to make room',
      )
    this.#takenWhileFull = taken
  }

  /** Room may have come back unnoticed. If not, `none` still ends the changes before they harm deletions. */
  noteFreed(): void {
    this.#takenWhileFull = 0
  }

  /** What `grow` reserves for the segments that it creates is given back as they are there, or at its end. */
  async reserveWhile<R>(
    { scope, id }: { readonly scope: string; readonly id: string },
    grow: (reserve: Reserve) => Promise<R>,
  ): Promise<R> {
    let reserved = 0
    const count = (segments: number): void => {
      this.#memory.add(scope, (segments - reserved) * NEW_SEGMENT_BYTES)
      reserved = segments
    }
    const giveBack = (): void => count(Math.max(0, reserved - 1))
    try {
      return await grow((segments, options) => {
        count(0)
        this.require(scope, segments, options)
        count(segments)
        this.#reserved.set(id, giveBack)
      })
    } finally {
      count(0)
      if (this.#reserved.get(id) === giveBack) this.#reserved.delete(id)
    }
  }

  /** One of the segments is there. */
  noteCreated(id: string): void {
    this.#reserved.get(id)?.()
  }
}
