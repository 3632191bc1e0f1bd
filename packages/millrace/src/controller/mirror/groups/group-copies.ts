/** Runs the copying of reader groups for each mirror: periodically, and a last time at a planned promotion. */
import { mapInParallel, toArray } from '../../../base/concurrency/queues.ts'
import { withDeadline } from '../../../base/concurrency/waiting.ts'
import { parseScopedName, scopedName } from '../../../protocol/names.ts'
import { CALL_CONCURRENCY } from '../../limits.ts'
import { chainOf } from '../../names/chain.ts'
import { membersOf } from '../../sets/members.ts'
import type { CopierHooks, CopyContext } from '../copying/copier.ts'
import { GroupCopier, type GroupTarget } from './groups.ts'
import type { LaterRounds } from './later-rounds.ts'
import type { MirrorParts } from '../parts.ts'

interface Parts extends MirrorParts {
  readonly laterRounds: LaterRounds
}

const COPY_MS_MAX = 60_000

export class GroupCopies implements CopierHooks {
  readonly #parts: Parts
  /** By `scope/stream`, only those that wait for data. */
  readonly #waiting = new Map<string, GroupCopier>()

  constructor(parts: Parts) {
    this.#parts = parts
  }

  periodic(context: CopyContext): Promise<void> {
    return this.copy(context, { isFinal: false })
  }

  /** With `isFinal`, the source must accept no more writes, and the mirror must have all its events. */
  async copy(
    { name, record, connection, signal }: CopyContext,
    { isFinal }: { isFinal: boolean },
  ): Promise<void> {
    const { groups, site, isMigrating } = record.mirror
    // The mirror of the last stream copies the positions in all streams of a switch.
    if (groups === false || record.continuedIn !== undefined) return
    const key = `${site} ${name.scope}/${name.stream} ${record.term}`
    const copier = this.#waiting.get(key) ?? new GroupCopier(this.#target(), name)
    this.#waiting.delete(key)
    const reason = `The reader groups of site ${site} were not copied within ${COPY_MS_MAX / 1000} s`
    const deadline = { ms: COPY_MS_MAX, error: () => new Error(reason), signal, weak: true }
    try {
      await withDeadline(this.#parts.host.clock, deadline, (limit) =>
        copier.copy({ source: connection.context, groups, isFinal, isMigrating, signal: limit }),
      )
    } finally {
      if (copier.isWaiting && !isFinal) this.#waiting.set(key, copier)
    }
  }

  #target(): GroupTarget {
    const { scopes, streams, names, segments, queue, service } = this.#parts
    return {
      controller: service(),
      segments,
      queue,
      async termOf(stream) {
        const { scope, name } = parseScopedName(stream)
        const open = await scopes.open(scope)
        const record = open && (await streams.peek(open, name))
        const term = record?.term ?? (record?.mirror && 0)
        return term === undefined ? undefined : term + (record?.continues?.terms ?? 0)
      },
      async resolve(scoped) {
        const { scope, name } = parseScopedName(scoped)
        const open = await scopes.open(scope)
        if (open === undefined) return { kind: 'stream', chains: [[scoped]] }
        const found = await names.find(open, name)
        const firsts =
          found?.kind === 'set'
            ? (await membersOf(streams, open, found.settings)).map(({ stream }) => stream)
            : [found?.first ?? name]
        const chains = await mapInParallel(firsts, CALL_CONCURRENCY, (first) =>
          toArray(chainOf(streams, open, first)),
        )
        return {
          kind: found?.kind ?? 'stream',
          chains: chains.map((chain) => chain.map((one) => scopedName(scope, one))),
        }
      },
    }
  }
}
