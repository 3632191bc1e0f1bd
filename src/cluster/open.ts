/** Opens what a node needs before it can join: its scratch directory, the archive, the back end, and a store without containers. */
import { crc32 } from 'node:zlib'
import type { Host } from '../base/host.ts'
import { isDatabaseUrl } from '../base/object-store.ts'
import type { Tasks } from '../base/concurrency/tasks.ts'
import { FormatGate } from '../protocol/store-format.ts'
import { Archive } from '../segment-store/archive/archive.ts'
import { FIRST_GRACE_MS, Objects, type ObjectsOptions } from '../segment-store/archive/objects.ts'
import {
  type Claim,
  markArchive,
  CLUSTER_IDENTITY_NAME,
  untilPresent,
} from '../segment-store/archive/ownership.ts'
import { recheckStorage } from '../segment-store/archive/probe.ts'
import { IDENTITY_NAME, MOVED_NAME, SCRATCH_NAME, VERSION, VERSION_MIN } from '../segment-store/identity.ts'
import { LogError } from '../segment-store/log/durable-log.ts'
import { type SegmentStoreOptions, sharedByContainers } from '../segment-store/open-store.ts'
import { SegmentStore } from '../segment-store/segment-store.ts'
import type { BookKeeperOptions, ClusterBackend } from '../segment-store/shared-log/backend.ts'
import { bucketBackend } from '../segment-store/shared-log/bucket.ts'
import { Checkpoints } from '../segment-store/shared-log/checkpoints.ts'
import { REPAIR_FIRST } from '../segment-store/shared-log/names.ts'
import { FILE_COST_MAX, SharedLog } from '../segment-store/shared-log/shared-log.ts'
import { absentContainer, type NewContainer } from './containers.ts'
import { type Dependency, RequestCounts } from './liveness/dependencies.ts'
import { type OriginalParts, refuseCopy } from './copies/original.ts'
import { RunObject } from './copies/run-objects.ts'
import { NodeDatabase, type Restarts } from './database/node-database.ts'
import { refuseAsyncStandby, storeStandbyChoice } from './database/standbys.ts'
import { openClusterStore, urlsOf } from './database/stores.ts'
import { overdueChunksIn } from './database/unused-chunks.ts'
import {
  type ClusterIdentity,
  found,
  lockCluster,
  noRoster,
  readIdentity,
  refuseIfLocked,
  refuseOtherFormat,
} from './identity.ts'
import { refuseOtherCluster, rememberCluster } from './known-cluster.ts'
import { lostRoster } from './lost-roster.ts'
import { ClusterError, type ClusterEvent, type ClusterOptions } from './options.ts'
import { eraOf, offsetGapOf, type Roster } from './roster.ts'
import { Rosters } from './rosters.ts'
import { SelfCheck } from './self-check.ts'
import type { NodeUsers } from './users/node-users.ts'

const SCRATCH_BYTES_MAX = 8 * 1024 ** 3
/** Space in a database is expensive. So a node's journal keeps only so many files there, unless the archive is behind. */
const DATABASE_FILES = 4
/** Writers wait for the journal, so it must notice the end of an outage soon. */
const RETRY_MS_MAX = 1000

export interface NodeOptions extends SegmentStoreOptions {
  readonly cluster: ClusterOptions
  readonly tasks: Tasks
  /** See `ServerOptions.stopping`. */
  readonly stopping?: AbortSignal | undefined
  /** While a guarantee is in use, the bytes per second that the node admits. */
  readonly writeLimit?: () => number | undefined
  /** See `ArchiveParts`. */
  readonly uploadLimit?: () => number | undefined
  /** Called after `onHeld`. */
  readonly hasAuthentication: () => boolean
  readonly users: NodeUsers
  /** Required on a database. */
  readonly restarts?: Restarts | undefined
  /** Undefined if the server cannot authenticate anybody. */
  readonly logins:
    | {
        /** See `LoginSource`. */
        readonly initialUsers?: (() => Promise<string>) | undefined
        readonly isRequired?: boolean | undefined
        /** Makes the server open `users`, if it has not yet. Never rejects. */
        load(): Promise<void>
      }
    | undefined
  readonly onEvent: (event: ClusterEvent) => void
}

