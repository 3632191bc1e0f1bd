/**
 * `node interop/orders/run.ts`: takes an order service and Java clients through a restore from MinIO, a planned promotion, a forced one,
 * a fail-back, and the restore of an old source. Each step quotes the guide, and fails if the guide no longer says so.
 */
import assert from 'node:assert/strict'
import { readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { connect } from 'millrace'
import { Child, endOnSignals } from '../../scripts/harness/child.ts'
import { eventually } from '../../scripts/harness/wait.ts'
import { needJava } from '../java.ts'
import { needKafkaJava } from '../kafka/clients.ts'
import { startMinio } from '../object-stores/servers.ts'
import { freePorts, MILLRACE, ServerProcess, withDirectory } from '../server.ts'
import { runSuite } from '../suite.ts'
import { type Address, BATCH, Clients, SCOPE } from './clients.ts'
import { GROUP } from './service.ts'

const GUIDE = ['disaster-recovery', 'recovery-reference', 'sites', 'managing-streams']
  .map((page) => readFileSync(join(import.meta.dirname, `../../docs/guide/${page}.md`), 'utf8'))
  .join(' ')
  .replaceAll(/\s+/g, ' ')
const COMMAND_MS_MAX = 180_000
/** Longer than the time from a write to the disaster that follows it. */
const DELAYED = { delayMs: 30_000 }
const ALL = { 'shop/orders': `${SCOPE}/*` }
const STREAMS = 4

interface Site extends Address {
  readonly name: string
  readonly server: ServerProcess
}

endOnSignals()
await needJava().then(needKafkaJava)
await withDirectory(async (root) => {
  await using minio = await startMinio()
  Object.assign(process.env, minio.env)
  process.chdir(root)
  const [eu, us] = [await startSite('eu', './data'), await startSite('us', './us')]
  for (const [name, run] of Object.entries(stepsOf(eu, us, `${minio.url}/backups`)))
    if (process.exitCode === undefined) await runSuite([{ name, run }])
  for (const { server } of [eu, us]) {
    if (process.exitCode !== undefined) console.log(server.child.failure('has run').message)
    await server.child.kill()
  }
})
process.exit()

function stepsOf(eu: Site, us: Site, backups: string): Record<string, () => Promise<void>> {
  const clients = new Clients()
  const { service } = clients
  const backUp = (data: string): Promise<string> =>
    follow(eu, 'millrace backup /mnt/backups --data ./data --keep 7', {
      '/mnt/backups': backups,
      './data': data,
    })
  const restore = async (data: string): Promise<void> => {
    quote('Omit `--archive`')
    const printed = await follow(eu, 'millrace restore /mnt/backups --data ./restored', {
      '/mnt/backups': backups,
      './restored': data,
    })
    quote('Run the `serve` command that it prints, with your usual flags')
    await eu.server.restart({ data: /millrace serve --data (\S+)/.exec(printed)![1]! })
  }
  const continueAt = async (site: Site): Promise<void> => {
    await using store = await connect(site.uri)
    const group = service.orders(store).group(GROUP)
    quote('`group.reset(await group.checkpoint())`')
    await group.reset(await group.checkpoint())
    quote('Point your programs at that site')
    await clients.start(site)
  }
  const moveTo = async (site: Site): Promise<void> => {
    const delayed = await clients.write(DELAYED)
    const before = await clients.check(delayed)
    quote('Stop the readers and the exactly-once jobs')
    await clients.stop()
    const sent = new Set(service.provider.sent.values())
    console.log(`${delayed.filter((order) => !sent.has(order)).length} delayed jobs move`)
    await follow(site, 'millrace mirror promote shop/orders', ALL)
    await continueAt(site)
    await clients.place(delayed, DELAYED)
    await clients.write()
    assert.deepEqual(await clients.check(), before)
  }
  const loseBatch = async ({ server }: Site, delayed: readonly string[]): Promise<void> => {
    await clients.write()
    await clients.check(delayed)
    clients.batches.pop()
    await server.child.kill()
    await clients.killJava()
  }
  return {
    async 'a restore from MinIO'() {
      await clients.create(eu)
      await clients.start(eu)
      await clients.write()
      const delayed = await clients.write(DELAYED)
      await backUp('./data')
      await loseBatch(eu, delayed)
      rmSync('./data', { recursive: true })
      await restore('./restored')
      quote("Millrace's own can stay connected")
      await clients.startJava(eu)
      await clients.write()
      console.log('repeated:', await clients.check())
      assert.equal(service.undone, BATCH)
      await backUp('./restored')
    },

    async 'a planned promotion'() {
      await addSite(us, eu)
      await addSite(eu, us)
      await follow(us, 'millrace mirror create shop/orders --from eu --wait', ALL)
      await backUp('./restored')
      await moveTo(us)
    },

    async 'a forced promotion'() {
      const delayed = await clients.write(DELAYED)
      await clients.write()
      await untilCopied(us, eu)
      await eu.server.child.kill()
      await loseBatch(us, delayed)
      await clients.abandonService()
      await eu.server.restart()
      const printed = await follow(eu, 'millrace mirror promote shop/orders --force', {
        ...ALL,
        '--force': '--force --yes',
      })
      await millrace(eu, /`(millrace queue resume .*?)`/.exec(printed)![1]!)
      await continueAt(eu)
      await clients.write()
      console.log('repeated:', await clients.check())
      assert.equal(service.undone, 2 * BATCH)
    },

    async 'a fail-back'() {
      await us.server.restart()
      await rejoin(us, eu, BATCH)
      await moveTo(us)
    },

    async 'a restored old source'() {
      await eu.server.child.kill()
      await restore('./again')
      quote('`site add` for each')
      await addSite(eu, us)
      await using store = await connect(eu.uri)
      await eventually(async () => assert.equal((await store.mirrors()).length, STREAMS))
      await assert.rejects(service.place(store, 'refused'), { code: 'read-only' })
      await addSite(us, eu)
      await rejoin(eu, us, 0)
      await moveTo(eu)
      await clients.stop()
    },
  }
}

async function startSite(name: string, data: string): Promise<Site> {
  const [controllerPort, segmentStorePort, kafka] = (await freePorts(3)) as [number, number, number]
  const args = ['--kafka-port', `${kafka}`, '--kafka-scope', SCOPE]
  const server = new ServerProcess({ name, data, controllerPort, segmentStorePort, args })
  return { name, server, uri: await server.ready, brokers: `127.0.0.1:${kafka}` }
}

function addSite(at: Site, { name, uri }: Site): Promise<string> {
  return follow(at, 'millrace site add eu tls://eu.example.org:9090', {
    eu: name,
    'tls://eu.example.org:9090': uri,
  })
}

async function rejoin(old: Site, source: Site, unreplicated: number): Promise<void> {
  await follow(old, 'millrace mirror rejoin shop/orders --from SITE', { ...ALL, SITE: source.name })
  await untilCopied(source, old)
  await using store = await connect(old.uri)
  for (const stream of ['orders', 'payments', 'scans']) {
    const saved = store.stream(`${SCOPE}/${stream}.unreplicated`)
    if (unreplicated === 0) await assert.rejects(saved.info(), { code: 'stream-not-found' })
    else assert.equal((await saved.info()).events, unreplicated)
  }
}

async function untilCopied(source: Site, mirror: Site): Promise<void> {
  await using from = await connect(source.uri)
  await using to = await connect(mirror.uri)
  await eventually(async () => {
    for (const { name, state, reason } of await to.mirrors()) {
      assert.equal(state, 'following', `${name} is ${state}: ${reason}`)
      assert.equal((await to.stream(name).info()).events, (await from.stream(name).info()).events)
    }
  })
}

function quote(text: string): void {
  assert.ok(GUIDE.includes(text), `The guide no longer says: ${text}`)
}

/** Runs a command of the guide, with other words in place of its examples. */
function follow(site: Site, command: string, words: Readonly<Record<string, string>>): Promise<string> {
  quote(command)
  return millrace(
    site,
    command.replaceAll(/\S+/g, (word) => words[word] ?? word),
  )
}

/** Resolves with all that the command has printed. */
async function millrace({ name, uri }: Site, command: string): Promise<string> {
  const args = [
    MILLRACE,
    ...command.split(' ').slice(1),
    ...(command.includes('--data') ? [] : ['--server', uri]),
  ]
  const child = new Child({ name: command, command: process.execPath, args })
  await child.finish(COMMAND_MS_MAX)
  console.log(`${name}$ ${command}\n${child.lastOutput}`)
  return child.lastOutput
}
