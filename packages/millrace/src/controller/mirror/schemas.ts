/** Copies the schemas of a scope from a site, with their ids and versions. */
import type { StreamName } from '../../protocol/names.ts'
import { ownerOfSubject } from '../../protocol/controller/registry.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { subjectOf } from '../../protocol/schemas.ts'
import type { MirrorParts } from './parts.ts'
import type { SiteConnection } from './sites.ts'
import type { ScopeTable } from '../stream/streams.ts'

export class SchemaCopier {
  readonly #with: MirrorParts
  /** What was last copied in full, by store, scope and subject. */
  readonly #tags = new Map<string, string>()

  constructor(parts: MirrorParts) {
    this.#with = parts
  }

  /**
   * A writer registers a schema before it uses it. So if this runs after a round was cut, and before its events are
   * stored, readers find every schema. It takes one call if nothing has changed.
   *
   * Rejects with `conflict` if an id or a version of the stream's own subjects means another schema here.
   */
  async copy(
    { info, context }: SiteConnection,
    open: ScopeTable,
    { scope, stream }: StreamName,
    signal: AbortSignal,
  ): Promise<void> {
    if (info.kind === 'pravega') return
    const source = context.controllerOnce
    const key = `${info.storeId} ${open.table}`
    const list = (subject?: string): ReturnType<typeof source.listSchemas> =>
      source.listSchemas({ scope, subject, deleted: true, unlessTag: this.#tags.get(key) ?? '' }, { signal })
    let isWhole = true
    const { versions, tag } = await list().catch((error: unknown) => {
      if (!(error instanceof ControllerError) || error.code !== 'permission-denied') throw error
      isWhole = false
      return list(subjectOf(stream))
    })
    if (versions.length === 0) return
    const conflicts = await this.#with.registry.copy(open, versions, ({ subject, version }) =>
      source.getSchema({ scope, subject, version, deleted: true }, { signal }),
    )
    if (isWhole && conflicts.length === 0) this.#tags.set(key, tag!)
    const own = conflicts.find(({ subject }) => isUsedBy(stream, subject))
    if (own !== undefined)
      throw rejection(
        'conflict',
        `Version ${own.version} of subject '${own.subject}' has id ${own.id} at site ${info.name}, but that id or version belongs to another schema here. Delete the local one permanently, and register schemas at one site only`,
      )
  }
}

/** The writers of `orders.eu` may know it by the name of its set, `orders`. */
function isUsedBy(stream: string, subject: string): boolean {
  const owner = ownerOfSubject(subject)?.stream
  return owner !== undefined && (stream === owner || stream.startsWith(`${owner}.`))
}
