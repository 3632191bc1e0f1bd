/** `/api/tables`. The version of an entry is its entity tag (RFC 9110). */
import { JsonWriter } from '../../../base/parsing/json-writer.ts'
import type { FastifyRequest } from 'fastify'
import { codecs } from '../../../client/codecs.ts'
import { isMillraceError } from '../../../client/errors.ts'
import type { EntriesOptions, Entry, Table } from '../../../client/table-handle.ts'
import { scopedName, writtenName } from '../../../protocol/names.ts'
import { readBody, checkJson } from '../bodies.ts'
import { signalOf } from '../context.ts'
import { writeContent, ENCODING } from '../event-bodies.ts'
import { BOOLEAN, object, response, TEXT } from '../openapi.ts'
import { HttpError } from '../problems.ts'
import type { Router } from '../rights.ts'
import {
  addNameList,
  asJson,
  ok,
  optional,
  page,
  pageOf,
  type Paging,
  paging,
  type Params,
  routesOf,
} from './resources.ts'

const ENTRY = object(
  {
    key: TEXT,
    version: TEXT,
    value: { description: 'The value, if it is JSON' },
    base64: { ...TEXT, description: 'The bytes of any other value' },
  },
  ['value', 'base64'],
)
const ETAG = { headers: { etag: { ...TEXT, description: 'The version, in double quotes' } } }
const IF_MATCH = {
  'if-match': { ...TEXT, description: 'The entry must have one of these entity tags. `*` matches any entry' },
}
const IF_NONE_MATCH = {
  'if-none-match': {
    ...TEXT,
    description: 'The entry must have none of these entity tags. With `*` it must not exist',
  },
}
const CONDITIONS = { type: 'object', properties: { ...IF_MATCH, ...IF_NONE_MATCH } }

type TableRequest = FastifyRequest<{ Params: Params }>

export function tableRoutes(app: Router): void {
  const route = routesOf(app, 'tables')
  app.removeAllContentTypeParsers()
  app.addContentTypeParser('application/octet-stream', (request: FastifyRequest) => readBody(request))
  app.addContentTypeParser('application/json', async (request: FastifyRequest) => {
    const body = await readBody(request)
    if (request.method === 'PUT') checkJson(body, 'The value')
    return body
  })

  addNameList(route, 'table', 'listTables')

  route(
    'DELETE /api/tables/:scope/:table',
    {
      operationId: 'deleteTable',
      summary: 'Delete a table with all its entries',
      response: ok('Deleted', { table: TEXT, deleted: BOOLEAN }),
    },
    async (request, reply) => {
      const table = tableOf(request)
      if (await table.deleteTable({ signal: signalOf(reply) })) return { table: table.name, deleted: true }
      throw new HttpError(404, `There is no table ${table.name}`, 'table-not-found')
    },
  )

  route<undefined, Paging & EntriesOptions & { encoding?: 'base64' }>(
    'GET /api/tables/:scope/:table/entries',
    {
      operationId: 'listEntries',
      summary: 'List the entries of a table',
      querystring: optional({
        prefix: { ...TEXT, description: 'Only keys that begin with this text' },
        from: { ...TEXT, description: 'The first key' },
        to: { ...TEXT, description: 'The key at which to stop, exclusive' },
        encoding: { ...ENCODING, description: 'Shows the exact bytes of every value, also of JSON' },
        ...paging(TEXT),
      }),
      response: page('In the order of their keys. A missing table has no entries', ENTRY),
    },
    (request, reply) => {
      const { prefix, from = '', to, after = '' } = request.query
      const first = Buffer.compare(Buffer.from(from), Buffer.from(after)) > 0 ? from : after
      const entries = tableOf(request).entries({ prefix, from: first, to, signal: signalOf(reply) })
      return pageOf(reply, entries, async (entry) =>
        entry.key === after ? undefined : { json: show(entry, request.query.encoding), cursor: entry.key },
      )
    },
  )

  route(
    'GET /api/tables/:scope/:table/entries/:key',
    {
      operationId: 'getEntry',
      summary: 'Get the entry of a key',
      headers: CONDITIONS,
      response: {
        200: { ...response('The entry', ENTRY), ...ETAG },
        304: { description: '`If-None-Match` names the version', type: 'null' },
      },
    },
    async (request, reply) => {
      const entry = await tableOf(request).get(request.params.key, { signal: signalOf(reply) })
      if (entry === undefined) throw noEntry(request)
      if (matches(request, 'if-match', entry) === false) throw unmet(request)
      reply.header('etag', `"${entry.version}"`)
      return matches(request, 'if-none-match', entry) === true
        ? reply.code(304).send()
        : asJson(reply, show(entry))
    },
  )

  route<Buffer | undefined>(
    'PUT /api/tables/:scope/:table/entries/:key',
    {
      operationId: 'putEntry',
      summary: 'Store a value, and create the table if needed',
      headers: CONDITIONS,
      body: { content: { 'application/json': { schema: {} }, 'application/octet-stream': { schema: {} } } },
      response: {
        200: {
          ...response('The value is durable', object({ table: TEXT, key: TEXT, version: TEXT })),
          ...ETAG,
        },
      },
    },
    async (request, reply) => {
      const {
        body,
        params: { key },
      } = request
      if (body === undefined)
        throw new HttpError(415, 'Send the value as application/json or application/octet-stream')
      request.memory.holdBody(body.length, 1)
      const [table, signal] = [tableOf(request), signalOf(reply)]
      const version = await conditionally(request, signal, (ifVersion) =>
        table.put(key, body, { ifVersion, signal }),
      )
      reply.header('etag', `"${version}"`)
      return { table: table.name, key, version }
    },
  )

  route(
    'DELETE /api/tables/:scope/:table/entries/:key',
    {
      operationId: 'deleteEntry',
      summary: 'Delete the entry of a key',
      headers: CONDITIONS,
      response: ok('Deleted', { table: TEXT, key: TEXT, deleted: BOOLEAN }),
    },
    async (request, reply) => {
      const { key } = request.params
      const [table, signal] = [tableOf(request), signalOf(reply)]
      const deleted = await conditionally(
        request,
        signal,
        async (ifVersion) => ifVersion !== null && table.delete(key, { ifVersion, signal }),
      )
      if (!deleted) throw noEntry(request)
      return { table: table.name, key, deleted }
    },
  )
}

