/**
 * On a single server, all containers share one log, which can make frames of several durable together. So an inbox stores only a
 * batch's header there, in the write that appends its events to the segments. That saves the second copy, and the second fsync.
 */
import { assert } from '../../base/assert.ts'
import { freeUnlessPooled } from '../../base/offload.ts'
import type { KeyRange } from '../../protocol/key-range.ts'
import type { Container } from '../../segment-store/container/container.ts'
import type { SegmentStore } from '../../segment-store/segment-store.ts'
import { isFenced, type Segment } from '../../segment-store/state/segment.ts'
import type { BrokerEnv } from '../env.ts'
import { appendOf } from '../partition/appends.ts'
import type { Kept } from './kept.ts'
import type { Part } from './parts.ts'
import { ROUND_BYTES } from './records.ts'

type Target = KeyRange & { readonly name: string }

/** The events that wait for one segment. */
interface Append {
  readonly container: Container
  readonly segment: Segment
  readonly parts: Part[]
}

export class DirectWrites {
  readonly #store: SegmentStore
  readonly #tenants: BrokerEnv['tenants']
  #isSharing = false
  /** The rest is empty whenever other code runs, so no segment can be sealed between its check and its append. */
  #appends = new Map<string, Append>()
  #batches: Kept[] = []
  #inboxes: Container[] = []
  #bytes = 0

  constructor({ store, tenants }: Pick<BrokerEnv, 'store' | 'tenants'>) {
    this.#store = store
    this.#tenants = tenants
  }

  /** With a capacity, each segment's events must take their turn. */
  get isPossible(): boolean {
    return this.#store.canLink && this.#tenants.capacity === undefined
  }

  /** The batches that `work` writes before it returns share one append to each segment. */
  sharing<T>(work: () => T): T {
    assert(!this.#isSharing, 'Requests begin one after the other')
    this.#isSharing = true
    try {
      return work()
    } finally {
      this.#isSharing = false
      this.#flush()
    }
  }

  /**
   * Appends the events, together with what `addEntry` stores in the `inbox`. Returns false, and does nothing, unless the `targets`
   * take all of them now.
   */
  write(kept: Kept, targets: readonly Target[], inbox: Container, addEntry: () => void): boolean {
    try {
      const appends = kept.parts.map((part) => this.#appendTo(targets[part.indexIn(targets)]))
      const bytes = this.#bytes + kept.events.length
      if (appends.includes(undefined) || this.#store.diskSpace(bytes) !== 'open') return false
      addEntry()
      kept.parts.forEach((part, nth) => appends[nth]!.parts.push(part))
      this.#batches.push(kept)
      this.#inboxes.push(inbox)
      this.#bytes = bytes
      return true
    } finally {
      if (!this.#isSharing || this.#bytes >= ROUND_BYTES) this.#flush()
    }
  }

  /** Undefined if the segment would refuse events. */
  #appendTo(target: Target | undefined): Append | undefined {
    if (target === undefined) return undefined
    const known = this.#appends.get(target.name)
    if (known !== undefined) return known
    const container = this.#store.containerOf(target.name)
    const segment = container.find(target.name)
    if (segment === undefined || isFenced(segment)) return undefined
    if (container.refusalOf(appendOf(segment, [], 0)) !== undefined) return undefined
    const append = { container, segment, parts: [] }
    this.#appends.set(target.name, append)
    return append
  }

  #flush(): void {
    if (this.#appends.size === 0) return
    const appends = this.#appends
    const batches = this.#batches
    const containers = this.#inboxes
    const bytes = this.#bytes
    this.#appends = new Map()
    this.#batches = []
    this.#inboxes = []
    this.#bytes = 0
    if (batches.length === 0) return
    try {
      for (const append of appends.values()) {
        if (append.parts.length === 0) continue
        containers.push(append.container)
        this.#submit(append)
      }
    } finally {
      this.#store.link(containers, bytes)
    }
    for (const { events } of batches) freeUnlessPooled(events)
    // The cache has the events now, and cannot drop them before they are durable.
    containers[0]!.whenDurable({ settle: () => batches.forEach((kept) => kept.release()) })
  }

  /** A refusal stops the container, and with it the log, because the inboxes have taken the batches. */
  #submit({ container, segment, parts }: Append): void {
    const data = parts.map(({ events }) => events)
    const count = parts.reduce((sum, part) => sum + part.count, 0)
    container.inOneFrame(() => {
      const outcome = container.submit(appendOf(segment, data, count))
      assert('operation' in outcome, 'A segment that was checked takes its events')
    })
    for (const { keyless } of parts) this.#store.loads.appendedKeyless(segment, keyless[0], keyless[1])
  }
}
