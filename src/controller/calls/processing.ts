/** The calls of `group.process()`. It may not continue from a group's position if the progress that goes with it is elsewhere. */
import type { Host, Random } from '../../base/host.ts'
import { lazyModule } from '../../base/lazy.ts'
import { unlessMissing } from '../../client/wire/segment-calls.ts'
import type { ReaderGroupConfiguration } from '../../protocol/controller/messages.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'
import { groupStreamOf, parseScopedName, scopedName, segmentNameOfId } from '../../protocol/names.ts'
import { TABLE_ID } from '../../protocol/segment/segment-attributes.ts'
import {
  INPUTS_PER_CALL,
  isProgressTable,
  OUTPUTS_MAX,
  type ProcessingRequest,
  progressTableOf,
  runKey,
  type RunName,
} from '../../protocol/steps.ts'
import type { FormatGate } from '../../protocol/store-format.ts'
import { RESET_WINDOWS } from '../../protocol/windows.ts'
import { type GroupRecord, type ProcessingRun, promotionOf, runningIn } from '../group/record.ts'
import { endRunsIn, processedOffsets, requireNames, SEGMENT_NAME_MAX, skipInRun } from '../group/runs.ts'
import { readGroup } from '../group/group-log.ts'
import { currentSegments } from '../stream/history.ts'
import type { ScopeTable } from '../stream/streams.ts'
import { isSameId } from '../stream/subscribers.ts'
import type { InputParts } from './group-input.ts'
import type { SkipsChange } from './skipped.ts'
import { checkedWindowing, differenceOf } from './windowing.ts'

const loadPipelines = lazyModule(() => import('./pipelines.ts'))
const loadSkipped = lazyModule(() => import('./skipped.ts'))

const CONTINUE = 'To continue without skipping an event, call group.reset(await group.checkpoint())'
const REBUILD = 'rebuild it with a new group, a new table, and a handler without outputs'
const REBUILD_STEPS =
  "Create a new group, and reset it to 'head'. Process it with a new table and a handler without outputs, until the cuts of this group's checkpoint(). Then run the workers with the new group and the new table"

interface Parts extends InputParts {
  readonly host: Pick<Host, 'whileLoading'>
  readonly random: Random
  readonly format: FormatGate
}

type Moves = Pick<ProcessingRun, 'promoted' | 'demoted'>

