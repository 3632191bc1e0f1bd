/** Decides whether `group.process()` may continue from a group's position. It may not if the progress that goes with it is elsewhere. */
import type { Random } from '../../base/host.ts'
import { type SegmentCalls, unlessMissing } from '../../client/wire/segment-calls.ts'
import type { ReaderGroupConfiguration } from '../../protocol/controller/messages.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'
import { groupStreamOf, parseScopedName, segmentNameOfId } from '../../protocol/names.ts'
import { TABLE_ID } from '../../protocol/segment/segment-attributes.ts'
import { type ProcessingRequest, progressTableOf, runKey } from '../../protocol/steps.ts'
import type { GroupRecord, Run } from '../group/record.ts'
import { readGroup } from '../mirror/groups/group-log.ts'
import type { Scopes } from '../scopes.ts'
import { currentSegments } from '../stream/history.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { isSameId } from '../stream/subscribers.ts'

interface Parts {
  readonly scopes: Scopes
  readonly streams: Streams
  readonly segments: SegmentCalls
  readonly random: Random
}

export function processingCalls(parts: Parts): Pick<ControllerService, 'startProcessing'> {
  return {
    async startProcessing(request) {
      const { scope, readerGroup, table } = request
      if (!/^(?:[A-Za-z0-9.-]{1,255}\/[A-Za-z0-9.-]{1,250})?$/.test(table))
        throw new ControllerError('invalid-argument', 'The table of process() must be named as scope/table')
      const open = await parts.scopes.open(scope)
      if (open === undefined) return { retry: 'stale' }
      return parts.scopes.groups.startRun(open, readerGroup, (record) => runOf(parts, open, record, request))
    },
  }
}

async function runOf(
  parts: Parts,
  open: ScopeTable,
  { config, run }: GroupRecord,
  request: ProcessingRequest,
): Promise<Run | 'stale' | 'no-table'> {
  const { scope, readerGroup, table, groupId } = request
  const { generation } = config
  if (Number(generation) !== request.generation || !isSameId(config.readerGroupId, groupId)) return 'stale'
  const refusal = (
    why: string,
    remedy = 'Choose where to continue with group.reset() or `millrace group reset`',
  ): Error => rejection('conflict', `Cannot process group ${scope}/${readerGroup}: ${why}. ${remedy}`)
  const site = await siteOf(parts, config)
  // The other site's copy of the group replaces this one, which looks like a reset.
  if (site.isMirror && run?.isMirror === false)
    throw refusal(
      'its stream has become a mirror',
      'Process it at the site of its source, or with a new group',
    )
  const segment = progressTableOf(request)
  if (run?.generation === generation) {
    if (run.table !== table)
      throw refusal(
        run.table === ''
          ? 'it has been processed without a table'
          : `its progress is in the table ${run.table}`,
        'Pass the same `table` in every worker. To change it, reset the group first',
      )
    const [running] = (await unlessMissing(parts.segments.readTable(segment, [runKey(run.id)]))) ?? []
    if (running === undefined) throw refusal(`the table ${table || segment} was dropped with its progress`)
    if ((site.term > run.term || site.restores.some((id) => !run.restores.includes(id))) && !run.isMirror)
      throw refusal('its stream was restored or has been at another site, and tables are not mirrored')
    return run.isMirror && !site.isMirror ? { ...run, ...site } : run
  }
  if ((site.isMirror || site.term > 0) && (await isCopy(parts, open, readerGroup)))
    throw refusal(
      'its position is a copy from another site or a backup, without the exact progress and the table',
    )
  const hasStart =
    request.isFromHead || generation > 0n || config.startingStreamCuts.some(({ cut }) => cut.size > 0)
  if (site.term > 0 && !site.isMirror && !hasStart)
    throw refusal(
      'its stream is a promoted mirror or was restored, so its events may have been processed already',
    )
  if (table !== '' && (await unlessMissing(parts.segments.attribute(segment, TABLE_ID))) === undefined)
    return 'no-table'
  return { id: parts.random.bytes(8).toString('hex'), generation, table, segment, ...site }
}

async function siteOf(
  { scopes, streams }: Parts,
  config: ReaderGroupConfiguration,
): Promise<Pick<Run, 'term' | 'isMirror' | 'restores'>> {
  const site = { term: 0, isMirror: false, restores: [] as string[] }
  for await (const stream of scopes.groups.streamsOf(config)) {
    const { scope, name } = parseScopedName(stream)
    const open = await scopes.open(scope)
    const record = open && (await streams.peek(open, name))
    site.term = Math.max(site.term, record?.term ?? 0)
    if (record?.restoredFrom !== undefined) site.restores.push(record.forks?.at(-1)?.id ?? '')
    site.isMirror ||= record?.mirror !== undefined
  }
  return site
}

async function isCopy({ streams, segments }: Parts, open: ScopeTable, group: string): Promise<boolean> {
  const name = { scope: open.scope, stream: groupStreamOf(group) }
  const [log] = currentSegments(await streams.describe(open, name))
  if (log === undefined) return false
  const { copiedAt, isReset } = await readGroup(
    segments,
    segmentNameOfId(name.scope, name.stream, log.id),
    {},
  )
  return copiedAt !== undefined && !isReset
}
