import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { globSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { crc32 } from 'node:zlib'
import { open } from '../../open.ts'
import { VERSION_MIN } from '../../segment-store/identity.ts'
import { decodeChecked, encodeChecked } from '../../segment-store/shared-log/checked-json.ts'
import { startServer } from '../../server/server.ts'
import { CLUSTER_ARCHIVE, SimCluster } from '../../test-support/cluster/sim-cluster.ts'
import { millrace } from '../../test-support/harness/command-line.ts'
import { directoryFor } from '../../test-support/harness/directories.ts'
import { simulate } from '../../testing/sim/simulate.ts'

const OLD = VERSION_MIN - 1
const TOO_OLD = new RegExp(`has format ${OLD}, but this Millrace needs at least format ${VERSION_MIN}`)

/** Also corrupts the second copy, which opening a supported store would repair. */
function makeOld(identityFile: string): void {
  const bytes = readFileSync(identityFile)
  bytes.writeUInt32BE(OLD, 8)
  bytes.writeUInt32BE(crc32(bytes.subarray(0, 32)), 32)
  writeFileSync(identityFile, bytes.fill(0, 36))
}

function contentsOf(root: string): Map<string, Buffer | false> {
  return new Map(globSync(`${root}/**`).map((path) => [path, statSync(path).isFile() && readFileSync(path)]))
}

test('old formats: open() and the commands refuse a store and its backup, and change no byte', async (t) => {
  const root = directoryFor(t)
  const [data, backup, other] = [join(root, 'data'), join(root, 'backup'), join(root, 'other')]
  const store = await open(data)
  await store.stream('shop/orders', { key: null }).write(1)
  await store.close()
  strictEqual((await millrace(['backup', backup, '--data', data])).status, 0)
  for (const path of globSync([`${data}/store`, `${backup}/files/*store*`])) makeOld(path)
  // Taking a lock would create these again.
  for (const path of globSync(`${root}/*/lock*`)) rmSync(path)
  const before = contentsOf(root)

  await rejects(open(data), { code: 'unsupported', message: TOO_OLD })
  const onStore = [
    ['serve', '--host', '0.0.0.0', '--controller-port', '0', '--segment-store-port', '0'],
    ['read', 'shop/orders'],
    ['user', 'add', 'alice', '--generate'],
    ['upgrade', '--finish'],
    ['backup', other],
    ['verify'],
    ['cluster', 'convert', '--cluster', 'archive', '--archive', `file://${other}`],
  ].map((args) => [...args, '--data', data])
  for (const args of [...onStore, ['verify', backup], ['restore', backup, '--data', other]]) {
    const { status, stderr } = await millrace(args)
    match(stderr, TOO_OLD, `${args.join(' ')}: ${stderr}`)
    ok(status > 0)
  }
  deepStrictEqual(contentsOf(root), before)
})

test('old formats: a node refuses a cluster, and changes no object', async () => {
  await simulate('old cluster', async (world) => {
    const cluster = new SimCluster(world, { containers: 2 })
    await cluster.start('a')
    await cluster.stop('a')
    const { objects } = cluster.bucket
    for (const [name, content] of objects)
      if (/^cluster\/(identity|rosters)/.test(name))
        objects.set(name, encodeChecked({ ...decodeChecked<object>(content), format: OLD }))
    const before = new Map(objects)
    await rejects(cluster.start('b'), TOO_OLD)
    deepStrictEqual(objects, before)

    // These objects had no checksum before format 7.
    for (const [name, content] of objects)
      if (/^cluster\/(identity|rosters)/.test(name))
        objects.set(name, Buffer.from(JSON.stringify({ ...decodeChecked<object>(content), format: 6 })))
    const unchecked = new Map(objects)
    await rejects(cluster.start('b'), /has format 6, but this Millrace needs at least/)
    deepStrictEqual(objects, unchecked)
  })
})

test('old formats: a server and a node refuse an archive, and change no object', async () => {
  await simulate('old archive', async (world) => {
    const cluster = new SimCluster(world)
    const { objects } = cluster.bucket
    const before = new Map(objects.set('store', Buffer.from('{"format":1,"store":"0123456789abcdef"}')))
    const archive = { url: CLUSTER_ARCHIVE, takeOver: true }
    await rejects(
      startServer({ host: world.node('a').host, data: 'data', archive }),
      /an archive of an older format/,
    )
    await rejects(cluster.start('b'), /an archive of an older format/)
    deepStrictEqual(objects, before)
  })
})
