import { deepEqual, equal, match, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { readOptions, UsageError } from './options.ts'
import { CHOICES } from './clients/kafka-slice.ts'
import { readArguments, readRunSpec, type RunSpec, toArguments, WORKLOADS } from './clients/workload.ts'

test('by default all parts are measured, three times, for 15 seconds each', () => {
  const options = readOptions([])
  deepEqual([options.parts[0], options.parts.at(-1)], ['P1', 'crash'])
  deepEqual(options.targets, ['millrace', 'tls', 'pravega', 'kafka', 'nats', 'sink'])
  deepEqual([options.pairs, options.warmupMs, options.measureMs], [3, 5000, 10_000])
})

test('--full is longer, and other options override its settings', () => {
  const { pairs, warmupMs, measureMs } = readOptions(['--full', '--pairs', '2'])
  deepEqual([pairs, warmupMs, measureMs], [2, 30_000, 60_000])
})

test('options: --gigabytes sets the size of the backup', () => {
  deepEqual([readOptions([]).backupBytes, readOptions(['--gigabytes', '0.5']).backupBytes], [5e9, 5e8])
  for (const wrong of ['0', '5GB']) throws(() => readOptions(['--gigabytes', wrong]), UsageError)
})

test('parts are sorted, and unknown names are reported', () => {
  deepEqual(readOptions(['P10', 'P1', '--client', 'ts']).parts, ['P1', 'P10'])
  throws(
    () => readOptions(['P0']),
    new UsageError(`Unknown part 'P0'. Valid values: ${readOptions([]).parts.join(', ')}`),
  )
  throws(() => readOptions(['--target', 'redis']), UsageError)
  throws(() => readOptions(['--pairs', '0']), UsageError)
  throws(() => readOptions(['--measure', 'long']), UsageError)
  throws(() => readOptions(['--fast']), UsageError)
})

test('only our own client and server can be compared with another commit', () => {
  const resolveCommit = (name: string): string | undefined => (name === 'HEAD' ? '0123456789ab' : undefined)
  const { against, parts, targets, clients } = readOptions(['--against', 'HEAD'], resolveCommit)
  match(against ?? '', /^[0-9a-f]{12,}$/)
  deepEqual(
    [parts, targets, clients],
    [
      ['P1', 'P2', 'P3', 'P4', 'P5', 'P6', 'P7', 'P8', 'P9', 'P10', 'small-writes', 'kafka-clients', 'open'],
      ['millrace'],
      ['ts'],
    ],
  )
  throws(() => readOptions(['P11', '--against', 'HEAD'], resolveCommit), /P11 cannot be compared/)
  throws(() => readOptions(['--client', 'java', '--against', 'HEAD'], resolveCommit), UsageError)
  throws(() => readOptions(['--against', 'nowhere'], resolveCommit), /Commit 'nowhere' is not in/)
})

test('Kafka runs the parts at full speed, with its own load generator', () => {
  const { parts, clients } = readOptions(['--target', 'kafka'])
  deepEqual([parts, clients], [['P2', 'P4', 'P5'], ['java']])
  throws(
    () => readOptions(['P1', 'P4', '--target', 'kafka']),
    /^UsageError: P1 cannot run with Kafka, only P2/,
  )
  throws(() => readOptions(['--client', 'ts', '--target', 'kafka']), UsageError)
  deepEqual(readOptions(['P1', '--target', 'kafka', '--target', 'millrace']).parts, ['P1'])
})

test('options: --only narrows the lists of which it has a word', () => {
  deepEqual(readOptions(['kafka-clients', '--only', 'lz4,kafka,stream', '--only', 'java']).slice, {
    ...CHOICES,
    servers: ['stream', 'kafka'],
    clients: ['java'],
    codecs: ['lz4'],
  })
  deepEqual(readOptions([]).slice, CHOICES)
  throws(() => readOptions(['kafka-clients', '--only', 'gzip']), /Unknown word of --only 'gzip'/)
  throws(() => readOptions(['--only', 'lz4']), /name that part/)
})

test('options: NATS alone runs only its parts', () => {
  deepEqual(readOptions(['--target', 'nats']).parts, ['P1', 'P4', 'small-writes'])
  throws(() => readOptions(['P2', '--target', 'nats']), /P2 cannot run with NATS/)
})

test('the page of results is written without a measurement', () => {
  equal(readOptions(['--page']).page, true)
  equal(readOptions([]).page, false)
  throws(() => readOptions(['P4', '--page']), /--page measures nothing/)
})

test('the specification of a run survives its way through arguments', () => {
  for (const { ts, java } of Object.values(WORKLOADS))
    for (const workload of [ts, java ?? ts]) {
      const where = { checkout: '/millrace', uri: 'tcp://127.0.0.1:9090', scope: 'bench', stream: 's' }
      const spec: RunSpec = { ...workload, ...where, warmupMs: 5000, measureMs: 10_000 }
      deepEqual(readRunSpec(readArguments(toArguments(spec))), spec)
    }
})

test('invalid specifications are rejected', () => {
  const good = toArguments({
    ...WORKLOADS.P1.ts,
    checkout: '/millrace',
    uri: 'u',
    scope: 's',
    stream: 's',
    warmupMs: 0,
    measureMs: 1,
  })
  const withOther =
    (other: string): (() => RunSpec) =>
    () =>
      readRunSpec(readArguments([...good, other]))
  throws(withOther('eventBytes=8'), /eventBytes must be a whole number of at least 24/)
  throws(withOther('load=fast'), /load/)
  throws(() => readRunSpec(readArguments(good.slice(1))), /eventBytes=... is missing/)
  throws(() => readArguments(['nonsense']), /name=value/)
})
