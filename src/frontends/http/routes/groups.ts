/** `/api/groups`: reader groups, and reading in them. */
import type { FastifyRequest } from 'fastify'
import { groupNotFound, isMillraceError } from '../../../client/errors.ts'
import type { GroupHandle } from '../../../client/group-handle.ts'
import type { Kept } from '../../../client/group/state/configuration.ts'
import type { Wait } from '../../../client/wire/segment-calls.ts'
import { groupResource } from '../../../protocol/access/resources.ts'
import { rightOnName } from '../../../protocol/access/route-rights.ts'
import {
  DeleteReaderGroupStatus,
  type ReaderGroupConfiguration,
} from '../../../protocol/controller/messages.ts'
import { parseScopedName, scopedName, writtenName } from '../../../protocol/names.ts'
import type { TruncatePreview } from '../../../protocol/admin/resource-views.ts'
import { UNCOUNTED_REASONS } from '../../../protocol/windows.ts'
import { type RouteContext, signalOf } from '../context.ts'
import { RECORD } from '../event-bodies.ts'
import { EVENT_STREAM } from '../event-text.ts'
import { arrayOf, BOOLEAN, NAME, object, TEXT } from '../openapi.ts'
import { ON_MISSED, POSITION } from '../positions.ts'
import { HttpError, problemOf } from '../problems.ts'
import type { Poll } from '../readers/reader.ts'
import type { PolledReaders, ReaderName } from '../readers/readers.ts'
import { requireRights, type Router } from '../rights.ts'
import {
  addNameList,
  type AddRoute,
  asJson,
  COUNT,
  createdOrNot,
  DRY_RUN,
  namesOf,
  ok,
  optional,
  type Params,
  RANGE,
  RESET_PREVIEW,
  routesOf,
  SKIP,
  TIME,
  UNFINISHED,
} from './resources.ts'
import { rawStream } from '../../../client/records.ts'

const WATERMARK = {
  watermark: { ...TIME, description: 'For a group of `windows()`, once it has one' },
  watermarkStatus: { ...TEXT, description: 'For a group of `windows()`: what its watermark waits for' },
  uncounted: {
    ...object(Object.fromEntries(UNCOUNTED_REASONS.map((reason) => [reason, COUNT]))),
    description:
      'For a group of `windows()`: events that are in no window, since it was created or last reset. `partial` counts windows that got no result',
  },
}
const DISCARDS = { ...BOOLEAN, description: 'The group is used by `windows()`, and loses its open windows' }
const LAG = {
  bytes: COUNT,
  events: COUNT,
  ms: { type: 'number', description: 'The age of the oldest unread event' },
  damaged: { ...arrayOf(TEXT), description: 'Ids of unread segments in corrupt containers' },
  problems: {
    ...arrayOf(TEXT),
    description:
      'What holds up the group. Each begins with `handler-stuck:`, `group-stranded:`, `backlog-undivided:`, `not-retained:`, `feeder-stopped:`, `feeder-failing:` or `windows-held:`',
  },
  readers: arrayOf(object({ id: TEXT, lastSeen: TIME, events: COUNT })),
}
const UNREAD = object({ events: COUNT, bytes: COUNT, ms: COUNT })
const SEGMENTS = arrayOf(object({ id: TEXT, range: RANGE, offset: COUNT, lag: UNREAD }, ['range', 'offset']))
const RECEIPT = { type: 'string', pattern: '^[0-9a-f]{16}(\\.[0-9]{1,15}){1,2}$' }
const POLL = optional({
  receipt: {
    type: ['string', 'null'],
    pattern: `${RECEIPT.pattern}|^$`,
    description: 'Acknowledges this batch first',
  },
  limit: {
    type: 'integer',
    minimum: 1,
    maximum: 10_000,
    description:
      'The most events in a new batch. By default it grows from 10 to 500, while a batch takes under a third of `timeoutMs`',
  },
  waitMs: {
    type: 'integer',
    minimum: 0,
    maximum: 60_000,
    default: 20_000,
    description: 'How long to wait for events',
  },
  timeoutMs: {
    type: 'integer',
    minimum: 100,
    maximum: 600_000,
    default: 30_000,
    description:
      'Without another call within this time, the reader leaves the group and its batch is redelivered',
  },
})
const EVENT = object(
  {
    ...RECORD,
    stream: EVENT_STREAM,
    pointer: { ...TEXT, description: 'Unique, and the same on redelivery' },
  },
  [...Object.keys(RECORD), 'stream'],
)

