/**
 * The file that makes a directory a store: which version of the formats it has, which store it is and into how many containers
 * its segments are hashed. It is written before anything else, and described in docs/formats/store.md.
 *
 * It holds this twice:
 *
 *     8 bytes  "MILLRACE"     uint32 version     16 bytes store id     uint32 containers     uint32 CRC-32 of all before
 */
import { crc32 } from 'node:zlib'
import { type Disk, DiskError, type Host, LOCK_NAME } from '../base/host.ts'
import { CONTAINERS_DEFAULT } from './limits.ts'
import { type HeldFile, LogError } from './log/durable-log.ts'
import { type DiskDirectory, readStart } from './log/files/files.ts'
import { parseNames } from './log/format/names.ts'
import { heldTwice, readEither, rewrite, writeTwice } from './log/files/two-copies.ts'

export const IDENTITY_NAME = 'store'
/** An empty file. Stores without it are of earlier versions, which asked nobody who they are. */
export const LOCKED_NAME = 'locked'
/** An empty file. The store has had a log, so it is no new one if that is gone. */
export const BEGUN_NAME = 'begun'
const MAGIC = 'MILLRACE'
/**
 * Raise it with every change of anything in the directory that earlier versions cannot read: files, operations, checkpoints, and the
 * records of the controller. They would take what they do not know for damage; this number makes them refuse the store, and change
 * nothing. From the first release on, a store keeps the version that it has until `millrace upgrade --finish`, and what is new must wait for that.
 */
export const VERSION = 2
const BYTES = 36
const CONTAINERS_MAX = 4096

/** What a new store may find: its lock and sockets, what a first start has left that was cut short, and what belongs to the volume. */
const MAY_BE_THERE =
  /^(\..*|lock|lock-holder|locked|begun|store\.new|users(\.new)?|.*\.socket(\.new)?|lost\+found)$/

export interface IdentityOptions {
  readonly directory: string
  /** For a new store. One that has another number is refused. */
  readonly containers?: number | undefined
  /** Whether a directory without a store is refused. */
  readonly mustExist?: boolean | undefined
  /** Called for damage that was repaired. */
  readonly onCorruption?: ((error: LogError) => void) | undefined
}

export interface StoreIdentity {
  readonly storeId: Buffer
  readonly containers: number
}

/**
 * Reads the identity of the store in a directory, or makes one where there is no store. Rejects with `LogError`: `damaged` or
 * `unknown-version`, in which case nothing was touched.
 */
export async function openIdentity(host: Host, options: IdentityOptions): Promise<StoreIdentity> {
  const { directory } = options
  // A process that was killed may have left names that a power cut can still undo. Everything that follows rests on them.
  await host.disk.syncDirectory(directory)
  const names = await host.disk.list(directory)
  if (names.includes(IDENTITY_NAME)) {
    const { version, ...known } = await readIdentity(
      { disk: host.disk, directory },
      IDENTITY_NAME,
      (corruption) => options.onCorruption?.(corruption),
    )
    if (options.containers !== undefined && options.containers !== known.containers)
      throw new DiskError(
        'exists',
        directory,
        `The store in ${directory} has ${known.containers} containers, which cannot be changed to ${options.containers}. Leave the setting out`,
      )
    if (names.includes(BEGUN_NAME) && !(await hasLog(host.disk, directory)))
      throw new LogError(
        'damaged',
        `${directory}/log is missing or empty, and with it all events of the store. Put it back or restore a backup. To begin anew, empty ${directory}`,
        { path: `${directory}/log` },
      )
    if (version < VERSION) await rewrite({ disk: host.disk, directory }, IDENTITY_NAME, encode(known))
    return known
  }
  if (await hasLog(host.disk, directory))
    throw new LogError(
      'damaged',
      `${directory} holds a log, but the file ${directory}/${IDENTITY_NAME} that says whose it is is missing; put it back, or choose another directory. If a restore was cut short there, empty the directory and restore again`,
      { path: `${directory}/${IDENTITY_NAME}` },
    )
  refuseNew(names, options)
  const identity = { storeId: host.random.bytes(16), containers: options.containers ?? CONTAINERS_DEFAULT }
  if (names.includes(BEGUN_NAME)) await host.disk.remove(`${directory}/${BEGUN_NAME}`)
  await writeIdentity({ disk: host.disk, directory }, identity)
  return identity
}

