/** `millrace group`: reader groups, including those of Java clients, and the groups of Kafka's clients. */
import { Command, Option } from 'commander'
import type { GroupHandle } from '../../client/group-handle.ts'
import type { Assignment, UnfinishedEvent, UncountedEvents } from '../../protocol/admin/resource-views.ts'
import type { Lag } from '../../client/group/lag.ts'
import { windowsOf } from '../../client/group/processed-offsets.ts'
import { type Position, writtenPosition } from '../../client/read/positions.ts'
import { fromMessage, type Kept } from '../../client/group/state/configuration.ts'
import { groupPages } from '../../protocol/controller/listing.ts'
import {
  DeleteReaderGroupStatus,
  ReaderGroupConfigResponse,
  type ReaderGroupConfiguration,
} from '../../protocol/controller/messages.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import type { GroupInfo } from '../../protocol/kafka/service.ts'
import {
  isInternalName,
  scopedName,
  type ScopedName,
  storedName,
  writtenName,
  writtenNameProblem,
  writtenScopedName,
} from '../../protocol/names.ts'
import { isJobGroup } from '../../protocol/reader-group/group-config.ts'
import { CommandError, Exit, unlessUnimplemented } from '../exit.ts'
import { kafkaPosition, parseGroupName, showGroup, showReset } from './kafka.ts'
import { noScope, scopesOf } from './listing.ts'
import { parseNewName, splitName } from '../names.ts'
import { handle } from './raw-events.ts'
import { withController, withStore } from '../session.ts'
import { showAbout, showAgo, showBytes, showCount, showInLine, showNumber, showTable } from '../show.ts'
import type { Terminal } from '../terminal.ts'
import { parsePosition, POSITIONS } from '../units.ts'
import { addVerb, type VerbOptions } from './verbs.ts'
import { withSegmentNumbers } from '../../protocol/admin/segment-numbers.ts'

const GROUP = '<group>'

const CREATE_HELP = `
A group belongs to the scope of its stream. \`millrace read --group\` also creates the group. Use this command to set
the start position before the first reader joins.

Examples:
  millrace group create shop/billing shop/orders --from tail
  millrace group create shop/audit shop/orders --kafka --from 1h`

interface CreateOptions extends KindOptions {
  readonly from?: Position
  readonly keeps?: Kept
}

interface KindOptions extends VerbOptions {
  readonly kafka?: boolean
}

const KAFKA_ONLY = "a group of Kafka's clients, even if a reader group has the same name"

interface ResetOptions extends KindOptions {
  readonly topic?: string
  readonly to: Position
}

interface SkipOptions extends KindOptions {
  readonly andEarlier?: boolean
}

export function groupCommand(terminal: Terminal): Command {
  const command = new Command('group').description(
    'create, list, describe, reset and delete reader groups and Kafka groups',
  )
  addVerb(command, 'create', [GROUP, '<stream>'], 'create a group that reads a stream')
    .option(
      '--from <position>',
      `start position: ${POSITIONS} (default: head). A Kafka group goes by event time`,
      parsePosition,
    )
    .addOption(
      new Option('--keeps <events>', 'events that retention must keep for this group').choices([
        'unread',
        'unreleased',
      ]),
    )
    .option('--kafka', "create a group for Kafka's clients; <stream> is the name of its topic")
    .option('--if-not-exists', 'succeed if the group already exists, and leave it unchanged')
    .addHelpText('after', CREATE_HELP)
    .action((name: string, stream: string, options: CreateOptions) =>
      create(terminal, { name, stream }, options),
    )
  addVerb(command, 'list', ['[scope]'], 'list the groups in a scope, or in all scopes')
    .option('--kafka', "only the groups of Kafka's clients")
    .action((scope: string | undefined, options: KindOptions) => list(terminal, scope, options))
  addVerb(
    command,
    'describe',
    [GROUP],
    "show a group's lag, its problems, its readers and its oldest unfinished events",
  )
    .option('--kafka', KAFKA_ONLY)
    .action((name: string, options: KindOptions) => describe(terminal, name, options))
  addVerb(command, 'reset', [GROUP], 'move a group to another position')
    .requiredOption(
      '--to <position>',
      `${POSITIONS}; or retained, to pass only deleted events. A Kafka group goes by event time`,
      parseTarget,
    )
    .option('--topic <name>', 'move a Kafka group only in this topic (default: all for which it has offsets)')
    .option('--kafka', KAFKA_ONLY)
    .option('--yes', 'skip the confirmation prompt')
    .action((name: string, options: ResetOptions) => reset(terminal, name, options))
  addVerb(command, 'skip', [GROUP, '<event>'], 'skip one event that holds up a group, as `describe` names it')
    .option('--and-earlier', 'also skip the unfinished events before it in its segment or partition')
    .option('--kafka', KAFKA_ONLY)
    .option('--yes', 'skip the confirmation prompt')
    .action((name: string, event: string, options: SkipOptions) => skip(terminal, name, event, options))
  addVerb(command, 'delete', [GROUP], 'delete a group and its position')
    .option('--yes', 'skip the confirmation prompt')
    .option('--kafka', KAFKA_ONLY)
    .action((name: string, options: KindOptions) => remove(terminal, name, options))
  return command
}

