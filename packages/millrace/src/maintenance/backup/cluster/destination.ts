/**
 * The destination of one backup run: what it has, what the run adds, and what it may remove. It needs no lock, so a killed run
 * blocks nothing. See docs/formats/backup.md for why concurrent runs are safe.
 */
import { inParallel } from '../../../base/concurrency/queues.ts'
import type { Random } from '../../../base/host.ts'
import { lostName } from '../../../segment-store/archive/losses.ts'
import type { Objects } from '../../../segment-store/archive/objects.ts'
import { checkStorage } from '../../../segment-store/archive/probe.ts'
import { truncationError } from '../../../segment-store/shared-log/names.ts'
import { type ClusterSnapshot, truncatedSince } from '../../cluster/contents.ts'
import type { Roster } from '../../../cluster/roster.ts'
import { ClusterError } from '../../../cluster/options.ts'
import {
  completedName,
  createManifest,
  createMarker,
  listCompleted,
  listManifests,
  type Manifest,
  manifestName,
  objectsOf,
  readManifests,
  readMarker,
} from './manifest.ts'

const REMOVALS_MAX = 16
/** Pruning leaves all other names alone. */
const COPIED_PREFIXES = ['cluster/', 'lost/', 'streams/']

export interface DestinationOptions {
  readonly random: Random
  /** The number of backups to keep, with the new one. Default: as in the newest intact manifest, or 1. */
  readonly keep: number | undefined
  /** Reads the cluster's newest roster. */
  readRoster(): Promise<Roster>
  onWarning(message: string): void
}

export class Destination {
  readonly objects: Objects
  copiedBytes = 0
  #number = 1
  #keptFrom = 1
  #keptMax = 1
  /** Of the newest intact manifest. */
  #lastCut: ClusterSnapshot | undefined
  /** The objects that the destination had before the cut, and that no kept backup names. */
  readonly #unused = new Set<string>()
  /** The sizes of the objects below `cluster/`. */
  readonly #sizes = new Map<string, number>()
  /** Those whose size differs from that in a manifest. */
  readonly #damaged = new Set<string>()

  private constructor(objects: Objects) {
    this.objects = objects
  }

