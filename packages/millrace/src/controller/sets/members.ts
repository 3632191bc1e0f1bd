/** Finds the members of a set. Membership is never stored: it follows from the names and tags of the streams. */
import { mapInParallel } from '../../base/queues.ts'
import { tagsOf } from '../../client/metadata/policy.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { SET_MEMBERS_MAX, type SetSettings } from '../../protocol/sets.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import type { Names } from '../names/names.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { selects } from './settings.ts'

export interface Member {
  readonly open: ScopeTable
  readonly stream: string
  readonly record: StreamRecord
}

/** By name. */
export async function setsOf(names: Names, open: ScopeTable): Promise<ReadonlyMap<string, SetSettings>> {
  const all = [...(await names.all(open)).byName]
  return new Map(all.flatMap(([name, record]) => (record.kind === 'set' ? [[name, record.settings]] : [])))
}

/** Sorted by name. It takes no lock, and does not wait for a member that is being created. */
export async function membersOf(streams: Streams, open: ScopeTable, set: SetSettings): Promise<Member[]> {
  const { prefix = '', tags = {} } = set
  const [tag] = tagsOf(tags)
  const candidates: string[] = []
  for (let after = prefix.slice(0, -1); after <= prefix || after.startsWith(prefix); ) {
    const page = await streams.list(open, { after, tag })
    if (page.length === 0) break
    candidates.push(...page.filter((stream) => stream.startsWith(prefix)))
    after = page.at(-1)!
  }
  const found = await mapInParallel(candidates, CALL_CONCURRENCY, async (stream) => {
    const record = await streams.peek(open, stream)
    const exists = record !== undefined && record.state.kind !== 'deleting'
    return exists && selects(set, stream, record.settings.tags) ? [{ open, stream, record }] : []
  })
  return found.flat()
}

/** Omits a member that continues another one after the switch of an alias. Readers reach it as a successor. */
export function readFromHead(members: readonly Member[]): readonly Member[] {
  const continuing = new Set(members.map(({ record }) => record.continuedIn?.stream))
  return members.filter(({ stream }) => !continuing.has(stream))
}

/** The groups of a set with both streams of a switch would read the new one twice: as a member, and as a successor. */
export async function requireNoCommonSet(
  { names, streams }: { readonly names: Names; readonly streams: Streams },
  open: ScopeTable,
  both: readonly string[],
): Promise<void> {
  const records = await Promise.all(both.map((stream) => streams.peek(open, stream)))
  for (const [name, set] of await setsOf(names, open))
    if (both.every((stream, nth) => selects(set, stream, records[nth]?.settings.tags ?? [])))
      throw rejection(
        'conflict',
        `Cannot switch between ${both.join(' and ')}: both are members of the set ${open.scope}/${name}. Take the new stream out of it first`,
      )
}

export function requireReadable(name: string, count: number): void {
  if (count > SET_MEMBERS_MAX)
    throw new ControllerError(
      'invalid-argument',
      `${name} has ${count} members, but at most ${SET_MEMBERS_MAX} can be read as one. Narrow its selection`,
    )
}
