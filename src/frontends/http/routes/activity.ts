/** `GET /api/activity`: what the console's live views and `millrace top` show. */
import {
  type ActivityQuery,
  GROUP_SORTS,
  LISTED_KINDS,
  ROWS_MAX,
  STREAM_SORTS,
} from '../../../protocol/admin/activity.ts'
import type { RouteContext } from '../context.ts'
import { arrayOf, object, response, type Schema, TEXT } from '../openapi.ts'
import type { Router } from '../rights.ts'

const NUMBER: Schema = { type: 'number' }
const OR_NULL: Schema = { type: ['number', 'null'] }
const pageOf = (item: Schema): Schema => object({ total: NUMBER, items: arrayOf(item) })
const numbers = (...names: string[]): Record<string, Schema> =>
  Object.fromEntries(names.map((name) => [name, NUMBER]))

const QUERY = {
  filter: { ...TEXT, description: 'Text that the name must contain, in any case' },
  scope: TEXT,
  stream: { ...TEXT, description: '`scope/stream`: only this stream, and the groups that read it' },
  group: { ...TEXT, description: '`scope/group`: only this group, and the streams that it reads' },
  sort: { ...TEXT, enum: STREAM_SORTS, description: 'The order of the streams. The default is `written`' },
  groupSort: { ...TEXT, enum: GROUP_SORTS, description: 'The order of the groups. The default is `lag`' },
  limit: { type: 'integer', minimum: 0, maximum: ROWS_MAX, description: 'Rows per list. The default is 20' },
  offset: { type: 'integer', minimum: 0 },
  since: { ...NUMBER, description: '`history` has only samples after this `timeMs`' },
  withPolicy: { type: 'boolean', description: 'Adds `kind` and `retention` to the streams' },
}

const RATES = numbers('writtenEvents', 'writtenBytes', 'readEvents', 'readBytes')
const SAMPLE = {
  ...RATES,
  ...numbers('timeMs', 'diskUsedBytes', 'memoryBytes', 'connections'),
  appendP50Ms: OR_NULL,
  appendP99Ms: OR_NULL,
  diskFreeBytes: OR_NULL,
  archiveWaitingBytes: OR_NULL,
}
const RECENT_TIMES = {
  ...arrayOf(NUMBER),
  description: 'The time of each value in `recent`. An interval has a value only if it had a request',
}
const LIMITS = numbers('ageMs', 'ageMsMax', 'bytes', 'bytesMax')
const GROUP_NAME = { type: { ...TEXT, enum: ['reader', 'kafka'] }, name: TEXT }
const PROBLEM = {
  code: TEXT,
  severity: { ...TEXT, enum: ['critical', 'warning'] },
  summary: TEXT,
  remedy: TEXT,
  node: TEXT,
  group: object(GROUP_NAME),
  feeder: { ...TEXT, description: 'The group that holds up its windows, if the caller may see it' },
  stream: TEXT,
  hotKey: object({ segment: TEXT, key: { ...TEXT, description: 'Needs `read` on the stream' } }, ['key']),
  queue: TEXT,
  mirror: TEXT,
  task: object({ name: TEXT, subject: TEXT }, ['subject']),
}

const ACTIVITY = object(
  {
    timeMs: { ...NUMBER, description: 'When the lists were computed, in milliseconds since 1970' },
    intervalMs: { ...NUMBER, description: 'How often the lists are computed' },
    problems: arrayOf(
      object(PROBLEM, ['node', 'task', 'group', 'feeder', 'stream', 'hotKey', 'queue', 'mirror']),
    ),
    totals: object(
      {
        ...SAMPLE,
        ...numbers('streams', 'groups', 'segments', 'storedBytes', 'nodes'),
        missingNodes: { ...NUMBER, description: 'How many nodes the figures lack' },
      },
      ['missingNodes'],
    ),
    history: {
      ...arrayOf(object(SAMPLE)),
      description:
        'One sample per 2 seconds, for up to 5 minutes. A time is left out if the share of a node is unknown',
    },
    omittedProblems: {
      type: 'integer',
      description: 'How many more problems there are. A query for one stream or group gets all of its own',
    },
    isPartial: {
      type: 'boolean',
      description:
        'There are too many streams to rank. `streams` has the largest and the active ones, or those whose names start with `filter`',
    },
    streams: pageOf(
      object(
        {
          name: TEXT,
          ...RATES,
          ...numbers('bytes', 'localBytes', 'archivedBytes', 'events', 'segments'),
          recent: { ...arrayOf(NUMBER), description: 'Up to 30 values of `writtenEvents`' },
          recentTimesMs: RECENT_TIMES,
          kind: {
            ...TEXT,
            enum: LISTED_KINDS,
            description: 'Needs `withPolicy`, and a controller that answers',
          },
          retention: {
            ...object(LIMITS, Object.keys(LIMITS)),
            type: ['object', 'null'],
            description: 'Present with `kind`. `null` is no limit',
          },
        },
        ['kind', 'retention'],
      ),
    ),
    groups: pageOf(
      object(
        {
          ...GROUP_NAME,
          job: {
            type: 'boolean',
            description: 'True if a Flink or Spark job reports its position as this group',
          },
          streams: arrayOf(TEXT),
          readers: NUMBER,
          lag: { ...NUMBER, description: 'Unread events' },
          lagMs: { ...OR_NULL, description: 'The age of the oldest unread event, if it is known' },
          recent: { ...arrayOf(NUMBER), description: 'Up to 30 values of `lag`' },
          recentTimesMs: RECENT_TIMES,
        },
        ['job'],
      ),
    ),
  },
  ['totals', 'omittedProblems', 'isPartial'],
)

export function activityRoutes(app: Router, { monitoring }: RouteContext): void {
  app.get<{ Querystring: ActivityQuery }>(
    '/api/activity',
    {
      schema: {
        operationId: 'getActivity',
        tags: ['monitoring'],
        summary: 'Problems, totals, and the rates and lags of streams and groups',
        description:
          "Lists what the caller has any permission on. Totals and the server's problems need `view` on `prn::/`.",
        querystring: object(QUERY, Object.keys(QUERY)),
        response: { 200: response('Of the whole cluster. Rates are per second', ACTIVITY) },
      },
    },
    ({ query, caller }) => monitoring.activity(query, caller),
  )
}
