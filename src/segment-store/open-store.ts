/** Opens the store in a directory: locks it, reads its identity, and recovers its containers from the log. */
import { budgetOf } from '../admission/budget.ts'
import { FormatGate } from '../protocol/store-format.ts'
import type { ArchiveEvent, ArchiveOptions } from './archive/archive.ts'
import { inBackground } from './background.ts'
import type { Host } from '../base/host.ts'
import { ObjectStoreError, refuseDatabaseAsArchive } from '../base/object-store.ts'
import type { Tasks } from '../base/concurrency/tasks.ts'
import { NO_ERA } from '../protocol/era.ts'
import { lockedDisk } from './locked-disk.ts'
import { BlockCache } from './container/block-cache.ts'
import { Container, type OnCorruptRead } from './container/container.ts'
import {
  ARCHIVE_NAME,
  BACKED_UP_NAME,
  beginEra,
  markBegun,
  openIdentity,
  presentEra,
  readOffsetGap,
  publicIdOf,
  refuseForeignDirectory,
  VERSION,
} from './identity.ts'
import { isCopy, isLiveCopy, markRunning, markStopped } from './live-copy.ts'
import { SegmentLoads } from './load/segment-loads.ts'
import { LogError } from './log/durable-log.ts'
import { type FileLogOptions, openFileLog } from './log/file-log.ts'
import { readWholeFile } from './log/files/files.ts'
import { Outages } from './outages/outages.ts'
import { SegmentStore, type SegmentStoreParts } from './segment-store.ts'
import { StateMemory } from './state/state-memory.ts'
import { type ClockEvent, StoreTime } from './store-time.ts'

export type LogSizes = Pick<
  FileLogOptions,
  'slots' | 'fileBytesFirst' | 'fileBytesMax' | 'largeFileBytes' | 'sparseFromBytes'
>

export interface SegmentStoreOptions {
  readonly host: Host
  readonly directory: string
  /** Number of containers for a new store. An existing store with a different number is refused. */
  readonly containers?: number
  /** Refuse a directory without a store, instead of creating one. */
  readonly mustExist?: boolean | undefined
  /** See `IdentityOptions`. */
  readonly formatNewest?: number | undefined
  /** The size of the block cache. */
  readonly cacheBytesMax?: number
  /** Memory for streams, writers and tables. See `StateMemory`. Unlimited by default. */
  readonly stateBytesMax?: number | undefined
  /** Describes this process to another one that finds the directory locked. */
  readonly holder?: string
  /** Called once the lock is acquired. Recovery starts after it resolves. */
  readonly onHeld?: () => Promise<void>
  readonly onProgress?: FileLogOptions['onProgress']
  readonly onRecovered?: FileLogOptions['onRecovered']
  /** Called each time a client or compaction reads corrupt bytes. The store keeps running. */
  readonly onCorruptRead?: OnCorruptRead
  /** Called for corruption that was repaired from a copy. */
  readonly onCorruption?: FileLogOptions['onCorruption']
  /** Called once, when the log has failed. The store then rejects all requests. */
  readonly onFailure?: (error: LogError) => void
  /**
   * Called when an internal error has stopped a container. Its durable data stays readable, and a restart recovers it.
   */
  readonly onBroken?: (container: number, error: LogError) => void
  /** Called when the clock may be wrong. */
  readonly onClock?: (event: ClockEvent) => void
  /** Long-term storage. A directory that has an archive keeps using it without this option. */
  readonly archive?: ArchiveOptions | undefined
  readonly onArchive?: (event: ArchiveEvent) => void
  /** Gets the failures of background work. */
  readonly tasks?: Tasks
  /** For tests: the sizes of log files. */
  readonly log?: LogSizes
  /** For tests: see `MERGE_COPY_BYTES_MAX`. */
  readonly mergeCopyBytesMax?: number | undefined
}

/**
 * Rejects with `DiskError` `locked` if another process uses the directory. Rejects with `LogError` if the files have an
 * unknown version, or are so corrupt that no container can open. Otherwise corrupt containers are quarantined and the
 * rest open.
 */
