/**
 * The frames that wait for the log's writer: those of each container, and linked ones. Linked frames belong to several containers.
 * They share one write, and recovery keeps all of them or none.
 */
import { Fifo } from '../../base/concurrency/queues.ts'
import { type Frame, type FrameSource, LogError } from './durable-log.ts'

/** Further frames are linked only among themselves, so that a slow disk does not make one write of all that waits. */
const LINKED_BYTES_TARGET = 2 * 1024 * 1024

/** A frame that was taken from its container, and is waiting for space in a file. */
export interface Taken {
  readonly container: WriterContainer
  readonly frame: Frame
}

/** The writer gives each queue a turn. */
export interface FrameQueue {
  /** The frames that the log must write next, and together. */
  peek(): readonly Taken[] | undefined
  /** Removes those. Returns the queues that may have frames now. */
  shift(): Iterable<FrameQueue>
}

/** The writer's state for one container. */
export class WriterContainer implements FrameQueue {
  readonly id: number
  readonly source: FrameSource
  taken: Frame | undefined
  /** Sequence of the container's last frame; 0 if none was written or replayed by this process. */
  lastSequence: number
  /** The number of links that wait with frames of it. Its later frames must not overtake those. */
  links = 0

  constructor(options: { id: number; source: FrameSource; lastSequence: number }) {
    this.id = options.id
    this.source = options.source
    this.lastSequence = options.lastSequence
  }

  peek(): readonly Taken[] | undefined {
    if (this.links > 0) return undefined
    this.taken ??= this.source.take()
    return this.taken && [{ container: this, frame: this.taken }]
  }

  shift(): Iterable<FrameQueue> {
    this.taken = undefined
    return [this]
  }
}

interface Link {
  readonly containers: ReadonlySet<WriterContainer>
  readonly frames: Taken[]
}

export class LinkedFrames implements FrameQueue {
  /** The containers of the newest link, which still have its frames. */
  #open = new Set<WriterContainer>()
  #openBytes = 0
  readonly #closed = new Fifo<Link>()

  /** See `DurableLog.link`. */
  link(containers: readonly WriterContainer[], bytes: number): void {
    for (const container of containers) {
      if (!this.#open.has(container)) container.links++
      this.#open.add(container)
    }
    this.#openBytes += bytes
    if (this.#openBytes >= LINKED_BYTES_TARGET) this.#close()
  }

  peek(): readonly Taken[] | undefined {
    if (this.#closed.length === 0) this.#close()
    return this.#closed.next?.frames
  }

  shift(): Iterable<FrameQueue> {
    const { containers } = this.#closed.shift()!
    for (const container of containers) container.links--
    return [this, ...containers]
  }

  /** Removes the frames that it has taken. */
  takeAll(): Taken[] {
    const all: Taken[] = []
    while (this.#closed.length > 0) {
      all.push(...this.#closed.next!.frames)
      this.shift()
    }
    return all
  }

  #close(): void {
    const containers = this.#open
    if (containers.size === 0) return
    const frames: Taken[] = []
    for (const container of containers) {
      const { source, taken } = container
      container.taken = undefined
      for (let frame = taken ?? source.take(); frame !== undefined; frame = source.take())
        frames.push({ container, frame })
    }
    this.#closed.push({ containers, frames })
    this.#open = new Set()
    this.#openBytes = 0
  }
}

/** Stops the log. The other containers have applied their part of a link, which must not become durable alone. */
export function brokenLink(container: number): LogError {
  return new LogError(
    'damaged',
    `The log has stopped, because container ${container} failed in a write that it shares with others. Stored data is safe: restart the server`,
  )
}
