/** A worker that dies after a commit leaves the group's saved position behind the progress in its table. */
import { ControllerError } from '../../protocol/controller/service.ts'
import type { EventPointer } from '../../protocol/event-pointer.ts'
import { parseScopedName } from '../../protocol/names.ts'
import type { Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import type { GroupConfig } from '../../protocol/reader-group/group-config.ts'
import {
  INPUTS_PER_CALL,
  type ProcessedOffsetsRequest,
  type RunName,
  type SkipOutcome,
} from '../../protocol/steps.ts'
import type { Stage, WindowsStatus } from '../../protocol/windows.ts'
import { MillraceError } from '../errors.ts'
import type { GroupIdentity, GroupLookups } from './state/access.ts'
import type { Wait } from '../wire/segment-calls.ts'

/** Moves saved positions past the events that `process()` has committed. Those of other groups stay as they are. */
export async function withProcessed(
  { context, name }: GroupLookups,
  config: GroupConfig,
  saved: Offsets,
  { signal }: Wait,
): Promise<Offsets> {
  const positions = new Map(saved)
  const unfinished = [...saved.keys()].filter((segment) => saved.get(segment)! >= 0)
  while (unfinished.length > 0) {
    const inputs = unfinished.splice(0, INPUTS_PER_CALL)
    const request = { ...runName(name, config), inputs }
    const { offsets } = await context.controller
      .getProcessedOffsets(request, { signal })
      .catch(onPravega({ offsets: [] }))
    if (offsets.length === 0) break
    for (const [index, input] of inputs.entries())
      positions.set(input, Math.max(saved.get(input)!, offsets[index]!))
  }
  return positions
}

/** The error for any other reader of a group that `process()` uses. Undefined for other groups. */
export async function refusalOfReader(
  { context, name }: GroupIdentity,
  config: GroupConfig,
  { signal }: Wait,
): Promise<MillraceError | undefined> {
  // A run has an offset for every name.
  const { offsets } = await context.controller
    .getProcessedOffsets({ ...runName(name, config), inputs: [name] }, { signal })
    .catch(onPravega({ offsets: [] }))
  if (offsets.length === 0) return undefined
  const problem = `Reader group ${name} is used by process() or windows(), and another reader would take its events. Use another group. To change its use, stop its workers and reset the group`
  return new MillraceError('group-mismatch', problem, { group: name })
}

export type StatusWait = Wait & Pick<ProcessedOffsetsRequest, 'delayWithinMs'>

/** Undefined unless the group is used by `windows()`. */
export async function windowsOf(
  { context, name }: { context: Pick<GroupIdentity['context'], 'controller'>; name: string },
  config: GroupConfig,
  { signal, delayWithinMs }: StatusWait,
): Promise<WindowsStatus | undefined> {
  const { windows } = await context.controller
    .getProcessedOffsets({ ...runName(name, config), inputs: [], delayWithinMs }, { signal })
    .catch(onPravega({ windows: undefined }))
  return windows
}

/** See `ProcessedOffsetsRequest.wantsStages`. */
export async function upstreamOf(
  { context, name }: GroupIdentity,
  config: GroupConfig,
  { signal }: Wait,
): Promise<readonly Stage[]> {
  const request = { ...runName(name, config), inputs: [], wantsStages: true }
  return (await context.controller.getProcessedOffsets(request, { signal })).stages ?? []
}

/** See `ProcessedOffsetsRequest.wantsIsFed`. Undefined from a server that knows no feeders, calendars or periods. */
export async function isFedGroup(
  { context, name }: GroupIdentity,
  config: GroupConfig,
  { signal }: Wait,
): Promise<boolean | 'possibly' | undefined> {
  const request = { ...runName(name, config), inputs: [], wantsIsFed: true }
  const { isFed, mayBeFed } = await context.controller.getProcessedOffsets(request, { signal })
  return isFed === false && mayBeFed === true ? 'possibly' : isFed
}

export async function skipInRun(
  { context, name }: GroupIdentity,
  config: GroupConfig,
  { segment, offset, lengthBytes }: EventPointer,
  { signal }: Wait,
): Promise<SkipOutcome> {
  const request = { ...runName(name, config), input: segment, offset, endOffset: offset + lengthBytes }
  const { outcome } = await context.controller
    .skipInRun(request, { signal })
    .catch(onPravega({ outcome: 'no-run' } as const))
  return outcome
}

function runName(group: string, { generation }: GroupConfig): RunName {
  const { scope, name: readerGroup } = parseScopedName(group)
  return { scope, readerGroup, generation: Number(generation) }
}

/** Pravega's server has no `process()`. */
function onPravega<R>(response: R): (error: unknown) => R {
  return (error) => {
    if (error instanceof ControllerError && error.code === 'unimplemented') return response
    throw error
  }
}
