/** Runs the copying of reader groups for each mirror: periodically, and a last time at a planned promotion. */
import { withDeadline } from '../../../base/concurrency/waiting.ts'
import { parseScopedName, scopedName } from '../../../protocol/names.ts'
import { membersOf, setsOf } from '../../sets/members.ts'
import type { CopierHooks, CopyContext } from '../copying/copier.ts'
import { GroupCopier, type GroupTarget } from './groups.ts'
import type { MirrorParts } from '../parts.ts'

const COPY_MS_MAX = 60_000

export class GroupCopies implements CopierHooks {
  readonly #with: MirrorParts
  /** By `scope/stream`, only those that wait for data. */
  readonly #waiting = new Map<string, GroupCopier>()

  constructor(parts: MirrorParts) {
    this.#with = parts
  }

  periodic(context: CopyContext): Promise<void> {
    return this.copy(context, { isFinal: false })
  }

  /** With `isFinal`, the source must accept no more writes, and the mirror must have all its events. */
  async copy(
    { name, record, connection, signal }: CopyContext,
    { isFinal }: { isFinal: boolean },
  ): Promise<void> {
    const { groups, site } = record.mirror
    if (groups === false) return
    const key = `${site} ${name.scope}/${name.stream} ${record.term}`
    const copier = this.#waiting.get(key) ?? new GroupCopier(this.#target(), name)
    this.#waiting.delete(key)
    const reason = `The reader groups of site ${site} were not copied within ${COPY_MS_MAX / 1000} s`
    const deadline = { ms: COPY_MS_MAX, error: () => new Error(reason), signal, weak: true }
    try {
      await withDeadline(this.#with.host.clock, deadline, (limit) =>
        copier.copy({ source: connection.context, groups, isFinal, signal: limit }),
      )
    } finally {
      if (copier.isWaiting && !isFinal) this.#waiting.set(key, copier)
    }
  }

  #target(): GroupTarget {
    const { scopes, streams, names, segments, queue, service } = this.#with
    return {
      controller: service(),
      segments,
      queue,
      async termOf(stream) {
        const { scope, name } = parseScopedName(stream)
        const open = await scopes.open(scope)
        const record = open && (await streams.peek(open, name))
        return record?.term ?? (record?.mirror && 0)
      },
      async membersOf(set) {
        const { scope, name } = parseScopedName(set)
        const open = await scopes.open(scope)
        const found = open && (await setsOf(names, open)).get(name)
        return (
          open &&
          found &&
          (await membersOf(streams, open, found)).map(({ stream }) => scopedName(scope, stream))
        )
      },
    }
  }
}