function tableOf({ session, params }: TableRequest): Table<Uint8Array> {
  return session.store.table(scopedName(params.scope, writtenName(params.table)), { codec: codecs.bytes })
}

function show({ key, version, value }: Entry<Uint8Array>, encoding?: 'base64'): string {
  const json = new JsonWriter().text(`${JSON.stringify({ key, version }).slice(0, -1)},`)
  return writeContent(json, value as Buffer, encoding)
    .text('}')
    .toString()
}

/** Runs a write under the conditions of the request. `ifVersion` is null if the key must have no entry. */
async function conditionally<R>(
  request: TableRequest,
  signal: AbortSignal,
  write: (ifVersion: string | null | undefined) => Promise<R>,
): Promise<R> {
  const [match, noneMatch] = [tagsIn(request, 'if-match'), tagsIn(request, 'if-none-match')]
  if (match === undefined && noneMatch === undefined) return write(undefined)
  // The common conditions need no read, and so no permission to read.
  let direct: string | null | undefined
  if (noneMatch === undefined && match?.length === 1) direct = /^"(.*)"$/.exec(match[0]!)?.[1]
  else if (match === undefined && noneMatch?.[0] === '*' && request.method === 'PUT') direct = null
  for (;;) {
    let ifVersion = direct
    if (ifVersion === undefined) {
      const entry = await tableOf(request).get(request.params.key, { signal })
      if (matches(request, 'if-match', entry) === false || matches(request, 'if-none-match', entry) === true)
        throw unmet(request)
      ifVersion = entry?.version ?? null
    }
    try {
      return await write(ifVersion)
    } catch (error) {
      if (!isMillraceError(error) || error.code !== 'conflict') throw error
      if (direct !== undefined) throw unmet(request)
    }
  }
}

type Condition = 'if-match' | 'if-none-match'

function tagsIn({ headers }: TableRequest, name: Condition): readonly string[] | undefined {
  const tags = headers[name]?.split(',').map((tag) => tag.trim())
  if (tags === undefined || headers[name] === '*' || tags.every((tag) => /^(W\/)?"[^"]*"$/.test(tag)))
    return tags
  throw new HttpError(400, `The header ${name} must be * or versions in double quotes, such as "17"`)
}

/** Undefined without that header. Only `If-None-Match` accepts weak tags. */
function matches(
  request: TableRequest,
  name: Condition,
  entry: Entry<unknown> | undefined,
): boolean | undefined {
  const own =
    entry === undefined ? [] : ['*', `"${entry.version}"`, name === 'if-none-match' && `W/"${entry.version}"`]
  return tagsIn(request, name)?.some((tag) => own.includes(tag))
}

function unmet({ params: { scope, table, key } }: TableRequest): HttpError {
  const problem = `Key '${key}' of table ${scope}/${table} does not meet If-Match or If-None-Match. Get it again for its version`
  return new HttpError(412, problem, 'conflict')
}

function noEntry({ params: { scope, table, key } }: TableRequest): HttpError {
  return new HttpError(404, `There is no key '${key}' in table ${scope}/${table}`, 'not-found')
}
