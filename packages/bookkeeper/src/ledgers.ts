/** BookKeeper's ledgers: their metadata in ZooKeeper, reading, and recovery. Every bookie of an ensemble has all entries. */
import { dirname } from 'node:path/posix'
import { BinaryWriter } from '@bufbuild/protobuf/wire'
import { type Bookie, Bookies, type Entry, LAST_ENTRY } from './bookies.ts'
import { type Context, Unavailable } from './context.ts'
import { encode, type Fields, Message } from './protobuf.ts'
import type { Change, ZooKeeper } from './zookeeper.ts'

const METADATA_START = Buffer.from('BookieMetadataFormatVersion\t3\n')
/** The fields of `LedgerMetadataFormat` in DataFormats.proto. */
const FIELD = {
  writeQuorum: 1,
  ensembleSize: 2,
  length: 3,
  lastEntry: 4,
  state: 5,
  fragments: 6,
  digest: 7,
  password: 8,
  ackQuorum: 9,
  createdMs: 10,
  custom: 11,
}
const [OPEN, IN_RECOVERY, CLOSED] = [1, 2, 3]
const CRC32 = 1

/** How far a reader asks ahead. */
const AHEAD_BYTES = 8 << 20
const AHEAD_ENTRIES_MAX = 512

/** One version of a ledger's metadata. */
export class Ledger {
  readonly id: number
  readonly path: string
  readonly version: number
  readonly #metadata: Message
  readonly #fragments: readonly { readonly first: number; readonly bookies: readonly string[] }[]

  constructor(id: number, path: string, version: number, metadata: Message) {
    this.id = id
    this.path = path
    this.version = version
    this.#metadata = metadata
    this.#fragments = metadata.buffers(FIELD.fragments).map((bytes) => {
      const fragment = new Message(bytes)
      return { first: fragment.number(2) ?? 0, bookies: fragment.buffers(1).map(String) }
    })
  }

  get(field: 'length' | 'lastEntry' | 'state' | 'ackQuorum'): number {
    return this.#metadata.number(FIELD[field]) ?? -1
  }

  get isClosed(): boolean {
    return this.get('state') === CLOSED
  }

  /** Millrace writes one fragment. BookKeeper's auto-recovery may add and rewrite fragments. */
  ensembleOf(entry: number): readonly string[] {
    return this.#fragments.findLast(({ first }) => first <= entry)!.bookies
  }

  creation(): Change {
    return { create: this.path, data: this.#encode({}) }
  }

  startOfRecovery(): Change {
    return { set: this.path, data: this.#encode({ [FIELD.state]: IN_RECOVERY }), version: this.version }
  }

  /** Closing does not fence. */
  closure(last: { readonly id: number; readonly length: number } | undefined): Change {
    const data = this.#encode({
      [FIELD.length]: last?.length ?? 0,
      [FIELD.lastEntry]: last?.id ?? -1,
      [FIELD.state]: CLOSED,
    })
    return { set: this.path, data, version: this.version }
  }

  #encode(changes: Fields): Buffer {
    const bytes = this.#metadata.with(changes)
    return Buffer.concat([METADATA_START, new BinaryWriter().bytes(bytes).finish()])
  }
}

type Copy = Entry | 'absent' | 'corrupt'

export class Ledgers {
  readonly #context: Context
  readonly #zooKeeper: ZooKeeper
  readonly #root: string
  /** For reading and recovery. A writer has its own connections, so that its adds do not wait behind reads. */
  readonly bookies: Bookies

  constructor(context: Context, zooKeeper: ZooKeeper, root: string) {
    this.#context = context
    this.#zooKeeper = zooKeeper
    this.#root = root
    this.bookies = this.newBookies()
  }

  newBookies(): Bookies {
    return new Bookies(this.#context, this.#zooKeeper, this.#root)
  }

  /** The hierarchical layout splits the ten digits of an id into 2, 4 and 4. */
  pathOf(id: number): string {
    const digits = String(id).padStart(10, '0')
    return `${this.#root}/${digits.slice(0, 2)}/${digits.slice(2, 6)}/L${digits.slice(6)}`
  }

  /** Returns an unused id whose parent znodes exist. */
  async reserve(): Promise<number> {
    const id = await this.#zooKeeper.nextNumber(`${this.#root}/idgen`, 'ID-')
    if (id < 0)
      throw this.#context.error(
        'io',
        `${this.#root} has used all 2^31 short ledger ids; use a new ledger root`,
      )
    await this.#zooKeeper.makePath(dirname(this.pathOf(id)))
    return id
  }