export function processingCalls(
  parts: Parts,
): Pick<ControllerService, 'startProcessing' | 'getProcessedOffsets' | 'skipInRun' | 'decideSteps'> {
  const { host, scopes, segments, transactions } = parts
  return {
    async startProcessing(request, call) {
      const { scope, readerGroup, table, fetched = [], outputs, possibleOutputs } = request
      requireStreams('outputs', outputs)
      requireStreams('possibleOutputs', possibleOutputs ?? [])
      requireNames('fetched', fetched)
      requireStarts('starts', request.starts ?? [])
      requireStarts('missed', request.missed ?? [])
      if (!Number.isSafeInteger(request.oldestMs ?? 0))
        throw new ControllerError('invalid-argument', '`oldestMs` must be an integer')
      if (!/^(?:[A-Za-z0-9.-]{1,255}\/[A-Za-z0-9.-]{1,250})?$/.test(table))
        throw new ControllerError('invalid-argument', 'The table of process() must be named as scope/table')
      const { calendar, period } = checkedWindowing(request)
      if (calendar ?? period) parts.format.require('calendarsAndPeriods')
      const open = await scopes.open(scope)
      if (open === undefined) return { retry: 'stale' }
      const change = await skipsOf(parts, open, request)
      const response = await scopes.groups.startRun(open, readerGroup, { outputs, change }, (record) =>
        runOf(parts, open, record, request),
      )
      if (!('run' in response)) return response
      if (request.windowMs !== undefined && request.fetched === undefined) {
        const { requireLocalFeeders, storedGroup } = await loadPipelines(host)
        const own = await storedGroup(parts, scopedName(scope, readerGroup))
        if (own !== undefined) await requireLocalFeeders(parts, own, [own])
      }
      if (outputs.length > 0) await (await loadPipelines(host)).markOutputs(parts, outputs)
      if (possibleOutputs !== undefined) {
        const { announce } = await loadPipelines(host)
        const possible = {
          group: scopedName(scope, readerGroup),
          streams: possibleOutputs.slice(0, OUTPUTS_MAX),
        }
        return { run: response.run, isStarting: await announce(parts, possible, call?.identity) }
      }
      return request.fetched ? { run: response.run } : response
    },

    async getProcessedOffsets({ inputs, wantsStages, wantsIsFed, delayWithinMs, ...name }, call) {
      requireNames('inputs', inputs)
      if (wantsIsFed === true) {
        const { isFed, possibleStages, storedGroup } = await loadPipelines(host)
        const own = await storedGroup(parts, scopedName(name.scope, name.readerGroup))
        if (own === undefined) return { offsets: [], isFed: false }
        const mayBeFed = (await possibleStages(parts, own)).length > 0
        return { offsets: [], isFed: await isFed(parts, own), ...(mayBeFed && { mayBeFed }) }
      }
      if (wantsStages === true) {
        const { stagesBefore } = await loadPipelines(host)
        const feeders = await stagesBefore(parts, name, { caller: call?.identity })
        return { offsets: [], stages: feeders.map(({ stage }) => stage) }
      }
      const run = await currentRun(parts, name)
      if (inputs.length === 0 && run?.windowMs !== undefined) {
        const { windowsStatus } = await loadPipelines(host)
        const windows = await windowsStatus(parts, { name, run, delayWithinMs }, call?.identity)
        return { offsets: [], windows }
      }
      return { offsets: run === undefined ? [] : await processedOffsets(segments, run, inputs) }
    },

    async skipInRun(request) {
      const { input, offset, endOffset } = request
      const run = await currentRun(parts, request)
      if (run === undefined) return { outcome: 'no-run' }
      const length = (await unlessMissing(segments.segmentState(input)))?.writeOffset ?? 0
      if (
        ![offset, endOffset].every(Number.isSafeInteger) ||
        offset < 0 ||
        endOffset <= offset ||
        endOffset > length
      )
        throw new ControllerError('invalid-argument', `${input} has no event at these offsets`)
      return { outcome: await skipInRun(segments, run, request) }
    },

    async decideSteps({ table, endsRuns }) {
      if (!isProgressTable(table))
        throw new ControllerError('invalid-argument', '`table` must be the segment of a table')
      await (endsRuns ? endRunsIn(segments, transactions, table) : transactions.endSteps('table', table))
      return {}
    },
  }
}

/** Outside the group's queue, because it waits for streams. */
async function skipsOf(
  parts: Parts,
  open: ScopeTable,
  request: ProcessingRequest,
): Promise<SkipsChange | undefined> {
  const { readerGroup, generation, windowMs, fetched, missed, oldestMs } = request
  if (windowMs !== undefined)
    return (record, isNew) => (isNew && record.skipped ? { ...record, skipped: undefined } : record)
  const hasNews = (missed ?? oldestMs) !== undefined
  if (fetched !== undefined && !hasNews) return undefined
  const record = await parts.scopes.groups.record(open, readerGroup)
  if (record === undefined || Number(record.config.generation) !== generation) return undefined
  if (runningIn(record) !== undefined && !hasNews) return undefined
  return (await loadSkipped(parts.host)).skipsChange(parts, { open, record }, request)
}

async function currentRun(
  parts: Parts,
  { scope, readerGroup, generation }: RunName,
): Promise<ProcessingRun | undefined> {
  const open = await parts.scopes.open(scope)
  const { config, run } = (open && (await parts.scopes.groups.record(open, readerGroup))) ?? {}
  if (!config || !run || Number(run.generation) !== generation) return undefined
  // After a restore or a fork, the table's offsets may be in events that no longer exist.
  return hasMoved(run, await siteOf(parts, config)) ? undefined : run
}

