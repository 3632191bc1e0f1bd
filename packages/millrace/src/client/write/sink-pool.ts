/**
 * The sinks that `stream.write` uses, shared by all handles of a stream. A sink for each handle would be simpler, but segment stores
 * remember each writer of a segment for weeks or for ever.
 */
import type { Random } from '../../base/host.ts'
import type { EventSink } from './event-sink.ts'
import type { Source } from './segment-writer.ts'

/** When this many are open, an idle one is closed before another one is made. */
const SINKS_MAX = 1000

export class SinkPool {
  readonly #id: string
  /** Those of `takeSource` that nobody uses now, and how many there are. */
  readonly #free: Source[] = []
  #sources = 0
  readonly #numbers = { next: 0 }
  /** The least recently used sink first. */
  readonly #sinks = new Map<string, EventSink>()

  constructor(random: Random) {
    this.#id = random.bytes(16).toString('hex')
  }

  /** The sink of this name; made if there is none. Its writers get `source`, and are known to the stores if it was closed and is made again. */
  get(name: string, make: (source: Source) => EventSink): EventSink {
    let sink = this.#sinks.get(name)
    if (sink === undefined) {
      if (this.#sinks.size >= SINKS_MAX) this.#closeIdle()
      sink = make(this.#source(name))
    } else this.#sinks.delete(name)
    this.#sinks.set(name, sink)
    return sink
  }

  /** For a sink that is not shared. A program may open a writer for each request, one after the other: then all of them are one to the stores. */
  takeSource(): Source {
    return this.#free.pop() ?? this.#source(`${++this.#sources}`)
  }

  /** Its sink is closed. */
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
