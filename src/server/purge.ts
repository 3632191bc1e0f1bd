/** Runs `millrace purge`, and the purge before a backup. The node that was asked leads all nodes through the parts. */
import { orAborted, within } from '../base/concurrency/waiting.ts'
import type { Timer } from '../base/host.ts'
import type { OnProgress } from '../base/progress.ts'
import type { Broker } from '../broker/broker.ts'
import type { ClusterNode } from '../cluster/node.ts'
import type { Member } from '../cluster/roster.ts'
import {
  followPurge,
  type Obstacle,
  type PurgePart,
  type PurgeRequest,
  type PurgeState,
} from '../protocol/admin/purge.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import type { TopicCall } from '../protocol/kafka/topics.ts'
import type { SegmentStore } from '../segment-store/segment-store.ts'

const ANSWER_MS = 1000
/** A purge stops if nobody asks about it for this long. */
const LEASE_MS = 15_000
const ROUNDS_MAX = 3
const STEPS: Readonly<Record<PurgePart, string>> = {
  topics: 'Compacting topics',
  marks: 'Telling all nodes of deletions',
  storage: 'Rewriting files and chunks',
  leftovers: 'Removing unused objects',
}

export interface PurgeParts {
  readonly store: SegmentStore
  readonly node: ClusterNode | undefined
  readonly topics: TopicCall
  /** Undefined if this process has no partitions. */
  readonly broker: () => Promise<Broker> | undefined
}

interface Watch {
  readonly signal: AbortSignal
  readonly onProgress: OnProgress
}

interface Running {
  state: PurgeState
  lease?: Timer
  readonly stop: AbortController
  readonly ended: Promise<readonly Obstacle[]>
}

export class Purges {
  readonly #parts: PurgeParts
  readonly #running = new Map<string, Running>()

  constructor(parts: PurgeParts) {
    this.#parts = parts
  }

  /** See `PeerCalls.purge`. `onEnd` is called only if this request has started the purge. */
  async ask(
    request: PurgeRequest & { readonly part?: PurgePart },
    onEnd?: (isComplete: boolean) => void,
  ): Promise<PurgeState> {
    const { clock } = this.#parts.store.host
    const key = `${request.part} ${request.id}`
    const running = this.#running.getOrInsertComputed(key, () => this.#start(request, onEnd))
    running.lease?.cancel()
    running.lease = clock.setTimer(LEASE_MS, () => this.#stop(key), { weak: true })
    await within(clock, ANSWER_MS, (over) => orAborted(running.ended, over))
    running.stop.signal.throwIfAborted()
    if (running.state.blocked !== undefined) this.#stop(key)
    return running.state
  }

  close(): void {
    for (const key of this.#running.keys()) this.#stop(key)
  }

  #stop(key: string): void {
    const running = this.#running.get(key)
    this.#running.delete(key)
    running?.lease?.cancel()
    running?.stop.abort(new ControllerError('unavailable', 'The purge was stopped. Run it again'))
  }

  #start(request: Parameters<Purges['ask']>[0], onEnd?: (isComplete: boolean) => void): Running {
    const stop = new AbortController()
    const watch: Watch = {
      signal: stop.signal,
      onProgress(step, doneBytes, totalBytes) {
        running.state = { step, doneBytes, totalBytes }
      },
    }
    const { part } = request
    const ended = Promise.resolve()
      .then(() => (part === undefined ? this.#lead(request, watch) : this.#do(part, request, watch)))
      .catch(asObstacle('failure', 'The purge has failed'))
      .then((blocked) => {
        running.state = { ...running.state, blocked }
        onEnd?.(blocked.length === 0)
        return blocked
      })
    const running: Running = { state: { step: 'Purging', doneBytes: 0 }, stop, ended }
    return running
  }

  async #lead(request: PurgeRequest, watch: Watch): Promise<readonly Obstacle[]> {
    const { node, topics } = this.#parts
    const owners = (): string => JSON.stringify(node?.roster.owners)
    for (let round = 0; round < ROUNDS_MAX; round++) {
      const before = owners()
      const blocked: Obstacle[] = []
      const run = async (part: PurgePart): Promise<void> =>
        void blocked.push(...(await this.#everywhere(part, request, watch)))
      if (!request.isForBackup) {
        watch.onProgress('Applying retention', 0)
        const deleted = orAborted(topics('deleteDue', {}), watch.signal)
        blocked.push(...(await deleted.then(() => [], asObstacle('failure', 'Retention has failed'))))
        await run('topics')
      }
      if (node !== undefined) await run('marks')
      await run('storage')
      if (node !== undefined && !request.isForBackup) await run('leftovers')
      // A container that has moved may have been between two nodes while each did its part.
      if (owners() === before) return [...new Map(blocked.map((one) => [one.message, one])).values()]
    }
    return [{ kind: 'cluster', message: 'Containers kept moving. Purge again when the nodes have settled' }]
  }

  async #everywhere(part: PurgePart, request: PurgeRequest, watch: Watch): Promise<readonly Obstacle[]> {
    const { node } = this.#parts
    const { signal, onProgress } = watch
    signal.throwIfAborted()
    onProgress(STEPS[part], 0)
    if (node === undefined) return this.#do(part, request, watch)
    const shares = new Map<Member, { done: number; total: number }>()
    const follow = (member: Member): Promise<readonly Obstacle[]> =>
      followPurge(
        () => node.peers.call(member.id, 'purge', { ...request, part }, { signal }),
        (_step, done, total = 0) => {
          shares.set(member, { done, total })
          const sum = (of: 'done' | 'total'): number => shares.values().reduce((all, one) => all + one[of], 0)
          onProgress(STEPS[part], sum('done'), sum('total') || undefined)
        },
      ).catch(asObstacle('cluster', `The node ${member.name} is unreachable, or needs an upgrade`))
    return (await Promise.all(node.roster.members.map(follow))).flat()
  }

  async #do(
    part: PurgePart,
    { isForBackup = false }: PurgeRequest,
    watch: Watch,
  ): Promise<readonly Obstacle[]> {
    const { store, node } = this.#parts
    const { signal, onProgress } = watch
    if (part === 'topics') return this.#cleanTopics(signal)
    if (part === 'marks') return node!.erasure.prepare(signal)
    if (part === 'leftovers') return node!.erasure.collect(signal)
    return store.purge({
      signal,
      skipsGrace: !isForBackup,
      onlyIfMarked: isForBackup,
      compacts: isForBackup,
      onProgress: ({ doneBytes, totalBytes }) => onProgress(STEPS.storage, doneBytes, totalBytes),
    })
  }

  async #cleanTopics(signal: AbortSignal): Promise<readonly Obstacle[]> {
    const { partitions } = (await this.#parts.broker()) ?? {}
    return (await partitions?.deleteDue(signal)) ?? []
  }
}

function asObstacle(kind: Obstacle['kind'], what: string): (error: unknown) => Obstacle[] {
  return (error) => [{ kind, message: `${what}: ${(error as Error).message}` }]
}
