/** A mirror knows neither what the feeders at its source still have, nor what they have left out. So no windows may depend on those. */
import { rejection } from '../../protocol/controller/rejection.ts'
import { type InputParts, type StoredGroup, storedGroup, streamsOfGroup } from './group-input.ts'

/** `readers` are the group of `windows()` itself, and the feeders that it waits for. Throws `conflict`. */
export async function requireLocalFeeders(
  parts: InputParts,
  own: StoredGroup,
  readers: readonly StoredGroup[],
): Promise<void> {
  for (const reader of readers)
    for (const [stream, { mirror, hasSteps }] of await streamsOfGroup(parts, reader, {})) {
      if (mirror === undefined || mirror.isRestore) continue
      if (!hasSteps && !(await isListed(parts, stream))) continue
      // The caller may have no right on a feeder's input.
      const which =
        reader.group === own.group ? `the mirror ${stream}` : 'a mirror that one of its feeders reads'
      throw rejection(
        'conflict',
        `Cannot total group ${own.group}: steps at another site write to ${which}, and this site cannot tell when a window has all their events. Total at the source, and mirror the results. Or mirror the original events, and run all stages at this site, with new groups and streams`,
      )
    }
}

/** An older source does not say that it has steps, but the copies of its groups list their outputs. */
async function isListed(parts: InputParts, stream: string): Promise<boolean> {
  for (const group of await parts.scopes.groups.outputs.groupsOf(stream))
    if ((await storedGroup(parts, group))?.record.results?.outputs.includes(stream)) return true
  return false
}
