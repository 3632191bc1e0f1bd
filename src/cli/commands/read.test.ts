import { match, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { withServer } from '../../test-support/harness/command-line.ts'

test(
  'read --last: prints the newest events, and follows without a gap',
  withServer(async (run) => {
    await run(['write', 'shop/orders'], { input: '1\n2\n3\n4\n5\n' })
    strictEqual((await run(['read', 'shop/orders', '--last', '2'])).stdout, '4\n5\n')
    let writing: Promise<unknown> | undefined
    const onOutput = (): void => {
      writing ??= run(['write', 'shop/orders'], { input: '6\n' })
    }
    const followed = await run(['read', 'shop/orders', '--last', '2', '-f', '--max', '3'], { onOutput })
    await writing
    strictEqual(followed.stdout, '4\n5\n6\n')
    strictEqual((await run(['read', 'shop/missing', '--last', '2'])).status, 4)
    match((await run(['read', 'shop/orders', '--last', '2', '--group', 'g'])).stderr, /cannot be used with/)
  }),
)

test(
  'read: finds a key, and takes the positions that it prints',
  withServer(async (run) => {
    const read = async (...options: string[]): Promise<string> =>
      (await run(['read', 'a/b', ...options])).stdout
    await run(['stream', 'create', 'a/b', '--no-metadata'])
    await run(['write', 'a/b', '--key-field', '1'], { input: 'x 1\ny 2\nx 3\ny 4\n' })
    match((await run(['read', 'a/b', '--match-key', 'x'])).stderr, /stores no keys/)
    strictEqual(await read('--match-key', 'x', '--key-field', '1', '--last', '1'), 'x 3\n')
    const { position } = JSON.parse(await read('--json', '--max', '1')) as { position: string }
    strictEqual(await read('--from', position, '--max', '1'), 'y 2\n')
    const cut = await run(['stream', 'cut', 'a/b', '--at', position, '--pravega'])
    strictEqual(await read('--until', cut.stdout.trim()), 'x 1\n')
  }),
)

test(
  'read: selects by event time, and notes a period of arrivals before the stream existed',
  withServer(async (run) => {
    await run(['write', 'a', '--time-column', 'at'], { input: 'at\n2026-03-25\n2026-03-01\n2026-03-15\n' })
    const [start, end] = ['2026-03-01T00:00Z', '2026-03-15T00:00Z']
    const own = await run(['read', 'a', '--event-from', start, '--event-until', end])
    strictEqual(own.stdout + own.stderr, '{"at":"2026-03-01"}\n')
    match((await run(['read', 'a', '--from', start, '--until', end])).stderr, /by arrival.*--event-from/)
    strictEqual((await run(['read', 'a', '--from', 'tail'])).stderr, '')
    match((await run(['read', 'a', '--event-until', start])).stderr, /No event has an event time in/)
    strictEqual((await run(['read', 'a', '--event-from', '2026-02-30'])).status, 2)
  }),
)