export async function openSegmentStore(options: SegmentStoreOptions): Promise<SegmentStore> {
  const { directory } = options
  const { disk } = options.host
  refuseDatabaseAsArchive(options.archive?.url)
  if (options.mustExist !== true) await disk.makeDirectory(directory)
  await refuseForeignDirectory(disk, options)
  // Callbacks read it during the recovery, before the store exists.
  let store: SegmentStore | undefined = undefined
  await using undo = new AsyncDisposableStack()
  const lock = undo.use(await disk.lock(directory, options.holder ?? 'a Millrace store'))
  const host = { ...options.host, disk: lockedDisk(disk, lock, options.host.clock) }
  const target = { disk: host.disk, directory }
  await options.onHeld?.()
  const { url, localBytesMax, takeOver = false } = options.archive ?? {}
  const names = await disk.list(directory)
  const hasFile = names.includes(ARCHIVE_NAME)
  if (!hasFile && url === undefined && (takeOver || localBytesMax !== undefined))
    throw new ObjectStoreError(
      'invalid',
      `${takeOver ? '--take-over' : '--local-size (localBytesMax)'} needs an archive, but the store in ${directory} has none. Add one with --archive, or remove the setting`,
    )
  const identity = await openIdentity(host, options)
  const { storeId, containers: count } = identity
  const tiering = hasFile || url !== undefined ? await import('./archive/archive.ts') : undefined
  const opened = await tiering?.openArchive(
    host,
    { ...options.archive, directory, identity, hasFile },
    options.onArchive,
  )
  undo.defer(() => opened?.store.close())
  const format = new FormatGate(() => identity.version, options.formatNewest ?? VERSION)
  // A directory that takes its archive over is a copy, and may have the id of the original.
  const era =
    takeOver || (await isLiveCopy(target))
      ? await beginEra(host, directory)
      : await presentEra(host, directory, {
          publicId: publicIdOf(identity),
          names,
          isCopy: await isCopy(target),
        })
  const offsetGap = await readOffsetGap(target, names, era)
  const { newContainer, ...shared } = sharedByContainers(
    { ...options, host },
    {
      hasArchive: opened !== undefined,
      store: () => store,
    },
  )
  const { cache, time } = shared
  const containers = Array.from({ length: count }, (_, id) => newContainer(id))
  const log = await openFileLog({
    host,
    directory: `${directory}/log`,
    storeId,
    blockBuffer: () => cache.spareBuffer(),
    recover: (id) => containerAt(containers, id, directory).recovery(),
    ...(options.onProgress === undefined ? {} : { onProgress: options.onProgress }),
    ...(options.onRecovered === undefined ? {} : { onRecovered: options.onRecovered }),
    ...(options.onCorruption === undefined ? {} : { onCorruption: options.onCorruption }),
    onFailure: (error) => {
      // The log itself notifies only containers with pending frames.
      for (const container of containers) container.fail(error)
      options.onFailure?.(error)
    },
    onDiskSpace: () => store?.diskSpaceChanged(),
    ...(opened === undefined || localBytesMax === undefined ? {} : fileSizesFor(localBytesMax)),
    ...options.log,
  })
  for (const container of containers) container.open(log)
  time.start(containers.map(({ storedTime }) => storedTime))
  if (opened === undefined && containers.some(hasChunks)) {
    await log.close()
    const path = `${directory}/${ARCHIVE_NAME}`
    throw new LogError(
      'damaged',
      `${path} is missing, but this store has archived events. Start with --archive and its URL`,
      { path },
    )
  }
  const onEvent = (event: ArchiveEvent): void => options.onArchive?.(event)
  const archive =
    opened &&
    new tiering!.Archive({
      ...options.archive,
      ...opened,
      host,
      directory,
      log,
      containers,
      cacheBytesMax: cache.bytesMax,
      tasks: options.tasks,
      onEvent,
    })
  undo.defer(() => archive?.close())
  store = new SegmentStore({
    ...shared,
    archive,
    host,
    directory,
    identity,
    format,
    era,
    offsetGap: () => offsetGap,
    lock: { check: () => lock.check(), release: () => markStopped(target).then(() => lock.release()) },
    log,
    containers,
  })
  if (names.includes(BACKED_UP_NAME)) store.backedUpMs = await readBackedUpMs(disk, directory)
  await markBegun(target)
  await markRunning(target)
  // Otherwise processes that exit before the log rolls over would accumulate files. This comes last, so that startup
  // does not wait for the checkpoints.
  store.freeFiles()
  undo.move()
  return store
}