async function create(
  terminal: Terminal,
  names: { name: string; stream: string },
  options: CreateOptions,
): Promise<void> {
  const { kafka = false } = options
  if (!kafka) parseNewName('reader group', names.name)
  const { scope, group: name } = parseGroupName(names.name)
  const stream = splitName(names.stream)
  if (stream.scope !== scope)
    throw new CommandError(
      Exit.usage,
      `A group belongs to the scope of its stream: ${scopedName(stream.scope, name)}, not ${names.name}`,
    )
  const group = scopedName(scope, name)
  const created = await (kafka ? createKafkaGroup : createReaderGroup)(name, stream, options)
  const existing = `${kafka ? 'Kafka group' : 'Group'} ${group} already exists`
  if (!created && options.ifNotExists !== true) throw new CommandError(Exit.failed, existing)
  const text = created ? `Created the ${kafka ? 'Kafka group' : 'group'} ${group}` : existing
  await terminal.result(options, { group, ...(kafka && { kafka }), created }, text)
}

function createReaderGroup(name: string, stream: ScopedName, options: CreateOptions): Promise<boolean> {
  const { scope } = stream
  return withStore(options, async (store) => {
    if (await withController(options, (controller) => exists(controller, { scope, name }))) return false
    const { from, keeps } = options
    await handle(store, scopedName(scope, stream.name)).group(name, { from, keeps }).create()
    return true
  })
}

async function createKafkaGroup(group: string, topic: ScopedName, options: CreateOptions): Promise<boolean> {
  if (options.keeps !== undefined)
    throw new CommandError(
      Exit.usage,
      '--keeps applies only to reader groups. Retention does not wait for a Kafka group',
    )
  const to = kafkaPosition(options.from ?? 'head', Date.now())
  const request = { scope: topic.scope, group, topic: topic.name, to }
  const answer = await withController(options, (controller) =>
    controller.createKafkaGroup(request).catch(unlessUnimplemented),
  )
  if (answer === undefined)
    throw new CommandError(Exit.failed, 'The server has no Kafka groups. They need a Millrace server')
  return answer.created
}

async function exists(controller: ControllerService, { scope, name }: ScopedName): Promise<boolean> {
  const request = { scope, readerGroup: storedName(name), readerGroupId: '', generation: 0n }
  const { status } = await controller.getReaderGroupConfig(request)
  return status === ReaderGroupConfigResponse.SUCCESS
}

