import { type Context, isDamage } from './context.ts'
import { FILES_PER_MEMBER, type Journals, type Position } from './contract.ts'
import { encodeState, type FileState, type JournalState, partOf, type Znodes } from './format.ts'
import type { Ledger, Ledgers } from './ledgers.ts'
import { Writer } from './writer.ts'

/** A bookie forgets the fence of a deleted ledger. By this time its writer has long given up. */
const FENCE_KEPT_MS = 24 * 3600 * 1000

/** The length of a journal's last file if its ledger was lost before the fence. No replay can take that file for complete. */
const RECORDS_UNKNOWN = 2 ** 32

/** A bookie joins concurrent adds into one fsync, so a record need not wait for the one before it. */
const PACE: Journals['pace'] = {
  recordBytes: 768 << 10,
  inFlightMax: 8,
  eagerBytes: 1,
  intervalMs: 0,
  recordCost: 8 << 10,
}

export function bookKeeperJournals(context: Context, znodes: Znodes, ledgers: Ledgers): Journals {
  const { zooKeeper } = znodes

  async function fence(member: number): Promise<Position> {
    const path = `${znodes.journals}/${member}`
    for (;;) {
      const stored = await znodes.read<JournalState>(path)
      const fencedMs = context.host.clock.now()
      if (stored === undefined) {
        const data = encodeState({ file: member * FILES_PER_MEMBER, fencedMs, records: 0 })
        await zooKeeper.write({ create: path, data })
        continue
      }
      const { state, version } = stored
      if (state.records !== undefined) return { file: state.file, record: state.records }
      const progress =
        state.fencedMs === undefined ? { fencedMs } : { fencedMs, records: await recover(state.ledger!) }
      await zooKeeper.write({ set: path, data: encodeState({ ...state, ...progress }), version })
    }
  }

  async function recover(ledger: number): Promise<number> {
    try {
      return await countRecords(await ledgers.recover(ledger))
    } catch (error) {
      if (isDamage(error)) return RECORDS_UNKNOWN
      throw error
    }
  }

  /** A recovered ledger may end within a record, which does not count. */
  async function countRecords(ledger: Ledger): Promise<number> {
    if (ledger.get('lastEntry') < 0) return 0
    const { record, index, count } = partOf(await ledgers.entry(ledger, ledger.get('lastEntry')))
    return index === count - 1 ? record + 1 : record
  }

  /** The first entry of a record. It is beyond the ledger if the record is. */
  async function seek(ledger: Ledger, wanted: number): Promise<number> {
    // Every record has at least one entry, so no step goes too far.
    let id = wanted
    while (id > 0 && id <= ledger.get('lastEntry')) {
      const { record, index, count } = partOf(await ledgers.entry(ledger, id))
      if (record === wanted) break
      id += count - index + (wanted - record - 1)
    }
    return id
  }

  async function* read(from: Position, until?: number): AsyncGenerator<Buffer> {
    try {
      yield* readLedger(from, until)
    } catch (error) {
      if (!isDamage(error)) throw error
      const numbers = [Math.floor(from.file / FILES_PER_MEMBER), from.file % FILES_PER_MEMBER]
      const path = `cluster/journals/${numbers.map((one) => String(one).padStart(10, '0')).join('/')}`
      throw context.error(error.code, `${path} cannot be read. ${error.message}`, {
        path,
        remedy: 'Keep all nodes running, and run `millrace repair --from BACKUPS`',
      })
    }
  }

  async function* readLedger(from: Position, end?: number): AsyncGenerator<Buffer> {
    const until = end === RECORDS_UNKNOWN ? undefined : end
    if (until !== undefined && until <= from.record) return
    const missing = (what: string): Error => context.error('not-found', `Journal file ${from.file} ${what}`)
    const file = await znodes.read<FileState>(`${znodes.files}/${from.file}`)
    if (file === undefined) throw missing(`is not in ${znodes.files}`)
    const ledger = await (end === RECORDS_UNKNOWN
      ? ledgers.recover(file.state.ledger)
      : ledgers.load(file.state.ledger))
    if (!ledger.isClosed) throw missing('is still open')
    let next = from.record
    let parts: Buffer[] = []
    for await (const entry of ledgers.entries(ledger, await seek(ledger, next))) {
      const { record, index, count, bytes } = partOf(entry)
      if (record !== next || index !== parts.length)
        throw context.error(
          'damaged',
          `Entry ${entry.id} of ledger ${ledger.id} is not part of record ${next}`,
        )
      if (parts.push(bytes) < count) continue
      yield count === 1 ? bytes : Buffer.concat(parts)
      parts = []
      if (++next === until) return
    }
    if (until !== undefined || (next === from.record && next > (await countRecords(ledger))))
      throw missing(`has no record ${next}`)
  }

  async function remove(number: number): Promise<void> {
    const path = `${znodes.files}/${number}`
    const journal = await znodes.read<JournalState>(
      `${znodes.journals}/${Math.floor(number / FILES_PER_MEMBER)}`,
    )
    if (journal === undefined) return
    const { file: newest, records, fencedMs = 0 } = journal.state
    // The writer itself has closed all files before the newest, so they need no fence.
    if (number >= newest && (records === undefined || context.host.clock.now() < fencedMs + FENCE_KEPT_MS))
      return
    const file = await znodes.read<FileState>(path)
    if (file === undefined) return
    const outcome = await zooKeeper.write({ remove: path }, { remove: ledgers.pathOf(file.state.ledger) })
    // An operator may have deleted the ledger.
    if (outcome === 'no-node') await zooKeeper.write({ remove: path })
  }

  return {
    pace: PACE,
    open: (member) => new Writer(context, znodes, ledgers, member),
    fence,
    read,
    list: async () => (await zooKeeper.children(znodes.files)).map(Number).sort((one, other) => one - other),
    remove,
  }
}
