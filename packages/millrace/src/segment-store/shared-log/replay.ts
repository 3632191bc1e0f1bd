/** Rebuilds containers from their newest checkpoints and the journals of their previous owners (rule F5). */
import { inParallel } from '../../base/concurrency/queues.ts'
import { type ContainerRecovery, type FileNumber, LogError } from '../log/durable-log.ts'
import { isBefore, type Journals, type MemberId, memberOfFile, type Position } from './backend.ts'
import type { CheckpointId, Checkpoints, FileSize } from './checkpoints.ts'
import { blocksOf, decodeRecord } from './record.ts'
import { costOf } from './record-writer.ts'

const LOADS_MAX = 16

export interface Adoption {
  readonly id: number
  readonly term: number
}

/** A journal that was fenced. */
export interface Ended {
  readonly member: MemberId
  readonly end: Position
}

export interface ReplayParts {
  readonly journals: Pick<Journals, 'read' | 'pace'>
  readonly checkpoints: Pick<Checkpoints, 'list' | 'load'>
  readonly formatMax: number
  readonly ended: readonly Ended[]
  /** Checked before each step that touches a container. */
  readonly signal: AbortSignal
  /** Returns an empty container to rebuild. */
  recover(id: number): ContainerRecovery
}

export interface Replayed extends Adoption {
  readonly recovery: ContainerRecovery
  /**
   * `not-found` may only mean that a later checkpoint has let the collector remove something. `fenced` means that the
   * container has a later owner.
   */
  error?: LogError
  from?: Position | undefined
  pins: readonly FileSize[]
}

export async function replay(parts: ReplayParts, adoptions: readonly Adoption[]): Promise<Replayed[]> {
  const { checkpoints, signal } = parts
  const listed = await checkpoints.list()
  signal.throwIfAborted()
  const all = adoptions.map((one): Replayed => ({ ...one, recovery: parts.recover(one.id), pins: [] }))
  await inParallel(all, LOADS_MAX, (one) =>
    restore(parts, one, listed.get(one.id)?.at(-1)).catch((error: unknown) => fail([one], error)),
  )
  const sizes = new Map(all.flatMap(({ pins }) => pins.map((size) => [size.file, size])))
  const waiting = all.filter(({ error, from }) => error === undefined && from !== undefined)
  for (const [member, some] of Map.groupBy(waiting, ({ from }) => memberOfFile(from!.file)))
    for (let left = some; left.length > 0; ) left = await replayJournal(parts, { member, sizes }, left)
  signal.throwIfAborted()
  for (const one of all)
    attempt(one, () => {
      one.pins = [...one.recovery.end()].map((file) => sizes.get(file) ?? { file, bytes: 0, cost: 0 })
    })
  return all
}

async function restore(parts: ReplayParts, one: Replayed, newest: CheckpointId | undefined): Promise<void> {
  if (newest === undefined) throw new LogError('not-found', `Container ${one.id} has no checkpoint`)
  if (newest.term > one.term) throw new LogError('fenced', `Container ${one.id} has a later owner`)
  const { header, state } = await parts.checkpoints.load(newest)
  parts.signal.throwIfAborted()
  one.from = header.replayFrom
  one.pins = header.pins
  if (state.length > 0) one.recovery.checkpoint(state)
}

/** An unreadable record fails only the containers that need it. Resolves with those whose replay begins after it. */
async function replayJournal(
  { journals, ended, formatMax, signal }: ReplayParts,
  { member, sizes }: { member: MemberId; sizes: Map<FileNumber, FileSize> },
  containers: readonly Replayed[],
): Promise<Replayed[]> {
  const end = ended.find((one) => one.member === member)?.end
  if (end === undefined) {
    fail(containers, new LogError('not-found', `The roster does not have the end of journal ${member}`))
    return []
  }
  const byId = new Map(containers.map((one) => [one.id, one]))
  let at = containers.map(({ from }) => from!).reduce((one, other) => (isBefore(other, one) ? other : one))
  try {
    for (; isBefore(at, end); at = { file: at.file + 1, record: 0 }) {
      const { file } = at
      // An estimate for the first file, since a checkpoint may have counted some of these records.
      let { bytes, cost } = (at.record > 0 ? sizes.get(file) : undefined) ?? { bytes: 0, cost: 0 }
      for await (const stored of journals.read(at, file === end.file ? end.record : undefined)) {
        signal.throwIfAborted()
        const { frames, blocks } = decodeRecord(stored, formatMax, at)
        bytes += blocks.length
        cost += costOf(journals.pace, stored, frames.length)
        for (const frame of frames) {
          const one = byId.get(frame.container)
          if (one === undefined || isBefore(at, one.from!)) continue
          attempt(one, () => one.recovery.frame({ metadata: frame.metadata, blocks: blocksOf(frame), file }))
        }
        at = { file, record: at.record + 1 }
      }
      sizes.set(file, { file, bytes, cost })
    }
    return []
  } catch (error) {
    const later = containers.filter(({ from }) => isBefore(at, from!))
    fail(
      containers.filter((one) => !later.includes(one)),
      error,
    )
    return later
  }
}

function attempt(one: Replayed, step: () => void): void {
  try {
    if (one.error === undefined) step()
  } catch (error) {
    fail([one], error)
  }
}

function fail(containers: readonly Replayed[], error: unknown): void {
  if (!(error instanceof LogError)) throw error
  for (const one of containers) one.error ??= error
}