export interface OpenedNode {
  readonly identity: ClusterIdentity
  readonly runObject: RunObject
  readonly database: NodeDatabase | undefined
  /** Of the roster at the start. */
  readonly takenOverAt: number | undefined
  readonly formatMax: number
  readonly backend: ClusterBackend<Roster>
  readonly rosters: Rosters
  readonly checkpoints: Checkpoints
  readonly objects: Objects
  readonly log: SharedLog
  readonly selfCheck: SelfCheck
  /** Closing it releases the directory and the archive. */
  readonly store: SegmentStore
  readonly newContainer: NewContainer
  readonly closing: AbortController
  dependencies(): Dependency[]
}

/** Rejects with `ClusterError`, `ObjectStoreError` or `DiskError`, with a message for the operator. */
export async function openNode(options: NodeOptions): Promise<OpenedNode> {
  const { host, directory, cluster, users, logins, onEvent } = options
  const { url, localBytesMax } = options.archive ?? {}
  const formatMax = Math.min(cluster.formatMax ?? Infinity, cluster.formatNewest ?? VERSION)
  if (formatMax < VERSION_MIN)
    throw new ClusterError(
      `--cluster-format is ${formatMax}, but this Millrace needs at least format ${VERSION_MIN}. Raise or remove it`,
    )
  const urls = urlsOf(cluster, url)
  if (options.archive?.takeOver === true)
    throw new ClusterError('--take-over does not apply to a cluster. Remove it')
  await host.disk.makeDirectory(directory)
  const names = await host.disk.list(directory)
  if (names.includes(MOVED_NAME))
    throw new ClusterError(
      `${directory} holds the store from before the conversion. Give the node an empty directory`,
    )
  if (names.includes(IDENTITY_NAME))
    throw new ClusterError(
      `${directory} holds the store of a single server, but a node uses its directory only as scratch space. Run \`millrace cluster convert --data ${directory}\`, or choose an empty directory`,
    )
  // It ends last, so that a stop also interrupts the undoing of a failed start.
  using opening = new DisposableStack()
  // A failed start undoes `running` first, because the back end closes only after its requests have ended.
  await using held = new AsyncDisposableStack()
  await using running = new AsyncDisposableStack()
  const lock = held.use(await host.disk.lock(directory, options.holder ?? 'a Millrace node'))
  const closing = new AbortController()
  running.defer(() => closing.abort(new ClusterError('The node could not start')))
  const requests = new RequestCounts(host.clock, onEvent)
  let database: NodeDatabase | undefined
  let hasFailed = false
  const stopWaiting = (): void => {
    if (!opening.disposed && hasFailed && options.stopping?.aborted === true)
      closing.abort(new ClusterError('The node was stopped while it waited for its archive'))
  }
  options.stopping?.addEventListener('abort', stopWaiting)
  opening.defer(() => options.stopping?.removeEventListener('abort', stopWaiting))
  await options.onHeld?.()
  const scratch = await emptyScratch(host, `${directory}/${SCRATCH_NAME}`, localBytesMax)
  const bucket = await openClusterStore(host, urls, (store) => {
    database = new NodeDatabase(store, {
      host,
      scratch: { disk: host.disk, directory: scratch.directory },
      restarts: options.restarts!,
      closing,
      onEvent,
    })
    return database.store
  })
  held.defer(() => bucket.close())
  const dependency = database === undefined ? 'bucket' : 'database'
  const requesting: ObjectsOptions = {
    host,
    store: bucket,
    closing: closing.signal,
    delayMsMax: RETRY_MS_MAX,
    onEvent(event) {
      onEvent({ ...event, kind: 'dependency', dependency })
      hasFailed = true
      stopWaiting()
    },
  }
  const objects = new Objects({ ...requesting, isHedged: bucket.database === undefined })
  const withGrace = (graceMs: number): Objects => new Objects({ ...requesting, failsFast: true, graceMs })
  const known = await readIdentity(withGrace(FIRST_GRACE_MS), cluster.backend)
  const first = withGrace(known === undefined ? FIRST_GRACE_MS : Infinity)
  const kind = kindOf(cluster)
  if (known !== undefined) checkIdentity(known, options, kind)
  const backend = await openBackend(host, cluster, {
    objects,
    closing: closing.signal,
    onRequest: requests.count,
  })
  held.defer(() => backend.close())
  let roster = await backend.membership.read()
  refuseNewerCluster((roster ?? known)?.format ?? formatMax, formatMax)
  const own = { disk: host.disk, directory }
  await refuseOtherCluster(own, { store: (known ?? roster)?.store, url: bucket.url })
  // Before the founding, so that a refused start leaves the archive empty.
  if ((known ?? roster) === undefined && logins?.initialUsers === undefined) refuseOpenNode(options)
  if ((known ?? roster) === undefined) await refuseAsyncStandby(first, cluster)
  const wanted = { backend: kind, format: formatMax, containers: options.containers } as const
  const founded = (known ?? roster) === undefined ? await found(host, first, wanted) : undefined
  const identity = known ?? founded?.identity ?? (await readIdentity(first))
  const checkpoints = new Checkpoints(objects, formatMax)
  if (roster === undefined) {
    // A conversion creates the first roster itself.
    const isUsed =
      (identity?.firstVersion ?? 1) > 1 || ((await checkpoints.list()).get(0)?.at(-1)?.term ?? 0) > 0
    roster = await backend.membership.read()
    if (isUsed && roster === undefined)
      throw new ClusterError(
        `The cluster of ${bucket.url} has run before, but ${cluster.backend} does not have its roster. Check --cluster. If it is right, run \`millrace repair\``,
      )
  }
  if (
    identity === undefined &&
    (kind === 'archive' || roster?.locations.some((one) => one.url === objects.store.url))
  )
    throw new ClusterError(`cluster/identity is missing from ${bucket.url}. ${REPAIR_FIRST}`)
  if (identity === undefined || (roster !== undefined && roster.store !== identity.store))
    throw new ClusterError(
      `The cluster at ${cluster.backend} has another archive than ${bucket.url}. Give all its nodes the same --archive. For a second cluster on one BookKeeper, add ?cluster=NAME to --cluster`,
    )
  checkIdentity(identity, options, kind)
  if (known !== undefined) await recheckStorage(host, bucket, CLUSTER_IDENTITY_NAME)
  const brief = new Objects({ host, store: bucket, closing: closing.signal, failsFast: true })
  const runObject = new RunObject(host.random, brief)
  running.defer(() => runObject.remove())
  await first.retry('create', () => runObject.create())
  const original = { host, kind, objects: first, backend, identity, runObject }
  if (roster !== undefined) await refuseProvenCopy(original, roster, brief)
  const lost = roster && (await lostRoster({ objects, backend, checkpoints }, roster))
  if (lost !== undefined) throw lost
  if (roster !== undefined && database !== undefined) roster = await database.recover(first, roster)
  if (roster === undefined) await markArchive(first, identity.store)
  if (founded?.isFounder === true) onEvent({ kind: 'founded', archive: bucket.url })
  const rosters = new Rosters(
    backend.membership,
    roster ?? { ...noRoster(identity), ...(database && { database: database.server }) },
  )
  const takenOverAt = roster?.takenOverAt
  const tasks = options.tasks.child({ signal: closing.signal })
  await users.start(
    { host, objects, rosters, takenOverAt, tasks, loadLogins: logins?.load },
    logins?.initialUsers,
  )
  if (options.hasAuthentication() || users.areInUse) await lockCluster(first)
  else {
    await refuseIfLocked(first, rosters.current)
    refuseOpenNode(options)
  }
  await rememberCluster(own, { store: identity.store, url: bucket.url })
  await storeStandbyChoice(first, cluster)
  await database?.standbys.start(tasks, (problem) => onEvent({ kind: 'async-standby', problem }))

  const opened: { store?: SegmentStore } = {}
  const { newContainer, ...shared } = sharedByContainers(options, {
    hasArchive: true,
    isNode: true,
    store: () => opened.store,
  })
  const containers = Array.from({ length: identity.containers }, (_, id) => absentContainer(newContainer, id))
  const log = new SharedLog({
    host,
    journals: backend.journals,
    checkpoints,
    scratch,
    inFlight: shared.inFlight,
    formatMax,
    closing: closing.signal,
    format: () => rosters.current.format,
    writeLimit: options.writeLimit,
    blockBuffer: () => shared.cache.spareBuffer(),
    onProgress: () => {
      opened.store?.onDiskSpace()
      opened.store?.watchFullDisk()
    },
    onSkipped: ({ path, code }) =>
      onEvent({ kind: 'skipped', object: path!, problem: code === 'not-found' ? 'missing' : 'corrupt' }),
    fileCostMax: cluster.fileCostMax,
  })
  const archive = new Archive({
    host,
    directory,
    log,
    containers,
    store: database?.forChunks(bucket) ?? bucket,
    file: (chunks) => claimOf(host, chunks, rosters, database && overdueChunksIn(objects)),
    uploadLimit: options.uploadLimit,
    localBytesMax:
      database && Math.min(scratch.bytesMax / 2, DATABASE_FILES * (cluster.fileCostMax ?? FILE_COST_MAX)),
    graceMs: options.archive?.graceMs,
    chunkBytes: options.archive?.chunkBytes,
    cacheBytesMax: shared.cache.bytesMax,
    tasks: options.tasks,
    onEvent: (event) => options.onArchive?.(event),
  })
  const storeIdentity = {
    storeId: Buffer.from(rosters.current.instance, 'hex'),
    containers: identity.containers,
    version: formatMax,
  }
  const store = new SegmentStore({
    ...shared,
    archive,
    host,
    directory,
    identity: storeIdentity,
    format: new FormatGate(() => rosters.current.format, cluster.formatNewest ?? VERSION),
    era: eraOf(rosters.current),
    offsetGap: () => offsetGapOf(rosters.current),
    lostHistories: rosters.current.rollback?.histories,
    rollbackVersion: rosters.current.rollback?.version,
    lock,
    log,
    containers,
  })
  opened.store = store
  rosters.onChange((next) => store.setEra(eraOf(next)))
  // Starts the tracking of growth.
  store.loads.grown.take()
  const dependencies = (): Dependency[] => [
    ...Array.from(objects.counts, ([operation, counts]) => ({
      ...counts,
      hedges: objects.hedgesOf(operation),
      dependency,
      operation,
    })).filter(({ operation }) => operation !== 'acl'),
    ...requests.all.values(),
  ]
  running.move()
  held.move()
  return {
    identity,
    runObject,
    database,
    takenOverAt,
    formatMax,
    backend,
    rosters,
    checkpoints,
    objects,
    log,
    selfCheck: new SelfCheck(host, objects, scratch.directory),
    store,
    newContainer,
    closing,
    dependencies,
  }
}

