/**
 * The sinks behind `stream.write`, shared by all handles of a stream. A sink per handle would be simpler, but segment
 * stores remember every writer for weeks or forever.
 */
import type { Random } from '../../base/host.ts'
import type { EventSink } from './event-sink.ts'
import type { Source } from './segment-writer.ts'

/** When this many are open, an idle one is closed before another one is made. */
const SINKS_MAX = 1000

export class SinkPool {
  readonly #id: string
  /** Sources from `takeSource` that are free for reuse. */
  readonly #free: Source[] = []
  #sources = 0
  readonly #numbers = { next: 0 }
  /** The least recently used sink first. */
  readonly #sinks = new Map<string, EventSink>()

  constructor(random: Random) {
    this.#id = random.bytes(16).toString('hex')
  }

  /** Returns the sink with this name, creating it if needed. A recreated sink keeps its writer identity. */
  get(name: string, make: (source: Source) => EventSink): EventSink {
    let sink = this.#sinks.get(name)
    if (sink === undefined) {
      if (this.#sinks.size >= SINKS_MAX) this.#closeIdle()
      sink = make(this.#source(name))
    } else this.#sinks.delete(name)
    this.#sinks.set(name, sink)
    return sink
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
    for (const [name, sink] of this.#sinks) {
      if (!sink.idle) continue
      sink.close()
      this.#sinks.delete(name)
      return
    }
  }
}
