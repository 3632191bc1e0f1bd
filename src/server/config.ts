/**
 * Server settings. The order of precedence is flag, environment variable, configuration file, default. The error for an
 * invalid value names its source.
 */
import { readFileSync } from 'node:fs'
import { MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN } from '../admission/budget.ts'
import { type MappedPort, parseAdvertise, parseMappedPorts } from '../base/parsing/address.ts'
import { looksSecret, notAPath } from '../base/parsing/redact.ts'
import { S3_SETTINGS, type S3Config } from '../base/parsing/s3-settings.ts'
import { textOfFile } from '../base/parsing/strict-decoder.ts'
import { readAgeAndSize, readRate, readSize, readSpan } from '../base/parsing/units.ts'
import type { Retention } from '../client/metadata/policy.ts'
import { TRANSACTION_LIMITS } from '../controller/transaction/lifecycle.ts'
import type { DefaultKind } from '../protocol/admin/policy.ts'
import { writtenNameProblem, userNameProblem } from '../protocol/names.ts'
import { isLoopback } from '../base/host.ts'
import { parseSubnet } from '../base/node/subnets.ts'
import { parseHostName, parseOrigin } from '../base/parsing/origin.ts'
import { isDatabaseUrl } from '../base/object-store.ts'
import { archiveUrlOf, LOCAL_BYTES_MIN } from './archive-url.ts'
import { CONTAINERS_DEFAULT } from '../segment-store/limits.ts'
import { parseTargets, REPORT_INTERVAL_MS, type ReportTarget } from './reporters/targets.ts'

export interface ServerConfig extends ClusterConfig, S3Config {
  readonly data: string
  readonly host: string
  readonly controllerPort: number
  readonly segmentStorePort: number
  /** Empty: no HTTP server. */
  readonly httpPort: readonly number[]
  /** Web origins that may call the HTTP API. */
  readonly httpOrigins: readonly string[]
  /** Further host names for which a server without users answers HTTP requests. */
  readonly httpHosts: readonly string[]
  /** The networks of reverse proxies, in CIDR notation. */
  readonly trustProxy: readonly string[]
  /** Undefined: no Kafka port. */
  readonly kafkaPort: number | undefined
  /** One of them can be for `kafkaPort`. */
  readonly kafkaListeners: readonly MappedPort[]
  /** See `KafkaSettings`. */
  readonly kafkaScope: string
  readonly kafkaPartitions: number
  readonly kafkaAutoCreate: boolean
  /** The address of the segment store that clients are given, instead of the host that they connected to. */
  readonly advertise: { readonly host: string; readonly port: number | undefined } | undefined
  /** Undefined: the archive that the store already has, if any. */
  readonly archive: string | undefined
  /** Undefined: half of the space that the log has and could get. */
  readonly localSize: number | undefined
  /** Undefined: an hour. */
  readonly archiveGraceMs: number | undefined
  /** Makes a restored backup the owner of its archive. */
  readonly takeOver: boolean
  readonly rescue: boolean
  readonly memoryBytes: number
  /** Undefined: derived from `memoryBytes` and the descriptor limit. */
  readonly maxConnections: number | undefined
  /** Undefined: those that the store has, or as many as a new one gets. */
  readonly containers: number | undefined
  /** How long after a split its segments are not merged. */
  readonly mergeHoldOffMs: number
  /** How long adjacent segments must have low load before they are merged. */
  readonly mergeColdMs: number
  /** Auto-scaling does not split a stream into more segments than this. */
  readonly segmentsMax: number
  readonly readerSegmentsMax: number
  /** The retention policy of new streams that have none of their own. Undefined: keep everything. */
  readonly retention: Retention | undefined
  readonly defaultKind: DefaultKind
  /** The write rate that this process sustains, in bytes per second. Undefined: no weights or guarantees. */
  readonly capacity: number | undefined
  /** The longest lease that a transaction may ask for. */
  readonly transactionLeaseMaxMs: number
  /** How long the outcome of a transaction is remembered. */
  readonly transactionRetentionMs: number
  /** Files in PEM form. Without a certificate the ports do not speak TLS. */
  readonly tlsCert: string | undefined
  readonly tlsKey: string | undefined
  readonly tlsClientCa: string | undefined
  readonly logLevel: LogLevel
  /** The file of users. Undefined: `users` in the directory of the store. */
  readonly users: string | undefined
  readonly staticUsers: string | undefined
  readonly adminPasswordFile: string | undefined
  /** The URL of the OIDC provider. */
  readonly oidcIssuer: string | undefined
  readonly oidcAudience: string | undefined
  readonly oidcGroups: string
  /** Disables authentication. */
  readonly insecure: boolean
  /** A file, or `stream:` and the name of a stream. */
  readonly auditLog: string | undefined
  /** Where to push metrics. */
  readonly report: readonly ReportTarget[]
  readonly reportIntervalMs: number
}

