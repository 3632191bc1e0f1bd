import { rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { failsWith, withClient } from '../testing/harness/client.ts'

test(
  'options that do not exist are refused by name, also those that only look right',
  withClient(async ({ store, orders }) => {
    const key = null
    const calls: (readonly [() => unknown, RegExp])[] = [
      [() => store.stream('a/b', { key, craete: false } as never), /stream\(\) has no option 'craete'/],
      [() => store.stream('a/b', { key, create: { segments: 8 } } as never), /no option 'segments'.*scaling/],
      [() => store.stream('a/b', {} as never), /`key`/],
      [() => store.stream('a/b', undefined as never), /object of options: key,/],
      [() => store.stream('a/b', { key, create: true } as never), /policy of a stream takes an object/],
      [() => store.streams({ scopes: 'a' } as never), /streams\(\) has no option 'scopes'/],
      [() => orders.read({ untill: 'tail' } as never), /read\(\) has no option 'untill'/],
      [() => orders.group('g', { id: 'one' } as never), /group\(\) has no option 'id'/],
      [() => orders.group('g').reader({ from: 'head' } as never), /reader\(\) has no option 'from'/],
    ]
    for (const [call, message] of calls) throws(call, failsWith('invalid-argument', message))
    store.stream('a/b', { key, create: undefined, schema: undefined })
  }),
)

test(
  'a call says which of its options is wrong, instead of leaving it out',
  withClient(async ({ store }) => {
    const logs = store.stream<number>('shop/logs', { key: null })
    await logs.write(1)
    await using writer = logs.writer()
    const read = (options: object): Promise<unknown> =>
      logs
        .read({ until: 'tail', ...options })
        [Symbol.asyncIterator]()
        .next()
    const calls: (readonly [() => Promise<unknown>, RegExp])[] = [
      [() => logs.write(1, { keys: 'a' } as never), /write\(\) has no option 'keys'/],
      [() => logs.writeAll([1], { key: 'a' } as never), /writeAll\(\) has no option 'key'/],
      [() => logs.writeAll(1 as never), /writeAll\(\) takes a list of values/],
      [async () => writer.push(1, { keys: 'a' } as never), /push\(\) has no option 'keys'/],
      [() => read({ onDecodeError: 'ignore' }), /onDecodeError is 'throw' or 'skip', not 'ignore'/],
      [() => read({ onDamage: 'ignore' }), /onDamage is 'throw' or 'skip', not 'ignore'/],
      [() => logs.scale('4' as never), /takes a number of segments/],
      [() => logs.scale(undefined as never), /takes a number of segments/],
      [() => logs.transactionStatus('x'), /is a UUID, not 'x'$/],
    ]
    for (const [call, message] of calls) await rejects(call, failsWith('invalid-argument', message))
  }),
)