async function list(terminal: Terminal, only: string | undefined, options: KindOptions): Promise<void> {
  await withController(options, async (controller) => {
    for await (const scope of scopesOf(controller, only)) {
      if (only === undefined && isInternalName(scope)) continue
      for await (const names of options.kafka === true ? [] : groupPages(controller, { scope, noScope })) {
        const groups = names.map((name) => scopedName(scope, name))
        await terminal.names(options, 'group', groups.map(writtenName))
        if (terminal.outputClosed.aborted) return
      }
      const listing = controller.listKafkaGroups({ scope }).catch(unlessUnimplemented)
      const listed = await listing.catch((error: Error) => {
        if (options.kafka === true) throw error
        terminal.note(`Cannot list the Kafka groups of ${scope}: ${error.message}`)
      })
      for (const id of listed?.ids ?? []) {
        const group = scopedName(scope, id)
        await terminal.result(options, { group, kafka: true }, showInLine(group))
      }
    }
  })
}

/** The first name that the group reads in its own scope. Our client opens a group through such a name. */
function ownStream(streams: readonly string[], scope: string): string | undefined {
  return streams.find((stream) => stream.startsWith(`${scope}/`))
}

function parseTarget(text: string): ResetOptions['to'] {
  return text === 'retained' ? text : parsePosition(text)
}

async function reset(terminal: Terminal, text: string, options: ResetOptions): Promise<void> {
  const kafka = await kafkaGroup(text, options)
  if (kafka !== undefined) return resetKafkaGroup(terminal, kafka, options)
  const { scope, name } = splitName(text)
  const group = scopedName(scope, name)
  const stream = await streamToMove({ scope, name }, 'reset', options)
  if (options.topic !== undefined)
    throw new CommandError(Exit.usage, `--topic applies only to Kafka groups, and ${group} is a reader group`)
  const windows = await withController(options, async (controller) => {
    const config = fromMessage(await configOf(controller, { scope, name }))
    return windowsOf({ context: { controller }, name: scopedName(scope, storedName(name)) }, config, {})
  })
  await terminal.confirm(
    `Reset the group ${group} to ${writtenPosition(options.to, Date.now())}${windows && options.to !== 'retained' ? ', and discard its open windows' : ''}?`,
    options.yes === true,
  )
  await withStore(options, (store) => handle(store, stream).group(name).reset(options.to))
  await terminal.result(options, { group, reset: true }, `Reset the group ${group}`)
}

async function resetKafkaGroup(
  terminal: Terminal,
  { group, offsets, members }: GroupInfo,
  options: ResetOptions,
): Promise<void> {
  const { topic } = options
  const nowMs = Date.now()
  const request = { ...parseGroupName(group), topic, to: kafkaPosition(options.to, nowMs) }
  if (topic === undefined && offsets.length === 0 && members.length === 0)
    throw new CommandError(Exit.usage, `The Kafka group ${group} has no offsets. Name a topic with --topic`)
  const where = topic === undefined ? '' : ` in ${topic}`
  await terminal.confirm(
    `Reset the Kafka group ${group} to ${writtenPosition(options.to, nowMs)}${where}?`,
    options.yes === true,
  )
  const { moved } = await withController(options, (controller) => controller.resetKafkaGroup(request))
  if (moved === undefined) throw new CommandError(Exit.notFound, `There is no Kafka group ${group}`)
  const text = `Reset the Kafka group ${group}\n${showReset(moved)}`
  await terminal.result(options, { group, kafka: true, reset: true, ...moved }, text)
}

async function skip(terminal: Terminal, text: string, event: string, options: SkipOptions): Promise<void> {
  const { andEarlier = false } = options
  const kafka = await kafkaGroup(text, options)
  const { scope, group: name } = parseGroupName(text)
  const group = scopedName(scope, name)
  const what = `${event}${andEarlier ? ' and the unfinished events before it' : ''} in the group ${group}`
  const stream = kafka === undefined ? await streamToMove(splitName(text), 'skip in', options) : undefined
  await terminal.confirm(`Skip ${what}?`, options.yes === true)
  if (stream === undefined) {
    const request = { scope, group: name, event, andEarlier }
    const { skipped } = await withController(options, (controller) => controller.skipKafkaRecord(request))
    if (!skipped) throw new CommandError(Exit.notFound, `There is no Kafka group ${group}`)
  } else await withStore(options, (store) => handle(store, stream).group(name).skip(event, { andEarlier }))
  await terminal.result(options, { group, ...(kafka && { kafka: true }), skipped: event }, `Skipped ${what}`)
}