/** The settings of a node. Without `cluster`, the others are refused. */
interface ClusterConfig {
  /** `archive`, or the URL of PostgreSQL or BookKeeper. It may contain a password. Undefined: a single server. */
  readonly cluster: string | undefined
  readonly peerPort: number
  /** Undefined: the host that clients get. */
  readonly peerHost: string | undefined
  readonly nodeName: string | undefined
  /** Undefined: the newest format that this release knows. */
  readonly clusterFormat: number | undefined
  readonly drainTimeMs: number
  /** Undefined: chosen by the kind of the archive. */
  readonly journalIntervalMs: number | undefined
  readonly acceptAsyncStandby: boolean
  /** Undefined: 3 copies, of which 2 must confirm. */
  readonly bookkeeperQuorum: { readonly write: number; readonly ack: number } | undefined
  /** Files in PEM form, for `zks://`. */
  readonly bookkeeperTlsCa: string | undefined
  readonly bookkeeperTlsCert: string | undefined
  readonly bookkeeperTlsKey: string | undefined
}

export type LogLevel = (typeof LOG_LEVELS)[number]
export const LOG_LEVELS = ['fatal', 'error', 'warn', 'info', 'debug', 'silent'] as const

export class ConfigError extends Error {
  override readonly name = 'ConfigError'
}

interface Setting<T> {
  readonly flag: string
  readonly env: string
  /** Name of the setting in the configuration file. */
  readonly key: keyof ServerConfig
  /** Empty for a flag without a value. */
  readonly argument: string
  readonly help: string
  readonly fallback: T
  /** The flag may be repeated, and the file may have an array. `parse` gets the values joined by commas. */
  readonly isList?: boolean
  /** The setting is refused unless `--cluster` begins with this. PostgreSQL counts as `archive`. */
  readonly needsCluster?: '' | 'archive' | 'zk' | 'zks://'
  /** Throws an Error that says what is allowed. */
  parse(text: string): T
}

