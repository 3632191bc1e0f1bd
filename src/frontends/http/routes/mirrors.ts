/** `/api/sites` and `/api/mirrors`. */
import type { FastifyRequest } from 'fastify'
import type { Mirror, MirrorOptions } from '../../../client/metadata/mirror.ts'
import type { PromoteOptions, SiteSettings } from '../../../protocol/admin/mirrors.ts'
import { scopedName, writtenName } from '../../../protocol/names.ts'
import { arrayOf, BOOLEAN, object, response, type Schema, SCOPE, TEXT } from '../openapi.ts'
import { HttpError } from '../problems.ts'
import type { Router } from '../rights.ts'
import { COUNT, createdOrNot, ok, optional, type Params, routesOf } from './resources.ts'

const MS = { type: 'number', minimum: 0 }
const SITE = object(
  {
    name: TEXT,
    uri: TEXT,
    kind: { ...TEXT, enum: ['millrace', 'pravega'] },
    storeId: TEXT,
    isSuspended: { type: 'boolean' },
  },
  ['storeId', 'isSuspended'],
)
export const MIRROR_STATUS: Schema = object(
  {
    name: TEXT,
    site: { ...TEXT, description: 'The site of its source' },
    state: { ...TEXT, enum: ['waiting', 'copying', 'following', 'failing', 'stopped'] },
    reason: { ...TEXT, description: 'Why it is waiting, failing or stopped' },
    remedy: {
      ...TEXT,
      enum: ['rejoin', 'promote', 'copy'],
      description: 'The step that keeps the events of a stopped mirror',
    },
    mayBeOnlyCopy: { ...BOOLEAN, description: 'If true, deleting it needs `force`' },
    warning: { ...TEXT, description: 'How the sites of an active-active stream differ' },
    term: COUNT,
    isComplete: { ...BOOLEAN, description: 'False until the first copy is done' },
    lagBytes: { ...COUNT, description: 'What the source had at the last contact, and has not arrived' },
    lagMs: { ...MS, description: 'The time since the mirror last had everything' },
    upstreamLagMs: { ...MS, description: 'How far the source itself was behind its writers' },
    lastContactAgoMs: MS,
    copiedBytes: { ...COUNT, description: 'Since the controller started' },
  },
  [
    'reason',
    'remedy',
    'mayBeOnlyCopy',
    'warning',
    'term',
    'isComplete',
    'lagBytes',
    'lagMs',
    'upstreamLagMs',
    'lastContactAgoMs',
    'copiedBytes',
  ],
)
const STATUSES = ok('Sorted by name', { items: arrayOf(MIRROR_STATUS) })
const PROMOTION = object(
  {
    name: TEXT,
    term: COUNT,
    source: {
      ...TEXT,
      enum: ['mirror', 'read-only', 'sealed', 'unchanged'],
      description: 'What has become of the old source. Absent if the stream had already been promoted',
    },
    isFenced: {
      type: 'boolean',
      description: 'With `force`: whether the old source has stopped accepting writes',
    },
    warning: { ...TEXT, description: 'Says that the retention differs from that of the old source' },
    unfencedReason: { ...TEXT, description: 'Why `isFenced` is false' },
    missingBytes: { ...COUNT, description: 'With `force`: at least this many bytes had not arrived' },
    missingMs: {
      ...MS,
      description: 'With `force`: what the source stored in this last period may be missing',
    },
    pausedQueues: {
      ...arrayOf(object({ name: TEXT, mayRepeat: COUNT }, ['mayRepeat'])),
      description: 'With `force`: the queues to resume, and at most how many of their jobs have already run',
    },
  },
  ['source', 'isFenced', 'unfencedReason', 'warning', 'missingBytes', 'missingMs', 'pausedQueues'],
)
const REJOINING = object({ name: TEXT, site: TEXT, unreplicated: object({ stream: TEXT, events: COUNT }) }, [
  'unreplicated',
])

