/**
 * The interface between a container and the write-ahead log. Operations are written as frames and replayed in order
 * after a restart. Event bytes are written with them as blocks, and are read in place for as long as the container pins
 * the file.
 *
 * The log pulls: a container only signals that it has work (`wake`). When a write slot is free, the log takes the
 * queued frames of all containers and writes them together (group commit). Batches grow with the load, and no write
 * waits for a timer.
 */
import type { Memory } from '../../base/offload.ts'
import type { Histogram } from '../../base/collections/histogram.ts'
import type { Obstacle } from '../../protocol/admin/purge.ts'
import type { LostRange } from '../../protocol/wire/coded-message.ts'

/** The unit in which an extent's bytes are checksummed and read. */
export interface Block {
  /** Chosen by the container, from 1 to 2^48 - 1. Never reused for other bytes. */
  readonly extent: number
  /** Position of the first byte in the extent. */
  readonly offset: number
  /** 1 to `BLOCK_BYTES_MAX` bytes, which must not change before the frame is durable or has failed. */
  readonly bytes: Buffer
}

export const BLOCK_BYTES_MAX: number = 64 * 1024

/** Maximum number of blocks in a frame. This also bounds the index of a log file. */
export const FRAME_BLOCKS_MAX: number = 64 * 1024

/** A file with this many blocks accepts no more, so that its index fits in memory even if the blocks are tiny. */
export const FILE_BLOCKS_MAX: number = 128 * 1024

/** Maximum size of a frame. Operations are never split, so this bounds them too. */
export const FRAME_BYTES_MAX: number = 32 * 1024 * 1024

/**
 * Operations and blocks that become durable atomically. Exactly one of `durable` and `failed` is called, once. Neither
 * may throw.
 */
export interface Frame {
  /** The operations, encoded by the container. */
  readonly metadata: Buffer
  readonly blocks: readonly Block[]
  /** This frame and all earlier frames of the container are fsynced. `file` holds its blocks. */
  durable(file: FileNumber): void
  /** The log has failed or was closed. Recovery may or may not find the frame. */
  failed(error: LogError): void
}

/** Log files are numbered in order. A number is reused only if its file never held a frame. */
export type FileNumber = number

/** Identifies a block by any byte in it. */
export interface BlockAddress {
  readonly file: FileNumber
  readonly extent: number
  readonly offset: number
}

/** Bytes of an extent that one file holds. */
export interface BlockRange {
  readonly file: FileNumber
  readonly extent: number
  readonly from: number
  readonly to: number
}

/** Where a sweep puts bytes. It advances `at`. */
export interface Place {
  readonly memory: Memory
  at: number
}

/** A function gets bytes that are valid only during that call. A `Place` is filled off the event loop. */
export type Sink = Place | ((bytes: Buffer) => void)

export interface FrameSource {
  /** The next frame, if anything is queued. Must not throw. */
  take(): Frame | undefined
  /** The size of a checkpoint taken now. */
  readonly stateBytes: number
  /** Asks the container to call `beginCheckpoint`, because much was logged since its last checkpoint. */
  checkpointDue(): void
}

/** One container's handle on the log. */
export interface ContainerLog {
  /** Tells the log that a frame is queued. Repeated calls cost nothing. */
  wake(): void
  /** Asks a log that waits between its writes to take the queued frames early. */
  expedite?(): void
  /** Call when the container has no live bytes left in the file, and the operations that removed them are durable. */
  unpin(file: FileNumber): void
  /**
   * Records the current log position. Call `save` with the state as of this moment, once every operation in it is
   * durable. Recovery then returns that state, followed by the frames taken since.
   *
   * `save` resolves when the manifest names the checkpoint. If it rejects with `full`, the previous checkpoint stays
   * valid and the log keeps running. Beginning another checkpoint cancels one that is not being saved yet.
   */
  beginCheckpoint(): { save(state: readonly Buffer[]): Promise<void> }
  /**
   * The container has failed and will queue no more frames. Its existing frames are kept for recovery, but its missing
   * checkpoint does not prevent later files from being freed.
   */
  quarantine(): void
}

export type DiskSpace =
  | 'open'
  /** Not known yet. `onDiskSpace` will be called soon. */
  | 'wait'
  /** The volume is full. Until space is freed, the log accepts only small changes and operations that free space. */
  | 'full'
  /**
   * Small changes have used up their part of the reserve, or would take a checkpoint's headroom. The log accepts only
   * operations that free space.
   */
  | 'scarce'
  /** Even operations that free space are waiting for space. */
  | 'stuck'

