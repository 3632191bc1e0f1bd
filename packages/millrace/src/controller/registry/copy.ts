/** Takes over versions from the registry of another site. As in the mode `IMPORT`, they keep their ids and numbers. */
import type { SchemaDetails, VersionInfo } from '../../protocol/controller/registry.ts'
import type { ScopeTable } from '../stream/streams.ts'
import { type Catalog, type Catalogs, keyOfSubject } from './catalog.ts'

export type FetchSchema = (name: Pick<VersionInfo, 'subject' | 'version'>) => Promise<SchemaDetails>

/**
 * Only adds versions and soft deletions, so two sites may copy from each other. Resolves with the versions that it left
 * out, because their id, their number or one of their references means another schema here.
 */
export async function copyVersions(
  catalogs: Catalogs,
  open: ScopeTable,
  versions: readonly VersionInfo[],
  fetch: FetchSchema,
): Promise<VersionInfo[]> {
  async function copy(wanted: VersionInfo, known?: SchemaDetails): Promise<boolean> {
    const before = compare(await catalogs.read(open), wanted)
    if (before !== 'missing') return before === 'present'
    // Outside the lock, so that a slow site does not block the local registry.
    const details = known ?? (await fetch(wanted))
    for (const reference of details.references) {
      const imported = await fetch(reference)
      if (!(await copy(imported, imported))) return false
    }
    return catalogs.change(open, async (catalog) => {
      const now = compare(catalog, details)
      if (now === 'missing') await store(catalog, details)
      return now !== 'conflict'
    })
  }

  const conflicts: VersionInfo[] = []
  for (const version of versions) if (!(await copy(version))) conflicts.push(version)
  return conflicts
}

function compare(catalog: Catalog, wanted: VersionInfo): 'present' | 'missing' | 'conflict' {
  const { subject, version, id, guid, isDeleted } = wanted
  const held = catalog.schemas.get(id)?.guid ?? guid
  if (held !== guid && catalog.versions().some((one) => one.id === id)) return 'conflict'
  const local = catalog.subjects.get(keyOfSubject(subject))?.versions.find((one) => one.version === version)
  if (local === undefined) return 'missing'
  if (local.id === id) return isDeleted && !local.isDeleted ? 'missing' : 'present'
  // After a permanent deletion, the other site can give the number to a new schema.
  return local.isDeleted && !isDeleted ? 'missing' : isDeleted ? 'present' : 'conflict'
}

function store(catalog: Catalog, details: SchemaDetails): Promise<void> {
  const { subject, version, id, guid, schemaType, schema, references, imports, fingerprint, metadata } =
    details
  const { isDeleted } = details as VersionInfo
  const bytes = [details, ...imports].reduce((sum, one) => sum + Buffer.byteLength(one.schema), 0)
  return catalog.grow(schema.length, async () => {
    if (catalog.schemas.get(id)?.guid !== guid)
      await catalog.putSchema(id, { schemaType, schema, references, guid, bytes, fingerprint, metadata })
    const others = catalog.subjects
      .get(keyOfSubject(subject))
      ?.versions.filter((one) => one.version !== version)
    const versions = [...(others ?? []), { version, id, ...(isDeleted && { isDeleted }) }]
    await catalog.putSubject(subject, { versions: versions.sort((a, b) => a.version - b.version) })
  })
}
