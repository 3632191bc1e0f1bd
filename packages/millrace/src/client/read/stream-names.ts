/** Finds `event.stream`. Segments have stored names, but an application can reach a stream only by its creator's spelling. */
import { LruCache } from '../../base/collections/lru.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import { storedName, streamOfSegment } from '../../protocol/names.ts'
import { spelledNames } from '../metadata/stream-name.ts'

const SEGMENTS_MAX = 10_000

export class StreamNames {
  readonly #controller: ControllerService
  readonly #asked: string
  /** By segment, because a recreated stream can have another spelling. */
  #names: LruCache<string, string> | undefined

  /** `asked` is the name that the application reads. */
  constructor(controller: ControllerService, asked: string) {
    this.#controller = controller
    this.#asked = asked
  }

  /** Undefined if `find` has to ask the controller. */
  peek(segment: string): string | undefined {
    const stored = streamOfSegment(segment)
    if (!stored.includes('.')) return stored
    return stored === storedName(this.#asked) ? this.#asked : this.#names?.get(segment)
  }

  async find(segment: string, signal: AbortSignal): Promise<string> {
    const known = this.peek(segment)
    if (known !== undefined) return known
    const [name] = await spelledNames(this.#controller, [streamOfSegment(segment)], { signal })
    this.#names ??= new LruCache(SEGMENTS_MAX)
    this.#names.set(segment, name!)
    return name!
  }
}