/** For before the lock is taken, whose file would stay in a folder that is used for something else. */
export async function refuseForeignDirectory(disk: Disk, options: IdentityOptions): Promise<void> {
  const { directory } = options
  const names = await disk.list(directory).catch((error: unknown) => {
    throw error instanceof DiskError && error.code === 'not-found' ? noStore(directory) : error
  })
  // With a lock, a store may be being made or restored there.
  if (names.includes(IDENTITY_NAME) || names.includes(LOCK_NAME) || (await hasLog(disk, directory))) return
  refuseNew(names, options)
}

/** Throws unless a store may be made in a directory with these names. */
function refuseNew(names: readonly string[], { directory, mustExist }: IdentityOptions): void {
  if (mustExist === true) throw noStore(directory)
  const other = names.find((name) => !MAY_BE_THERE.test(name))
  if (other !== undefined)
    throw new DiskError(
      'exists',
      directory,
      `${directory} has other files and no store, for example ${other}. Choose an empty folder, or a new one below it`,
    )
}

/** Not the folder `log` of somebody's project. */
async function hasLog(disk: Disk, directory: string): Promise<boolean> {
  if (!(await disk.list(directory)).includes('log')) return false
  const { manifest, fileNumbers } = parseNames(await disk.list(`${directory}/log`))
  return manifest || fileNumbers.length > 0
}

/** To be called when the log is durable. If the volume is full, a later start does it. */
export async function markBegun({ disk, directory }: DiskDirectory): Promise<void> {
  const file = await disk.open(`${directory}/${BEGUN_NAME}`, 'create').catch(() => undefined)
  await file?.close().catch(() => undefined)
}

/** Makes a directory a store. */
export async function writeIdentity(target: DiskDirectory, identity: StoreIdentity): Promise<void> {
  const { disk, directory } = target
  const locked = await disk.open(`${directory}/${LOCKED_NAME}`, 'create').catch((error: unknown) => {
    // An earlier attempt was cut short.
    if (!(error instanceof DiskError) || error.code !== 'exists') throw error
  })
  await locked?.close()
  await writeTwice(target, IDENTITY_NAME, encode(identity))
}

/** The file of the identity, for a backup. */
export function heldIdentity(identity: StoreIdentity): HeldFile {
  return heldTwice(IDENTITY_NAME, encode(identity))
}

/** Reads the file, which has another name in a backup. Rejects with `LogError`: `damaged` or `unknown-version`. */
export async function readIdentity(
  { disk, directory }: DiskDirectory,
  name: string,
  onRepair?: IdentityOptions['onCorruption'],
): Promise<StoreIdentity & { readonly version: number }> {
  const known = await readEither({ disk, directory }, name, { bytesMax: BYTES, decode, onRepair })
  if (known !== undefined) return known
  const path = `${directory}/${name}`
  const start = await readStart(disk, path, BYTES)
  const version = start.length < BYTES || !hasMagic(start) ? VERSION : start.readUInt32BE(8)
  if (version <= VERSION)
    throw new LogError('damaged', `${path} is damaged. Put the file back from a copy`, { path, position: 0 })
  throw new LogError(
    'unknown-version',
    `${path} is of version ${version}, this Millrace knows versions up to ${VERSION}; nothing was changed`,
    { path, position: 8 },
  )
}

/** Undefined if the bytes are not exactly what `encode` of this or an earlier version returns. */
function decode(bytes: Buffer): (StoreIdentity & { version: number }) | undefined {
  if (bytes.length !== BYTES || !hasMagic(bytes)) return undefined
  const version = bytes.readUInt32BE(8)
  if (version < 1 || version > VERSION) return undefined
  if (crc32(bytes.subarray(0, BYTES - 4)) !== bytes.readUInt32BE(BYTES - 4)) return undefined
  const containers = bytes.readUInt32BE(28)
  if (containers < 1 || containers > CONTAINERS_MAX) return undefined
  return { version, storeId: Buffer.from(bytes.subarray(12, 28)), containers }
}

function hasMagic(bytes: Buffer): boolean {
  return bytes.toString('latin1', 0, 8) === MAGIC
}

function encode({ storeId, containers }: StoreIdentity): Buffer {
  const bytes = Buffer.alloc(BYTES)
  bytes.write(MAGIC, 0, 'latin1')
  bytes.writeUInt32BE(VERSION, 8)
  bytes.set(storeId, 12)
  bytes.writeUInt32BE(containers, 28)
  bytes.writeUInt32BE(crc32(bytes.subarray(0, BYTES - 4)), BYTES - 4)
  return bytes
}

function noStore(directory: string): DiskError {
  return new DiskError(
    'not-found',
    directory,
    `There is no store in ${directory} any more: it was deleted, moved or replaced while it was in use`,
  )
}
