import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { SegmentRangeSchema, StreamConfigSchema } from './gen/Controller_pb.js'

// gRPC silently drops a field that Controller.proto lacks, and the Java connectors read fields by number.
test('controller protocol: the fields for kinds, partitions and spellings keep their numbers', () => {
  const { kind, spelling, wasCompacted } = StreamConfigSchema.field
  const fields = [kind, spelling, wasCompacted, SegmentRangeSchema.field.partition]
  deepStrictEqual(
    fields.map(({ number }) => number),
    [1007, 1010, 1011, 1002],
  )
})
