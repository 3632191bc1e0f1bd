/** The memory that the partitions of a broker take for batches before a connection can be charged for them. */
import { Fifo } from '../../base/concurrency/queues.ts'
import type { Clock } from '../../base/host.ts'
import { Spares } from '../../base/spares.ts'
import { type BrokerEnv, Changes } from '../env.ts'
import { DirectWrites } from '../inbox/direct-writes.ts'
import { KeptEvents } from '../inbox/kept.ts'

/** The limits are separate, so that writers never wait for readers, and a slow archive delays only its own readers. */
export interface BatchMemory {
  readonly decompressed: Decompressed
  readonly localReads: Reads
  /** From the archive or from another node. */
  readonly remoteReads: Reads
  /** Of local batches whose transaction has ended. Producers wait for these. */
  readonly commitReads: Reads
  readonly deliveries: Deliveries
  readonly kept: KeptEvents
  readonly direct: DirectWrites
  readonly spares: Spares
  /** What all inboxes keep on the disk. */
  inboxBytes: number
}

export function batchMemory(env: BrokerEnv): BatchMemory {
  const { budget } = env
  const { clock } = env.host
  return {
    decompressed: new Decompressed(budget.decompressed),
    localReads: new Reads(clock, budget.localReads),
    remoteReads: new Reads(clock, budget.remoteReads),
    commitReads: new Reads(clock, budget.commitReads),
    deliveries: new Deliveries(clock, budget.deliveries),
    // This is a part of `inFlight`. Streams whose deliveries hang must leave most of that to the others.
    kept: new KeptEvents(budget.deliveries / 2),
    direct: new DirectWrites(env),
    spares: new Spares(clock, budget.spares),
    inboxBytes: 0,
  }
}

/**
 * Admission control sees only a request's bytes, and those can decompress to 30,000 times as many. So the partitions of a broker
 * count their decompressed values until these are durable, and wait before they decompress more.
 */
class Decompressed {
  readonly #released = new Changes()
  readonly #bytesMax: number
  #bytes = 0

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  /** Undefined if there is room for another batch. */
  obstacle(signal: AbortSignal): Promise<void> | undefined {
    return this.#bytes < this.#bytesMax ? undefined : this.#released.next(signal)
  }

  /** Runs `work` as soon as there is room for another batch. */
  async whenFree<T>(signal: AbortSignal, work: () => T): Promise<T> {
    while (this.#bytes >= this.#bytesMax) await this.#released.next(signal)
    return work()
  }

  hold(bytes: number, until: Promise<unknown>): void {
    const release = (): void => {
      this.#bytes -= bytes
      this.#released.notify()
    }
    this.#bytes += bytes
    until.then(release, release)
  }
}

/** Await it before each allocation, and before the next call. The bytes count until the read has ended. */
export type Reserve = (bytes: number) => Promise<void> | undefined

/** Smaller reads do not add up to much within one loop iteration. */
const LARGE_READ_BYTES = 256 * 1024

interface Read {
  bytes: number
  /** Set while it waits. */
  grant?: (() => void) | undefined
}

/**
 * A read gets a whole batch, however little it asks for, and learns the batch's size only as it goes. The oldest read never
 * waits for another, so reads that grow cannot deadlock.
 */
export class Reads {
  readonly #clock: Clock
  readonly #bytesMax: number
  /** Oldest first. */
  readonly #running = new Set<Read>()
  readonly #waiting = new Fifo<Read>()
  #isWakeDue = false
  #bytes = 0
  /** The part of `#bytes` whose reads have ended in this loop iteration. A socket keeps them that long, even if it is evicted. */
  #endedBytes = 0

  constructor(clock: Clock, bytesMax: number) {
    this.#bytesMax = bytesMax
    this.#clock = clock
  }

  get isIdle(): boolean {
    return this.#running.size === 0
  }

  async run<T>(work: (reserve: Reserve) => Promise<T>): Promise<T> {
    const read: Read = { bytes: 0 }
    this.#running.add(read)
    try {
      return await work((bytes) => this.#reserve(read, bytes))
    } finally {
      this.#running.delete(read)
      if (read.bytes >= LARGE_READ_BYTES) this.#endedBytes += read.bytes
      else this.#bytes -= read.bytes
      this.#wakeSoon()
    }
  }

  #reserve(read: Read, bytes: number): Promise<void> | undefined {
    const take = (): undefined => {
      read.grant = undefined
      read.bytes += bytes
      this.#bytes += bytes
    }
    if (bytes === 0 || this.#bytes < this.#bytesMax) return take()
    if (this.#endedBytes === 0 && read === this.#running.values().next().value) return take()
    this.#waiting.push(read)
    return new Promise((resolve) => {
      read.grant = () => resolve(take())
    })
  }

  /** In the next loop iteration, when the sockets have taken what was read. */
  #wakeSoon(): void {
    if (this.#isWakeDue || (this.#waiting.length === 0 && this.#endedBytes === 0)) return
    this.#isWakeDue = true
    this.#clock.defer(() => {
      this.#isWakeDue = false
      this.#bytes -= this.#endedBytes
      this.#endedBytes = 0
      this.#running.values().next().value?.grant?.()
      while (this.#waiting.length > 0 && this.#bytes < this.#bytesMax) this.#waiting.shift()!.grant?.()
    })
  }
}

/** A delivery keeps its memory while it waits for another node. So one stream gets only a part of it. */
class Deliveries {
  readonly #all: Reads
  readonly #byStream = new Map<string, Reads>()
  readonly #newPart: () => Reads

  constructor(clock: Clock, bytesMax: number) {
    this.#all = new Reads(clock, bytesMax)
    this.#newPart = () => new Reads(clock, bytesMax / 4)
  }

  async run<T>(stream: string, work: (reserve: Reserve) => Promise<T>): Promise<T> {
    const part = this.#byStream.getOrInsertComputed(stream, () => this.#newPart())
    try {
      return await part.run((inPart) =>
        this.#all.run((inAll) => work((bytes) => inPart(bytes)?.then(() => inAll(bytes)) ?? inAll(bytes))),
      )
    } finally {
      if (part.isIdle && this.#byStream.get(stream) === part) this.#byStream.delete(stream)
    }
  }
}