export const SETTINGS: { readonly [K in keyof ServerConfig]: Setting<ServerConfig[K]> } = {
  data: {
    flag: '--data',
    env: 'MILLRACE_DATA',
    key: 'data',
    argument: 'DIR',
    help: 'data directory',
    fallback: './millrace-data',
    parse: parseText,
  },
  host: {
    flag: '--host',
    env: 'MILLRACE_HOST',
    key: 'host',
    argument: 'HOST',
    help: 'address to listen on',
    fallback: '127.0.0.1',
    parse: parseText,
  },
  controllerPort: {
    flag: '--controller-port',
    env: 'MILLRACE_CONTROLLER_PORT',
    key: 'controllerPort',
    argument: 'N',
    help: 'gRPC port of the controller, 0 for any free one',
    fallback: 9090,
    parse: parsePort,
  },
  segmentStorePort: {
    flag: '--segment-store-port',
    env: 'MILLRACE_SEGMENT_STORE_PORT',
    key: 'segmentStorePort',
    argument: 'N',
    help: 'port of the segment store, 0 for any free one',
    fallback: 12345,
    parse: parsePort,
  },
  httpPort: {
    flag: '--http-port',
    env: 'MILLRACE_HTTP_PORT',
    key: 'httpPort',
    argument: 'N',
    help: 'port of the console, the HTTP API, the metrics and the probes; off by default; can be repeated',
    fallback: [],
    isList: true,
    parse: (text) => text.split(',').map(parsePort),
  },
  httpOrigins: {
    flag: '--http-origin',
    env: 'MILLRACE_HTTP_ORIGIN',
    key: 'httpOrigins',
    argument: 'URL',
    help: 'web origin that may call the HTTP API, such as https://shop.example or https://*.shop.example; can be repeated',
    fallback: [],
    isList: true,
    parse: (text) => text.split(',').map(parseOrigin),
  },
  httpHosts: {
    flag: '--http-host',
    env: 'MILLRACE_HTTP_HOST',
    key: 'httpHosts',
    argument: 'NAME',
    help: 'further host name for which a server without users answers HTTP requests; can be repeated',
    fallback: [],
    isList: true,
    parse: (text) => text.split(',').map(parseHostName),
  },
  trustProxy: {
    flag: '--trust-proxy',
    env: 'MILLRACE_TRUST_PROXY',
    key: 'trustProxy',
    argument: 'ADDRESSES',
    help: 'IP addresses or networks of reverse proxies, whose X-Forwarded headers name the visitor; can be repeated',
    fallback: [],
    isList: true,
    parse: (text) => text.split(',').map(parseSubnet),
  },
  kafkaPort: {
    flag: '--kafka-port',
    env: 'MILLRACE_KAFKA_PORT',
    key: 'kafkaPort',
    argument: 'N',
    help: "port for Kafka's clients; off by default",
    fallback: undefined,
    parse: parsePort,
  },
  kafkaListeners: {
    flag: '--kafka-listener',
    env: 'MILLRACE_KAFKA_LISTENER',
    key: 'kafkaListeners',
    argument: 'PORT=HOST:PORT',
    help: 'address to give to the clients of --kafka-port, or of a further port; can be repeated',
    fallback: [],
    isList: true,
    parse: parseMappedPorts,
  },
  kafkaScope: {
    flag: '--kafka-scope',
    env: 'MILLRACE_KAFKA_SCOPE',
    key: 'kafkaScope',
    argument: 'SCOPE',
    help: "scope of the topics and groups of Kafka's clients, unless their user name is SCOPE:USER",
    fallback: 'default',
    parse: parseScope,
  },
  kafkaPartitions: {
    flag: '--kafka-partitions',
    env: 'MILLRACE_KAFKA_PARTITIONS',
    key: 'kafkaPartitions',
    argument: 'N',
    help: 'number of partitions of a new topic, unless its creator chooses',
    fallback: 1,
    parse: (text) => parseInteger(text, 1, 1000),
  },
  kafkaAutoCreate: {
    flag: '--kafka-auto-create',
    env: 'MILLRACE_KAFKA_AUTO_CREATE',
    key: 'kafkaAutoCreate',
    argument: 'BOOLEAN',
    help: 'whether using a missing topic creates it',
    fallback: true,
    parse: parseBoolean,
  },
  advertise: {
    flag: '--advertise',
    env: 'MILLRACE_ADVERTISE',
    key: 'advertise',
    argument: 'HOST[:PORT]',
    help: 'segment store address to give to clients; by default the host that they connected to',
    fallback: undefined,
    parse: parseAdvertise,
  },
  archive: {
    flag: '--archive',
    env: 'MILLRACE_ARCHIVE',
    key: 'archive',
    argument: 'URL',
    help: 'long-term storage for events: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX, webhdfs://HOST:PORT/PATH, swebhdfs://... or a directory',
    fallback: undefined,
    parse: parseText,
  },
  ...S3_SETTINGS,
  archiveGraceMs: {
    flag: '--archive-grace',
    env: 'MILLRACE_ARCHIVE_GRACE',
    key: 'archiveGraceMs',
    argument: 'DURATION',
    help: 'how long the chunks of deleted events stay in the archive, for jobs that read it directly; by default 1 hour',
    fallback: undefined,
    parse: (text) => parseSpan(text, 60_000, { days: 1 }),
  },
  localSize: {
    flag: '--local-size',
    env: 'MILLRACE_LOCAL_SIZE',
    key: 'localSize',
    argument: 'SIZE',
    help: 'the most that the local log should take when there is an archive; by default half of the available space',
    fallback: undefined,
    parse(text) {
      const bytes = readSize(text)
      if (!(bytes >= LOCAL_BYTES_MIN)) throw new Error('must be a size of at least 64MiB, such as 100GiB')
      return bytes
    },
  },
  takeOver: {
    flag: '--take-over',
    env: 'MILLRACE_TAKE_OVER',
    key: 'takeOver',
    argument: '',
    help: 'make a restored backup the owner of its archive, which deletes the events archived since the backup',
    fallback: false,
    parse: parseBoolean,
  },
  cluster: {
    flag: '--cluster',
    env: 'MILLRACE_CLUSTER',
    key: 'cluster',
    argument: 'BACKEND',
    help: 'join or found a cluster, with its journals in postgres://USER@HOST/DATABASE, in the `archive`, or in BookKeeper at zk://HOST:PORT,.../ledgers; the last two need --archive',
    fallback: undefined,
    parse: parseBackend,
  },
  peerPort: {
    flag: '--peer-port',
    env: 'MILLRACE_PEER_PORT',
    key: 'peerPort',
    argument: 'N',
    help: 'port for the other nodes of the cluster, 0 for any free one',
    fallback: 12346,
    needsCluster: '',
    parse: parsePort,
  },
  peerHost: {
    flag: '--peer-host',
    env: 'MILLRACE_PEER_HOST',
    key: 'peerHost',
    argument: 'HOST',
    help: 'host by which the other nodes reach this one; by default the one that clients get',
    fallback: undefined,
    needsCluster: '',
    parse: parseHost,
  },
  nodeName: {
    flag: '--node-name',
    env: 'MILLRACE_NODE_NAME',
    key: 'nodeName',
    argument: 'NAME',
    help: 'name of this node in logs and in `millrace cluster status`; by default its peer address',
    fallback: undefined,
    needsCluster: '',
    parse: parseNodeName,
  },
  clusterFormat: {
    flag: '--cluster-format',
    env: 'MILLRACE_CLUSTER_FORMAT',
    key: 'clusterFormat',
    argument: 'N',
    help: 'newest format that the cluster may use, which keeps a rollback possible; by default the newest known',
    fallback: undefined,
    needsCluster: '',
    parse: (text) => parseInteger(text, 2, 1000),
  },
  drainTimeMs: {
    flag: '--drain-time',
    env: 'MILLRACE_DRAIN_TIME',
    key: 'drainTimeMs',
    argument: 'DURATION',
    help: 'how long a stopping node redirects clients after it has handed its containers over',
    fallback: 25_000,
    needsCluster: '',
    parse: (text) => parseSpan(text, 0, { days: 1 }),
  },
  journalIntervalMs: {
    flag: '--journal-interval',
    env: 'MILLRACE_JOURNAL_INTERVAL',
    key: 'journalIntervalMs',
    argument: 'DURATION',
    help: 'mean time between two log writes under a light load; by default 0ms on PostgreSQL, 100ms on S3, otherwise 5ms',
    fallback: undefined,
    needsCluster: 'archive',
    parse: parseJournalInterval,
  },
  acceptAsyncStandby: {
    flag: '--accept-async-standby',
    env: 'MILLRACE_ACCEPT_ASYNC_STANDBY',
    key: 'acceptAsyncStandby',
    argument: '',
    help: 'accept that a fail-over of PostgreSQL to an asynchronous standby loses writes; the cluster stores this',
    fallback: false,
    needsCluster: 'archive',
    parse: parseBoolean,
  },
  bookkeeperQuorum: {
    flag: '--bookkeeper-quorum',
    env: 'MILLRACE_BOOKKEEPER_QUORUM',
    key: 'bookkeeperQuorum',
    argument: 'WRITE/ACK',
    help: 'copies of each record in BookKeeper, and how many must confirm it; by default 3/2',
    fallback: undefined,
    needsCluster: 'zk',
    parse: parseQuorum,
  },
  bookkeeperTlsCa: {
    flag: '--bookkeeper-tls-ca',
    env: 'MILLRACE_BOOKKEEPER_TLS_CA',
    key: 'bookkeeperTlsCa',
    argument: 'FILE',
    help: 'CA certificate (PEM) of ZooKeeper and the bookies',
    fallback: undefined,
    needsCluster: 'zks://',
    parse: parseText,
  },
  bookkeeperTlsCert: {
    flag: '--bookkeeper-tls-cert',
    env: 'MILLRACE_BOOKKEEPER_TLS_CERT',
    key: 'bookkeeperTlsCert',
    argument: 'FILE',
    help: 'client certificate (PEM) for ZooKeeper and the bookies',
    fallback: undefined,
    needsCluster: 'zks://',
    parse: parseText,
  },
  bookkeeperTlsKey: {
    flag: '--bookkeeper-tls-key',
    env: 'MILLRACE_BOOKKEEPER_TLS_KEY',
    key: 'bookkeeperTlsKey',
    argument: 'FILE',
    help: 'private key of that client certificate (PEM)',
    fallback: undefined,
    needsCluster: 'zks://',
    parse: parseText,
  },
  memoryBytes: {
    flag: '--memory',
    env: 'MILLRACE_MEMORY',
    key: 'memoryBytes',
    argument: 'SIZE',
    help: 'sizes the cache and the buffers for client traffic, such as 1GiB; at least 16MiB',
    fallback: MEMORY_BYTES_DEFAULT,
    parse: parseMemory,
  },
  maxConnections: {
    flag: '--max-connections',
    env: 'MILLRACE_MAX_CONNECTIONS',
    key: 'maxConnections',
    argument: 'N',
    help: 'limit on client connections, on all ports together; by default derived from --memory and the open-file limit',
    fallback: undefined,
    parse: (text) => parseInteger(text, 16, 10_000_000),
  },
  containers: {
    flag: '--containers',
    env: 'MILLRACE_CONTAINERS',
    key: 'containers',
    argument: 'N',
    help: `number of segment containers of a new store, ${CONTAINERS_DEFAULT} by default; cannot be changed later`,
    fallback: undefined,
    parse: (text) => parseInteger(text, 1, 4096),
  },
  mergeHoldOffMs: {
    flag: '--merge-hold-off',
    env: 'MILLRACE_MERGE_HOLD_OFF',
    key: 'mergeHoldOffMs',
    argument: 'DURATION',
    help: 'minimum time from a split to a merge of its segments, such as 30s or 10m',
    fallback: 10 * 60_000,
    parse: (text) => parseSpan(text, 0),
  },
  mergeColdMs: {
    flag: '--merge-cold',
    env: 'MILLRACE_MERGE_COLD',
    key: 'mergeColdMs',
    argument: 'DURATION',
    help: 'how long adjacent segments must have low load before they are merged',
    fallback: 30_000,
    parse: (text) => parseSpan(text, 1000, { days: 1 }),
  },
  segmentsMax: {
    flag: '--segments-max',
    env: 'MILLRACE_SEGMENTS_MAX',
    key: 'segmentsMax',
    argument: 'N',
    help: 'maximum number of segments that auto-scaling gives a stream',
    fallback: 1000,
    parse: (text) => parseInteger(text, 1, 10_000),
  },
  readerSegmentsMax: {
    flag: '--reader-segments-max',
    env: 'MILLRACE_READER_SEGMENTS_MAX',
    key: 'readerSegmentsMax',
    argument: 'N',
    help: 'maximum number of segments that a stream gets for slow readers; 0 scales by writes alone',
    fallback: 64,
    parse: (text) => parseInteger(text, 0, 10_000),
  },
  rescue: {
    flag: '--rescue',
    env: 'MILLRACE_RESCUE',
    key: 'rescue',
    argument: '',
    help: 'serve a restored backup without retention, expiry, compaction and auto-scaling, for `stream restore`',
    fallback: false,
    parse: parseBoolean,
  },
  retention: {
    flag: '--retention',
    env: 'MILLRACE_RETENTION',
    key: 'retention',
    argument: 'LIMIT',
    help: 'retention of new streams without their own policy, such as 7d, 10GiB or 7d,10GiB; by default keep everything',
    fallback: undefined,
    parse: parseRetention,
  },
  defaultKind: {
    flag: '--default-kind',
    env: 'MILLRACE_DEFAULT_KIND',
    key: 'defaultKind',
    argument: 'KIND',
    help: "kind of new streams whose policy names none: metadata, or plain for Pravega's readers",
    fallback: 'metadata',
    parse: parseDefaultKind,
  },
  capacity: {
    flag: '--capacity',
    env: 'MILLRACE_CAPACITY',
    key: 'capacity',
    argument: 'RATE',
    help: 'write rate that this server sustains, such as 200MB/s; weights and guaranteed rates need it',
    fallback: undefined,
    parse(text) {
      const rate = readRate(text)
      if (!(rate >= 64 * 1024)) throw new Error('must be a rate of at least 64KiB/s, such as 200MB/s')
      return rate
    },
  },
  transactionLeaseMaxMs: {
    flag: '--transaction-lease-max',
    env: 'MILLRACE_TRANSACTION_LEASE_MAX',
    key: 'transactionLeaseMaxMs',
    argument: 'DURATION',
    help: "longest lease of a transaction, and longest transaction.timeout.ms of Kafka's producers",
    fallback: TRANSACTION_LIMITS.leaseMsMax,
    // The defaults of Pravega's clients need 10 minutes.
    parse: (text) => parseSpan(text, 600_000, { days: 7 }),
  },
  transactionRetentionMs: {
    flag: '--transaction-retention',
    env: 'MILLRACE_TRANSACTION_RETENTION',
    key: 'transactionRetentionMs',
    argument: 'DURATION',
    help: 'how long the server remembers whether a transaction was committed or aborted',
    // As Kafka's transactional.id.expiration.ms, so that a job can pause for a week.
    fallback: 7 * 24 * 3_600_000,
    parse: (text) => parseSpan(text, DAY_MS, { days: 30 }),
  },
  tlsCert: {
    flag: '--tls-cert',
    env: 'MILLRACE_TLS_CERT',
    key: 'tlsCert',
    argument: 'FILE',
    help: 'server certificate (PEM); enables TLS on all ports, and is reloaded when it changes',
    fallback: undefined,
    parse: parseText,
  },
  tlsKey: {
    flag: '--tls-key',
    env: 'MILLRACE_TLS_KEY',
    key: 'tlsKey',
    argument: 'FILE',
    help: 'private key of the certificate (PEM)',
    fallback: undefined,
    parse: parseText,
  },
  tlsClientCa: {
    flag: '--tls-client-ca',
    env: 'MILLRACE_TLS_CLIENT_CA',
    key: 'tlsClientCa',
    argument: 'FILE',
    help: 'CA certificate (PEM) for mTLS; clients must present a certificate signed by it',
    fallback: undefined,
    parse: parseText,
  },
  logLevel: {
    flag: '--log-level',
    env: 'MILLRACE_LOG_LEVEL',
    key: 'logLevel',
    argument: 'LEVEL',
    help: `one of ${LOG_LEVELS.join(', ')}`,
    fallback: 'info',
    parse: parseLogLevel,
  },
  users: {
    flag: '--users',
    env: 'MILLRACE_USERS',
    key: 'users',
    argument: 'FILE',
    help: 'users file, see `millrace user`; by default `users` in the data directory',
    fallback: undefined,
    parse: parseText,
  },
  staticUsers: {
    flag: '--static-users',
    env: 'MILLRACE_STATIC_USERS',
    key: 'staticUsers',
    argument: 'FILE',
    help: 'file of read-only users, which hide other users of the same names',
    fallback: undefined,
    parse: parseText,
  },
  adminPasswordFile: {
    flag: '--admin-password-file',
    env: 'MILLRACE_ADMIN_PASSWORD_FILE',
    key: 'adminPasswordFile',
    argument: 'FILE',
    help: 'create the user admin with this password, if the store has never had users',
    fallback: undefined,
    parse: parseText,
  },
  oidcIssuer: {
    flag: '--oidc-issuer',
    env: 'MILLRACE_OIDC_ISSUER',
    key: 'oidcIssuer',
    argument: 'URL',
    help: 'URL of the OpenID Connect provider whose tokens are accepted',
    fallback: undefined,
    parse: parseIssuer,
  },
  oidcAudience: {
    flag: '--oidc-audience',
    env: 'MILLRACE_OIDC_AUDIENCE',
    key: 'oidcAudience',
    argument: 'TEXT',
    help: 'required `aud` claim of OIDC tokens',
    fallback: undefined,
    parse: parseText,
  },
  oidcGroups: {
    flag: '--oidc-groups',
    env: 'MILLRACE_OIDC_GROUPS',
    key: 'oidcGroups',
    argument: 'CLAIM',
    help: 'OIDC claim that lists the groups for `millrace user grant @GROUP`',
    fallback: 'groups',
    parse: parseText,
  },
  insecure: {
    flag: '--insecure',
    env: 'MILLRACE_INSECURE',
    key: 'insecure',
    argument: '',
    help: 'disable authentication, which gives every client all permissions',
    fallback: false,
    parse: parseBoolean,
  },
  auditLog: {
    flag: '--audit-log',
    env: 'MILLRACE_AUDIT_LOG',
    key: 'auditLog',
    argument: 'FILE',
    help: 'file or stream:SCOPE/STREAM that records changes and denied requests; by default denials go to the server log',
    fallback: undefined,
    parse: parseAuditLog,
  },
  report: {
    flag: '--report',
    env: 'MILLRACE_REPORT',
    key: 'report',
    argument: 'KIND=ADDRESS',
    help: 'push metrics to otlp=URL or statsd=HOST:PORT; can be repeated',
    fallback: [],
    isList: true,
    parse: (text) => parseTargets(text.split(',')),
  },
  reportIntervalMs: {
    flag: '--report-interval',
    env: 'MILLRACE_REPORT_INTERVAL',
    key: 'reportIntervalMs',
    argument: 'DURATION',
    help: 'time between two pushes of metrics',
    fallback: REPORT_INTERVAL_MS.default,
    parse: (text) => parseSpan(text, REPORT_INTERVAL_MS.min, { days: REPORT_INTERVAL_MS.max / DAY_MS }),
  },
}

