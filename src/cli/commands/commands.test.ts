import { deepStrictEqual, doesNotMatch, match, strictEqual } from 'node:assert/strict'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { setTimeout } from 'node:timers/promises'
import { connect } from '../../client/connect.ts'
import { connectController } from '../../client/wire/controller-client.ts'
import { millrace, withServer } from '../../test-support/harness/command-line.ts'
import { countSealed } from '../../test-support/harness/windows.ts'
import { tagOf } from '../../protocol/position.ts'

const NOWHERE = ['--server', 'tcp://127.0.0.1:1']

test(
  'cli: read prints the bytes that write received, and terminates the last line',
  withServer(async (run) => {
    const input = Buffer.from('plain\nwith\r\n\n\0\xff\xfe\nschön\nlast', 'latin1')
    const written = await run(['write', 'demo/bytes'], { input })
    strictEqual(written.status, 0)
    match(written.stderr, /^6 events written to demo\/bytes, all durable, \d\.\d s\n$/)
    strictEqual(written.stdout, '')
    const read = await run(['read', 'demo/bytes'])
    deepStrictEqual(read.bytes, Buffer.concat([input, Buffer.from('\n')]))
    strictEqual(read.stderr, '')
  }),
)

test(
  'cli: events of a key stay in order across segments, and --json prints key, pointer and value',
  withServer(async (run) => {
    await run(['stream', 'create', 'demo/orders', '--segments', '3'])
    const lines = Array.from({ length: 300 }, (_, index) => `customer-${index % 7} ${index}`)
    await run(['write', 'demo/orders', '--key-field', '1'], { input: lines.join('\n') })
    const { stdout } = await run(['read', 'demo/orders', '--json', '--key-field', '1'])
    const events = stdout
      .trimEnd()
      .split('\n')
      .map((line) => JSON.parse(line) as { key: string; pointer: string; text: string })
    strictEqual(events.length, 300)
    for (const customer of new Set(events.map(({ key }) => key)))
      deepStrictEqual(
        events.filter(({ key }) => key === customer).map(({ text }) => text),
        lines.filter((line) => line.startsWith(`${customer} `)),
      )
    match(events[0]?.pointer ?? '', /^demo\/orders\/\d\.#epoch\.0:0-\d+@\w{10}$/)
  }),
)

test(
  'cli: --json prints binary events as base64, and the summary of write as JSON',
  withServer(async (run) => {
    await run(['stream', 'create', 'bytes', '--no-metadata'])
    const written = await run(['write', 'bytes', '--json'], { input: Buffer.from([0xff, 10]) })
    const { ms, ...summary } = JSON.parse(written.stdout) as Record<string, unknown>
    deepStrictEqual(summary, { stream: 'default/bytes', events: 1, bytes: 1, durable: true })
    strictEqual(typeof ms, 'number')
    const read = await run(['read', 'bytes', '--json'])
    const tag = /@(\w{10})/.exec(read.stdout)![1]
    deepStrictEqual(JSON.parse(read.stdout), {
      pointer: `default/bytes/0.#epoch.0:0-9@${tag}`,
      position: `${tagOf('default/bytes')}_0.0.9.${tag}`,
      base64: '/w==',
    })
  }),
)

test(
  'cli: --json prints JSON events as values, and other text as text',
  withServer(async (run) => {
    await run(['write', 'mixed'], { input: '{"id": 12345678901234567890}\nhello\n"hello"\n\n' })
    const { stdout } = await run(['read', 'mixed', '--json'])
    deepStrictEqual(
      stdout.split('\n').map((line) => line.replace(/^.*?"position":"[^"]+",/, '')),
      ['"value":{"id": 12345678901234567890}}', '"text":"hello"}', '"value":"hello"}', '"text":""}', ''],
    )
  }),
)

test(
  'cli: write reports a line without a key, and writes the lines before it',
  withServer(async (run) => {
    const failed = await run(['write', 'demo/keys', '--key-field', '2'], { input: 'a 1\nb 2\nc\nd 4\n' })
    strictEqual(failed.status, 1)
    strictEqual(
      failed.stderr,
      'Line 3 has 1 field, so there is no field 2\nDurable: 2 events. To continue without storing them twice, remove the lines up to and including line 2\n',
    )
    strictEqual((await run(['read', 'demo/keys'])).stdout, 'a 1\nb 2\n')
  }),
)

test(
  'cli: read --max exits after n events, and --from tail skips existing ones',
  withServer(async (run) => {
    await run(['write', 'demo/some'], { input: '1\n2\n3\n' })
    strictEqual((await run(['read', 'demo/some', '--max', '2'])).stdout, '1\n2\n')
    strictEqual((await run(['read', 'demo/some', '--from', 'tail'])).stdout, '')
    const wrong = await run(['read', 'demo/some', '--from', 'yesterday'])
    strictEqual(wrong.status, 2)
    match(wrong.stderr, /'yesterday' is invalid. It must be head, tail, a time/)
  }),
)

test(
  'cli: read --follow waits for new events, and exits with 0 when interrupted',
  withServer(async (run) => {
    await run(['write', 'demo/follow'], { input: 'before\n' })
    const stop = new AbortController()
    let seen = ''
    const following = run(['read', 'demo/follow', '--follow'], {
      stop: stop.signal,
      onOutput: (text) => {
        seen += text
        if (seen === 'before\n') void run(['write', 'demo/follow'], { input: 'after\n' })
        if (seen.endsWith('after\n')) stop.abort('SIGINT')
      },
    })
    const { status, stdout, stderr } = await following
    deepStrictEqual({ status, stdout, stderr }, { status: 0, stdout: 'before\nafter\n', stderr: '' })
  }),
)

test(
  'cli: read --follow exits when its stream is deleted, with an error unless it read everything',
  withServer(async (run) => {
    await run(['write', 'demo/gone'], { input: '1\n' })
    const { status, stderr } = await run(['read', 'demo/gone', '--follow'], {
      onOutput: () => void run(['stream', 'delete', 'demo/gone', '--yes']),
    })
    // A delete seals first. A reader that sees the seal has read everything, and exits normally.
    if (status !== 0) strictEqual(status, 4)
    strictEqual(/demo\/gone/.test(stderr), status === 4)
  }),
)

test(
  'cli: read exits quietly when stdout is closed',
  withServer(async (run) => {
    await run(['write', 'demo/pipe'], { input: '1\n2\n' })
    const { status, stderr } = await run(['read', 'demo/pipe', '--follow'], {
      onOutput: () => Object.assign(new Error('write EPIPE'), { code: 'EPIPE' }),
    })
    deepStrictEqual({ status, stderr }, { status: 0, stderr: '' })
  }),
)

test(
  'cli: read fails when its output is full',
  withServer(async (run) => {
    await run(['write', 'demo/full'], { input: '1\n' })
    const { status, stderr } = await run(['read', 'demo/full'], {
      onOutput: () => Object.assign(new Error('no space left on device'), { code: 'ENOSPC' }),
    })
    strictEqual(status, 1)
    strictEqual(stderr, 'Cannot write the output: no space left on device\n')
  }),
)

test(
  'cli: an interrupted write flushes the events read so far, and reports the interruption',
  withServer(async (run) => {
    const stop = new AbortController()
    let asked = 0
    const input = new Readable({
      highWaterMark: 1,
      read() {
        if (asked++ === 0) this.push('1\n2\nbegun')
        // A request for the next piece means that the command has received the first one.
        else setImmediate(() => stop.abort('SIGINT'))
      },
    })
    const { status, stderr } = await run(['write', 'demo/stop'], { input, stop: stop.signal })
    strictEqual(status, 1)
    match(stderr, /Interrupted before the end of the input\. Durable: 2 events\. To continue .* line 2\n$/)
    strictEqual((await run(['read', 'demo/stop'])).stdout, '1\n2\n')
  }),
)

test(
  'cli: write drops a partial line if EOF arrives just before the signal that caused it',
  withServer(async (run) => {
    const stop = new AbortController()
    const input = Readable.from([Buffer.from('1\n2\nbegun')])
    input.once('close', () => setImmediate(() => stop.abort('SIGINT')))
    const { stderr } = await run(['write', 'demo/stop'], { input, stop: stop.signal })
    match(stderr, /Durable: 2 events\. To continue .* line 2\n$/)
    strictEqual((await run(['read', 'demo/stop'])).stdout, '1\n2\n')
  }),
)

test(
  'cli: write to a sealed stream fails even while stdin is idle',
  withServer(async (run) => {
    await run(['stream', 'create', 'demo/sealed'])
    strictEqual(
      (await run(['stream', 'seal', 'demo/sealed', '--yes'])).stdout,
      'Sealed the stream demo/sealed\n',
    )
    const quiet = new Readable({ read: () => undefined })
    quiet.push('x\n')
    for (const input of ['x\n', quiet]) {
      const { status, stderr } = await run(['write', 'demo/sealed'], { input })
      strictEqual(status, 1)
      match(
        stderr,
        /^Stream demo\/sealed is sealed and accepts no more events\nDurable: at least 0 events\n$/,
      )
    }
    match((await run(['stream', 'describe', 'demo/sealed'])).stdout, /state +sealed\n/)
  }),
)

test(
  "cli: describe shows Pravega's watermark and the writer that holds it back",
  withServer(async (run, uri) => {
    const describe = async (): Promise<string> => (await run(['stream', 'describe', 'shop/orders'])).stdout
    await run(['stream', 'create', 'shop/orders'])
    doesNotMatch(await describe(), /watermark/)
    const controller = await connectController({ uri })
    const position = { streamInfo: { scope: 'shop', stream: 'orders' }, cut: new Map() }
    await controller.noteTimestampFromWriter({ writer: 'till-7', timestamp: 1000n, position })
    await controller.close()
    while (!(await describe()).includes('watermark')) await setTimeout(200)
    match(
      await describe(),
      /watermark +1970-01-01T00:00:01.000Z for Pravega's readers, held back by the writer "till-7"\n/,
    )
  }),
)

test(
  'cli: streams can be scaled and updated, and describe shows when and why',
  withServer(async (run) => {
    await run(['stream', 'create', 'shop/orders', '--segments', '1'])
    const scaled = await run(['stream', 'scale', 'shop/orders', '4'])
    strictEqual(scaled.stdout, 'The stream shop/orders now has 4 segments, in epoch 1\n')
    await run(['stream', 'create', 'shop/clicks'])
    match((await run(['stream', 'scale', 'shop/clicks', '4'])).stdout, /may merge .* --segments-min 4\n$/)
    const updated = await run(['stream', 'update', 'shop/orders', '--segments', '2'])
    strictEqual(updated.stdout, 'Updated the stream shop/orders\n')
    const { stdout } = await run(['stream', 'describe', 'shop/orders', '--epochs'])
    match(stdout, /2 +20\S+Z +2 +new policy: 2 segments instead of 4\n/)
    match(stdout, /1 +20\S+Z +4 +manual scale\n/)
    match(stdout, /0 +20\S+Z +1 +stream created\n/)
    const info = JSON.parse(
      (await run(['stream', 'describe', 'shop/orders', '--epochs', '1', '--json'])).stdout,
    ) as { epochs: { epoch: number; cause: string; segments: number }[] }
    deepStrictEqual(
      info.epochs.map(({ epoch, cause, segments }) => [epoch, cause, segments]),
      [[2, 'policy', 2]],
    )
    strictEqual((await run(['stream', 'scale', 'shop/orders', '0'])).status, 2)
    strictEqual((await run(['stream', 'update', 'shop/orders'])).status, 2)
    const below = await run(['stream', 'scale', 'shop/orders', '1'])
    strictEqual(below.status, 2)
    match(below.stderr, /requires at least 2 segments/)
  }),
)

test(
  'cli: streams can be created with a policy, listed, described and deleted',
  withServer(async (run) => {
    const policy = [
      '--events-per-second',
      '100',
      '--segments-min',
      '2',
      '--retention',
      '7d',
      '--tag',
      'colour=red',
    ]
    strictEqual(
      (await run(['stream', 'create', 'shop/clicks', ...policy])).stdout,
      'Created the stream shop/clicks\n',
    )
    await run(['stream', 'create', 'shop/orders'])
    const again = await run(['stream', 'create', 'shop/orders'])
    deepStrictEqual([again.status, again.stderr], [1, 'Stream shop/orders already exists\n'])
    const tolerant = await run(['stream', 'create', 'shop/orders', '--if-not-exists', '--json'])
    deepStrictEqual([tolerant.status, tolerant.stdout], [0, '{"stream":"shop/orders","created":false}\n'])

    strictEqual((await run(['stream', 'list'])).stdout, 'shop/clicks\nshop/orders\n')
    strictEqual(
      (await run(['stream', 'list', 'shop', '--tag', 'colour=red', '--json'])).stdout,
      '{"stream":"shop/clicks"}\n',
    )
    strictEqual((await run(['stream', 'list', '--prefix', 'shop/or'])).stdout, 'shop/orders\n')
    await run(['group', 'create', 'shop/billing', 'shop/clicks'])
    match((await run(['stream', 'list', '--all'])).stdout, /^shop\/_RGbilling$/m)
    match((await run(['stream', 'list', '-l'])).stdout, /^shop\/clicks +2 +0 bytes +by events: /m)

    const { stdout } = await run(['stream', 'describe', 'shop/clicks'])
    match(stdout, /retention +7 days\n +tags +colour=red\n/)
    match(stdout, /\n +0 +0 +0\.5 +0\n +1 +0\.5 +1 +0\n$/)
    const info = JSON.parse((await run(['stream', 'describe', 'shop/clicks', '--json'])).stdout) as {
      policy: object
    }
    deepStrictEqual(info.policy, {
      metadata: true,
      scaling: { eventsPerSecond: 100, segmentsMin: 2 },
      retention: { ageMs: 604_800_000 },
      tags: { colour: 'red' },
    })

    strictEqual(
      (await run(['stream', 'delete', 'shop/clicks', '--yes'])).stdout,
      'Deleted the stream shop/clicks\n',
    )
    strictEqual((await run(['stream', 'list', 'shop'])).stdout, 'shop/orders\n')
  }),
)

test(
  'cli: scopes can be created, listed, described, and deleted when empty or recursively',
  withServer(async (run) => {
    strictEqual((await run(['scope', 'create', 'shop'])).stdout, 'Created the scope shop\n')
    strictEqual((await run(['scope', 'create', 'shop'])).status, 1)
    strictEqual((await run(['scope', 'create', 'shop', '--if-not-exists'])).status, 0)
    strictEqual((await run(['scope', 'create', 'no_underscore'])).status, 2)
    await run(['stream', 'create', 'shop/orders'])
    strictEqual((await run(['scope', 'list'])).stdout, 'shop\n')
    strictEqual((await run(['scope', 'describe', 'shop'])).stdout, 'shop: 1 stream, 0 groups\n')
    const full = await run(['scope', 'delete', 'shop', '--yes'])
    deepStrictEqual([full.status, /--recursive/.test(full.stderr)], [1, true])
    strictEqual(
      (await run(['scope', 'delete', 'shop', '--yes', '--recursive'])).stdout,
      'Deleted the scope shop\n',
    )
    strictEqual((await run(['scope', 'list', '--json'])).stdout, '')
  }),
)

test(
  'cli: a group resumes after the last printed event, however the command exited',
  withServer(async (run) => {
    const group = ['read', 'demo/shared', '--group', 'billing']
    await run(['write', 'demo/shared'], { input: '1\n2\n3\n4\n5\n' })
    strictEqual((await run([...group, '--max', '2'])).stdout, '1\n2\n')
    strictEqual((await run(['read', 'demo/shared', '--group', 'demo/billing', '--max', '1'])).stdout, '3\n')
    strictEqual((await run(group)).stdout, '4\n5\n')
    strictEqual((await run(group)).stdout, '')
    await run(['write', 'demo/shared'], { input: '6\n' })
    const broken = await run([...group, '--follow'], {
      onOutput: () => Object.assign(new Error('write EPIPE'), { code: 'EPIPE' }),
    })
    deepStrictEqual([broken.status, broken.stderr], [0, ''])
    strictEqual((await run(group)).stdout, '6\n')
  }),
)

test(
  'cli: stream describe rounds the key ranges',
  withServer(async (run) => {
    await run(['stream', 'create', 'shop/sevenths', '--segments', '7'])
    match((await run(['stream', 'describe', 'shop/sevenths'])).stdout, / 0\.142857 +0\.285714 /)
  }),
)

test(
  'cli: --expire-after sets and removes the expiry of a stream',
  withServer(async (run) => {
    const describe = async (): Promise<string> => (await run(['stream', 'describe', 'shop/chat'])).stdout
    await run(['stream', 'create', 'shop/chat', '--expire-after', '30d', '--protect'])
    match(await describe(), /expires +after 30 days without a write, but not while it is protected\n/)
    match((await run(['stream', 'list', '-l'])).stdout, /unlimited; expires after 30 days/)
    match(
      (await run(['stream', 'update', 'shop/chat', '--expire-after', '0s'])).stderr,
      /at least 1s.* or none/,
    )
    await run(['set', 'create', 'shop/all', '--prefix', 'c', '--expire-after', '7d'])
    match((await run(['set', 'describe', 'shop/all'])).stdout, /new members +expire after 7 days/)
    await run(['stream', 'update', 'shop/chat', '--expire-after', 'none'])
    strictEqual((await describe()).includes('expires'), false)
  }),
)

test(
  'cli: --idempotency sets and removes the time of idempotency keys',
  withServer(async (run) => {
    const describe = async (): Promise<string> => (await run(['stream', 'describe', 'shop/chat'])).stdout
    await run(['stream', 'create', 'shop/chat', '--idempotency', '2h'])
    match(await describe(), /idempotency +keys hold for 2 hours\n/)
    match((await run(['stream', 'update', 'shop/chat', '--idempotency', '0s'])).stderr, /at least 1000/)
    await run(['stream', 'update', 'shop/chat', '--idempotency', 'default'])
    strictEqual((await describe()).includes('idempotency'), false)
  }),
)

test(
  'cli: stream describe shows the event count, the oldest event and the next deletion',
  withServer(async (run) => {
    await run(['stream', 'create', 'shop/clicks', '--retention', '7d'])
    await run(['stream', 'create', 'shop/sizes', '--no-metadata', '--retention', '1KiB'])
    for (const stream of ['shop/clicks', 'shop/sizes']) await run(['write', stream], { input: 'one\ntwo\n' })
    const { stdout } = await run(['stream', 'describe', 'shop/clicks'])
    match(
      stdout,
      /events +2\n +oldest +(just now|\d+ seconds? ago)\n(.*\n)+ +deletes +the oldest events in 6 days, unless a group keeps them\n/,
    )
    const sizes = await run(['stream', 'describe', 'shop/sizes'])
    match(sizes.stdout, /deletes +the oldest events after 1,002 bytes more, unless a group keeps them\n/)
  }),
)

test(
  'cli: only a group created with --keeps subscribes to its stream',
  withServer(async (run, uri) => {
    await run(['stream', 'create', 'demo/orders'])
    await run(['group', 'create', 'demo/plain', 'demo/orders'])
    await run(['group', 'create', 'demo/keeping', 'demo/orders', '--keeps', 'unread'])
    const controller = await connectController({ uri })
    const { subscribers } = await controller.listSubscribers({ scope: 'demo', stream: 'orders' })
    await controller.close()
    deepStrictEqual(subscribers, ['demo/keeping'])
  }),
)

test(
  'cli: groups can be created at a position, listed, described and deleted',
  withServer(async (run) => {
    await run(['stream', 'create', 'demo/orders', '--no-metadata'])
    await run(['write', 'demo/orders'], { input: 'before\n' })
    const made = await run(['group', 'create', 'demo/late', 'demo/orders', '--from', 'tail'])
    deepStrictEqual([made.stdout, made.stderr], ['Created the group demo/late\n', ''])
    const again = await run(['group', 'create', 'demo/late', 'demo/orders'])
    deepStrictEqual([again.status, again.stderr], [1, 'Group demo/late already exists\n'])
    strictEqual((await run(['group', 'create', 'demo/late', 'demo/orders', '--if-not-exists'])).status, 0)
    strictEqual((await run(['group', 'create', 'other/late', 'demo/orders'])).status, 2)
    strictEqual((await run(['group', 'create', 'demo/late2', 'demo/none'])).status, 4)

    await run(['write', 'demo/orders'], { input: 'after\n' })
    strictEqual((await run(['group', 'list'])).stdout, 'demo/late\n')
    match(
      (await run(['group', 'describe', 'demo/late'])).stdout,
      /^demo\/late\n +reads +demo\/orders\n +lag +about 1 event, 13 bytes, oldest written (just now|\d+ seconds? ago)\n +readers +none\n +UNFINISHED EVENT .*\n +demo\/orders\/0\.\S+:14-13@\w{10} +next .* after\n$/,
    )
    strictEqual((await run(['read', 'demo/orders', '--group', 'late'])).stdout, 'after\n')
    deepStrictEqual(JSON.parse((await run(['group', 'describe', 'demo/late', '--json'])).stdout), {
      group: 'demo/late',
      streams: ['demo/orders'],
      lag: { bytes: 0, events: 0, ms: 0, damaged: [], problems: [], readers: [] },
    })
    strictEqual(
      (await run(['group', 'delete', 'demo/late', '--yes'])).stdout,
      'Deleted the group demo/late\n',
    )
    strictEqual((await run(['group', 'list', 'demo'])).stdout, '')
  }),
)

test(
  'cli: delete asks for confirmation, and needs --yes without a terminal',
  withServer(async (run) => {
    await run(['stream', 'create', 'demo/asked', '--no-metadata'])
    await run(['write', 'demo/asked'], { input: 'x\n' })
    const alone = await run(['stream', 'delete', 'demo/asked'])
    strictEqual(alone.status, 2)
    match(alone.stderr, /Add --yes/)
    const no = await run(['stream', 'delete', 'demo/asked'], { watched: true, input: 'n\n' })
    strictEqual(no.status, 1)
    match(no.stderr, /Delete the stream demo\/asked with 9 bytes of events\? \[y\/N\] /)
    const nothing = await run(['stream', 'delete', 'demo/asked'], { watched: true, input: '' })
    strictEqual(nothing.status, 1)
    const yes = await run(['stream', 'delete', 'demo/asked'], { watched: true, input: 'y\n' })
    deepStrictEqual([yes.status, yes.stdout], [0, 'Deleted the stream demo/asked\n'])
  }),
)

test(
  'cli: exits with 4 for a missing stream, scope or group',
  withServer(async (run) => {
    const missing: readonly (readonly [args: string[], message: RegExp])[] = [
      [['read', 'demo/none'], /Stream demo\/none does not exist/],
      [['stream', 'describe', 'demo/none'], /Stream demo\/none does not exist/],
      [['stream', 'seal', 'demo/none'], /Stream demo\/none does not exist/],
      [['stream', 'delete', 'demo/none', '--yes'], /Stream demo\/none does not exist/],
      [['stream', 'list', 'none'], /There is no scope none/],
      [['stream', 'list', 'none', '--long'], /There is no scope none/],
      [['scope', 'describe', 'none'], /There is no scope none/],
      [['scope', 'delete', 'none', '--yes'], /There is no scope none/],
      [['group', 'describe', 'demo/none'], /There is no group demo\/none/],
      [['group', 'delete', 'demo/none', '--yes'], /There is no group demo\/none/],
      [['group', 'list', 'none'], /There is no scope none/],
    ]
    for (const [args, message] of missing) {
      const { status, stdout, stderr } = await run(args)
      deepStrictEqual([args, status, stdout], [args, 4, ''])
      match(stderr, message)
    }
  }),
)

test('cli: exits with 2 for a usage error, and explains the correct usage', async () => {
  const wrong: readonly (readonly [args: string[], message: RegExp])[] = [
    [[], /Usage: millrace/],
    [['reed'], /Did you mean read/],
    [['read'], /missing required argument 'stream'/],
    [['read', 'x', '--nix'], /unknown option '--nix'/],
    [['read', 'a/b/c', ...NOWHERE], /Use scope\/name/],
    [['read', 'x', '--max', '0'], /positive integer/],
    [['write', 'x', '--key-field', '1', '--key', '/a', ...NOWHERE], /cannot be used together/],
    [['stream'], /Usage: millrace stream/],
    [['stream', 'create', 'a/_b', ...NOWHERE], /use only letters/],
    [['stream', 'list', '--server', 'http://x'], /expected tcp:\/\/host:port/],
    [['serve', '--controller-port', '70000'], /--controller-port is '70000', but must be/],
  ]
  for (const [args, message] of wrong) {
    const { status, stdout, stderr } = await millrace(args)
    deepStrictEqual([args, status, stdout], [args, 2, ''])
    match(stderr, message)
    doesNotMatch(stderr, /This is a bug/)
  }
})

test('cli: exits with 3 for an unreachable server, and prints its address and a hint', async () => {
  for (const args of [
    ['read', 'x'],
    ['write', 'x'],
    ['stream', 'list'],
    ['scope', 'create', 'x'],
    ['group', 'list'],
  ]) {
    const { status, stderr } = await millrace([...args, ...NOWHERE])
    deepStrictEqual([args, status], [args, 3])
    match(stderr, /^Cannot reach tcp:\/\/127\.0\.0\.1:1: is millrace serve running\?/)
  }
})

test('cli: every command has help, and --version matches the package', async () => {
  match((await millrace(['--help'])).stdout, /serve .*\n *write .*\n *read /)
  match((await millrace(['serve', '--help'])).stdout, /^Kafka:\n {2}--kafka-port /m)
  match((await millrace(['help', 'write'])).stdout, /Examples:\n {2}seq 1 1000/)
  match((await millrace(['stream', 'create', '--help'])).stdout, /--retention <limits>/)
  match((await millrace(['help', 'stream', 'scale'])).stdout, /^Usage: millrace stream scale /)
  match((await millrace(['--version'])).stdout, /^\d+\.\d+\.\d+\n$/)
})

test(
  'cli: group describe shows the watermark of windows(), and group reset warns of its open windows',
  withServer(async (run, uri) => {
    await using store = await connect(uri)
    await countSealed(store)
    match(
      (await run(['group', 'describe', 'iot/count'])).stdout,
      /\n {2}watermark +2020-03-01T12:01:00.000Z, no worker is running\n {2}uncounted +2 future\n/,
    )
    const { lag } = JSON.parse((await run(['group', 'describe', 'iot/count', '--json'])).stdout)
    deepStrictEqual(lag.uncounted, { late: 0, future: 2, 'no-time': 0, undecodable: 0, partial: 0 })
    const question = async (group: string): Promise<string> =>
      (await run(['group', 'reset', group, '--to', 'head'])).stderr
    match(await question('iot/count'), /to head, and discard its open windows\?/)
    await run(['group', 'create', 'iot/plain', 'iot/readings'])
    match(await question('iot/plain'), /to head\?/)
  }),
)

test(
  'cli: stream truncate, stream seal and group reset take effect after confirmation',
  withServer(async (run) => {
    await run(['write', 'demo/some'], { input: '1\n2\n' })
    strictEqual((await run(['read', 'demo/some', '--group', 'g'])).stdout, '1\n2\n')
    strictEqual((await run(['read', 'demo/some', '--group', 'g'])).stdout, '')
    for (const asks of [
      ['group', 'reset', 'demo/g', '--to', 'head'],
      ['stream', 'truncate', 'demo/some', '--before', 'tail'],
      ['stream', 'seal', 'demo/some'],
    ]) {
      const { status, stderr } = await run(asks)
      strictEqual(status, 2)
      match(stderr, /Add --yes to confirm/)
    }
    strictEqual(
      (await run(['group', 'reset', 'demo/g', '--to', 'head', '--yes'])).stdout,
      'Reset the group demo/g\n',
    )
    strictEqual((await run(['read', 'demo/some', '--group', 'g'])).stdout, '1\n2\n')
    const truncated = await run(['stream', 'truncate', 'demo/some', '--before', 'tail', '--yes'])
    strictEqual(truncated.stdout, 'Truncated the stream demo/some\n')
    strictEqual((await run(['read', 'demo/some'])).stdout, '')
  }),
)

test(
  'cli: read fails behind deleted events with the reset that continues its group, unless it skips them',
  withServer(async (run) => {
    await run(['write', 'demo/some'], { input: '1\n' })
    for (const group of ['reset', 'skips']) await run(['read', 'demo/some', '--group', group])
    await run(['write', 'demo/some'], { input: '2\n' })
    await run(['stream', 'truncate', 'demo/some', '--before', 'tail', '--yes'])
    await run(['write', 'demo/some'], { input: '3\n' })
    const { status, stderr } = await run(['read', 'demo/some', '--group', 'reset'])
    strictEqual(status, 1)
    const [, command] = /`millrace (group reset .*)`.* --on-missed skip/s.exec(stderr)!
    await run([...command!.split(' '), '--yes'])
    strictEqual((await run(['read', 'demo/some', '--group', 'reset'])).stdout, '3\n')
    strictEqual((await run(['read', 'demo/some', '--group', 'skips', '--on-missed', 'skip'])).stdout, '3\n')
  }),
)

test(
  'cli: stream watch prints the segments now and after each scale, until interrupted',
  withServer(async (run) => {
    await run(['stream', 'create', 'demo/wide', '--segments', '1'])
    const stop = new AbortController()
    const watching = run(['stream', 'watch', 'demo/wide'], {
      stop: stop.signal,
      onOutput: (text) => {
        if (text.includes('epoch 0')) void run(['stream', 'scale', 'demo/wide', '3'])
        if (text.includes('epoch 1')) stop.abort('SIGINT')
      },
    })
    const { status, stdout } = await watching
    match(stdout, /epoch 0  1 segment\n.*epoch 1  3 segments\n$/s)
    strictEqual(status, 0)
  }),
)

test(
  'cli: each tiering option leaves the other one unchanged, and default restores it',
  withServer(async (run) => {
    const after = async (verb: string, ...options: string[]): Promise<string | undefined> => {
      strictEqual((await run(['stream', verb, 'demo/audit', ...options])).status, 0)
      const { stdout } = await run(['stream', 'describe', 'demo/audit'])
      return /tiering +(.*) \(no effect: this store has no archive\)/.exec(stdout)?.[1]
    }
    strictEqual(await after('create', '--archive-after', 'never'), 'never archived')
    strictEqual(await after('update', '--keep-local', '2d'), 'never archived')
    strictEqual(await after('update', '--archive-after', '0'), 'archived at once, kept local for 2 days')
    strictEqual(await after('update', '--archive-after', 'default', '--keep-local', 'default'), undefined)
    match((await run(['stream', 'update', 'demo/audit', '--keep-local', 'never'])).stderr, /7d, or default/)
  }),
)

test(
  'cli: each option of stream update changes one value',
  withServer(async (run) => {
    const stream = (line: string) => run(['stream', ...line.split(' '), 'shop/orders'])
    await stream(
      'create --events-per-second 5 --segments-min 2 --retention 1s --retention-max 9s --retention 7B --tag a --tag b',
    )
    const { stdout } = await stream(
      'update --events-per-second 6 --retention 2s --retention-max none --tag c=1 --remove-tag a',
    )
    strictEqual(stdout, 'Updated the stream shop/orders. Its retention is now 2 seconds or 7 bytes\n')
    deepStrictEqual((JSON.parse((await stream('describe --json')).stdout) as { policy: object }).policy, {
      metadata: true,
      scaling: { eventsPerSecond: 6, segmentsMin: 2 },
      retention: { ageMs: 2000, bytes: 7 },
      tags: { b: '', c: '1' },
    })
  }),
)