/** Running nodes cannot confirm a location while the bucket fails. `brief` makes the requests of the run object. */
async function refuseProvenCopy(parts: OriginalParts, roster: Roster, brief: Objects): Promise<void> {
  const errors = (): number => parts.objects.errors + brief.errors
  for (;;) {
    const before = errors()
    try {
      return await refuseCopy(parts, roster)
    } catch (error) {
      await parts.objects.read(parts.runObject.name)
      if (errors() === before) throw error
    }
  }
}

export function refuseNewerCluster(format: number, formatMax: number): void {
  if (format > formatMax)
    throw new ClusterError(
      `The cluster uses format ${format}, but this node supports only up to ${formatMax}. Upgrade Millrace, or remove --cluster-format`,
    )
}

function refuseOpenNode({ logins, hasAuthentication }: NodeOptions): void {
  if (logins?.isRequired === true && !hasAuthentication())
    throw new ClusterError(
      'This node is reachable from the network, but its cluster has no users. Pass --admin-password-file FILE to create the user admin, or a users file with --static-users. To run without authentication, pass --insecure',
    )
}

function checkIdentity(
  { backend, containers }: ClusterIdentity,
  options: NodeOptions,
  kind: ClusterIdentity['backend'],
): void {
  if (backend !== kind)
    throw new ClusterError(
      `The cluster of this archive keeps its log in ${backend === 'archive' ? 'the archive. Use --cluster archive' : 'BookKeeper. Use --cluster zk://HOST:PORT/ledgers'}`,
    )
  if (options.containers !== undefined && options.containers !== containers)
    throw new ClusterError(
      `The cluster has ${containers} containers, which cannot be changed to ${options.containers}. Remove the setting, or set it to ${containers}`,
    )
}