function requireStreams(field: string, streams: readonly string[]): void {
  requireNames(field, streams)
  if (!streams.every((stream) => /^[^/]+\/[^/]+$/.test(stream)))
    throw new ControllerError('invalid-argument', `\`${field}\` must be named as scope/stream`)
}

function requireStarts(field: string, starts: unknown): void {
  const isStart = (one: unknown): boolean =>
    Array.isArray(one) &&
    one.length === 2 &&
    typeof one[0] === 'string' &&
    one[0].length <= SEGMENT_NAME_MAX &&
    Number.isSafeInteger(one[1])
  if (!Array.isArray(starts) || starts.length > INPUTS_PER_CALL || !starts.every(isStart))
    throw new ControllerError(
      'invalid-argument',
      `\`${field}\` must list up to ${INPUTS_PER_CALL} segments with their offsets`,
    )
}

async function runOf(
  parts: Parts,
  open: ScopeTable,
  { config, run, results }: GroupRecord,
  request: ProcessingRequest,
): Promise<ProcessingRun | 'stale' | 'no-table'> {
  const { scope, readerGroup, table, groupId, fetched, windowMs } = request
  const { generation } = config
  if (Number(generation) !== request.generation || !isSameId(config.readerGroupId, groupId)) return 'stale'
  // This runs for each step, and a set can have many more streams than were fetched.
  if (fetched && run?.generation === generation && !hasMoved(run, await siteOf(parts, config, fetched)))
    return run
  const refusal = (
    why: string,
    remedy = 'Choose where to continue with group.reset() or `millrace group reset`',
  ): Error => rejection('conflict', `Cannot process group ${scope}/${readerGroup}: ${why}. ${remedy}`)
  const { hasMirror, restored, ...moves } = await siteOf(parts, config)
  const isRestored = hasNew(run?.promoted ?? [], restored)
  // The other site's copy of the group replaces this one, which looks like a reset.
  if (run !== undefined && hasNew(run.demoted, moves.demoted))
    throw refusal(
      'its stream has become a mirror',
      'Process it at the site of its source, or with a new group',
    )
  const segment = progressTableOf(request)
  if (run?.generation === generation) {
    if (hasNew(run.promoted, moves.promoted))
      throw refusal(
        isRestored
          ? 'its stream was restored from a backup'
          : 'its stream has been at another site, and tables are not mirrored',
        await adviceFor(parts, results, { ...request, isRestored }),
      )
    if ((run.windowMs === undefined) !== (windowMs === undefined))
      throw rejection(
        'group-mismatch',
        `Reader group ${scope}/${readerGroup} is used by ${windowMs === undefined ? 'windows()' : 'process()'}. Use another group. To change its use, stop its workers and reset the group${windowMs === undefined ? ', which discards its open windows' : ''}`,
      )
    const difference = differenceOf(run, request)
    if (difference !== undefined)
      throw refusal(
        difference,
        'Use another group with a new output, because readers of this output would count the same events twice. Delete this group once it has closed the windows that you need. A reset would discard its open windows',
      )
    if (run.table !== table)
      throw refusal(
        run.table === ''
          ? 'it has been processed without a table'
          : `its progress is in the table ${run.table}`,
        windowMs === undefined
          ? 'Pass the same `table` in every worker. To change it, reset the group first'
          : `Pass the same \`table\` in every worker. A change needs a reset, so keep the table if the input has deleted events since five minutes before the last result's window. ${RESET_WINDOWS}`,
      )
    const [running] = (await unlessMissing(parts.segments.readTable(segment, [runKey(run.id)]))) ?? []
    if (running === undefined)
      throw refusal(
        `the table ${table || segment} was deleted with its progress`,
        windowMs === undefined ? undefined : RESET_WINDOWS,
      )
    return run
  }
  const isPromoted = moves.promoted.length > 0
  if ((hasMirror || isPromoted) && (await isCopy(parts, open, readerGroup)))
    throw refusal(
      isRestored
        ? 'its position is a copy from a backup'
        : 'its position is a copy from another site, and tables are not mirrored',
      await adviceFor(parts, results, { ...request, isRestored }),
    )
  // Only a reset is a decision. The group's first position comes from a `from` that may be older than the promotion.
  if (isPromoted && generation === 0n)
    throw refusal(
      'its stream is a promoted mirror or was restored, so its events may have been processed already',
      windowMs === undefined
        ? "Choose where to start with group.reset() or `millrace group reset`: 'head' skips no event but repeats processed ones"
        : `For all windows, call group.reset('head'). ${RESET_WINDOWS}`,
    )
  if (table !== '' && (await unlessMissing(parts.segments.attribute(segment, TABLE_ID))) === undefined)
    return 'no-table'
  const { starts } = request
  return {
    id: parts.random.bytes(8).toString('hex'),
    generation,
    table,
    segment,
    startedMs: parts.clock.now(),
    ...moves,
    ...checkedWindowing(request),
    ...(starts && { starts }),
  }
}