export type GroupContext = RouteContext & { readonly readers: PolledReaders }
type GroupRequest = FastifyRequest<{ Params: Params }>

export function groupRoutes(app: Router, context: GroupContext): void {
  const route = routesOf(app, 'groups')

  addNameList(route, 'group', 'listGroups')
  addReading(route, context)

  route<{ stream: string; from: string; keeps?: Kept }>(
    'PUT /api/groups/:scope/:group',
    {
      operationId: 'createGroup',
      summary: 'Create a reader group',
      body: object(
        {
          stream: { ...NAME, description: "A stream in the group's scope, without the scope" },
          from: { ...POSITION, default: 'head' },
          keeps: {
            enum: ['unread', 'unreleased'],
            description: 'The events that retention must keep for this group',
          },
        },
        ['from', 'keeps'],
      ),
      response: createdOrNot('group'),
    },
    async (request, reply) => {
      const {
        params: { scope },
        body: { from, keeps },
      } = request
      const group = writtenName(request.params.group)
      const stream = rawStream(request.session.store, scopedName(scope, request.body.stream))
      const created = (await configOf(request)) === undefined
      // An existing group is checked against the stream and `keeps`.
      await stream.group(group, { from: from, keeps }).create({ signal: signalOf(reply) })
      reply.code(created ? 201 : 200)
      return { group: nameOf(request), created }
    },
  )

  route(
    'GET /api/groups/:scope/:group',
    {
      operationId: 'describeGroup',
      summary: 'Get the streams, lag, problems and readers of a group',
      response: ok(
        'A Java group that reads several streams or another scope has no `lag`',
        {
          group: TEXT,
          streams: arrayOf(TEXT),
          lag: object({ ...LAG, ...WATERMARK }, Object.keys(WATERMARK)),
        },
        ['lag'],
      ),
    },
    async (request, reply) => {
      const config = await existing(request)
      const stream = ownStream(config)
      const lag =
        stream === undefined ? undefined : await handleOf(request, config).lag({ signal: signalOf(reply) })
      return {
        group: nameOf(request),
        streams: streamsOf(config).map(writtenName),
        lag,
      }
    },
  )

  route(
    'GET /api/groups/:scope/:group/assignment',
    {
      operationId: 'describeAssignment',
      summary: 'Get the host, segments and lag of each reader, and the oldest unfinished events',
      response: ok(
        'Segments are sorted by key. `ms` is the age of the oldest unread event',
        {
          group: TEXT,
          stream: TEXT,
          lag: UNREAD,
          readers: arrayOf(object({ id: TEXT, host: TEXT, lastSeen: TIME, segments: SEGMENTS }, ['host'])),
          unassigned: { ...SEGMENTS, description: 'Any reader may take these' },
          waiting: { ...SEGMENTS, description: 'These wait until their predecessors have been read' },
          unfinished: UNFINISHED,
          ...WATERMARK,
        },
        Object.keys(WATERMARK),
      ),
    },
    async (request, reply) => {
      const group = handleOf(request, await existing(request))
      return { group: nameOf(request), ...(await group.assignment({ signal: signalOf(reply) })) }
    },
  )

  route(
    'DELETE /api/groups/:scope/:group',
    {
      operationId: 'deleteGroup',
      summary: 'Delete a group and its position',
      response: ok('Deleted', { group: TEXT, deleted: BOOLEAN }),
    },
    async (request) => {
      const { scope, readerGroupName: readerGroup, readerGroupId, generation } = await existing(request)
      const { status } = await request.session.controller.deleteReaderGroup({
        scope,
        readerGroup,
        readerGroupId,
        generation,
      })
      if (status !== DeleteReaderGroupStatus.SUCCESS) throw groupNotFound(nameOf(request))
      return { group: nameOf(request), deleted: true }
    },
  )

  route<{ to: string }, { dryRun: boolean }>(
    'POST /api/groups/:scope/:group/reset',
    {
      operationId: 'resetGroup',
      summary: 'Move a group to another position',
      body: object({
        to: {
          ...POSITION,
          description: `${String(POSITION['description'])}. 'retained' passes only deleted events`,
        },
      }),
      querystring: DRY_RUN,
      response: ok(
        'Reset. A dry run instead counts what would change',
        { group: TEXT, reset: BOOLEAN, ...RESET_PREVIEW, discardsWindows: DISCARDS },
        [...Object.keys(RESET_PREVIEW), 'discardsWindows'],
      ),
    },
    async (request, reply) => {
      const config = await existing(request)
      const { scope, stream } = streamNameOf(config)
      const [group, to] = [handleOf(request, config), request.body.to]
      if (!request.query.dryRun) {
        await group.reset(to)
        return { group: nameOf(request), reset: true }
      }
      await requireRights(context.backend, request, [rightOnName('read', { scope, stream }, 'heads')])
      return {
        group: nameOf(request),
        reset: false,
        ...(await group.previewReset(to, { signal: signalOf(reply) })),
      }
    },
  )

  route<{ event: string; andEarlier?: boolean }>(
    'POST /api/groups/:scope/:group/skip',
    {
      operationId: 'skipEvent',
      summary: 'Skip the event that holds up a group',
      body: SKIP,
      response: ok('Skipped', { group: TEXT, skipped: TEXT }),
    },
    async (request, reply) => {
      const { event, andEarlier } = request.body
      const config = await existing(request)
      await requireRights(context.backend, request, [rightOnName('read', streamNameOf(config), 'heads')])
      // A skip writes to the group's log, so no call of the controller audits it.
      const audited = { call: 'skipEvent', resource: groupResource(config.scope, config.readerGroupName)! }
      try {
        await handleOf(request, config).skip(event, { andEarlier, signal: signalOf(reply) })
      } catch (error) {
        const isRefused =
          isMillraceError(error) && ['conflict', 'invalid-argument', 'unauthorized'].includes(error.code)
        context.backend.audit(request.caller, { ...audited, outcome: isRefused ? 'failed' : 'unknown' })
        throw error
      }
      context.backend.audit(request.caller, { ...audited, outcome: 'done' })
      return { group: nameOf(request), skipped: event }
    },
  )

  route<{ before: string }>(
    'POST /api/groups/:scope/:group/release',
    {
      operationId: 'releaseEvents',
      summary:
        'Let retention delete the events before a position, for a group that keeps `unreleased` events',
      body: object({ before: POSITION }),
      response: ok('Released', { group: TEXT, released: BOOLEAN }),
    },
    async (request) => {
      await handleOf(request, await existing(request)).release(request.body.before)
      return { group: nameOf(request), released: true }
    },
  )
}