/** By default the copies take at most half of the volume's free space. */
async function emptyScratch(
  { disk }: Host,
  directory: string,
  bytesMax: number | undefined,
): Promise<{ directory: string; bytesMax: number }> {
  await disk.makeDirectory(directory)
  for (const name of await disk.list(directory))
    if (/^\d+-\d+$/.test(name)) await disk.remove(`${directory}/${name}`)
  const { freeBytes, totalBytes } = await disk.space(directory)
  return {
    directory,
    bytesMax: bytesMax ?? Math.min(SCRATCH_BYTES_MAX, totalBytes === 0 ? Infinity : freeBytes / 2),
  }
}

export function kindOf({ backend }: Pick<ClusterOptions, 'backend'>): ClusterIdentity['backend'] {
  return backend === 'archive' || isDatabaseUrl(backend) ? 'archive' : 'bookkeeper'
}

/** Nodes and tools read every roster through this back end, which rejects like `refuseUnreleased`. */
export async function openBackend(
  ...args: Parameters<typeof connectBackend>
): Promise<ClusterBackend<Roster>> {
  const backend = await connectBackend(...args)
  const { journals, membership } = backend
  const check = (roster: Roster | undefined): void => {
    if (roster !== undefined) refuseOtherFormat(args[2].objects, roster, args[1].backend)
  }
  return {
    journals,
    close: () => backend.close(),
    membership: {
      propose: (...proposed) => membership.propose(...proposed),
      replace: (next) => membership.replace(next),
      isAlive: (...member) => membership.isAlive(...member),
      async read() {
        const roster = await membership.read()
        check(roster)
        return roster
      },
      async lastIntact() {
        const intact = await membership.lastIntact()
        check(intact.roster)
        return intact
      },
    },
  }
}