/** A copied position does not wait for the outputs that have no mirror. */
async function adviceFor(
  { scopes, streams }: Parts,
  results: GroupRecord['results'],
  { table, windowMs, isRestored }: Pick<ProcessingRequest, 'table' | 'windowMs'> & { isRestored: boolean },
): Promise<string> {
  if (windowMs !== undefined) return RESET_WINDOWS
  const missing: string[] = []
  for (const output of results?.outputs ?? []) {
    const { scope, name } = parseScopedName(output)
    const open = await scopes.open(scope)
    if ((open && (await streams.peek(open, name))) === undefined) missing.push(output)
  }
  const lacking = `This site lacks its earlier outputs in ${missing.join(', ')}. To write all outputs again, ${table && 'pass a new table and '}call group.reset('head')`
  if (table !== '' && !isRestored)
    return [
      `The table ${table} lacks the other site's updates, so rebuild it. ${REBUILD_STEPS}`,
      ...(missing.length > 0 ? [lacking] : []),
      `Only if you have filled ${table} yourself, call group.reset(await group.checkpoint()) instead`,
    ].join('. ')
  const fill =
    table &&
    `The table ${table} was not restored. It keeps the events that it has counted since the backup, so they would count twice if they were written again. To make it match the stream, ${REBUILD}. Continue with this table only if no lost event is written again. `
  const next =
    missing.length === 0
      ? CONTINUE
      : `${lacking}. To continue without them, call group.reset(await group.checkpoint())`
  return fill + next
}

function hasNew(before: readonly string[], now: readonly string[]): boolean {
  if (now.length === 0) return false
  const known = new Set(before)
  return now.some((one) => !known.has(one))
}

function hasMoved(before: Moves, now: Moves): boolean {
  return hasNew(before.promoted, now.promoted) || hasNew(before.demoted, now.demoted)
}

async function siteOf(
  { scopes, streams }: Parts,
  config: ReaderGroupConfiguration,
  only?: readonly string[],
): Promise<Moves & { hasMirror: boolean; restored: readonly string[] }> {
  const site = {
    promoted: [] as string[],
    demoted: [] as string[],
    restored: [] as string[],
    hasMirror: false,
  }
  for await (const stream of only ?? scopes.groups.streamsOf(config)) {
    const { scope, name } = parseScopedName(stream)
    const open = await scopes.open(scope)
    const record = open && (await streams.peek(open, name))
    if (record?.mirror !== undefined) {
      site.hasMirror = true
      // A set or an alias can gain a mirror. Under the group's own name, a new mirror has replaced a deleted source.
      const isNamed = config.startingStreamCuts.every(
        ({ streamInfo }) => streamInfo.scope === scope && streamInfo.stream === name,
      )
      if (record.wasSource || record.mirror.isRestore || isNamed) site.demoted.push(stream)
    } else if (record?.term) {
      site.promoted.push(promotionOf(stream, record))
      // A stream that has stepped down since its restore has come back from another site.
      if (record.restoredFrom !== undefined && !record.wasSource)
        site.restored.push(promotionOf(stream, record))
    }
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
