/** An S3 bucket in the memory of this process. It checks no signatures or checksums, so that it takes almost no CPU time from the server. */
import { once } from 'node:events'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { S3Server } from '../../interop/object-stores/servers.ts'
import { LOCAL } from '../../interop/servers/target.ts'

const NAME = 'archive'

export type Bucket = Pick<S3Server, 'url' | 'env'>

export async function startStubBucket(): Promise<Bucket & Disposable> {
  const objects = new Map<string, Buffer>()
  function answer(request: IncomingMessage, body: Buffer, response: ServerResponse): unknown {
    const { pathname, searchParams } = new URL(request.url!, 'http://bucket')
    const key = decodeURIComponent(pathname.slice(`/${NAME}/`.length))
    const object = objects.get(key)
    const refuse = (status: number, code: string): unknown =>
      response.writeHead(status).end(`<Error><Code>${code}</Code></Error>`)
    response.setHeader('x-amz-request-id', 'stub')
    if (searchParams.has('list-type')) return response.end(listing(objects, searchParams))
    if (request.method === 'PUT') {
      if (object !== undefined) return refuse(412, 'PreconditionFailed')
      objects.set(key, body)
      return response.end()
    }
    if (request.method === 'DELETE') {
      objects.delete(key)
      return response.writeHead(204).end()
    }
    if (object === undefined) return refuse(404, 'NoSuchKey')
    const range = /^bytes=(\d+)-(\d+)$/.exec(request.headers.range ?? '')
    if (range === null) return response.end(object)
    const [from, to] = [Number(range[1]), Math.min(Number(range[2]) + 1, object.length)]
    if (from >= to) return refuse(416, 'InvalidRange')
    response.writeHead(206, { 'content-range': `bytes ${from}-${to - 1}/${object.length}` })
    return response.end(object.subarray(from, to))
  }
  const server = createServer((request, response) => {
    const pieces: Buffer[] = []
    request.on('data', (piece: Buffer) => pieces.push(piece))
    request.on('end', () => answer(request, Buffer.concat(pieces), response))
  })
  await once(server.listen(0, LOCAL), 'listening')
  return {
    url: `s3://${NAME}`,
    env: {
      AWS_ENDPOINT_URL: `http://${LOCAL}:${(server.address() as AddressInfo).port}`,
      AWS_REGION: 'us-east-1',
      AWS_ACCESS_KEY_ID: 'bench',
      AWS_SECRET_ACCESS_KEY: 'bench',
    },
    [Symbol.dispose]: () => server.close().closeAllConnections(),
  }
}

function listing(objects: ReadonlyMap<string, Buffer>, query: URLSearchParams): string {
  const [prefix, after] = [query.get('prefix') ?? '', query.get('start-after') ?? '']
  const contents = [...objects.keys()]
    .filter((key) => key.startsWith(prefix) && key > after)
    .toSorted()
    .map((key) => `<Contents><Key>${key}</Key><Size>${objects.get(key)!.length}</Size></Contents>`)
  return `<ListBucketResult>${contents.join('')}</ListBucketResult>`
}
