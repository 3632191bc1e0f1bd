import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { codecs } from '../../../client/codecs.ts'
import { connect } from '../../../client/connect.ts'
import { rawStream, recordOf } from '../../../client/records.ts'
import { registryCodec } from '../../../client/registry/codec.ts'
import { contextOf, type Store } from '../../../client/store.ts'
import { pack } from '../../../protocol/segment/envelope.ts'
import { type Millrace, withServer } from '../../../test-support/harness/command-line.ts'

async function output(run: Millrace, command: string, input = ''): Promise<string> {
  const { status, stdout, stderr } = await run(command.split(' '), { input })
  strictEqual(status, 0, stderr)
  return stdout
}

async function recordsOf(store: Store, name: string): Promise<unknown[]> {
  const records = []
  for await (const event of rawStream(store, name).read({ until: 'tail', tombstones: true }))
    records.push(recordOf(event))
  return records
}

test(
  'write --records: copies what read --json prints without loss, and writes edits',
  withServer(async (run, uri) => {
    await using store = await connect(uri)
    await output(run, 'stream create a --compact')
    const source = store.stream('a', { codec: codecs.bytes })
    const headers = [
      ['a', Buffer.of(254)],
      ['a', null],
      ['1', 'x'],
    ] as const
    for (const value of [
      '{"id": 12345678901234567891}',
      '\ufeff {\r\n"n":1.0}\n',
      'null',
      '',
      'two\nlines',
      Buffer.of(255),
    ])
      await source.write(Buffer.from(value), { key: Buffer.of(255), headers, time: new Date(7) })
    await source.remove('ada')
    const avro = { type: 'record', name: 'Order', fields: [{ name: 'item', type: 'string' }] }
    await store
      .stream('a', { codec: registryCodec({ schemaType: 'AVRO', schema: avro }) })
      .write({ item: 'tea' }, { key: 'bob' })

    const lines = await output(run, 'read a --json --group g')
    await output(run, 'write other/copy --records', lines)
    deepStrictEqual(await recordsOf(store, 'other/copy'), await recordsOf(store, 'a'))
    await output(run, 'write edited --records', lines.replace('"n":1.0', '"n":2').replace('"tea"', '"milk"'))
    match(await output(run, 'read edited --raw'), /\n\{ "n":2\}\n.*\nnull\n\0.{5}milk\n$/s)
    match(await output(run, 'read a --json --last 2'), /"deleted":true/)
  }),
)

test(
  'write: headers need metadata, and lines without a key keep their order',
  withServer(async (run) => {
    await output(run, 'write new --header a=b=c --header d= --key-field 1', 'k\n')
    match(await output(run, 'read new --json'), /^\{"key":"k","headers":\{"a":"b=c","d":""\},"time":"/)
    await output(run, 'stream create plain --no-metadata --segments 4')
    match((await run(['write', 'plain', '--header', 'a=b'], { input: '1\n' })).stderr, /metadata: true/)
    match(
      (await run(['write', 'plain', '--records'], { input: '1\n' })).stderr,
      /Line 1 is not a JSON object/,
    )
    const input = Array.from({ length: 50 }, (_, n) => `${n}\n`).join('')
    await output(run, 'write plain', input)
    strictEqual(await output(run, 'read plain'), input)
    await output(run, 'write plain --spread', input)
    ok(new Set((await output(run, 'read plain --json')).match(/plain\/\d/g)).size > 1)
  }),
)

test(
  'read: continues after a malformed envelope, and then fails',
  withServer(async (run, uri) => {
    await using store = await connect(uri)
    await output(run, 'stream create a --metadata')
    const malformed = pack({ key: Buffer.from('key'), timestamp: 0, headers: [], value: null }).subarray(
      0,
      -1,
    )
    const event = Buffer.concat([Buffer.alloc(7), Buffer.of(malformed.length), malformed])
    await contextOf(store).segments.appendAt('default/a/0.#epoch.0', { event, expectedOffset: 0 })
    await store.stream('a').write(1)
    const { status, stdout } = await run(['read', 'a'])
    deepStrictEqual([status, stdout], [1, '1\n'])
    match((await run(['read', 'a', '--json'])).stdout, /"code":"decode".*\n.*"value":1/)
  }),
)

test(
  "stream describe: shows the kind, and what a plain stream loses with Kafka's clients",
  withServer(async (run) => {
    await output(run, 'stream create a --partitions 2')
    await output(run, 'stream update a --partitions 3 --compact')
    match(await output(run, 'stream describe a'), /kind +compacted topic, 3 partitions/)
    await output(run, 'stream update a --no-compact')
    match(await output(run, 'stream describe a'), /kind +topic, 3 partitions/)
    await output(run, 'stream create b --no-metadata')
    ok((await run(['stream', 'update', 'b', '--metadata'])).status !== 0)
    await output(run, 'group create g b --kafka')
    match(await output(run, 'stream describe b'), /plain stream.*stores no keys.*create a topic/s)
    await output(run, 'stream create c')
    await output(run, 'group create h c --kafka')
    match(await output(run, 'stream describe c'), /has used the 8 partitions yet/)
    await output(run, 'queue create q c')
    match(await output(run, 'stream describe c'), /8 partitions share segments until/)
    await output(run, 'stream scale c 8')
    match(await output(run, 'stream describe c'), /keeps at least 8 segments/)
    match(await output(run, 'stream scale c 10'), /now has 10 segments/)
    match((await run(['stream', 'scale', 'c', '7'])).stderr, /has 8 partitions/)
  }),
)

test(
  'cli: records keep their keys in a new stream, and a plain stream warns once',
  withServer(async (run) => {
    const input = '{"value":{"c":"a"}}\n{"key":"k","value":{"c":"b"}}\n{"key":"l","value":{"c":"c"}}\n'
    await output(run, 'stream create plain --no-metadata')
    for (const [name, warnings] of [
      ['new', undefined],
      ['plain', 1],
    ] as const)
      strictEqual(
        (await run(['write', name, '--records'], { input })).stderr.match(/Warning/g)?.length,
        warnings,
      )
    match(await output(run, 'read new --json'), /"key":"k"/)
    await output(run, 'write keyed --records', await output(run, 'read plain --json --key /c'))
    match(await output(run, 'read keyed --json'), /"key":"b"/)
    match((await run(['read', 'plain', '--match-key', 'k'])).stderr, /parameter `key`, or `--key`/)
    match((await run(['read', '_schemas'])).stderr, /use '\.--schemas'/)
  }),
)
