/**
 * The back end that needs only the archive's object store. A record is an object that is created if its name is free, and
 * a journal is fenced by taking the next name first. See docs/formats/cluster.md.
 */
import { crc32 } from 'node:zlib'
import type { Host } from '../../base/host.ts'
import { inParallel } from '../../base/concurrency/queues.ts'
import { orAborted, sleep } from '../../base/concurrency/waiting.ts'
import { padded } from '../archive/chunk-format.ts'
import type { Objects } from '../archive/objects.ts'
import { type FileNumber, LogError } from '../log/durable-log.ts'
import {
  type ClusterBackend,
  FILES_PER_MEMBER,
  isBefore,
  type Journals,
  type JournalWriter,
  type MemberId,
  memberOfFile,
  type Membership,
  type Pace,
  type Position,
} from './backend.ts'

const JOURNALS = 'cluster/journals/'
const ROSTERS = 'cluster/rosters/'
const NAME = /^cluster\/journals\/(\d+)\/(\d+)\/(\d+)$/
const ENVELOPE_BYTES = 21
const MIB = 1024 * 1024
const AHEAD = { records: 32, bytes: 32 * MIB }
const REMOVALS_MAX = 16
/** A fence gives up after losing so many races against the writer. */
const RACES_MAX = 3
/** An idle journal grows every 2 s. */
const ALIVE = { looks: 5, pauseMs: 1000 }

export interface BucketOptions {
  readonly host: Pick<Host, 'clock' | 'random'>
  readonly objects: Objects
  /** See `Pace`. It bounds the cost of a node where each request is billed. */
  readonly intervalMs: number
}

export function bucketBackend<Roster extends { readonly version: number }>(
  options: BucketOptions,
): ClusterBackend<Roster> {
  const journals = new BucketJournals(options)
  const membership = bucketMembership<Roster>(options.objects, (member, known) =>
    journals.grows(member, known),
  )
  return { journals, membership, close: async () => undefined }
}

interface Listed extends Position {
  /** 0 for the object that ends a journal. */
  readonly bytes: number
}

interface Envelope {
  readonly isLast: boolean
  /** All records before this position were acknowledged when this one was sent. */
  readonly durableThrough: Position
}

class BucketJournals implements Journals {
  readonly pace: Pace
  readonly #options: BucketOptions
  readonly #objects: Objects

  constructor(options: BucketOptions) {
    const { intervalMs } = options
    this.pace = { recordBytes: 4 * MIB, eagerBytes: 4 * MIB, inFlightMax: 8, intervalMs, recordCost: MIB / 8 }
    this.#options = options
    this.#objects = options.objects
  }

