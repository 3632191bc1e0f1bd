/** The logs into which a store can be exported. */
import { inParallel } from '../../base/concurrency/queues.ts'
import type { Host } from '../../base/host.ts'
import type { Container } from '../../segment-store/container/container.ts'
import {
  type ContainerLog,
  type DurableLog,
  type FileNumber,
  LogError,
} from '../../segment-store/log/durable-log.ts'
import { openFileLog } from '../../segment-store/log/file-log.ts'
import type { Journals, MemberId } from '../../segment-store/shared-log/backend.ts'
import type { Checkpoints, FileSize } from '../../segment-store/shared-log/checkpoints.ts'
import { costOf, RecordWriter } from '../../segment-store/shared-log/record-writer.ts'
import type { OpenSink } from './export-store.ts'

/** A node downloads a whole file to read from it, and may have little scratch space. */
const FILE_COST_MAX = 16 * 1024 * 1024
const SAVES_MAX = 4

export interface JournalSinkOptions {
  readonly host: Host
  readonly format: number
  readonly journals: Journals
  /** Its journal must be unused. */
  readonly member: MemberId
  readonly checkpoints: Checkpoints
  /** The number of the checkpoints, whose term is 0. It must exceed that of any earlier attempt. */
  readonly number: number
}

/** One journal and released checkpoints, which the first nodes of a cluster adopt. */
export function journalSink({
  host,
  format,
  journals,
  member,
  checkpoints,
  number,
}: JournalSinkOptions): OpenSink {
  return async (inFlight) => {
    const added: Container[] = []
    const sizes = new Map<FileNumber, FileSize>()
    let failure: LogError | undefined
    const writer = new RecordWriter({
      clock: host.clock,
      member,
      journal: journals.open(member),
      pace: journals.pace,
      fileCostMax: FILE_COST_MAX,
      inFlight,
      format: () => format,
      isBlocked: () => false,
      onFenced(error) {
        failure = error
        for (const container of added) container.fail(error)
      },
      onDurable({ position: { file }, record, frames }) {
        let { bytes, cost } = sizes.get(file) ?? { bytes: 0, cost: 0 }
        for (const { frame } of frames) for (const block of frame.blocks) bytes += block.bytes.length
        cost += costOf(journals.pace, record.length, frames.length)
        sizes.set(file, { file, bytes, cost })
        for (const { frame } of frames) frame.durable(file)
      },
    })
    return {
      add(container) {
        if (failure !== undefined) throw failure
        added.push(container)
        return () => writer.wake(container)
      },
      async save() {
        // Nodes can read only closed files.
        await writer.mark({ isLast: true })
        await inParallel(added.splice(0), SAVES_MAX, async (container) => {
          const header = { format, pins: container.files.map((file) => sizes.get(file)!) }
          await checkpoints.save(
            { container: container.id, term: 0, number },
            header,
            await lastStateOf(container),
          )
        })
      },
      close: async () => writer.close(new LogError('closed', 'The export has ended')),
    }
  }
}

/** The log of a single server, in a data directory that has none. */
export function fileLogSink(host: Host, directory: string, storeId: Buffer): OpenSink {
  return async () => {
    const added = new Map<number, { container: Container; handle: ContainerLog }>()
    let failure: LogError | undefined
    const fail = (error: LogError): void => {
      failure ??= error
      for (const { container } of added.values()) container.fail(error)
    }
    const opened: { log?: DurableLog } = {}
    const log = await openFileLog({
      host,
      directory: `${directory}/log`,
      storeId,
      // Zero-filled files lower the latency of small writes, and would halve the speed of an export.
      sparseFromBytes: 0,
      recover() {
        throw new LogError('io', `${directory} already has a log`)
      },
      onFailure: fail,
      // The log would wait for space for ever.
      onDiskSpace() {
        if (opened.log?.isDiskFull === true)
          fail(
            new LogError(
              'full',
              `The volume of ${directory} is full. Free some space, and run the command again`,
            ),
          )
      },
    })
    opened.log = log
    // The log keeps its sources, so they must not keep the containers of earlier batches in memory.
    const open = (id: number, stateBytes: number): ContainerLog =>
      log.openContainer(id, {
        take: () => added.get(id)?.container.take(),
        stateBytes,
        checkpointDue: () => undefined,
      })
    return {
      add(container) {
        if (failure !== undefined) throw failure
        const handle = open(container.id, container.stateBytes)
        added.set(container.id, { container, handle })
        return () => handle.wake()
      },
      async save() {
        for (const { container, handle } of added.values())
          await handle.beginCheckpoint().save(await lastStateOf(container))
        added.clear()
      },
      close: () => log.close(),
    }
  }
}

async function lastStateOf(container: Container): Promise<readonly Buffer[]> {
  let state: readonly Buffer[] = []
  await container.handOver((last) => {
    state = last
  })
  return state
}