/** Creates what the containers of a process share. `store` returns undefined until the store exists. */
export function sharedByContainers(
  options: SegmentStoreOptions,
  {
    hasArchive,
    isNode = false,
    store,
  }: { hasArchive: boolean; isNode?: boolean; store: () => SegmentStore | undefined },
): Pick<
  SegmentStoreParts,
  'cache' | 'inFlight' | 'marking' | 'stateMemory' | 'loads' | 'time' | 'outages'
> & {
  newContainer(id: number, stateMemory?: StateMemory): Container
} {
  const { host } = options
  const cacheBytesMax = options.cacheBytesMax ?? budgetOf().cache
  const time = new StoreTime(host, options.onClock, { isNode })
  const shared = {
    // History and the tail each get half of the cache, so that neither can push the other out.
    cache: new BlockCache({ bytesMax: hasArchive ? Math.ceil(cacheBytesMax / 2) : cacheBytesMax }),
    inFlight: { bytes: 0 },
    marking: { era: NO_ERA },
    stateMemory: new StateMemory(options.stateBytesMax),
    loads: new SegmentLoads(host.clock),
    time,
    outages: new Outages(host.clock, time),
  }
  const background = inBackground(host.clock)
  const newContainer = (id: number, stateMemory = shared.stateMemory): Container =>
    new Container({
      ...shared,
      id,
      stateMemory,
      // Compaction's writes have no client to notify, but appends may be waiting for their memory.
      onMemoryReleased: () => store()?.onDiskSpace(),
      background,
      defer: (callback) => host.clock.defer(callback),
      mergeCopyBytesMax: options.mergeCopyBytesMax,
      onBroken: (error) => options.onBroken?.(id, error),
      onCorruptRead: options.onCorruptRead,
      topics: () => store()?.topics,
      onCheckpoint: () => store()?.freeFiles(),
      onReleased: () => store()?.freeFilesSoon(),
      onMarked: () => store()?.erasure.plan(),
      hasSpace: (bytes) => store()?.diskSpace(bytes) === 'open',
    })
  return { ...shared, newContainer }
}

/** Only a metric needs the file, so an unreadable one counts as no backup. */
async function readBackedUpMs(disk: Host['disk'], directory: string): Promise<number | undefined> {
  const text = String(await readWholeFile(disk, `${directory}/${BACKED_UP_NAME}`, 64).catch(() => undefined))
  return Number(text) > 0 ? Number(text) : undefined
}

function hasChunks({ segments }: Container): boolean {
  for (const { chunks } of segments) if (chunks !== undefined) return true
  return false
}

/** The log frees only whole files, so they must be much smaller than its limit. A round of checkpoints waits for a quarter of it at most. */
function fileSizesFor(localBytesMax: number): { fileBytesMax: number; largeFileBytes: number } {
  const mib = 1024 * 1024
  const mibs = Math.max(Math.floor(localBytesMax / 32 / mib), 1)
  return { fileBytesMax: Math.min(Math.max(mibs, 4), 64) * mib, largeFileBytes: Math.min(mibs, 16) * mib }
}

function containerAt(containers: readonly Container[], id: number, directory: string): Container {
  const container = containers[id]
  if (container === undefined)
    throw new LogError(
      'damaged',
      `The log in ${directory} has frames of container ${id}, but the store has only ${containers.length} containers`,
      { path: directory },
    )
  return container
}