function addReading(route: AddRoute, { backend, readers }: GroupContext): void {
  /** Every call checks the rights and the group, because a reader holds events. */
  const readable = async (request: GroupRequest): Promise<ReaderName & { firstStream: string }> => {
    const config = await existing(request)
    const stream = streamNameOf(config)
    const rights = config.startingStreamCuts.map(({ streamInfo }) => rightOnName('read', streamInfo, 'heads'))
    await requireRights(backend, request, rights)
    const { group, reader: id } = request.params
    return {
      ...stream,
      group,
      id,
      version: versionOf(config),
      firstStream: streamsOf(config)[0]!,
    }
  }

  route<Omit<Poll, 'onMissed'> & { receipt?: string | null }, Pick<Poll, 'onMissed'>>(
    'POST /api/groups/:scope/:group/readers/:reader/poll',
    {
      operationId: 'pollEvents',
      summary: 'Join a group as this reader, and wait for a batch of events',
      description: 'The reader gets the same batch until it is acknowledged, so a poll is safe to repeat.',
      querystring: optional({ onMissed: ON_MISSED }),
      body: POLL,
      response: ok(
        'A batch. It is empty and has no receipt if no event arrived in time',
        {
          events: arrayOf(EVENT),
          receipt: RECEIPT,
          ended: { ...BOOLEAN, description: 'The stream is sealed, and the group has read all of it' },
          missed: {
            ...arrayOf(
              object({ segment: { type: 'string' }, from: { type: 'integer' }, to: { type: 'integer' } }, [
                'to',
              ]),
            ),
            description:
              'Up to 100 byte ranges that the reader has skipped because they were deleted, since the last acknowledgement. Without `to`, the segment is gone',
          },
        },
        ['receipt', 'missed'],
      ),
    },
    async (request, reply) => {
      const { caller } = request
      const { receipt: previous, ...poll } = request.body
      const signal = signalOf(reply)
      const name = await readable(request)
      // A poll may wait for a minute, and must hold nothing that writers need.
      request.memory.holdBody(0, 0)
      request.memory.unreserve()
      if (previous) await readers.call(name, { kind: 'acknowledge', receipt: previous }, caller, signal)
      const { bytes, receipt, ended, missed } = await readers.call(
        name,
        { ...poll, onMissed: request.query.onMissed, kind: 'wait' },
        caller,
        signal,
      )
      if (receipt === undefined) return { events: [], ended, missed }
      await request.memory.reserve(bytes)
      // The group may have been reset during the wait, or the caller may have lost a right.
      const take = { kind: 'take', receipt, stream: name.firstStream } as const
      const events = await readers.call(await readable(request), take, caller, signal)
      if (events === undefined) return { events: [], ended }
      const gaps = missed === undefined ? '' : `"missed":${JSON.stringify(missed)},`
      return asJson(reply, `{"events":${events},${gaps}"receipt":"${receipt}","ended":false}`)
    },
  )

  route<{ receipt: string }>(
    'POST /api/groups/:scope/:group/readers/:reader/ack',
    {
      operationId: 'acknowledgeEvents',
      summary: 'Acknowledge a batch',
      body: object({ receipt: RECEIPT }),
      response: ok('The group has saved the position after the batch', { acknowledged: BOOLEAN }),
    },
    async (request, reply) => {
      const call = { kind: 'acknowledge', receipt: request.body.receipt } as const
      await readers.call(await readable(request), call, request.caller, signalOf(reply))
      return { acknowledged: true }
    },
  )

  route(
    'DELETE /api/groups/:scope/:group/readers/:reader',
    {
      operationId: 'closeReader',
      summary: 'Leave a group at once, so that other readers take over',
      response: ok('`closed` is false if the reader had already left', { closed: BOOLEAN }),
    },
    async (request, reply) => {
      const name = await readable(request)
      return { closed: await readers.call(name, { kind: 'close' }, request.caller, signalOf(reply)) }
    },
  )
}

