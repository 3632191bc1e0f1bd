/** An application that uses each part of the package. tools.ts runs it through compilers, bundlers and test runners. */
import { deepStrictEqual, ok, rejects } from 'node:assert/strict'
import { constants, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { codecs, connect, isMillraceError, open, type Store } from 'millrace'
import { testStore } from 'millrace/testing'

export async function scenario(): Promise<void> {
  const data = mkdtempSync(join(tmpdir(), 'millrace-scenario-'))
  try {
    await simulated()
    await embedded(data)
    await listening(data)
    await connected()
  } finally {
    rmSync(data, { recursive: true, force: true })
  }
}

async function simulated(): Promise<void> {
  const store = await testStore()
  await use(store, 'simulated')
  await store.crash()
  await expectEvents(store, 'simulated')
  const jobs = store.stream('jobs')
  const notBefore = new Date(Date.now() + 7 * 86_400_000)
  await jobs.write('reminder', { notBefore })
  await jobs.queue('work').consume(({ attempt }) => ok(attempt > 3), { until: 'tail' })
  deepStrictEqual(Math.floor((store.clock.now() - notBefore.getTime()) / 60_000), 0)
  await store.close()
}

async function embedded(data: string): Promise<void> {
  const [one, other] = await Promise.all([open(data), open(data)])
  await rejects(open(data, { join: false }), { code: 'locked' })
  await use(one, 'one')
  await use(other, 'other')
  await registered(one)
  if (process.platform === 'linux') ok(hasDurableDescriptor(), 'The runtime ignores O_DSYNC')
  await one.close()
  await expectEvents(other, 'one')
  await other.close()
}

/** The store checks schemas in a child process. */
async function registered(store: Store): Promise<void> {
  const counts = store.stream('counts', { key: null })
  await counts.create({ validate: 'full' })
  await store.subject('counts-value').add({ schemaType: 'JSON', schema: '{"type":"integer"}' })
  await counts.write(42)
  await rejects(counts.write('text'), { code: 'invalid-value' })
}

async function listening(data: string): Promise<void> {
  const opening = open(data, { listen: { kafkaPort: 0 } })
  if ('bun' in process.versions || 'deno' in process.versions)
    await rejects(opening, { code: 'unsupported', message: /^A Millrace server needs Node; on (Bun|Deno),/ })
  else await (await opening).close()
}

/** tools.ts runs the server, with a certificate for `localhost` only. */
async function connected(): Promise<void> {
  const { SCENARIO_PORT: port, SCENARIO_CA: ca, SCENARIO_DATA: data = '' } = process.env
  await rejects(connect(`tls://localhost:${port}`), { code: 'untrusted' })
  await rejects(connect(`tls://localhost:${port}`, { tls: { ca, serverName: 'other' } }), {
    code: 'untrusted',
  })
  const client = await connect(`tls://localhost:${port}`, { tls: { ca } })
  await use(client, `connected-${process.pid}`)
  await client.close()
  // The directory lock must also hold between different runtimes.
  await rejects(open(data, { join: false }), { code: 'locked' })
}

async function use(store: Store, name: string): Promise<void> {
  const stream = store.stream(name, { key: () => 'one key', codec: codecs.text })
  await stream.write('written')
  await stream.scale(2)
  const transaction = await stream.transaction()
  await transaction.write('committed')
  await transaction.commit()
  await expectEvents(store, name)
  const missing = await store
    .stream('missing', { key: null })
    .info()
    .catch((error: unknown) => error)
  ok(isMillraceError(missing) && missing.code === 'stream-not-found')
}

let groups = 0

async function expectEvents(store: Store, name: string): Promise<void> {
  const group = store
    .stream(name, { key: null, codec: codecs.text })
    .group(`group-${process.pid}-${++groups}`)
  const values: string[] = []
  for await (const { value } of group.reader({ until: 'tail' })) values.push(value)
  deepStrictEqual(values, ['written', 'committed'])
}

/** A runtime that dropped this flag would acknowledge writes that a power cut can lose. */
function hasDurableDescriptor(): boolean {
  return readdirSync('/proc/self/fdinfo').some((descriptor) => {
    try {
      const flags = /^flags:\s*(\d+)/m.exec(readFileSync(`/proc/self/fdinfo/${descriptor}`, 'utf8'))?.[1]
      return (Number.parseInt(flags ?? '', 8) & constants.O_DSYNC) !== 0
    } catch {
      return false // Closed since the listing.
    }
  })
}