  /** The metadata of a ledger that is not stored yet. `labels` tell an operator whose it is. */
  draft(id: number, ensemble: readonly string[], labels: Readonly<Record<string, string>>): Ledger {
    const metadata = encode({
      [FIELD.writeQuorum]: ensemble.length,
      [FIELD.ensembleSize]: ensemble.length,
      [FIELD.length]: 0,
      [FIELD.lastEntry]: -1,
      [FIELD.state]: OPEN,
      [FIELD.fragments]: encode({ 1: [...ensemble], 2: 0 }),
      [FIELD.digest]: CRC32,
      [FIELD.password]: '',
      [FIELD.ackQuorum]: this.#context.quorum.ack,
      [FIELD.createdMs]: Math.floor(this.#context.host.clock.now()),
      [FIELD.custom]: Object.entries(labels).map(([key, value]) => encode({ 1: key, 2: value })),
    })
    return new Ledger(id, this.pathOf(id), 0, new Message(metadata))
  }

  /** Rejects with `not-found` if the ledger was deleted, and with `damaged` if its metadata is malformed. */
  async load(id: number): Promise<Ledger> {
    const path = this.pathOf(id)
    const znode = await this.#zooKeeper.get(path)
    if (znode === undefined) throw this.#context.error('not-found', `Ledger ${id} has been deleted`)
    const corrupt = (): Error =>
      this.#context.error('damaged', `The metadata of ledger ${id} in ${path} is corrupt`)
    if (!znode.data.subarray(0, METADATA_START.length).equals(METADATA_START))
      throw /^BookieMetadataFormatVersion\t\d+\n/.test(String(znode.data))
        ? this.#context.error('unknown-version', `${path} is not ledger metadata of version 3`)
        : corrupt()
    try {
      const metadata = new Message(znode.data.subarray(METADATA_START.length), { isDelimited: true })
      return new Ledger(id, path, znode.version, metadata)
    } catch {
      throw corrupt()
    }
  }

  /** The entries of a closed ledger, from this one to at most `last`. */
  async *entries(
    ledger: Ledger,
    from: number,
    last: number = ledger.get('lastEntry'),
  ): AsyncGenerator<Entry> {
    const meanBytes = (ledger.get('length') + 1) / (ledger.get('lastEntry') + 1)
    const aheadMax = Math.min(Math.ceil(AHEAD_BYTES / meanBytes), AHEAD_ENTRIES_MAX)
    let source: string | undefined
    let ahead: Promise<Copy | undefined>[] = []
    // Asking all bookies finds one that has the entry and is fast, without waiting for a timeout.
    const askAll = (id: number): Promise<Copy> =>
      this.#ask(
        ledger.ensembleOf(id),
        async (bookie) => ({ bookie, copy: await bookie.read(ledger.id, id) }),
        (answers) => {
          const found = answers.find(({ copy }) => typeof copy === 'object')
          source = found?.bookie.id
          if (found !== undefined || answers.length < ledger.ensembleOf(id).length) return found?.copy
          return answers.some(({ copy }) => copy === 'corrupt') ? 'corrupt' : 'absent'
        },
      )
    const insist = async (id: number): Promise<Entry> => {
      const copy = await askAll(id).catch(unlessUnavailable)
      if (typeof copy === 'object') return copy
      const { version } = ledger
      ledger = await this.load(ledger.id)
      if (copy === undefined || ledger.version !== version) throw new Unavailable('No bookie has answered')
      const where = `Entry ${id} of ledger ${ledger.id} is ${copy} on ${ledger.ensembleOf(id).join(', ')}`
      throw this.#context.error(copy === 'absent' ? 'not-found' : 'damaged', where)
    }
    for (let id = from; id <= last; id++) {
      let entry = await ahead.shift()
      if (typeof entry !== 'object') {
        ahead = []
        entry = await this.#context.retry(() => insist(id))
      }
      // Refilling by halves sends many requests in one system call.
      if (ahead.length <= aheadMax / 2 && id < last) {
        const bookie = this.bookies.get(source!)
        for (let next = id + 1 + ahead.length; ahead.length < aheadMax && next <= last; next++)
          ahead.push(bookie.then((open) => open.read(ledger.id, next)).catch(() => undefined))
      }
      yield entry
    }
  }