const BACKENDS = {
  '': '',
  archive: 'archive or postgres://...',
  zk: 'zk://...',
  'zks://': 'zks://...',
} as const

interface Sources {
  /** The texts of the given flags, by the key of their setting. */
  readonly flags: Readonly<Record<string, string | undefined>>
  readonly env: Readonly<Record<string, string | undefined>>
  readonly file?: string | undefined
}

/** Returns a function that reads one setting. Both throw `ConfigError`. */
export function settingsReader(sources: Sources): <K extends keyof ServerConfig>(key: K) => ServerConfig[K] {
  const path = sources.file ?? sources.env['MILLRACE_CONFIG']
  if (looksSecret(path ?? '')) throw new ConfigError(notAPath('--config or MILLRACE_CONFIG'))
  const file = path === undefined ? {} : readFile(path)
  const value = <K extends keyof ServerConfig>(key: K): ServerConfig[K] => {
    const setting: Setting<ServerConfig[K]> = SETTINGS[key]
    const candidates = [
      { text: sources.flags[key], from: setting.flag },
      { text: sources.env[setting.env], from: setting.env },
      { text: file[key], from: `${key} in ${path}` },
    ]
    const given = candidates.find(({ text }) => text !== undefined && text !== '')
    if (given?.text === undefined) return setting.fallback
    const { needsCluster } = setting
    if (needsCluster !== undefined && backend()?.startsWith(needsCluster) !== true)
      throw new ConfigError(`${given.from} applies only with --cluster ${BACKENDS[needsCluster]}`.trimEnd())
    const isSecret = looksSecret(given.text)
    const isPath = ['FILE', 'DIR'].includes(setting.argument)
    // In JSON, the separators of a Windows path can be valid escapes.
    if (isPath && /^[a-z]:.*[\b\t\n\f\r]/i.test(given.text))
      throw new ConfigError(
        `${given.from} has a control character. In JSON, write each backslash of a path twice`,
      )
    if (isSecret && isPath) throw new ConfigError(notAPath(given.from))
    try {
      return setting.parse(given.text)
    } catch (error) {
      // A mistyped URL can have its password anywhere.
      const quote =
        key === 'cluster' || isSecret || given.text.includes('@') ? '' : ` is '${given.text}', but`
      throw new ConfigError(`${given.from}${quote} ${(error as Error).message}`)
    }
  }
  const backend = (): string | undefined => (isDatabaseUrl(value('cluster')) ? 'archive' : value('cluster'))
  return value
}