/** A file of a store that a backup may copy. */
export interface HeldFile {
  /** Path relative to the store directory. */
  readonly name: string
  /** Length of the prefix to copy. It does not change while the file is held. */
  readonly bytes: number
  /** The bytes in base64, if the file itself may be replaced while it is held. */
  readonly content?: string
  /** Set only for log files, which are append-only: whether a later backup may find more bytes. */
  readonly grows?: boolean
  /**
   * Set for the newest log file, whose end marker on disk is about to be overwritten. If the last frame is corrupt,
   * only the marker identifies its container.
   */
  readonly mark?: EndMarker
}

/** See `FrameHeader`. All frames before `sequence` are durable. */
export interface EndMarker {
  readonly epoch: number
  readonly epochStart: number
  readonly sequence: number
  readonly previousContainer: number
}

export interface HeldLog {
  readonly files: readonly HeldFile[]
  /** Names of log files and checkpoints that containers depend on but that do not exist. */
  readonly missing: readonly string[]
  /** An absent log file up to this number may have held data of a quarantined container. 0 if none is quarantined. */
  readonly shutThrough: FileNumber
  /** Rejects if the store was closed first, since the files may then have changed during the copy. Idempotent. */
  release(): Promise<void>
}

/** A copy of these bytes is a consistent store with everything that was acknowledged before `atMs`. */
export interface HeldFiles extends HeldLog {
  /** Time of the snapshot, in milliseconds since 1970. */
  readonly atMs: number
  /** In hexadecimal. */
  readonly storeId: string
  /** The format of the store. */
  readonly format: number
  /** The URL of the archive that holds the rest of the store, if it has one. */
  readonly archive?: string | undefined
  /** Like `release`, but the store still removes no chunks until that is called. It also adds `atMs` to its `BackupHistory`. */
  releaseLog(): Promise<void>
  /** Tells the store that a backup of these files is complete. Call it before `release`. */
  noteBackup(): Promise<void>
}

export interface FileOfBlocks {
  readonly file: FileNumber
  readonly bytes: number
  /** Excludes the header and the unused end. For a file written by an earlier process, the unused end is included. */
  readonly frameBytes: number
  /** Space that was left for more frames. */
  readonly unusedBytes: number
}

/** What a log gets for a pass of erasure. All earlier operations are durable, and the bytes that they deleted are released. */
export interface LogPass {
  readonly signal: AbortSignal
  /** If false, only sparse files are emptied. */
  readonly erases: boolean
  /** Logs an operation that changes nothing, and resolves when it is durable. */
  touch(): Promise<void>
  liveBytes(file: FileNumber): number
  /** Whether a file of this size should be emptied to make a backup smaller. */
  isSparse(file: FileNumber, bytes: number): boolean
  /** Whether a frame has keys or values of a table. */
  hasTableData(container: number, metadata: Buffer): boolean
  /** Copies the live bytes of these files to the end of the log. Resolves with what prevented that. */
  empty(files: readonly FileNumber[]): Promise<Obstacle[]>
}

export const DISK_FULL: Obstacle = {
  kind: 'disk-full',
  message: 'The disk has no space to copy the live bytes of a log file. Free some space, and purge again',
}

export interface DurableLog {
  /**
   * Whether the log has space for `newBytes` of events, on top of `pendingBytes` that are accepted but not yet durable.
   * The caller must enforce the answer: the log writes any frame, using the reserve if necessary, and events in the
   * reserve leave no space for the operations that free space.
   */
  diskSpace(pendingBytes: number, newBytes: number): DiskSpace
  /** Refreshes the free-space reading that `mayGrow` uses. An idle log does not refresh it by itself. */
  measure(): Promise<void>
  /** Whether the state may grow by `bytes` and still leave space for small changes, such as reader group updates. */
  mayGrow(pendingBytes: number, bytes: number): boolean
  /** There is no space for the next file or for the reserve. Small appends may still be accepted for a while. */
  readonly isDiskFull: boolean
  /** While a node serves a guaranteed rate, the bytes per second that it admits. */
  readonly writeLimit?: number | undefined
  /** Space available to the log, including the reserve. */
  freeBytes(): Promise<number>
  /** See `SharedLog`. */
  readonly isStalled?: boolean
  /** The failed write or fsync that stopped the log. */
  readonly failure: LogError | undefined
  readonly stats: LogStats
  /**
   * Compaction candidates, oldest first: files that recovery would not replay, and that are kept only for their blocks.
   */
  filesOfBlocks(): FileOfBlocks[]
  /** Calls `checkpointDue` on each container whose replay would be much larger than the checkpoints. */
  requestCheckpoints(): void
  /** Each container is opened once, after its recovery. */
  openContainer(container: number, source: FrameSource): ContainerLog
  /**
   * Makes the queued frames of these containers durable together: a crash keeps all or none. Call it after queuing them, before
   * yielding. `bytes` is about what was added. A cluster's log lacks this, because its containers move one by one.
   */
  link?(containers: readonly number[], bytes: number): void
  /**
   * Reads and verifies the block at `address`. The caller may keep the bytes. Quarantined containers can be read too,
   * because every file that may hold their bytes is kept.
   *
   * Rejects with `LogError`: `damaged` if the block is corrupt or its file is missing, `not-found` if the file is not
   * pinned or the frame is not yet durable.
   */
  read(container: number, address: BlockAddress): Promise<Block>
  /**
   * For bulk reads: concurrent calls share one pass over each file. Passes verified bytes to the sink, in order.
   * It stops early at any obstacle. `read` then returns the rest, or the reason.
   */
  sweep(container: number, range: BlockRange, sink: Sink): Promise<void>
  /**
   * Keeps the files that recovery would need now, until released. Writes nothing. Names are relative to the log
   * directory.
   */
  holdFiles(): Promise<HeldLog>
  /** Removes the dead bytes that are older than this call, and older checkpoints. Resolves with what prevented that. */
  purge(pass: LogPass): Promise<Obstacle[]>
  /** Writes the frames that were taken, fails the others, and closes the files. */
  close(): Promise<void>
}