  async entry(ledger: Ledger, id: number): Promise<Entry> {
    return (await this.entries(ledger, id, id).next()).value as Entry
  }

  /** Fences a ledger and closes it after its last entry that may have been acknowledged. Concurrent calls agree. */
  async recover(id: number): Promise<Ledger> {
    for (;;) {
      const closed = await this.#context.retry(async () => {
        const ledger = await this.load(id)
        if (ledger.isClosed) return ledger
        const isOpen = ledger.get('state') === OPEN
        await this.#zooKeeper.write(
          isOpen ? ledger.startOfRecovery() : ledger.closure(await this.#settle(ledger)),
        )
        return undefined
      })
      if (closed !== undefined) return closed
    }
  }

  /** Stops the writer, replicates the entries that it had in flight, and returns the last one. */
  async #settle(ledger: Ledger): Promise<Entry | undefined> {
    const ensemble = ledger.ensembleOf(Infinity)
    const ack = ledger.get('ackQuorum')
    // Without so many bookies, the others are fewer than the ack quorum.
    const veto = ensemble.length - ack + 1
    // Every read fences: a bookie that missed the first one could otherwise deny an entry and then accept it.
    const read = (id: number) => (bookie: Bookie) => bookie.read(ledger.id, id, { fences: true })
    const confirmed = await this.#ask(ensemble, read(LAST_ENTRY), (copies) => {
      const valid = copies.filter((copy) => copy !== 'corrupt')
      if (valid.length < veto) return undefined
      return Math.max(...valid.map((copy) => (copy === 'absent' ? -1 : copy.confirmed)))
    })
    let last: Entry | undefined
    const writes: Promise<unknown>[] = []
    for (let id = Math.max(confirmed, 0); ; id++) {
      const entry = await this.#ask(ledger.ensembleOf(id), read(id), (copies) => {
        const isAbsent = id > confirmed && copies.filter((copy) => copy === 'absent').length >= veto
        return copies.find((copy) => typeof copy === 'object') ?? (isAbsent ? 'absent' : undefined)
      })
      if (entry === 'absent') break
      last = entry
      if (id === confirmed) continue
      const write = this.#ask(
        ledger.ensembleOf(id),
        (bookie) => bookie.add(ledger.id, id, [entry.body], { isRecovery: true }),
        // With a quorum of 2/2 and one bookie dead, the acknowledged entries have only one living copy too.
        (answers, isFinal) => answers.length >= (isFinal ? Math.min(ack, veto) : ack) || undefined,
      )
      write.catch(() => undefined)
      writes.push(write)
    }
    await Promise.all(writes)
    return last
  }

  /** Asks all bookies at once, until their answers allow a decision. Rejects with `Unavailable` if they never do. */
  #ask<Answer, Decision>(
    ensemble: readonly string[],
    ask: (bookie: Bookie) => Promise<Answer>,
    decide: (answers: readonly Answer[], isFinal: boolean) => Decision | undefined,
  ): Promise<Decision> {
    return new Promise((resolve, reject) => {
      const answers: Answer[] = []
      let waiting = ensemble.length
      const count = (): void => {
        if (--waiting < 0) return
        const decision = decide(answers, waiting === 0)
        if (decision === undefined && waiting > 0) return
        waiting = 0
        if (decision === undefined) reject(new Unavailable('Too few bookies have answered'))
        else resolve(decision)
      }
      for (const id of ensemble)
        this.bookies
          .get(id)
          .then(ask)
          .then((answer) => void answers.push(answer), unlessUnavailable)
          .then(count, reject)
    })
  }
}

function unlessUnavailable(error: unknown): undefined {
  if (!(error instanceof Unavailable)) throw error
  return undefined
}
