import { deepStrictEqual, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { Command } from 'commander'
import type { StreamPolicy } from '../../client/metadata/policy.ts'
import { addPolicyOptions, policyOf, showRetention, showScaling } from './policy-options.ts'

function policy(...args: string[]): StreamPolicy {
  const command = addPolicyOptions(new Command())
    .exitOverride()
    .configureOutput({ writeErr: () => undefined })
  return policyOf(command.parse(args, { from: 'user' }).opts())
}

test('policy options: no options give an empty policy', () => {
  deepStrictEqual(policy(), {})
})

test('policy options: only one kind of scaling is allowed', () => {
  deepStrictEqual(policy('--segments', '4'), { scaling: { segments: 4 } })
  deepStrictEqual(policy('--events-per-second', '1000', '--segments-min', '2'), {
    scaling: { eventsPerSecond: 1000, segmentsMin: 2 },
  })
  deepStrictEqual(policy('--bytes-per-second', '64KiB'), { scaling: { bytesPerSecond: 65_536 } })
  throws(
    () => policy('--segments', '4', '--events-per-second', '9'),
    /--segments and --events-per-second cannot be used/,
  )
  throws(() => policy('--segments-min', '2'), /needs/)
  throws(() => policy('--segments', '4', '--segments-min', '2'), /for a fixed number use --segments/)
})

test('policy options: retention is by age, by size or both, with an optional maximum', () => {
  deepStrictEqual(policy('--retain-for', '7d'), { retention: { ageMs: 604_800_000 } })
  deepStrictEqual(policy('--retain-for', '1h', '--retain-for-max', '2h'), {
    retention: { ageMs: 3_600_000, ageMsMax: 7_200_000 },
  })
  deepStrictEqual(policy('--retain-bytes', '1k', '--retain-bytes-max', '2k'), {
    retention: { bytes: 1024, bytesMax: 2048 },
  })
  for (const option of ['--retain-for', '--retain-bytes'])
    deepStrictEqual(policy(option, 'none'), { retention: null })
  throws(() => policy('--retain-for', '1h', '--retain-for-max', '1m'), /--retain-for-max must not be less/)
  deepStrictEqual(policy('--retain-for', '1h', '--retain-bytes', '1k'), {
    retention: { ageMs: 3_600_000, bytes: 1024 },
  })
  deepStrictEqual(policy('--retain-for', 'none', '--retain-bytes', '1k'), { retention: { bytes: 1024 } })
  throws(() => policy('--retain-for-max', '1h'), /needs --retain-for/)
  throws(() => policy('--retain-bytes-max', '1k'), /needs --retain-bytes/)
})

test('policy options: --tag can be repeated', () => {
  deepStrictEqual(policy('--tag', 'a=1', '--tag', 'b'), { tags: { a: '1', b: '' } })
  deepStrictEqual(policy('--tag', 'a=1=2'), { tags: { a: '1=2' } })
})

test('policy options: formats policies as text', () => {
  strictEqual(showScaling({ segments: 1 }), '1 segment, fixed')
  strictEqual(
    showScaling({ eventsPerSecond: 1000, segmentsMin: 2 }),
    'by events: about 1,000 events per second per segment, at least 2 segments',
  )
  strictEqual(
    showScaling({ bytesPerSecond: 65_536 }),
    'by bytes: about 64.0 KiB per second per segment, at least 1 segment',
  )
  strictEqual(showRetention(undefined), 'unlimited')
  strictEqual(showRetention({ ageMs: 86_400_000, ageMsMax: 172_800_000 }), '1 day, at most 2 days')
  strictEqual(showRetention({ bytes: 1024 }), '1.0 KiB')
})
