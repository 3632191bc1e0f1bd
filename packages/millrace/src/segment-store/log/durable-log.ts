/**
 * What a container needs from its log. Operations go in as frames and come back in order after a restart. The bytes of events go
 * in with them as blocks, and stay readable where they are as long as the container pins the file.
 *
 * The log pulls: a container only says that it has something (`wake`). When a slot is free, the log takes what all containers
 * have queued and writes it in one piece. So batches grow with the load, and nothing waits for a timer.
 */

/** Bytes of an extent that are checked and read together. */
export interface Block {
  /** Chosen by the container, from 1 to 2^48 - 1, and never used again for other bytes. */
  readonly extent: number
  /** Position of the first byte in the extent. */
  readonly offset: number
  /** 1 to `BLOCK_BYTES_MAX` bytes, which must not change before the frame is durable or has failed. */
  readonly bytes: Buffer
}

export const BLOCK_BYTES_MAX: number = 64 * 1024

/** Blocks in a frame. This also bounds the index of a log file. */
export const FRAME_BLOCKS_MAX: number = 64 * 1024

/** A file with this many blocks takes no further ones, so that its index fits in memory however small they are. */
export const FILE_BLOCKS_MAX: number = 128 * 1024

/** Size of a whole frame. An operation is never divided, so this bounds operations too. */
export const FRAME_BYTES_MAX: number = 32 * 1024 * 1024

/** Operations and blocks that become durable together. Either `durable` or `failed` is called, once; neither may throw. */
export interface Frame {
  /** The operations, encoded by the container. */
  readonly metadata: Buffer
  readonly blocks: readonly Block[]
  /** The frame is synced, and so are all earlier ones of the container. `file` holds its blocks. */
  durable(file: FileNumber): void
  /** The log has failed or was closed. The next start may or may not find the frame. */
  failed(error: LogError): void
}

/** Log files are numbered in order. Only the number of a file that never held a frame is used again. */
export type FileNumber = number

/** Any byte of a block. */
export interface BlockAddress {
  readonly file: FileNumber
  readonly extent: number
  readonly offset: number
}

export interface FrameSource {
  /** The next frame, if anything is queued. Must not throw. */
  take(): Frame | undefined
  /** What a checkpoint would take now. */
  readonly stateBytes: number
  /** Much was logged since the last checkpoint, so the container should call `beginCheckpoint`. */
  checkpointDue(): void
}

/** The log, as one container uses it. */
export interface ContainerLog {
  /** Tells the log that a frame is queued. Repeated calls cost nothing. */
  wake(): void
  /** Call it when the container has no more bytes in the file, and the operations that removed them are durable. */
  unpin(file: FileNumber): void
  /**
   * Notes where the log is now. Call `save` with the state of this moment, when every operation in it is durable: the next
   * start returns that state, then the frames taken since. `save` resolves when the checkpoint counts. If it rejects with
   * `full`, the previous checkpoint still counts and the log goes on. Beginning another checkpoint cancels one that is not
   * being saved yet.
   */
  beginCheckpoint(): { save(state: readonly Buffer[]): Promise<void> }
  /**
   * The container has failed and gives no more frames. Those it gave are kept for the next start, but no later file is kept for
   * want of a checkpoint.
   */
  quarantine(): void
}

export type DiskSpace =
  | 'open'
  /** `onDiskSpace` will tell more soon. */
  | 'wait'
  /** The volume is full. Only what frees room is written, and small changes; this ends when there is room again. */
  | 'full'
  /** Small changes have used up their part of the reserve, or would take the room of a checkpoint. The rest is kept for what frees room. */
  | 'scarce'
  /** The volume is so full that even that waits for room. */
  | 'stuck'

/** A file of a store that a backup may copy. */
export interface HeldFile {
  /** Its path below the directory of the store. */
  readonly name: string
  /** So many of its first bytes matter. They do not change while the file is held. */
  readonly bytes: number
  /** These bytes in base64, if the file itself may change meanwhile. */
  readonly content?: string
  /** Set for log files, which keep the bytes they have for ever: whether more of them may matter later. */
  readonly grows?: boolean
  /** For the newest log file. The mark that ends these bytes will be overwritten, and only it tells whose the last frame was if that is damaged. */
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
  /** Names of log files and checkpoints that are not there, although containers have something in them. */
  readonly missing: readonly string[]
  /** Any log file up to this one that is not there may have had something of a container that is shut. 0 if none is. */
  readonly shutThrough: FileNumber
  /** Rejects if the store was closed before: what was read since may not be what was held. May be called again. */
  release(): Promise<void>
}