/**
 * Rebuilds a container during recovery. The calls come in the order `checkpoint`, `frame`, `end`. Each may throw
 * `LogError` `damaged` if the container cannot be rebuilt from its input.
 */
export interface ContainerRecovery {
  /** The last saved checkpoint; not called if there is none. Iterating the result loads it, in short steps. */
  checkpoint(state: Buffer): Iterable<void>
  /**
   * A frame taken after the checkpoint began. The first frames may repeat operations that the checkpoint includes. They
   * still matter, because they give the current file of those operations' bytes.
   */
  frame(frame: RecoveredFrame): void
  /** Replay is complete. Returns the files in which the container has live bytes. */
  end(): Iterable<FileNumber>
  /** The state after `end`, encoded for a checkpoint as the result is iterated. */
  state(): Iterable<Buffer>
  /**
   * Acknowledged operations of this container are lost. This is the last call, and may follow some frames. The
   * container is quarantined. Other containers are unaffected.
   */
  corrupt(error: LogError): void
}

export interface RecoveredFrame {
  /** Valid only during the call that gets the frame. */
  readonly metadata: Buffer
  /** The blocks without their bytes. */
  readonly blocks: readonly { readonly extent: number; readonly offset: number; readonly length: number }[]
  readonly file: FileNumber
}

/** What the log found and did at startup. */
export interface RecoverySummary {
  /** `clean` if the previous process closed the log. `unclean` after a crash, a kill or a failed fsync. */
  readonly shutdown: 'clean' | 'unclean'
  readonly checkpoints: number
  readonly replayedFrames: number
  /** Frames of a write that was interrupted before its fsync. None of them was acknowledged. */
  readonly discardedFrames: number
  readonly tookMs: number
}

/** Counts since the log was opened. */
export interface LogStats {
  readonly syncs: number
  /** Of each write with its fsync. */
  readonly syncDurations?: Histogram
  readonly frames: number
  /** Size of the frames with headers and padding. */
  readonly frameBytes: number
  readonly files: number
  readonly fileBytes: number
}

export type LogErrorCode =
  /** Stored bytes are corrupt, or an internal error has stopped their container. */
  | 'damaged'
  /** A newer version wrote the log. Nothing was changed. */
  | 'unknown-version'
  | 'not-found'
  /** A write or fsync failed. */
  | 'io'
  | 'full'
  | 'closed'
  /** In a cluster: another node has ended this node's journal. */
  | 'fenced'
  /** In a cluster: another node has the container. */
  | 'moved'

/** The message includes `path` and `position`, so callers need not print them. */
export class LogError extends Error {
  override readonly name = 'LogError'
  readonly code: LogErrorCode
  readonly path: string | undefined
  readonly position: number | undefined
  /** With `damaged`, if an operator has accepted the loss. */
  readonly lost: LostRange | undefined
  /** The message without the `remedy`, which is otherwise its last sentence. */
  readonly problem: string

  constructor(
    code: LogErrorCode,
    problem: string,
    options?: {
      path?: string
      position?: number
      lost?: LostRange | undefined
      remedy?: string
      cause?: unknown
    },
  ) {
    super(options?.remedy === undefined ? problem : `${problem}. ${options.remedy}`, {
      cause: options?.cause,
    })
    this.problem = problem
    this.code = code
    this.path = options?.path
    this.position = options?.position
    this.lost = options?.lost
  }
}