export async function connectBackend(
  host: Host,
  { backend, quorum = { write: 3, ack: 2 }, tls, intervalMs }: Omit<ClusterOptions, 'peer'>,
  { objects, ...parts }: { objects: Objects } & Pick<BookKeeperOptions, 'closing' | 'onRequest'>,
): Promise<ClusterBackend<Roster>> {
  if (kindOf({ backend }) === 'archive')
    return bucketBackend({
      host,
      objects,
      intervalMs: intervalMs ?? objects.store.pace?.intervalMs ?? 5,
    })
  const [, url, root, name = ''] =
    /^(zks?:\/\/[^/?]+(\/[^?]*?)?)\/?(?:\?cluster=([\w.-]+))?$/.exec(backend) ?? []
  if (url === undefined)
    throw new ClusterError(`--cluster must be archive or zk://HOST:PORT,.../ledgers, not '${backend}'`)
  const { importOptional } = await import('../base/node/optional-package.ts')
  const bookKeeper = await importOptional<{
    openBookKeeper(options: BookKeeperOptions): Promise<ClusterBackend<Roster>>
  }>('@millrace/bookkeeper', 'A cluster on BookKeeper')
  // Independent of the archive, so that a node with the wrong one finds the roster and is refused.
  const clusterId = crc32(`${root ?? ''} ${name}`)
    .toString(16)
    .padStart(8, '0')
  return bookKeeper
    .openBookKeeper({ ...parts, host, url, clusterId, quorum, tls, LogError })
    .catch((cause: Error) => {
      throw new ClusterError(cause.message, { cause })
    })
}

/**
 * A node may change the chunks of the containers that it has. Their term is the version of its roster, which is below the term
 * of any later owner (rule F1).
 */
function claimOf({ clock }: Host, objects: Objects, rosters: Rosters, overdueOf: Claim['overdueOf']): Claim {
  return {
    overdueOf,
    get file() {
      const { store, version } = rosters.current
      // No node can be an old copy, and every unused chunk gets its grace period.
      return { store, term: version, since: Infinity, sweptMs: clock.now() }
    },
    isOwner: true,
    get hasOlderPeers() {
      return rosters.current.format < 12
    },
    untilPresent: () => untilPresent(objects, rosters.current.store),
    confirm: async () => true,
    update: async () => undefined,
  }
}
