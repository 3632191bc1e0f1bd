import assert from 'node:assert/strict'
import { Buffer } from 'node:buffer'
import { test } from 'node:test'
import { fromBinary, toBinary } from '@bufbuild/protobuf'
import { FileDescriptorProtoSchema, file_google_protobuf_struct } from '@bufbuild/protobuf/wkt'
import { parse } from './index.ts'
import { SAMPLES } from './samples.ts'

const proto = (schema: string, imports: Readonly<Record<string, string>> = {}) =>
  parse({
    schemaType: 'PROTOBUF',
    schema,
    imports: Object.entries(imports).map(([name, text]) => ({ name, schema: text })),
  })
const proto3 = (body: string, imports?: Record<string, string>) =>
  proto(`syntax = "proto3"; ${body}`, imports)
const hex = (digits: string) => Buffer.from(digits.replaceAll(' ', ''), 'hex')

test('protobuf: the text, the canonical text and the descriptor are one schema', () => {
  const imports: Record<string, string> = {}
  for (const [name, text] of Object.entries(SAMPLES)) {
    const schema = proto(text, imports)
    for (const form of [schema.canonical, schema.serialized!()])
      assert.equal(proto(form, imports).canonical, schema.canonical)
    imports[name] = schema.serialized!()
  }
})

test('protobuf: a descriptor that protoc made survives its text', () => {
  const original = file_google_protobuf_struct.proto
  const schema = proto(Buffer.from(toBinary(FileDescriptorProtoSchema, original)).toString('base64'))
  const copy = fromBinary(FileDescriptorProtoSchema, Buffer.from(schema.serialized!(), 'base64'))
  assert.deepEqual({ ...copy, name: original.name }, { ...original })
})

test("protobuf: Confluent's and Google's files need no reference, and custom options are kept", () => {
  const { canonical } = proto3(`package shop; // A comment.
    import "confluent/meta.proto"; import "confluent/type/decimal.proto"; import "google/type/date.proto";
    message Order { confluent.type.Decimal total = 1 [(confluent.field_meta) = { params: [{ key: 'scale', value: "2" }] }];
      google.type.Date day = 0x2; }`)
  assert.equal(
    canonical.split('\n\n')[1],
    `message Order {
  .confluent.type.Decimal total = 1 [(confluent.field_meta) = { params: { key: "scale" value: "2" } }];
  .google.type.Date day = 2;
}
`,
  )
})

