/** Rule R3: no object has a term or a member that the newest roster does not know. Otherwise both would be used twice. */
import type { Objects } from '../segment-store/archive/objects.ts'
import { LogError } from '../segment-store/log/durable-log.ts'
import { type ClusterBackend, memberOfFile } from '../segment-store/shared-log/backend.ts'
import { checkpointName, type Checkpoints } from '../segment-store/shared-log/checkpoints.ts'
import { fileName, rosterName } from '../segment-store/shared-log/names.ts'
import type { Roster } from './roster.ts'

interface Parts {
  readonly objects: Objects
  readonly backend: ClusterBackend<Roster>
  readonly checkpoints: Checkpoints
}

/** Resolves with an error that names the lost roster, if there is one. `known` need not be the newest. */
export async function lostRoster(
  { objects, backend, checkpoints }: Parts,
  known: Roster,
): Promise<LogError | undefined> {
  const [listed, files] = await Promise.all([checkpoints.list(), backend.journals.list()])
  // After the listings, because running nodes store a roster before they use it.
  const { version, lastMember } = (await backend.membership.read()) ?? known
  const checkpoint = [...listed.values()].flat().find(({ term }) => term > version)
  const file = files.find((one) => memberOfFile(one) > lastMember)
  if (checkpoint === undefined && file === undefined) return undefined
  const path = rosterName(version + 1)
  return new LogError(
    'not-found',
    `The roster ${path} of ${objects.store.url} is missing: ${checkpoint ? checkpointName(checkpoint) : fileName(file!)} is newer than all stored rosters. Run \`millrace repair\``,
    { path },
  )
}
