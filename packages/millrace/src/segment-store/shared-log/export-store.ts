/**
 * Copies what a single server has only in its own log into a journal and checkpoints. The containers are recovered from the
 * old log, but write to the journal. So compaction's moves relocate their bytes, and the old log stays as it was.
 */
import { assert } from '../../base/assert.ts'
import type { Host } from '../../base/host.ts'
import { archivedTo } from '../archive/upload.ts'
import type { Container } from '../container/container.ts'
import type { StoreIdentity } from '../identity.ts'
import { MOVE_BYTES_TARGET } from '../limits.ts'
import { type DurableLog, type FileNumber, LogError } from '../log/durable-log.ts'
import { openFileLog } from '../log/file-log.ts'
import { sharedByContainers } from '../open-store.ts'
import { type Journals, type MemberId, memberOfFile } from './backend.ts'
import type { Checkpoints, FileSize } from './checkpoints.ts'
import { costOf, RecordWriter } from './record-writer.ts'

/** A node downloads a whole file to read from it, and may have little scratch space. */
const FILE_COST_MAX = 16 * 1024 * 1024
const IN_FLIGHT_BYTES_MAX = 32 * 1024 * 1024

export interface ExportOptions {
  readonly host: Host
  /** The caller holds its lock, and has made sure that the archive has the chunks that the store names. */
  readonly directory: string
  readonly identity: StoreIdentity
  readonly journals: Journals
  /** Its journal must be unused. */
  readonly member: MemberId
  readonly checkpoints: Checkpoints
  /** The number of the checkpoints, whose term is 0. It must exceed that of any earlier attempt. */
  readonly number: number
  readonly signal: AbortSignal
  onProgress(doneBytes: number, totalBytes: number): void
}

/** Resolves with the number of bytes that it has copied. Rejects with `LogError` if the store has corrupt data. */
export async function exportStore(options: ExportOptions): Promise<number> {
  const { host, directory, identity, journals, member, signal } = options
  const { newContainer, cache, inFlight, time } = sharedByContainers(
    { host, directory },
    {
      hasArchive: true,
      store: () => undefined,
    },
  )
  const containers = Array.from({ length: identity.containers }, (_, id) => newContainer(id))
  const old = await openFileLog({
    host,
    directory: `${directory}/log`,
    storeId: identity.storeId,
    blockBuffer: () => cache.spareBuffer(),
    recover: (id) => containers[id]!.recovery(),
  })
  const sizes = new Map<FileNumber, FileSize>()
  const writer = new RecordWriter({
    clock: host.clock,
    member,
    journal: journals.open(member),
    pace: journals.pace,
    fileCostMax: FILE_COST_MAX,
    inFlight,
    format: () => identity.version,
    isBlocked: () => false,
    onFenced: (error) => containers.forEach((container) => container.fail(error)),
    onDurable({ position: { file }, record, frames }) {
      const { bytes = 0, cost = 0 } = sizes.get(file) ?? {}
      const added = frames
        .flatMap(({ frame }) => frame.blocks)
        .reduce((sum, one) => sum + one.bytes.length, 0)
      sizes.set(file, {
        file,
        bytes: bytes + added,
        cost: cost + costOf(journals.pace, record, frames.length),
      })
      for (const { frame } of frames) frame.durable(file)
    },
  })
  try {
    for (const container of containers) container.open(redirected(old, writer))
    time.start(containers.map(({ storedTime }) => storedTime))
    for (const container of containers) evictArchived(container)
    await Promise.all(containers.map(untilDurable))

    const leftBytes = (): number =>
      containers.reduce(
        (sum, one) => oldFilesOf(one).reduce((more, file) => more + one.liveBytes(file), sum),
        0,
      )
    const totalBytes = leftBytes()
    for (const container of containers)
      for (const file of oldFilesOf(container))
        for await (const _ of container.evacuate(file, () => MOVE_BYTES_TARGET)) {
          signal.throwIfAborted()
          if (inFlight.bytes < IN_FLIGHT_BYTES_MAX) continue
          await untilDurable(container)
          options.onProgress(totalBytes - leftBytes(), totalBytes)
        }
    await Promise.all(containers.map(untilDurable))
    // Nodes can read only closed files.
    await writer.mark({ isLast: true })
    options.onProgress(totalBytes, totalBytes)

    for (const container of containers) {
      let state: readonly Buffer[] = []
      await container.handOver((last) => (state = last))
      assert(oldFilesOf(container).length === 0, 'No bytes are left in the old log')
      const header = { format: identity.version, pins: container.files.map((file) => sizes.get(file)!) }
      await options.checkpoints.save(
        { container: container.id, term: 0, number: options.number },
        header,
        state,
      )
    }
    return totalBytes
  } finally {
    writer.close(new LogError('closed', 'The conversion has ended'))
    await old.close()
  }
}

/** Reads from the old log, and writes to the journal. */
function redirected(old: DurableLog, writer: RecordWriter): Parameters<Container['open']>[0] {
  const ignore = (): undefined => undefined
  return {
    read: (container, address) => old.read(container, address),
    sweep: (container, range, use) => old.sweep(container, range, use),
    openContainer(id, source) {
      // Throws if the container has lost frames.
      old.openContainer(id, { take: ignore, stateBytes: 0, checkpointDue: ignore })
      const frames = { id, take: () => source.take() }
      const beginCheckpoint = (): { save(): Promise<void> } => ({ save: async () => undefined })
      return { wake: () => writer.wake(frames), unpin: ignore, quarantine: ignore, beginCheckpoint }
    },
  }
}

function evictArchived(container: Container): void {
  for (const segment of container.segments)
    if (segment.chunks !== undefined && archivedTo(segment) > segment.localFrom)
      container.submit({ kind: 'evict', segment, offset: archivedTo(segment) })
}

function oldFilesOf({ files }: Container): FileNumber[] {
  return files.filter((file) => memberOfFile(file) === 0).toSorted((one, other) => one - other)
}

function untilDurable(container: Container): Promise<void> {
  return new Promise((resolve, reject) =>
    container.whenDurable({ settle: (failure) => (failure === undefined ? resolve() : reject(failure)) }),
  )
}