/** Throws `ConfigError`. */
export function readConfig(sources: Sources): ServerConfig {
  const value = settingsReader(sources)
  const [tlsCert, tlsKey, tlsClientCa] = [value('tlsCert'), value('tlsKey'), value('tlsClientCa')]
  if ((tlsCert ?? tlsClientCa) !== undefined && tlsKey === undefined)
    throw new ConfigError('TLS also needs a private key. Pass its file as --tls-key')
  if ((tlsKey ?? tlsClientCa) !== undefined && tlsCert === undefined)
    throw new ConfigError('TLS also needs a certificate. Pass its file as --tls-cert')
  const [oidcIssuer, oidcAudience, insecure] = [value('oidcIssuer'), value('oidcAudience'), value('insecure')]
  if ((oidcIssuer === undefined) !== (oidcAudience === undefined))
    throw new ConfigError(
      '--oidc-issuer and --oidc-audience must be set together, so that tokens for other applications are rejected',
    )
  if (oidcIssuer !== undefined && insecure)
    throw new ConfigError(
      '--insecure disables authentication, so --oidc-issuer has no effect. Remove one of them',
    )
  if ((value('bookkeeperTlsCert') === undefined) !== (value('bookkeeperTlsKey') === undefined))
    throw new ConfigError('--bookkeeper-tls-cert and --bookkeeper-tls-key must be set together')
  const [kafkaPort, kafkaListeners] = [value('kafkaPort'), value('kafkaListeners')]
  if (kafkaListeners.length > 0 && kafkaPort === undefined)
    throw new ConfigError('--kafka-listener needs --kafka-port')
  if (new Set(kafkaListeners.map(({ port }) => port)).size < kafkaListeners.length)
    throw new ConfigError('Each --kafka-listener needs a port of its own')
  return {
    data: value('data'),
    host: value('host'),
    controllerPort: value('controllerPort'),
    segmentStorePort: value('segmentStorePort'),
    httpPort: value('httpPort'),
    httpOrigins: value('httpOrigins'),
    httpHosts: value('httpHosts'),
    kafkaPort,
    kafkaListeners,
    trustProxy: value('trustProxy'),
    kafkaScope: value('kafkaScope'),
    kafkaPartitions: value('kafkaPartitions'),
    kafkaAutoCreate: value('kafkaAutoCreate'),
    advertise: value('advertise'),
    archive: archiveOf(value('archive'), value('data')),
    s3Encryption: value('s3Encryption'),
    s3KmsKey: value('s3KmsKey'),
    s3Addressing: value('s3Addressing'),
    archiveGraceMs: value('archiveGraceMs'),
    localSize: value('localSize'),
    takeOver: value('takeOver'),
    cluster: value('cluster'),
    peerPort: value('peerPort'),
    peerHost: value('peerHost'),
    nodeName: value('nodeName'),
    clusterFormat: value('clusterFormat'),
    drainTimeMs: value('drainTimeMs'),
    journalIntervalMs: value('journalIntervalMs'),
    acceptAsyncStandby: value('acceptAsyncStandby'),
    bookkeeperQuorum: value('bookkeeperQuorum'),
    bookkeeperTlsCa: value('bookkeeperTlsCa'),
    bookkeeperTlsCert: value('bookkeeperTlsCert'),
    bookkeeperTlsKey: value('bookkeeperTlsKey'),
    memoryBytes: value('memoryBytes'),
    maxConnections: value('maxConnections'),
    containers: value('containers'),
    mergeHoldOffMs: value('mergeHoldOffMs'),
    mergeColdMs: value('mergeColdMs'),
    segmentsMax: value('segmentsMax'),
    readerSegmentsMax: value('readerSegmentsMax'),
    rescue: value('rescue'),
    retention: value('retention'),
    defaultKind: value('defaultKind'),
    capacity: value('capacity'),
    transactionLeaseMaxMs: value('transactionLeaseMaxMs'),
    transactionRetentionMs: value('transactionRetentionMs'),
    tlsCert,
    tlsKey,
    tlsClientCa,
    logLevel: value('logLevel'),
    users: value('users'),
    staticUsers: value('staticUsers'),
    adminPasswordFile: value('adminPasswordFile'),
    oidcIssuer,
    oidcAudience,
    oidcGroups: value('oidcGroups'),
    insecure,
    auditLog: value('auditLog'),
    report: value('report'),
    reportIntervalMs: value('reportIntervalMs'),
  }
}