export function mirrorRoutes(app: Router): void {
  const route = routesOf(app, 'mirrors')

  route(
    'GET /api/sites',
    {
      operationId: 'listSites',
      summary: 'List sites',
      response: ok('Sorted by name', { items: arrayOf(SITE) }),
    },
    async ({ session }) => ({ items: await session.store.sites() }),
  )

  route<SiteSettings>(
    'PUT /api/sites/:site',
    {
      operationId: 'addSite',
      summary: 'Add a site, or replace its address and credentials',
      description: 'The server connects to the site first, and answers 503 if that fails.',
      body: object(
        {
          uri: TEXT,
          ca: { ...TEXT, description: 'CA certificates in PEM, for a `tls://` address' },
          credentials: {
            ...optional({ token: TEXT, user: TEXT, password: TEXT }),
            description: 'A `token`, or `user` and `password`',
          },
        },
        ['ca', 'credentials'],
      ),
      response: { 200: response('The site', SITE) },
    },
    ({ session, params, body }) => session.store.site(params.site).add(body),
  )

  route(
    'DELETE /api/sites/:site',
    {
      operationId: 'removeSite',
      summary: 'Remove a site that no mirror uses',
      response: ok('Removed', { site: TEXT, removed: BOOLEAN }),
    },
    async ({ session, params: { site } }) => {
      if (await session.store.site(site).remove()) return { site, removed: true }
      throw new HttpError(404, `There is no site ${site}`, 'not-found')
    },
  )

  route<undefined, { scope?: string }>(
    'GET /api/mirrors',
    {
      operationId: 'listMirrors',
      summary: 'List mirrors with their state and lag',
      querystring: optional({ scope: SCOPE }),
      response: STATUSES,
    },
    async ({ session, query: { scope } }) => ({ items: await session.store.mirrors({ scope }) }),
  )

  addMirrorRoutes(app, {
    path: '/api/mirrors/:scope/:stream',
    id: 'Mirror',
    what: 'a stream, an alias or a set',
  })
  addMirrorRoutes(app, { path: '/api/mirrors/:scope', id: 'ScopeMirror', what: 'a scope' })
}

function addMirrorRoutes(
  app: Router,
  { path, id, what }: { path: `/api/mirrors/:scope${'' | '/:stream'}`; id: string; what: string },
): void {
  const route = routesOf(app, 'mirrors')

  route(
    `GET ${path}`,
    {
      operationId: `describe${id}`,
      summary: `Get the state and lag of the mirror of ${what}`,
      response: STATUSES,
    },
    async (request) => ({ items: await mirrorOf(request).status() }),
  )

  route<MirrorOptions>(
    `PUT ${path}`,
    {
      operationId: `create${id}`,
      summary: `Mirror ${what} from a site`,
      body: object(
        {
          from: TEXT,
          groups: {
            anyOf: [BOOLEAN, { type: 'array', items: { type: 'string' } }],
            description: 'Also copies the positions of all groups, or of the named ones. Default: true',
          },
        },
        ['groups'],
      ),
      response: createdOrNot('mirror'),
    },
    async (request, reply) => {
      const mirror = mirrorOf(request)
      const created = await mirror.create(request.body)
      reply.code(created ? 201 : 200)
      return { mirror: mirror.name, created }
    },
  )

  route<PromoteOptions>(
    `POST ${path}/promote`,
    {
      operationId: `promote${id}`,
      summary: `Make the mirror of ${what} writable`,
      body: optional({
        force: {
          ...BOOLEAN,
          description: 'Does not ask the source. Events that have not arrived are missing',
        },
        withoutQueues: { ...BOOLEAN, description: 'Gives up the queues and their progress at both sites' },
      }),
      response: ok('Promoted', { streams: arrayOf(PROMOTION) }),
    },
    async (request) => ({ streams: await mirrorOf(request).promote(request.body) }),
  )

  route<{ from?: string; force?: boolean }>(
    `POST ${path}/rejoin`,
    {
      operationId: `rejoin${id}`,
      summary: `Make ${what} a mirror, after a forced promotion at another site`,
      body: optional({
        from: { ...TEXT, description: 'The site that was promoted' },
        force: { ...BOOLEAN, description: 'Allows deleting older events that the site has truncated' },
      }),
      response: ok('Rejoined', { streams: arrayOf(REJOINING) }),
    },
    async (request) => ({ streams: await mirrorOf(request).rejoin(request.body) }),
  )

  route<undefined, { force?: boolean }>(
    `DELETE ${path}`,
    {
      operationId: `delete${id}`,
      summary: `Stop copying ${what}, and delete the local copies`,
      querystring: optional({
        force: { ...BOOLEAN, description: 'Also if a stopped mirror may have the only copy of events' },
      }),
      response: ok('Deleted', { streams: arrayOf(TEXT) }),
    },
    async (request) => ({ streams: await mirrorOf(request).delete(request.query) }),
  )
}

function mirrorOf({ session, params }: FastifyRequest<{ Params: Params }>): Mirror {
  return session.store.mirror(scopedName(params.scope, writtenName(params.stream ?? '*')))
}