async function streamToMove(group: ScopedName, verb: string, options: VerbOptions): Promise<string> {
  const streams = await withController(options, async (controller) =>
    streamsOf(await configOf(controller, group)),
  )
  const stream = ownStream(streams, group.scope)
  if (stream !== undefined) return stream
  throw new CommandError(
    Exit.failed,
    `Cannot ${verb} ${scopedName(group.scope, group.name)}, which reads ${streams.join(', ')}. Use the Java client for groups that read only streams of other scopes`,
  )
}

/** Undefined if the name means a reader group, or nothing. */
async function kafkaGroup(
  text: string,
  options: KindOptions,
  { withUnfinished = false } = {},
): Promise<GroupInfo | undefined> {
  const name = parseGroupName(text)
  const { scope, group } = name
  const mayBeReaderGroup = writtenNameProblem('reader group', group) === undefined
  return withController(options, async (controller) => {
    const isReaderGroup = async (): Promise<boolean> =>
      mayBeReaderGroup && exists(controller, { scope, name: group })
    if (options.kafka !== true && (await isReaderGroup())) return undefined
    const info = (await controller.describeKafkaGroup({ ...name, withUnfinished }).catch(unlessUnimplemented))
      ?.info
    if (info !== undefined || options.kafka !== true) return info
    const hint = (await isReaderGroup()) ? '. A reader group has that name: omit --kafka' : ''
    throw new CommandError(Exit.notFound, `There is no Kafka group ${scopedName(scope, group)}${hint}`)
  })
}

async function describe(terminal: Terminal, text: string, options: KindOptions): Promise<void> {
  const kafka = await kafkaGroup(text, options, { withUnfinished: true })
  if (kafka !== undefined)
    return terminal.result(options, { ...kafka, kafka: true }, showGroup(kafka) + showUnfinished(kafka))
  const { scope, name } = splitName(text)
  const config = await withController(options, (controller) => configOf(controller, { scope, name }))
  const streams = streamsOf(config)
  const stream = ownStream(streams, scope)
  const { lag, assignment } =
    stream === undefined
      ? {}
      : await withStore(options, async (store) => {
          const opened = handle(store, stream).group(name) as GroupHandle<Uint8Array>
          const found = await opened.lag()
          const isIdle = found.bytes === 0 && found.readers.length === 0
          return { lag: found, assignment: isIdle ? undefined : await opened.assignment({}) }
        })
  const group = scopedName(scope, name)
  const job = isJobGroup(fromMessage(config))
  const watermark = lag?.watermark?.toJSON() ?? 'none yet'
  const facts = [['reads', streams.join(', ')]]
  if (lag !== undefined)
    facts.push(
      ['lag', showLag(lag)],
      ...(lag.watermarkStatus === undefined ? [] : [['watermark', `${watermark}, ${lag.watermarkStatus}`]]),
      ...(lag.uncounted === undefined ? [] : [['uncounted', showUncounted(lag.uncounted)]]),
      ...(lag.damaged.length === 0 ? [] : [['corrupt', withSegmentNumbers(lag.damaged.join(', '))]]),
      [
        'readers',
        job && lag.readers.length === 0 ? 'none, a job reports its position' : showReaders(lag.readers),
      ],
      ...lag.problems.map((problem) => ['problem', problem]),
    )
  const value = { group, streams, ...(job && { job }), lag, assignment }
  const details = assignment === undefined ? '' : showPositions(assignment) + showUnfinished(assignment)
  await terminal.result(options, value, `${group}\n${showTable(facts, { indent: '  ' })}${details}`)
}

function showUncounted(uncounted: UncountedEvents): string {
  const reasons = Object.entries(uncounted).filter(([, events]) => events > 0)
  return reasons.map(([reason, events]) => `${showNumber(events)} ${reason}`).join(', ') || 'none'
}

