/** The step of the guide that copies a registry. */
import { deepStrictEqual, ok } from 'node:assert/strict'
import type { Scene } from './scene.ts'
import { passwordOf, startRegistry } from './source.ts'

const avro = (name: string, ...fields: object[]): string => JSON.stringify({ type: 'record', name, fields })
const ID = { name: 'id', type: 'long' }

const VERSIONS = [
  // Deleted again, so that the other ids are not those that an empty registry would assign.
  { subject: 'draft', schema: avro('Draft', ID) },
  { subject: 'orders-value', schema: avro('Order', ID) },
  {
    subject: 'scans-value',
    schemaType: 'PROTOBUF',
    schema: 'syntax = "proto3"; message Scan { bytes image = 1; }',
  },
  {
    subject: 'user_profiles-value',
    schemaType: 'JSON',
    schema: '{"$schema":"http://json-schema.org/draft-07/schema#","type":"object"}',
  },
  { subject: 'orders-value', schema: avro('Order', ID, { name: 'note', type: 'string', default: '' }) },
  { subject: 'money', schema: avro('Money', { name: 'cents', type: 'long' }) },
  {
    subject: 'payments-value',
    schema: avro('Payment', { name: 'amount', type: 'Money' }),
    references: [{ name: 'Money', subject: 'money', version: 1 }],
  },
]

function clientOf(base: string, login: object = {}) {
  return async (method: string, path: string, body?: object): Promise<Record<string, unknown>> => {
    const headers = { 'content-type': 'application/vnd.schemaregistry.v1+json', ...login }
    const response = await fetch(base + path, {
      method,
      headers,
      ...(body && { body: JSON.stringify(body) }),
    })
    const text = await response.text()
    ok(response.ok, `${method} ${base}${path}: ${text}`)
    return JSON.parse(text) as Record<string, unknown>
  }
}

export async function moveSchemas({ guide, deployment }: Scene): Promise<void> {
  await using registry = await startRegistry()
  const source = clientOf(registry.address)
  const url = new URL('/registry/default', deployment.servers().at(-1)!.server.http)
  const target = clientOf(url.href, { authorization: `Basic ${btoa(`admin:${passwordOf('admin')}`)}` })
  const register = async (client: typeof source, versions: typeof VERSIONS): Promise<number[]> => {
    const ids: number[] = []
    for (const { subject, ...body } of versions)
      ids.push(Number((await client('POST', `/subjects/${subject}/versions`, body))['id']))
    return ids
  }
  const ids = await register(source, VERSIONS)
  await source('DELETE', '/subjects/draft')
  await source('PUT', '/config/orders-value', { compatibility: 'FULL' })

  await guide.run('schema import', { KAFKA_REGISTRY: registry.address })

  // A serializer registers its schema again when it starts.
  deepStrictEqual(await register(target, VERSIONS.slice(1)), ids.slice(1))
  deepStrictEqual(await register(target, VERSIONS.slice(0, 1)), [Math.max(...ids) + 1])
  deepStrictEqual(await target('GET', '/config/orders-value'), { compatibilityLevel: 'FULL' })
}