test('protobuf: bad schemas are refused with the place and the reason', () => {
  for (const [body, expected] of [
    ['message A {\n int32 a = 1 }', /line 2: expected ';', found '}'/],
    ['message A {', /found the end/],
    ['message A { B b = 1; }', /^A.b: B is not defined/],
    ['import "https://example.com/a.proto";', /not among the references/],
    ['message A { int32 a = 1; int32 b = 1; }', /^A.b: another field has the number 1/],
    ['message A { reserved 1 to 3; int32 a = 3; }', /reserved/],
    ['message A { int32 a = 19000; }', /not a valid field number/],
    ['message A {} enum A { X = 0; }', /defined twice/],
    ['message A { required int32 a = 1; }', /cannot be required/],
    ['message A { map<float, A> a = 1; }', /map's keys/],
    ['enum E { X = 1; }', /must be 0/],
    ['option java_package = 1;', /^option java_package/],
    ['message A {'.repeat(65) + '}'.repeat(65), /deeper than 64/],
    [' '.repeat(1 << 20), /larger/],
  ] as const)
    assert.throws(() => proto3(body), { name: 'SchemaError', message: expected })
  assert.throws(() => proto('CgV4'), { name: 'SchemaError', path: 'descriptor' })
  const hidden = { 'a.proto': 'message A {}', 'b.proto': 'import "a.proto";' }
  assert.throws(() => proto3('import "b.proto"; message C { A a = 1; }', hidden), /A is not defined/)
})

test('protobuf: indexes name the message, and count the types of maps', () => {
  const schema = proto3(`package shop; message First { sint64 big_id = 1; }
    message Order { map<string, First> tags = 1; message Line { oneof what { string sku = 1; } } }`)
  const first = Buffer.from(schema.encode({ bigId: -(2n ** 63n) }))
  assert.deepEqual(first, hex('00 08 ffffffffffffffffff01'))
  assert.deepEqual(schema.decode(first), { $typeName: 'shop.First', bigId: -(2n ** 63n) })
  assert.deepEqual(schema.toJson(first), { bigId: '-9223372036854775808' })
  const line = Buffer.from(schema.encode({ sku: 'a' }, { message: 'Order.Line' }))
  assert.deepEqual(line, hex('040202 0a0161'))
  assert.deepEqual(schema.encode(schema.decode(line)), line)
  assert.deepEqual(schema.encode(schema.toJson(first)), first)
  assert.throws(() => schema.encode({ tags: { a: { bigID: 1 } } }, { message: 'shop.Order' }), /bigID/)
  assert.throws(() => schema.encode({}, { message: 'Other' }), /no such message/)
})

test('protobuf: a payload must fit its message', () => {
  const schema = proto3(
    'message A { string s = 1; A a = 2; repeated fixed32 f = 3; map<int32, string> m = 4; }',
  )
  const old = proto('message A { required int32 n = 1; repeated group G = 2 { optional int32 x = 1; } }')
  for (const [type, digits, expected] of [
    [schema, '', /ends too early/],
    [schema, '0202', /no message/],
    [schema, '0100', /no message/],
    [schema, '00 0801', /^\/s has the wire type 0/],
    [schema, '00 0a01ff', /^\/s .*utf-8/i],
    [schema, '00 1202 0a0161', /^\/a\/s ends too early/],
    [schema, '00 1a03 00000000', /^\/f ends too early/],
    [schema, '00 2202 1001', /^\/m\/value has the wire type/],
    [schema, '00 00', /illegal tag/],
    [old, '00 13 0801 14', /required field n/],
    [old, '00 0801 13 0801', /^\/g /],
  ] as const) {
    const problem = type.check(hex(digits))
    assert.match(`${problem?.path} ${problem?.reason}`, expected)
  }
  assert.equal(schema.check(hex('00 1a04 01000000 1d 02000000 2204 0801 1200 7801')), undefined)
  assert.deepEqual(old.toJson(hex('00 0801 13 0802 14')), { n: 1, g: [{ x: 2 }] })
  let deep = {}
  for (let level = 0; level <= 100; level++)
    deep = { $typeName: 'A', s: '', f: [], m: {}, a: level === 0 ? undefined : deep }
  assert.match(schema.check(Buffer.from(schema.encode(deep)))!.reason, /deeper than 100/)
})

test('protobuf: raw JSON and boxed values are encoded as JSON writes them', () => {
  const schema = proto3('message A { string s = 1; int64 n = 2; }')
  assert.deepEqual(
    schema.encode({ s: Object('ab'), n: JSON.rawJSON('123') }),
    schema.encode({ s: 'ab', n: 123 }),
  )
})

test('protobuf: each incompatibility has a path and a reason', () => {
  const problems = (reader: ReturnType<typeof proto>, writer: ReturnType<typeof proto>) =>
    reader
      .problemsReading(writer, { isLenient: false })
      .map(({ path, reason }) => `${path}: ${reason}`)
      .join('\n')
  const message = (fields: string) => proto3(`message A { ${fields} } enum E { X = 0; }`)
  for (const [writer, reader, expected] of [
    ['int32 a = 1; string b = 2;', 'E c = 1; int32 d = 3;', /^$/],
    ['string a = 1; int32 b = 2;', 'repeated bytes a = 1; repeated int64 b = 2;', /^$/],
    ['int32 a = 1;', 'oneof o { int32 a = 1; int32 b = 2; }', /^$/],
    ['int32 a = 1;', 'sint32 a = 1;', /^A.a: int32 cannot be read as sint32$/],
    ['bytes a = 1;', 'string a = 1;', /bytes cannot be read as string/],
    ['repeated int32 a = 1;', 'int32 a = 1;', /repeated int32 cannot/],
    ['map<string, A> a = 1;', 'map<int32, A> a = 1;', /map<string, A> cannot/],
    ['int32 a = 1; int32 b = 2;', 'oneof o { int32 a = 1; int32 b = 2; }', /^A.o: .* both a and b/],
    ['oneof o { int32 a = 1; int32 b = 2; }', 'oneof o { int32 a = 1; }', /^A.b: the reader lacks/],
    ['message B {}', '', /^A.B: the reader lacks this message$/],
  ] as const)
    assert.match(problems(message(reader), message(writer)), expected)
  assert.match(problems(proto('message A { required int32 a = 1; }'), message('int32 a = 1;')), /requires/)
  assert.match(problems(proto3('package b;'), proto3('package a;')), /package/)
  const using = (type: string) =>
    proto3('import "m.proto"; message A { M m = 1; }', { 'm.proto': `message M { optional ${type} n = 1; }` })
  assert.equal(problems(using('double'), using('float')), 'M.n: float cannot be read as double')
})