function showPositions({ readers }: Assignment): string {
  const rows = readers.flatMap(({ id, host = '-', segments }) =>
    segments.length === 0
      ? [[id, host, '-', '-', '-']]
      : segments.map((one) => [
          id,
          host,
          withSegmentNumbers(one.id),
          String(one.offset ?? '-'),
          showNumber(one.lag.events),
        ]),
  )
  return showRows(['READER', 'HOST', 'SEGMENT', 'OFFSET', 'LAG'], rows, [3, 4])
}

function showUnfinished({
  unfinished = [],
}: {
  unfinished?: readonly UnfinishedEvent[] | undefined
}): string {
  const rows = unfinished.map(({ event, stuck, ageMs, key = '-', preview = '-' }) => [
    event,
    stuck ? 'stuck' : 'next',
    showAbout(ageMs),
    key,
    preview,
  ])
  return showRows(['UNFINISHED EVENT', 'STATE', 'BEHIND', 'KEY', 'VALUE'], rows, [2])
}

function showRows(head: string[], rows: string[][], right: number[]): string {
  const cells = rows.map((row) => row.map(showInLine))
  return rows.length === 0 ? '' : `\n${showTable([head, ...cells], { indent: '  ', right })}`
}

function showLag({ bytes, events, ms }: Lag): string {
  if (bytes === 0) return 'none'
  const since = Number.isNaN(ms) ? '' : `, oldest written ${showAgo(ms)}`
  return `about ${showCount(events, 'event')}, ${showBytes(bytes)}${since}`
}

function showReaders(readers: Lag['readers']): string {
  const nowMs = Date.now()
  const shown = readers.map(({ id, lastSeen }) => `${id} (seen ${showAgo(nowMs - lastSeen.getTime())})`)
  return shown.length === 0 ? 'none' : shown.join(', ')
}

function streamsOf(config: ReaderGroupConfiguration): string[] {
  return config.startingStreamCuts.map(({ streamInfo }) => writtenScopedName(streamInfo))
}

async function configOf(
  controller: ControllerService,
  { scope, name }: ScopedName,
): Promise<ReaderGroupConfiguration> {
  const response = await controller.getReaderGroupConfig({
    scope,
    readerGroup: storedName(name),
    readerGroupId: '',
    generation: 0n,
  })
  if (response.status === ReaderGroupConfigResponse.RG_NOT_FOUND)
    throw new CommandError(Exit.notFound, `There is no group ${scopedName(scope, name)}`)
  if (response.status !== ReaderGroupConfigResponse.SUCCESS || response.config === undefined)
    throw new CommandError(Exit.failed, `The server could not describe the group ${scopedName(scope, name)}`)
  return response.config
}

async function remove(terminal: Terminal, text: string, options: KindOptions): Promise<void> {
  const kafka = await kafkaGroup(text, options)
  if (kafka !== undefined) {
    const { group } = kafka
    await terminal.confirm(`Delete the Kafka group ${group} and its offsets?`, options.yes === true)
    await withController(options, (controller) => controller.deleteKafkaGroup(parseGroupName(text)))
    return terminal.result(options, { group, kafka: true, deleted: true }, `Deleted the Kafka group ${group}`)
  }
  const { scope, name } = splitName(text)
  const group = scopedName(scope, name)
  await withController(options, async (controller) => {
    const { readerGroupId, generation } = await configOf(controller, { scope, name })
    await terminal.confirm(`Delete the group ${group}?`, options.yes === true)
    const request = { scope, readerGroup: storedName(name), readerGroupId, generation }
    const { status } = await controller.deleteReaderGroup(request)
    if (status === DeleteReaderGroupStatus.RG_NOT_FOUND)
      throw new CommandError(Exit.notFound, `There is no group ${group}`)
    if (status !== DeleteReaderGroupStatus.SUCCESS)
      throw new CommandError(Exit.failed, `The server could not delete the group ${group}`)
  })
  await terminal.result(options, { group, deleted: true }, `Deleted the group ${group}`)
}
