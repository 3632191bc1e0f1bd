/** What operators do to a running cluster. */
import assert from 'node:assert/strict'
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'node:tls'
import kafkajs from 'kafkajs'
import { eventually } from '../../scripts/harness/wait.ts'
import { certify, startMillrace } from '../server.ts'
import { APPLICATION, type Site } from './site.ts'

/** Just below the silence after which the other nodes take over. */
const STALL_MS = 4000

export interface Operation {
  /** It changes only settings, so it must close no connection. */
  readonly keepsConnections?: true
  /** Whether the storage has what it needs. Default: true. */
  appliesTo?(storage: Site['storage']): boolean
  run(site: Site): Promise<unknown>
}

export const OPERATIONS: Readonly<Record<string, Operation>> = {
  /** The application gains rights, and loses some that it does not use. */
  grant: {
    keepsConnections: true,
    async run({ millrace, cluster, token }) {
      const { Kafka, AclOperationTypes, AclPermissionTypes, AclResourceTypes, ResourcePatternTypes } = kafkajs
      await millrace('user', 'grant', APPLICATION.user, 'read', 'reports/daily')
      await millrace('token', 'add', `${APPLICATION.user}/reports`)
      const sasl = { mechanism: 'plain', username: 'admin', password: token } as const
      const admin = new Kafka({
        brokers: cluster.brokers.split(','),
        ssl: true,
        sasl,
        connectionTimeout: 10_000,
      }).admin()
      const acl = {
        principal: `User:${APPLICATION.user}`,
        host: '*',
        permissionType: AclPermissionTypes.ALLOW,
        operation: AclOperationTypes.READ,
        resourceType: AclResourceTypes.TOPIC,
        resourcePatternType: ResourcePatternTypes.LITERAL,
        resourceName: 'prices',
      }
      await admin.createAcls({ acl: [acl] })
      await admin.disconnect()
      await millrace('user', 'revoke', APPLICATION.user, 'reports/daily')
    },
  },

  certificate: {
    keepsConnections: true,
    async run({ directory, cluster }) {
      const { fingerprint256 } = new X509Certificate(readFileSync(certify(directory, '127.0.0.1').cert))
      for (const { controller, store, kafka, http } of cluster.nodes.map(({ ports }) => ports))
        for (const port of [controller, store, kafka, http])
          await eventually(async () => assert.equal(await fingerprintAt(port), fingerprint256))
    },
  },

  quota: {
    keepsConnections: true,
    async run({ millrace }) {
      await millrace('scope', 'quota', 'default', '--size', '1TiB', '--write', '50MB/s', '--read', '100MB/s')
      await millrace('scope', 'quota', 'default', '--write', '20MB/s')
    },
  },

  retention: {
    keepsConnections: true,
    async run({ millrace }) {
      for (const stream of ['orders', 'clicks', 'visits', 'jobs'])
        await millrace('stream', 'update', `default/${stream}`, '--retention', '2d')
    },
  },

  backup: {
    keepsConnections: true,
    run: ({ directory, source }) => startMillrace(['backup', join(directory, 'backups'), ...source]).result(),
  },

  zookeeper: {
    appliesTo: ({ bookKeeper }) => bookKeeper !== undefined,
    run: ({ storage }) => restart(storage.bookKeeper!.zooKeeper),
  },

  bookies: {
    appliesTo: ({ bookKeeper }) => bookKeeper !== undefined,
    async run({ storage, untilHealthy }) {
      for (const bookie of storage.bookKeeper!.bookies) await restart(bookie).then(untilHealthy)
    },
  },

  postgresql: {
    appliesTo: ({ database }) => database !== undefined,
    async run({ storage }) {
      await storage.database!.stop()
      await storage.database!.restart()
    },
  },

  bucket: {
    appliesTo: ({ minio }) => minio !== undefined,
    run: ({ storage }) => restart(storage.minio!),
  },

  stall: {
    async run({ cluster, untilHealthy }) {
      const { controller } = await untilHealthy()
      const { child } = cluster.nodes.find(({ name }) => name === controller)!.server
      child.signal('SIGSTOP')
      await sleep(STALL_MS)
      child.signal('SIGCONT')
    },
  },

  /** The steps of an upgrade in the guide. */
  'rolling-restart': {
    async run({ cluster, millrace, untilHealthy, log }) {
      for (const node of cluster.nodes) {
        log(`--- stopping ${node.name}`)
        await node.server.stop()
        log(`--- starting ${node.name}`)
        await node.start()
        await untilHealthy()
        await eventually(() => millrace('cluster', 'status', '--nodes', `${cluster.nodes.length}`))
      }
    },
  },
}

async function restart(server: {
  child: { stop(): Promise<unknown> }
  restart(): Promise<void>
}): Promise<void> {
  await server.child.stop()
  await server.restart()
}

async function fingerprintAt(port: number): Promise<string> {
  const socket = connect({ host: '127.0.0.1', port })
  await once(socket, 'secureConnect')
  const { fingerprint256 } = socket.getPeerCertificate()
  socket.end()
  return fingerprint256
}