  open(member: MemberId): JournalWriter {
    return new BucketWriter(this.#options, member)
  }

  async fence(member: MemberId, known?: Position): Promise<Position | 'alive'> {
    let at = await this.#durableThrough(member, known)
    for (let races = 0; races < RACES_MAX; ) {
      let found = await this.#envelope(at)
      if (found === undefined) {
        if ((await this.#objects.create(nameOf(at), [])) === 'created') found = 'end'
        else found = await this.#envelope(at)
        if (found !== 'end') races++
      }
      if (found === 'end') {
        // Rule F3: the name may have been free only because the collector had removed its record.
        const durable = await this.#durableThrough(member, at)
        if (!isBefore(at, durable)) return at
        at = durable
      } else if (found !== undefined) at = after(at, found.isLast)
    }
    return 'alive'
  }

  async *read(from: Position, until = Infinity): AsyncGenerator<Buffer> {
    const { file } = from
    const listed = await this.#list(`${fileName(file)}/`)
    // Only the record before `from` can tell that the file ends there.
    const first = Math.max(from.record - 1, 0)
    const wanted = listed.filter(({ record }) => record >= first && record < until)
    const reads: Promise<Buffer | undefined>[] = []
    let aheadBytes = 0
    for (let nth = 0; first + nth < until; nth++) {
      const at = { file, record: first + nth }
      if (wanted[nth]?.record !== at.record) throw this.#missing(at)
      for (let next = nth + reads.length; next < wanted.length; next++) {
        if (reads.length >= AHEAD.records || aheadBytes >= AHEAD.bytes) break
        reads.push(this.#objects.read(nameOf(wanted[next]!)))
        reads.at(-1)!.catch(() => undefined)
        aheadBytes += wanted[next]!.bytes
      }
      const object = await reads.shift()
      aheadBytes -= wanted[nth]!.bytes
      if (object === undefined) throw this.#missing(at)
      if (object.length === 0) {
        if (until < Infinity || isBefore(at, await this.#durableThrough(memberOfFile(file), at)))
          throw this.#missing(at)
        return
      }
      const { isLast } = this.#decode(at, object)
      if (at.record >= from.record) yield object.subarray(ENVELOPE_BYTES)
      if (isLast && until === Infinity) return
    }
  }

  async list(): Promise<FileNumber[]> {
    const files = new Set<FileNumber>()
    await this.#objects.list(JOURNALS, ({ name, bytes }) => {
      const position = positionOf(name)
      if (position !== undefined && bytes > 0) files.add(position.file)
    })
    return [...files]
  }

  /** Rule F2: an end object stays, because its writer may be paused for any length of time. */
  async remove(file: FileNumber): Promise<void> {
    const records = (await this.#list(`${fileName(file)}/`)).filter(({ bytes }) => bytes > 0)
    await inParallel(records, REMOVALS_MAX, (record) => this.#objects.remove(nameOf(record)))
  }

  /** Whether the journal gets another record within a few seconds. */
  async grows(member: MemberId, known?: Position): Promise<boolean> {
    const newest = (await this.#listFrom(member, known)).at(-1)
    for (let looks = 0; looks < ALIVE.looks && newest?.bytes !== 0; looks++) {
      await sleep(this.#options.host.clock, ALIVE.pauseMs, this.#objects.wait.signal)
      const later = await this.#list(`${journalName(member)}/`, newest && nameOf(newest))
      if (later.length > 0) return later.at(-1)!.bytes > 0
    }
    return false
  }

  /** The best lower bound of the journal's end that its newest record gives. */
  async #durableThrough(member: MemberId, known: Position | undefined): Promise<Position> {
    for (;;) {
      const newest = (await this.#listFrom(member, known)).findLast(({ bytes }) => bytes > 0)
      if (newest === undefined) return known ?? { file: member * FILES_PER_MEMBER, record: 0 }
      const envelope = await this.#envelope(newest)
      if (typeof envelope === 'object') return envelope.durableThrough
    }
  }

  #listFrom(member: MemberId, known: Position | undefined): Promise<Listed[]> {
    return this.#list(`${journalName(member)}/`, known && `${fileName(known.file)}/0`)
  }

  async #list(prefix: string, afterName?: string): Promise<Listed[]> {
    const listed: Listed[] = []
    const visit = ({ name, bytes }: { name: string; bytes: number }): void => {
      const position = positionOf(name)
      if (position !== undefined) listed.push({ ...position, bytes })
    }
    await this.#objects.list(prefix, visit, afterName)
    return listed
  }

  async #envelope(at: Position): Promise<Envelope | 'end' | undefined> {
    const bytes = await this.#objects.read(nameOf(at), { from: 0, to: ENVELOPE_BYTES })
    return bytes && (bytes.length === 0 ? 'end' : this.#decode(at, bytes))
  }

  #decode(at: Position, bytes: Buffer): Envelope {
    if (bytes.length < ENVELOPE_BYTES || bytes.readUInt32BE(ENVELOPE_BYTES - 4) !== crcOf(at, bytes))
      throw new LogError('damaged', `${nameOf(at)} in ${this.#objects.store.url} is corrupt`)
    const file = memberOfFile(at.file) * FILES_PER_MEMBER + bytes.readUInt32BE(1)
    return { isLast: bytes[0] === 1, durableThrough: { file, record: bytes.readUInt32BE(5) } }
  }

  #missing(at: Position): LogError {
    return new LogError('not-found', `${nameOf(at)} is missing from ${this.#objects.store.url}`)
  }
}

class BucketWriter implements JournalWriter {
  readonly #options: BucketOptions
  readonly #closing = new AbortController()
  #next: Position
  #durable: Position
  #last: Promise<unknown> = Promise.resolve()
  /** The acknowledgements of the last records of the previous two files. */
  #fileEnds: Promise<unknown>[] = [this.#last, this.#last]

  constructor(options: BucketOptions, member: MemberId) {
    this.#options = options
    this.#next = this.#durable = { file: member * FILES_PER_MEMBER, record: 0 }
  }

  append(record: Buffer, { isLast }: { readonly isLast: boolean }): Promise<Position> {
    const position = this.#next
    const next = after(position, isLast)
    this.#next = next
    // At most two files have unacknowledged records. See `OPEN_FILES_MAX`.
    const stored = this.#fileEnds[0]!.then(() => this.#store(position, record, isLast))
    stored.catch(() => undefined)
    // Rule F2: a fence may still take the name of an earlier record.
    const acknowledged = this.#last
      .then(() => orAborted(stored, this.#closing.signal))
      .then(() => {
        this.#durable = next
        return position
      })
    this.#last = acknowledged
    if (isLast) this.#fileEnds = [this.#fileEnds[1]!, acknowledged]
    return acknowledged
  }

  close(): void {
    this.#closing.abort(new LogError('fenced', 'The journal was closed'))
  }

  async #store(position: Position, record: Buffer, isLast: boolean): Promise<void> {
    const { host, objects } = this.#options
    const name = nameOf(position)
    const envelope = Buffer.allocUnsafe(ENVELOPE_BYTES)
    envelope.writeUInt8(isLast ? 1 : 0)
    envelope.writeUInt32BE(this.#durable.file % FILES_PER_MEMBER, 1)
    envelope.writeUInt32BE(this.#durable.record, 5)
    envelope.set(host.random.bytes(8), 9)
    envelope.writeUInt32BE(crcOf(position, envelope), ENVELOPE_BYTES - 4)
    if ((await objects.create(name, [envelope, record], this.#closing.signal)) === 'created') return
    // An earlier attempt may have created it.
    if ((await objects.read(name, { from: 0, to: ENVELOPE_BYTES }))?.equals(envelope) === true) return
    throw new LogError('fenced', 'Another node has fenced it')
  }
}

function bucketMembership<Roster extends { readonly version: number }>(
  objects: Objects,
  isAlive: Membership<Roster>['isAlive'],
): Membership<Roster> {
  const rosterName = (version: number): string => `${ROSTERS}${padded(version, 10)}`
  let known: { readonly name: string; readonly roster: Roster } | undefined
  const membership: Membership<Roster> = {
    isAlive,

    async read() {
      const before = known
      // A read costs a tenth of a listing, and nearly always finds nothing new.
      if (before !== undefined && (await objects.read(rosterName(before.roster.version + 1))) === undefined)
        return before.roster
      let name: string | undefined
      await objects.list(ROSTERS, (object) => (name = object.name), before?.name)
      if (name === undefined) return before?.roster
      const roster = parseRoster<Roster>(await objects.read(name), `${name} in ${objects.store.url}`)
      known = { name, roster }
      return roster
    },

    async propose(next) {
      // A free name alone would also accept a version that leaves a gap.
      const newest = known?.roster.version === next.version - 1 ? known.roster : await membership.read()
      if (newest !== undefined && newest.version !== next.version - 1) return false
      const [name, content] = [rosterName(next.version), Buffer.from(`${JSON.stringify(next)}\n`)]
      const isOwn =
        (await objects.create(name, [content])) === 'created' ||
        (await objects.read(name))?.equals(content) === true
      if (isOwn && next.version > (known?.roster.version ?? 0)) known = { name, roster: next }
      return isOwn
    },
  }
  return membership
}

function parseRoster<Roster>(bytes: Buffer | undefined, where: string): Roster {
  try {
    return JSON.parse(String(bytes)) as Roster
  } catch (cause) {
    throw new LogError('damaged', `The roster ${where} is missing or corrupt. Put it back`, { cause })
  }
}

function after({ file, record }: Position, isLast: boolean): Position {
  return isLast ? { file: file + 1, record: 0 } : { file, record: record + 1 }
}

function journalName(member: MemberId): string {
  return `${JOURNALS}${padded(member, 10)}`
}

function fileName(file: FileNumber): string {
  return `${journalName(memberOfFile(file))}/${padded(file % FILES_PER_MEMBER, 10)}`
}

function nameOf({ file, record }: Position): string {
  return `${fileName(file)}/${padded(record, 10)}`
}

function positionOf(name: string): Position | undefined {
  const [, member, file, record] = NAME.exec(name)?.map(Number) ?? []
  return record === undefined ? undefined : { file: member! * FILES_PER_MEMBER + file!, record }
}

function crcOf(position: Position, envelope: Buffer): number {
  return crc32(envelope.subarray(0, ENVELOPE_BYTES - 4), crc32(nameOf(position)))
}