/** Copies of these bytes, whenever they are made, are a store with everything that was acknowledged before `atMs`. */
export interface HeldFiles extends HeldLog {
  /** When the files were as they are held, in milliseconds since 1970. */
  readonly atMs: number
  /** Of the store, in hexadecimal digits. */
  readonly storeId: string
}

export interface FileOfBlocks {
  readonly file: FileNumber
  readonly bytes: number
  /** Without its header and its unused end. That end counts, too, if an earlier process has written the file. */
  readonly frameBytes: number
  /** What further frames could have had. */
  readonly unusedBytes: number
}

export interface DurableLog {
  /**
   * Whether the log has room for `newBytes` of events besides the `pendingBytes` that were accepted and are not durable yet. Frames are
   * written whatever the answer is, if need be in a reserve: who puts events there leaves none for what frees room.
   */
  diskSpace(pendingBytes: number, newBytes: number): DiskSpace
  /** Resolves when what `mayGrow` knows of the volume is recent. Otherwise a quiet log does not ask it. */
  measure(): Promise<void>
  /** Whether the state may grow by so many bytes. That has to leave room for small changes, such as those of reader groups. */
  mayGrow(pendingBytes: number, bytes: number): boolean
  /** The volume has no room for the next file or for the reserve. Small appends may still be taken for a while. */
  readonly isDiskFull: boolean
  /** Bytes that the volume still has for the log, with the reserve. */
  freeBytes(): Promise<number>
  /** The failed write or sync that ended the log. */
  readonly failure: LogError | undefined
  readonly stats: LogStats
  /** Files that are there only for the blocks in them, oldest first, with their sizes: not those that a start would read. */
  filesOfBlocks(): FileOfBlocks[]
  /** Calls `checkpointDue` of the containers for which a start would read much more of the log than their checkpoints have. */
  requestCheckpoints(): void
  /** Each container is opened once, after its recovery. */
  openContainer(container: number, source: FrameSource): ContainerLog
  /**
   * Reads the block with this byte and checks it; the caller may keep its bytes. Rejects with `LogError` `damaged` if the block is not
   * what was written or its file is missing, and with `not-found` if the file is not pinned or the frame not durable yet. A container
   * that is shut can be read, too: all files that may hold bytes of it are kept.
   */
  read(container: number, address: BlockAddress): Promise<Block>
  /** Keeps what a start would need now, until it is released. Writes nothing. The names are paths below the directory of the log. */
  holdFiles(): Promise<HeldLog>
  /** Writes the frames that were taken, fails the others, and closes the files. */
  close(): Promise<void>
}

/**
 * Restores a container at a start. The calls come in the order checkpoint, frames, end. Each may throw `LogError` `damaged` if the
 * container cannot be rebuilt from what it gets.
 */
export interface ContainerRecovery {
  /** The last saved checkpoint; not called if there is none. */
  checkpoint(state: Buffer): void
  /**
   * A frame taken after the checkpoint. The first ones may repeat operations that the checkpoint includes, and tell in which file the
   * bytes of these are now.
   */
  frame(frame: RecoveredFrame): void
  /** Nothing more follows. Returns the files in which the container has bytes. */
  end(): Iterable<FileNumber>
  /** The state after the end, for a checkpoint. */
  state(): readonly Buffer[]
  /**
   * Acknowledged operations of this container are lost. Nothing more follows, though frames may have come before. The container
   * stays shut; others are not affected.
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

/** Counts since the log was opened. */
export interface LogStats {
  readonly syncs: number
  readonly frames: number
  /** Size of the frames with headers and padding. */
  readonly frameBytes: number
  readonly files: number
  readonly fileBytes: number
}

export type LogErrorCode =
  /** Stored bytes are not what was written, or an error in the program has stopped their container. */
  | 'damaged'
  /** A later version has written the log; nothing was changed. */
  | 'unknown-version'
  | 'not-found'
  /** A write or sync failed. */
  | 'io'
  | 'full'
  | 'closed'

/** The message also says what the fields do. */
export class LogError extends Error {
  override readonly name = 'LogError'
  readonly code: LogErrorCode
  readonly path: string | undefined
  readonly position: number | undefined

  constructor(
    code: LogErrorCode,
    message: string,
    options?: { path?: string; position?: number; cause?: unknown },
  ) {
    super(message, { cause: options?.cause })
    this.code = code
    this.path = options?.path
    this.position = options?.position
  }
}
