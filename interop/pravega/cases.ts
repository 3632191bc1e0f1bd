/** Cases that kill the server, and so need one of their own. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { makeAuthority, makeCertificate } from '../../packages/millrace/src/base/node/certificates.ts'
import { userLine } from '../../packages/millrace/src/testing/harness/users.ts'
import { JavaPeer } from '../peer.ts'
import { deploy } from '../deployment.ts'
import { withDirectory } from '../server.ts'

export interface Case {
  readonly name: string
  /** Why the case does not apply to a cluster. */
  readonly notInCluster?: string
  run(): Promise<void>
}

export const cases: readonly Case[] = [
  {
    name: 'kill: an acknowledged event survives a server that is killed',
    run: () => survivesKill(1),
  },
  {
    name: 'kill: ten thousand acknowledged events survive a server that is killed',
    run: () => survivesKill(10_000),
  },
  {
    name: 'tls: Java writes, reads in a group and commits a transaction, with a password over TLS',
    run: secured,
  },
]

/** Writes a certificate for `localhost` into the directory. Returns the server's TLS flags and the CA file. */
export function certify(directory: string): { readonly args: readonly string[]; readonly ca: string } {
  const file = (name: string): string => join(directory, name)
  const authority = makeAuthority('Interop CA', DAYS)
  const { cert, key } = makeCertificate(authority, { name: 'server', hosts: ['localhost'], ...DAYS })
  for (const [name, text] of Object.entries({ ca: authority.cert, cert, key }))
    writeFileSync(file(name), text)
  return { args: ['--tls-cert', file('cert'), '--tls-key', file('key')], ca: file('ca') }
}

async function secured(): Promise<void> {
  await withDirectory(async (directory) => {
    const { args, ca } = certify(directory)
    const users = join(directory, 'users')
    writeFileSync(
      users,
      userLine('ann', 'se:cret', 'prn::/scope:scope,READ_UPDATE;prn::/scope:scope/*,READ_UPDATE'),
    )
    await using server = await deploy({
      directory,
      args: [...args, '--users', users, '--advertise', 'localhost'],
    })
    // With TLS, Java fails on a list of addresses.
    const uri = server.uri.split(',')[0]!
    // As the documentation of Pravega says.
    const token = Buffer.from('ann:se:cret').toString('base64')
    const login = `-Dpravega.client.auth.method=Basic -Dpravega.client.auth.token=${token}`
    const secure = uri.replaceAll('127.0.0.1', 'localhost')
    const peer = new JavaPeer(secure, { args: [ca], env: { JAVA_TOOL_OPTIONS: login } })
    // The certificate does not match this host name, so Java retries forever.
    const deceived = new JavaPeer(uri, { args: [ca] })
    let isDeceived = false
    deceived.command('scope', 'other').then(
      () => (isDeceived = true),
      () => undefined,
    )
    try {
      await peer.command('scope', 'scope')
      await peer.command('stream', 'scope', 'stream', 2)
      const acked = await peer.events('write', 'scope', 'stream', 1, 10, 5000, 1000)
      const [, transaction = ''] = (await peer.ask('begin', 'scope', 'stream')).split(' ')
      await peer.command('add', transaction, 2, 10, 10, 0)
      await peer.command('commit', transaction)
      await peer.command('group', 'scope', 'readers', 'stream')
      const read = await peer.events('read', 'scope', 'readers', 'reader', acked.length + 100)
      assert.deepEqual(
        read
          .filter(({ writer }) => writer === 1)
          .map(nameOf)
          .toSorted(),
        acked.map(nameOf).toSorted(),
      )
      assert.equal(isDeceived, false, 'Java checks the host name')
      await server.stop()
    } finally {
      await deceived.kill()
      await peer.close()
    }
  })
}

const DAY_MS = 86_400_000
const DAYS = { fromMs: Date.now() - DAY_MS, toMs: Date.now() + DAY_MS }

async function survivesKill(count: number): Promise<void> {
  await withDirectory(async (directory) => {
    await using server = await deploy({ directory })
    const peer = new JavaPeer(server.uri)
    try {
      await peer.command('scope', 'scope')
      await peer.command('stream', 'scope', 'stream', 2)
      const acked = await peer.events('write', 'scope', 'stream', 1, 10, count, 100)
      assert.equal(acked.length, count)
      await server.crash()
      // The batch client reads segment by segment, which keeps the order of each key.
      const read = await peer.events('batch', 'scope', 'stream')
      assert.deepEqual(read.map(nameOf).toSorted(), acked.map(nameOf).toSorted())
      for (let key = 0; key < 10; key++) {
        const sequences = read.filter((event) => event.key === key).map(({ sequence }) => sequence)
        assert.deepEqual(sequences, [...sequences.keys()], `the events of key ${key} are in order`)
      }
      await server.stop()
    } finally {
      await peer.close()
    }
  })
}

function nameOf(event: { writer: number; key: number; sequence: number }): string {
  return `${event.writer} ${event.key} ${event.sequence}`
}