/** The reader groups of the request's stream that have not read all events before the cut. */
export async function groupsLosing(
  request: GroupRequest,
  cut: string,
  wait: Wait,
): Promise<TruncatePreview['groups']> {
  const { session, params } = request
  const groups: { group: string; events: number }[] = []
  const unlessHidden = (error: unknown): undefined => {
    if (![403, 404].includes(problemOf(error).status)) throw error
  }
  const names = namesOf(session.controller, 'group', { scope: params.scope })
  for (;;) {
    const stored = (await names.next().catch(unlessHidden))?.value as string | undefined
    if (stored === undefined) return groups
    const group = writtenName(stored)
    const { name } = parseScopedName(stored)
    const config = await configOf(request, name).catch(unlessHidden)
    if (config === undefined || ownStream(config) !== params.stream) continue
    const { skipped = 0 } =
      (await handleOf(request, config, name).previewReset(cut, wait).catch(unlessHidden)) ?? {}
    if (skipped > 0) groups.push({ group, events: skipped })
  }
}

function handleOf(
  request: GroupRequest,
  config: ReaderGroupConfiguration,
  group = request.params.group,
): GroupHandle<Uint8Array> {
  return rawStream(request.session.store, streamNameOf(config)).group(
    writtenName(group),
  ) as GroupHandle<Uint8Array>
}

function nameOf({ params }: GroupRequest): string {
  return scopedName(params.scope, writtenName(params.group))
}

async function configOf(
  { session, params }: GroupRequest,
  group = params.group,
): Promise<ReaderGroupConfiguration | undefined> {
  const request = { scope: params.scope, readerGroup: group, readerGroupId: '', generation: 0n }
  return (await session.controller.getReaderGroupConfig(request)).config
}

async function existing(request: GroupRequest): Promise<ReaderGroupConfiguration> {
  const config = await configOf(request)
  if (config === undefined) throw groupNotFound(nameOf(request))
  return config
}

function streamsOf({ startingStreamCuts }: ReaderGroupConfiguration): readonly string[] {
  return startingStreamCuts.map(({ streamInfo }) => scopedName(streamInfo.scope, streamInfo.stream))
}

/** The first name that the group reads in its own scope. Our client opens a group through such a name. */
function ownStream({ scope, startingStreamCuts: cuts }: ReaderGroupConfiguration): string | undefined {
  return cuts.find(({ streamInfo }) => streamInfo.scope === scope)?.streamInfo.stream
}

/** Changes when the group is reset or recreated. */
function versionOf({ readerGroupId, generation }: ReaderGroupConfiguration): string {
  return `${readerGroupId}/${generation}`
}

function streamNameOf(config: ReaderGroupConfiguration): { scope: string; stream: string } {
  const stream = ownStream(config)
  if (stream !== undefined) return { scope: config.scope, stream }
  const remedy = 'Use the Java client for groups that read only streams of other scopes'
  throw new HttpError(
    409,
    `The group ${config.scope}/${config.readerGroupName} reads ${streamsOf(config).join(', ')}. ${remedy}`,
    'group-mismatch',
  )
}
