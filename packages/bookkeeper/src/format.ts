/** Millrace's znodes and entries. See docs/formats/bookkeeper.md. */
import type { Context } from './context.ts'
import type { ZooKeeper } from './zookeeper.ts'

const FORMAT = 1

/** Bookies close the connection for a frame above 5 MiB. */
const PART_BYTES_MAX = 1 << 20
const PART_HEAD_BYTES = 8

/** A record is split into parts, each the payload of one entry. */
export interface Part {
  readonly record: number
  readonly index: number
  readonly count: number
  readonly bytes: Buffer
}

/** Returns the payloads of a record's entries, without copying it. */
export function splitRecord(record: number, bytes: Buffer): [head: Buffer, bytes: Buffer][] {
  const count = Math.max(1, Math.ceil(bytes.length / PART_BYTES_MAX))
  return Array.from({ length: count }, (_, index) => {
    const head = Buffer.allocUnsafe(PART_HEAD_BYTES)
    head.writeUInt32BE(record)
    head.writeUInt16BE(index, 4)
    head.writeUInt16BE(count, 6)
    return [head, bytes.subarray(index * PART_BYTES_MAX, (index + 1) * PART_BYTES_MAX)]
  })
}

export function partOf({ payload }: { readonly payload: Buffer }): Part {
  return {
    record: payload.readUInt32BE(),
    index: payload.readUInt16BE(4),
    count: payload.readUInt16BE(6),
    bytes: payload.subarray(PART_HEAD_BYTES),
  }
}

export interface JournalState {
  /** The newest file. */
  readonly file: number
  /** That file's ledger. Absent if the journal was fenced before it was opened. */
  readonly ledger?: number
  /** When a fence began, in milliseconds since 1970. From then on the journal gets no new ledger. */
  readonly fencedMs?: number
  /** The number of records in the newest file, once the fence is complete. */
  readonly records?: number
}

export interface FileState {
  readonly ledger: number
}

export function encodeState(state: object): Buffer {
  return Buffer.from(JSON.stringify({ format: FORMAT, ...state }))
}

/** The znodes of one cluster. */
export class Znodes {
  readonly zooKeeper: ZooKeeper
  readonly clusterId: string
  readonly roster: string
  readonly alive: string
  readonly journals: string
  readonly files: string
  readonly #context: Context

  constructor(context: Context, zooKeeper: ZooKeeper, ledgerRoot: string, clusterId: string) {
    // BookKeeper's tools take unknown children of the ledger root for ledgers, or refuse to work.
    const root = `${ledgerRoot}-millrace/${clusterId}`
    this.zooKeeper = zooKeeper
    this.clusterId = clusterId
    this.roster = `${root}/roster`
    this.alive = `${root}/alive`
    this.journals = `${root}/journals`
    this.files = `${root}/files`
    this.#context = context
  }

  /** Reads what `encodeState` has made. */
  async read<State>(path: string): Promise<{ state: State; version: number } | undefined> {
    const znode = await this.zooKeeper.get(path)
    if (znode === undefined) return undefined
    let state: State & { format?: unknown }
    try {
      state = JSON.parse(znode.data.toString()) as typeof state
    } catch {
      throw this.#context.error('damaged', `The znode ${path} is not JSON`, {
        remedy: 'Run `millrace repair`',
        path: path === this.roster ? 'cluster/rosters' : path,
      })
    }
    if (state.format === FORMAT) return { state, version: znode.version }
    const message = `The znode ${path} has format ${state.format}; upgrade Millrace, which reads only ${FORMAT}`
    throw this.#context.error('unknown-version', message)
  }
}