function readFile(path: string): Record<string, string> {
  let parsed: unknown
  try {
    parsed = JSON.parse(textOfFile(readFileSync(path)))
  } catch (error) {
    // V8 quotes the text around an unexpected token, which may be a password.
    const problem = (error as Error).message.replace(/^.* is not valid JSON$/s, 'It is not valid JSON')
    throw new ConfigError(`Cannot read the configuration ${path}: ${problem}`)
  }
  if (typeof parsed !== 'object' || parsed === null || Array.isArray(parsed))
    throw new ConfigError(`The configuration ${path} must be a JSON object of settings`)
  const values: Record<string, string> = {}
  for (const [key, value] of Object.entries(parsed)) {
    if (!Object.hasOwn(SETTINGS, key))
      throw new ConfigError(
        `Unknown setting ${key} in ${path}. Valid settings: ${Object.keys(SETTINGS).join(', ')}`,
      )
    const isList = Array.isArray(value) && SETTINGS[key as keyof ServerConfig].isList === true
    if (!isList && !['string', 'number', 'boolean'].includes(typeof value))
      throw new ConfigError(`${key} in ${path} must be a string, a number or a boolean`)
    values[key] = String(value)
  }
  return values
}

export function archiveOf(text: string | undefined, data: string): string | undefined {
  try {
    return text === undefined ? undefined : archiveUrlOf(text, data)
  } catch (error) {
    throw new ConfigError(`--archive ${(error as Error).message}`)
  }
}

