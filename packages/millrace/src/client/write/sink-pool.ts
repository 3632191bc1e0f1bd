/**
 * The sinks behind `stream.write`, shared by all handles of a stream. A sink per handle would be simpler, but segment
 * stores remember every writer for weeks or forever.
 */
import { Fifo } from '../../base/concurrency/queues.ts'
import type { Random } from '../../base/host.ts'
import type { EventSink } from './event-sink.ts'
import type { Source } from './segment-writer.ts'

/** When this many are open, an idle one is closed before another one is made. */
const SINKS_MAX = 1000
/** Sinks that are looked at for each new one. All may be busy, after a burst of writes to many streams. */
const VISITS_MAX = 8

interface Entry {
  readonly name: string
  readonly sink: EventSink
  /** Whether it was asked for again since its creation, or since eviction last passed it. */
  isUsed: boolean
}

export class SinkPool {
  readonly #id: string
  /** Sources from `takeSource` that are free for reuse. */
  readonly #free: Source[] = []
  #sources = 0
  readonly #numbers = { next: 0 }
  readonly #sinks = new Map<string, Entry>()
  /** Eviction by second chance, because keeping an LRU order would cost every write. */
  readonly #evictionOrder = new Fifo<Entry>()

  constructor(random: Random) {
    this.#id = random.bytes(16).toString('hex')
  }

  /** Returns the sink with this name, creating it if needed. A recreated sink keeps its writer identity. */
  get(name: string, make: (source: Source) => EventSink): EventSink {
    const known = this.#sinks.get(name)
    if (known !== undefined) {
      known.isUsed = true
      return known.sink
    }
    this.#closeIdle()
    const entry = { name, sink: make(this.#source(name)), isUsed: false }
    this.#sinks.set(name, entry)
    this.#evictionOrder.push(entry)
    return entry.sink
  }

  /**
   * A source for an unshared sink. Sources are reused, so opening a writer per request does not create a new identity
   * each time.
   */
  takeSource(): Source {
    return this.#free.pop() ?? this.#source(`${++this.#sources}`)
  }

  /** Call after its sink has closed. */
  releaseSource(source: Source): void {
    this.#free.push(source)
  }

  #source(name: string): Source {
    return { name: `${this.#id} ${name}`, numbers: this.#numbers }
  }

  #closeIdle(): void {
    for (let left = VISITS_MAX; left > 0 && this.#sinks.size >= SINKS_MAX; left--) {
      const entry = this.#evictionOrder.shift()!
      if (entry.isUsed || !entry.sink.idle) {
        entry.isUsed = false
        this.#evictionOrder.push(entry)
      } else {
        entry.sink.close()
        this.#sinks.delete(entry.name)
      }
    }
  }
}
