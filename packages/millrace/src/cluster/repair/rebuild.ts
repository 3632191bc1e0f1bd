/**
 * Rebuilds the objects whose content follows from others. Nodes refuse to start without the identity or the newest roster, and
 * a single write brings either back. So a node never sees half a repair, and an interrupted one can simply be repeated.
 */
import { parseChunkName, STREAMS_PREFIX } from '../../segment-store/archive/chunk-format.ts'
import { markArchive, STORE_NAME } from '../../segment-store/archive/ownership.ts'
import { type MemberId, memberOfFile } from '../../segment-store/shared-log/backend.ts'
import { isDamage } from '../../segment-store/shared-log/record.ts'
import { createIdentity, firstRoster, IDENTITY_NAME, refuseUnfinishedRestore } from '../identity.ts'
import { lostRoster } from '../lost-roster.ts'
import { identityIfIntact, requireOriginal } from '../maintenance/peers.ts'
import type { Storage } from '../maintenance/storage.ts'
import { ClusterError } from '../options.ts'
import { evicted, memberOf, NOBODY, type Roster } from '../roster.ts'

/** Without any roster, the versions and members that left no object are unknown. They are far fewer than this. */
const MARGIN = 1000

/** Works while nodes run. They archive nothing without this object. */
export async function rebuildStore(storage: Storage): Promise<void> {
  const { store } = (await identityIfIntact(storage)) ?? (await originalRoster(storage))
  await storage.objects.remove(STORE_NAME)
  await markArchive(storage.objects, store)
}

/** The peer keys are new, so all nodes must be stopped. */
export async function rebuildIdentity(storage: Storage): Promise<void> {
  const { objects, kind } = storage
  await refuseUnfinishedRestore(objects)
  const roster = await originalRoster(storage)
  const { store, owners, format, version, members } = roster
  await requireStopped(
    storage,
    roster,
    members.map(({ id }) => id),
  )
  if ((await identityIfIntact(storage)) !== undefined) return
  await objects.remove(IDENTITY_NAME)
  await createIdentity(objects, {
    store,
    containers: owners.length,
    backend: kind,
    format,
    firstVersion: version,
  })
}

/** Fences all journals, and stores a roster without members, above every term and member in the name of any object. */
export async function rebuildRoster(storage: Storage): Promise<void> {
  const {
    objects,
    checkpoints,
    backend: { membership, journals },
  } = storage
  const intact = await membership.lastIntact()
  const writers = new Set((await journals.list()).map(memberOfFile))
  const listed = await checkpoints.list()
  let roster = intact.roster ?? (await blankRoster(storage, writers))
  await requireOriginal(storage, roster)
  const owners = roster.owners.map(({ term }, id) => ({
    member: NOBODY,
    term: Math.max(term, listed.get(id)?.at(-1)?.term ?? 0),
  }))
  let used = Math.max(intact.version, roster.version + 1, ...owners.map(({ term }) => term))
  await objects.list(STREAMS_PREFIX, ({ name }) => (used = Math.max(used, parseChunkName(name)?.term ?? 0)))
  const open = [...roster.members.map(({ id }) => id), ...[...writers].filter((id) => id > roster.lastMember)]
  await requireStopped(storage, roster, open)
  // Another repair may have finished, and nodes may have started since.
  if (!(await isRosterLost(storage))) return

  for (const member of open) {
    const end = await journals.fence(member)
    if (end === 'alive') throw runningError(roster, member)
    roster = evicted(roster, { member, end }) ?? { ...roster, ended: [...roster.ended, { member, end }] }
  }
  // Each lost roster may have admitted a member that has no file.
  const margin = intact.roster === undefined ? MARGIN : Math.min(used - roster.version, MARGIN)
  const lastMember = Math.max(roster.lastMember, ...writers) + margin
  await membership.replace({ ...roster, version: used + margin, lastMember, owners })
}

async function isRosterLost(storage: Storage): Promise<boolean> {
  try {
    const roster = await storage.backend.membership.read()
    return roster === undefined || (await lostRoster(storage, roster)) !== undefined
  } catch (error) {
    if (isDamage(error)) return true
    throw error
  }
}

/** A wrong `--cluster` also looks like a lost roster, but has no journals either. */
async function blankRoster(storage: Storage, writers: ReadonlySet<MemberId>): Promise<Roster> {
  const { url } = storage.objects.store
  const identity = await identityIfIntact(storage)
  if (identity === undefined) throw hopelessError(url)
  if (writers.size === 0 && storage.kind === 'bookkeeper')
    throw new ClusterError(
      `ZooKeeper has neither the roster nor the journals of the cluster of ${url}. Check --cluster. If it is right, restore a backup`,
    )
  return firstRoster(storage.host, identity, url)
}

async function originalRoster(storage: Storage): Promise<Roster> {
  const { roster } = await storage.backend.membership.lastIntact()
  if (roster === undefined) throw hopelessError(storage.objects.store.url)
  await requireOriginal(storage, roster)
  return roster
}

async function requireStopped(
  { host, backend }: Storage,
  roster: Roster,
  members: readonly MemberId[],
): Promise<void> {
  const isRunning = async (id: MemberId): Promise<boolean> => {
    const run = memberOf(roster, id)?.run
    return (run === undefined || host.processes.stateOf(run) !== 'gone') && backend.membership.isAlive(id)
  }
  const running = members[(await Promise.all(members.map(isRunning))).indexOf(true)]
  if (running !== undefined) throw runningError(roster, running)
}

function runningError(roster: Roster, member: MemberId): ClusterError {
  return new ClusterError(
    `The node ${memberOf(roster, member)?.name ?? `with journal ${member}`} is running, but this repair needs a stopped cluster. Stop all nodes with SIGTERM, and run the command again`,
  )
}

function hopelessError(url: string): ClusterError {
  return new ClusterError(
    `The cluster of ${url} has neither an identity nor a roster. Check --cluster and --archive. If they are right, put back one of the two, or restore a backup`,
  )
}