function parseText(text: string): string {
  return text
}

/** Without TLS, an attacker on the network could replace the signing keys and impersonate any user. */
function parseIssuer(text: string): string {
  const { protocol, hostname } = URL.parse(text) ?? {}
  if (protocol !== 'https:' && !(protocol === 'http:' && isLoopback(hostname ?? '')))
    throw new Error('must be an https:// URL')
  if (/[\s?#]/.test(text)) throw new Error('must be a URL without spaces, a query or a fragment')
  return text
}

function parseBoolean(text: string): boolean {
  if (text !== 'true' && text !== 'false') throw new Error('must be true or false')
  return text === 'true'
}

function parseAuditLog(text: string): string {
  const name = text.startsWith('stream:') ? text.slice('stream:'.length) : undefined
  const [scope = '', stream = '', ...more] = name?.split('/') ?? ['a', 'a']
  const problem = more.length > 0 ? 'it has more than one /' : undefined
  const wrong = problem ?? userNameProblem('scope', scope) ?? writtenNameProblem('stream', stream)
  if (wrong !== undefined) throw new Error(`must be a file, or stream:SCOPE/STREAM: ${wrong}`)
  return text
}

function parseInteger(text: string, min: number, max: number): number {
  const value = Number(text)
  if (!/^\d+$/.test(text) || value < min || value > max)
    throw new Error(`must be a whole number from ${min} to ${max}`)
  return value
}

function parsePort(text: string): number {
  return parseInteger(text, 0, 65_535)
}

function parseHost(text: string): string {
  const { host, port } = parseAdvertise(text)
  if (port !== undefined) throw new Error('must be a host without a port. The port is --peer-port')
  return host
}

function parseBackend(text: string): string {
  if (
    text !== 'archive' &&
    !isDatabaseUrl(text) &&
    !/^zks?:\/\/[^/?@]+(\/[^?@]*)?(\?cluster=[\w.-]+)?$/.test(text)
  )
    throw new Error(
      'must be postgres://USER@HOST/DATABASE, archive, or zk://HOST:PORT,.../ledgers with an optional ?cluster=NAME',
    )
  return text
}

function parseNodeName(text: string): string {
  if (!/^[\w.:-]{1,255}$/.test(text)) throw new Error('must be at most 255 letters, digits and _ . : -')
  return text
}

/** A journal that is silent for a few seconds counts as dead. */
function parseJournalInterval(text: string): number {
  const ms = readSpan(text)
  if (!(ms >= 0 && ms <= 1000)) throw new Error('must be a duration from 0ms to 1s, such as 250ms')
  return ms
}

function parseQuorum(text: string): { write: number; ack: number } {
  const [write = 0, ack = 0] = /^(\d{1,2})\/(\d{1,2})$/.exec(text)?.slice(1).map(Number) ?? []
  if (ack < 1 || ack > write) throw new Error('must be WRITE/ACK with ACK from 1 to WRITE, such as 3/2')
  return { write, ack }
}

const DAY_MS = 86_400_000

function parseSpan(text: string, minMs: number, { days }: { days: number } = { days: 30 }): number {
  const span = readSpan(text)
  if (!(span >= minMs && span <= days * DAY_MS))
    throw new Error(
      `must be a duration from ${minMs / 1000}s to ${days}d, such as ${minMs > 90_000 ? '36h or 2d' : '90s or 10m'}`,
    )
  return span
}

function parseMemory(text: string): number {
  const bytes = readSize(text)
  if (!(bytes >= MEMORY_BYTES_MIN)) throw new Error('must be a size of at least 16MiB, such as 256MiB')
  return bytes
}

/** A bare number is refused: it may be meant as days, and a wrong guess deletes events. */
function parseRetention(text: string): Retention {
  const { ageMs, bytes } = readAgeAndSize(text.split(',')) ?? {}
  if (ageMs !== undefined) return { ageMs, ...(bytes !== undefined && { bytes }) }
  if (bytes !== undefined) return { bytes }
  throw new Error('must be a duration or a size, such as 7d or 10GiB, or one of each, such as 7d,10GiB')
}

function parseScope(text: string): string {
  const problem = userNameProblem('scope', text)
  if (problem !== undefined) throw new Error(problem)
  return text
}

function parseDefaultKind(text: string): DefaultKind {
  if (text !== 'metadata' && text !== 'plain') throw new Error('must be metadata or plain')
  return text
}

function parseLogLevel(text: string): LogLevel {
  const level = LOG_LEVELS.find((known) => known === text)
  if (level === undefined) throw new Error(`must be one of ${LOG_LEVELS.join(', ')}`)
  return level
}
