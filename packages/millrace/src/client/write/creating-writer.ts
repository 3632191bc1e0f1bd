/** A stream's writer as a store uses it. It refers to no handle, because a store keeps thousands of these open. */
import { type Creation, type Creator, findOrCreate, orCreate } from '../metadata/creation.ts'
import type { Segment, StreamMetadata } from '../metadata/metadata.ts'
import type { Meter } from '../stats.ts'
import type { Completion } from './completion.ts'
import type { EventSink } from './event-sink.ts'
import type { SegmentWriterParts } from './segment-writer.ts'
import type { Opening } from './sink-pool.ts'
import { StreamWriter } from './stream-writer.ts'

/** Part of `StoreContext`. */
interface Context extends Pick<SegmentWriterParts, 'host' | 'locations' | 'slabs'> {
  readonly controller: Creator['controller']
  readonly appendPool: SegmentWriterParts['pool']
  readonly sinks: Set<EventSink>
}

export interface CreatingWriterOptions extends Pick<Opening, 'source'>, Partial<Omit<Opening, 'source'>> {
  readonly bytesMax: number
  readonly meter: Meter
  readonly creation: Creation
}

export class CreatingWriter extends StreamWriter implements Creator {
  readonly controller: Creator['controller']
  readonly metadata: StreamMetadata
  creation: Creation
  /** The write that has supplied `creation`. */
  #supplier: Completion | undefined

  constructor(
    context: Context,
    metadata: StreamMetadata,
    { bytesMax, meter, creation, source, routes, onRoutes }: CreatingWriterOptions,
  ) {
    const { host, locations, slabs, appendPool: pool } = context
    let isFirst = routes === undefined
    super({ host, locations, slabs, pool, source, meter }, metadata, {
      bytesMax,
      routes,
      onRoutes,
      writable: (wait) => {
        // Later lookups follow a scale, and rarely find the stream missing.
        const find = (): Promise<readonly Segment[]> => {
          if (!isFirst) return metadata.writable(wait)
          isFirst = false
          return findOrCreate(context, this, wait)
        }
        return orCreate(this, find, {})
      },
      onClosed: () => context.sinks.delete(this.sink),
    })
    this.controller = context.controller
    this.metadata = metadata
    this.creation = creation
    context.sinks.add(this.sink)
  }

  /** If the stream is missing, the first pending write that is allowed to create it supplies the policy. */
  expect(completion: Completion, creation: Creation): void {
    if (this.creation.create !== false && this.#supplier?.settled === false) return
    this.creation = creation
    this.#supplier = completion
  }
}