  /** Call before taking the cut. Rejects with `ClusterError` unless the destination is empty or this cluster's. */
  static async open(objects: Objects, options: DestinationOptions): Promise<Destination> {
    await claim(objects, (await options.readRoster()).instance)
    const destination = new Destination(objects)
    await destination.#survey(options)
    if (destination.#number === 1) await checkStorage(objects, options.random)
    return destination
  }

  async #survey({ keep, readRoster, onWarning }: DestinationOptions): Promise<void> {
    const { objects } = this
    for (const prefix of COPIED_PREFIXES)
      await objects.list(prefix, ({ name, bytes }) => {
        this.#unused.add(name)
        if (prefix === 'cluster/') this.#sizes.set(name, bytes)
      })
    this.#keptMax = keep ?? 1
    let [intact, newestCorrupt] = [0, 0]
    for await (const { number, manifest } of readManifests(objects)) {
      if (number >= this.#number) this.#keptFrom = this.#number = number + 1
      if (intact === 0) this.#keptMax = keep ?? manifest?.keep ?? 1
      const isKept = intact < this.#keptMax - 1
      if (intact > 0 && !isKept) break
      if (isKept) this.#keptFrom = number
      if (manifest === undefined) {
        onWarning(
          `The manifest ${manifestName(number)} in ${objects.store.url} is missing or corrupt, so backup ${number} cannot be restored`,
        )
        newestCorrupt ||= number
        continue
      }
      this.#lastCut ??= manifest.cut
      if (intact++ === 0) refuseRollback(objects, manifest, await readRoster())
      for (const { name, bytes } of objectsOf(manifest))
        if ((this.#sizes.get(name) ?? bytes) !== bytes) this.#damaged.add(name)
      if (isKept) this.#keep(manifest)
    }
    // The operator may still put an intact manifest back, and it could name any object.
    if (newestCorrupt >= this.#keptFrom) this.#unused.clear()
  }

  #keep(manifest: Manifest): void {
    for (const { name } of objectsOf(manifest))
      for (const used of [name, lostName(name)]) this.#unused.delete(used)
  }

  /** Throws `LogError` if the last backup has records that the cut has lost. Pruning would delete their only copy. */
  refuseTruncated(cut: ClusterSnapshot): void {
    const [lost] = truncatedSince(this.#lastCut ?? cut, cut)
    if (lost !== undefined) throw truncationError(lost.end, `the last backup in ${this.objects.store.url}`)
  }

  /** Stores an object below `cluster/`, unless the destination has it. Resolves with its size. */
  async add(name: string, read: () => Promise<readonly Buffer[]>): Promise<number> {
    const known = this.#sizes.get(name)
    if (known !== undefined && !this.#damaged.has(name)) return known
    const pieces = await read()
    const bytes = pieces.reduce((sum, { length }) => sum + length, 0)
    if (this.#damaged.delete(name)) await this.objects.remove(name)
    await this.objects.create(name, pieces)
    this.#sizes.set(name, bytes)
    this.copiedBytes += bytes
    return bytes
  }

  /** Completes the backup. Rejects with `ClusterError` if a concurrent run was faster. */
  async commit(contents: Omit<Manifest, 'number' | 'keptFrom' | 'keep'>): Promise<Manifest> {
    const manifest = { number: this.#number, keptFrom: this.#keptFrom, keep: this.#keptMax, ...contents }
    this.#keep(manifest)
    // The name is also free if later runs have used and deleted this number. The manifest does not count then.
    if (await createManifest(this.objects, manifest))
      for await (const { number } of readManifests(this.objects))
        if (number === manifest.number) return manifest
    throw new ClusterError(
      `Another backup to ${this.objects.store.url} has finished while this one ran, and this one is discarded. Run one backup at a time`,
    )
  }

  /** Call after `commit`. */
  async markCompleted(): Promise<void> {
    await this.objects.create(completedName(this.#number), [])
  }

  /** Call after `commit`. */
  async prune(): Promise<void> {
    const { objects } = this
    for (const number of await listManifests(objects))
      if (number < this.#keptFrom) await objects.remove(manifestName(number))
    for (const number of await listCompleted(objects))
      if (number < this.#keptFrom) await objects.remove(completedName(number))
    await inParallel([...this.#unused], REMOVALS_MAX, (name) => objects.remove(name))
  }
}

async function claim(objects: Objects, instance: string): Promise<void> {
  const { store } = objects
  const first = await objects.firstName()
  const known = (await instanceInManifest(objects)) ?? (await readMarker(objects))
  if (known === undefined && first !== undefined)
    throw new ClusterError(
      `${store.url} is not empty, and holds no backups of this cluster: it has '${first}'. Choose a new or empty directory or prefix. Nothing was changed`,
    )
  if ((known ?? instance) === instance) await createMarker(objects, instance)
  if ((known ?? (await readMarker(objects))) !== instance)
    throw new ClusterError(
      `${store.url} holds the backups of another cluster. A cluster that was restored or taken over counts as another. Choose a new directory or prefix. Nothing was changed`,
    )
}

async function instanceInManifest(objects: Objects): Promise<string | undefined> {
  for await (const { manifest } of readManifests(objects))
    if (manifest !== undefined) return manifest.cut.roster.instance
  return undefined
}

/** Storage that was rolled back uses the names of objects again, for other contents. */
function refuseRollback({ store }: Objects, { number, cut }: Manifest, roster: Roster): void {
  if (roster.version < cut.roster.version)
    throw new ClusterError(
      `The cluster is older than its backup ${number} in ${store.url}, so its storage was rolled back or has lost its newest roster. Run \`millrace verify\` on it, and back up to a new directory or prefix. Nothing was changed`,
    )
}
