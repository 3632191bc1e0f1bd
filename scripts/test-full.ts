/**
 * `npm run test:full [PART...]`: runs the tests that are too slow for `npm test` or need more than Node. Without a name
 * it runs every part but the soak. Keep a new part under 30 minutes on two cores.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from './jobs.ts'
import type { PeerName } from './peer-names.ts'
import { isSlow, testFiles } from './test-sets.ts'

interface Part {
  readonly about: string
  readonly peers: readonly PeerName[]
  /** Each step is a script and its arguments. */
  readonly steps: readonly (readonly string[])[]
  /** It runs only when it is named. */
  readonly isOnRequest?: true
  /** Its steps get the options that follow its name. */
  readonly takesOptions?: true
}

const CRASH = 'interop/crash/run.ts'
const CONNECTORS = 'interop/connectors.ts'
const INTEROP = 'interop/pravega/run.ts'
const KAFKA = 'interop/kafka/run.ts'
const QUEUES = 'interop/kafka/queues/run.ts'
const KAFKA_PEERS: readonly PeerName[] = [
  'kafka-java',
  'kafka-connect',
  'kafka-python',
  'kafka-node',
  'kafka-go',
  'kcat',
  'pravega-java',
]

const PARTS: Readonly<Record<string, Part>> = {
  simulations: {
    about: 'all seeds and sizes, the slow tests and the planted bugs. Takes --shard I/N',
    peers: [],
    steps: [['scripts/test.ts', ...testFiles().filter((file) => isSlow(file) || isSized(file))]],
    takesOptions: true,
  },
  explore: {
    about: 'the simulation of all features together, on new seeds for 20 minutes',
    peers: [],
    steps: [['scripts/sim.ts', 'combined', '--minutes', '20', '--first', String(Date.now())]],
  },
  heap: {
    about: 'memory and file leaks over 100 repetitions of a workload',
    peers: [],
    steps: [['scripts/heap.ts']],
  },
  limits: {
    about: 'every HTTP route and Kafka API without permission, and with its largest requests on a small heap',
    peers: [],
    steps: [['interop/limits/run.ts']],
  },
  crash: {
    about: 'kill -9 and power cuts under load, and a planted fsync bug',
    peers: ['pravega-java'],
    steps: [
      [CRASH, '--cycles', '20'],
      [CRASH, '--cycles', '20', '--power'],
      [CRASH, '--cycles', '3', '--sync-does-nothing'],
    ],
  },
  'previous-version': {
    about: 'upgrades from and downgrades to the previous version, of a server and a cluster under load',
    peers: ['pravega-java', 'minio'],
    steps: [[CRASH, '--cycles', '6', '--previous-version'], ['interop/cluster/run-upgrade.ts']],
  },
  'large-checkpoint': {
    about:
      'a cluster of the last release of format 11 is stuck on a table of 1.1 GB in PostgreSQL, and is upgraded',
    peers: ['postgresql'],
    steps: [['interop/postgres/large-checkpoint.ts']],
  },
  released: {
    about:
      'each release writes a store or a cluster, which is migrated through interruptions, and real clients continue its work',
    peers: ['minio', 'pravega-server', 'postgresql'],
    steps: [
      ['interop/released/run.ts'],
      ['interop/released/run-clusters.ts'],
      ['interop/released/mirrors.ts'],
    ],
  },
  java: {
    about: "Pravega's Java client, alone and together with our client",
    peers: ['pravega-java', 'minio'],
    steps: [[INTEROP, '--client', 'java']],
  },
  'java-cluster': {
    about: 'the part java, with three nodes instead of each server',
    peers: ['pravega-java', 'minio'],
    steps: [[INTEROP, '--client', 'java', '--cluster', 'directory']],
  },
  'cluster-faults': {
    about:
      'three nodes on MinIO, BookKeeper and PostgreSQL are killed, paused, drained and partitioned under load',
    peers: ['pravega-java', 'pravega-server', 'minio', 'nftables', 'postgresql'],
    steps: [
      ['interop/cluster/run.ts', 'minio', '--long'],
      ['interop/cluster/run.ts', 'bookkeeper', '--long'],
      ['interop/cluster/run.ts', 'postgres', '--long'],
      ['interop/cluster/run.ts', 'postgres-minio', '--long'],
    ],
  },
  'cluster-pauses': {
    about: 'how long clients wait when a node is isolated, or an upload gets no answer',
    peers: ['pravega-server', 'minio', 'nftables'],
    steps: [
      ['interop/cluster/run-pauses.ts', 'minio'],
      ['interop/cluster/run-pauses.ts', 'bookkeeper'],
    ],
  },
  elastic: {
    about:
      'one, four and two workers on three nodes, with kill -9 of a worker and the controller: the lag falls',
    peers: ['postgresql'],
    steps: [['interop/elastic/run.ts']],
  },
  routine: {
    about:
      'grants, certificates, backups and restarts on three nodes, under five clients with their defaults',
    peers: ['pravega-java', 'pravega-server', 'kafka-java', 'kafka-python', 'minio', 'postgresql'],
    steps: [
      ['interop/routine/run.ts', 'postgres-minio'],
      ['interop/routine/run.ts', 'bookkeeper'],
    ],
  },
  recovery: {
    about:
      'backups of a server and a cluster under load and kill -9, restores on new storage, and verify after damage',
    peers: ['pravega-java', 'pravega-server', 'kafka-java', 'kcat', 'minio'],
    steps: [
      ['interop/recovery/run-server.ts'],
      ['interop/recovery/run.ts', 'minio'],
      ['interop/recovery/run.ts', 'bookkeeper'],
      ['interop/cluster/run-users.ts', 'minio'],
      ['interop/cluster/run-users.ts', 'bookkeeper'],
    ],
  },
  orders: {
    about: 'an order service and Java clients follow the guide through a restore, promotions and a fail-back',
    peers: ['pravega-java', 'kafka-java', 'minio'],
    steps: [['interop/orders/run.ts']],
  },
  'postgres-adapter': {
    about:
      '@millrace/postgres against PostgreSQL and PgBouncer: TLS, privileges, standbys, limits and a full disk',
    peers: ['postgresql', 'pgbouncer'],
    steps: [['interop/postgres/adapter.ts']],
  },
  'postgres-fail-over': {
    about: "three nodes under Java clients and an ordered queue, while PostgreSQL's standby is promoted",
    peers: ['postgresql', 'pgbouncer', 'pravega-java', 'kafka-java', 'minio'],
    steps: [['interop/postgres/fail-over.ts']],
  },
  'recipe-analysis': {
    about: "the guide's DuckDB, pandas and Polars on a stream that scales, with broken downloads and a token",
    peers: ['dataframes'],
    steps: [['interop/recipes/analysis.ts']],
  },
  'recipe-postgres': {
    about: "the guide's outbox and projection as two replicas on PostgreSQL, through kill -9 and restores",
    peers: ['postgresql', 'pgbouncer'],
    steps: [['interop/recipes/postgres.ts']],
  },
  python: {
    about: "Pravega's Python client",
    peers: ['pravega-java', 'pravega-python'],
    steps: [[INTEROP, '--client', 'python']],
  },
  rust: {
    about: "Pravega's Rust client",
    peers: ['pravega-java', 'pravega-rust'],
    steps: [[INTEROP, '--client', 'rust']],
  },
  kafka: {
    about: "Kafka's clients and tools, Kafka Streams and Kafka Connect, also through kill -9",
    peers: KAFKA_PEERS,
    steps: [[KAFKA]],
  },
  'kafka-cluster': {
    about: 'the part kafka with three nodes instead of each server, and nodes that fail, join and drain',
    peers: [...KAFKA_PEERS, 'minio'],
    steps: [[KAFKA, '--cluster']],
  },
  queues: {
    about:
      "share groups with Kafka's clients and tools, and process() against Kafka Streams, through kill -9",
    peers: ['kafka-java', 'kafka-python', 'kafka-go', 'kcat', 'minio'],
    steps: [[QUEUES], [QUEUES, '--cluster']],
  },
  'postgres-tools': {
    about:
      'every command on PostgreSQL with and without a bucket, bad input, copies and upgrades of the database, and its password',
    peers: ['postgresql', 'postgresql-12'],
    steps: [['interop/postgres/tools.ts']],
  },
  'deploy-postgres': {
    about: "npm run cluster, the chart's pods and the guide's commands on PostgreSQL",
    peers: ['postgresql', 'helm', 'azurite', 'fake-gcs-server'],
    steps: [['interop/deploy/postgres.ts']],
  },
  kubernetes: {
    about:
      'the Helm chart on a real Kubernetes: autoscaling, an upgrade and a rollback under load. Needs root',
    peers: ['kubernetes', 'minio', 'pravega-java'],
    steps: [['interop/kubernetes/run.ts']],
  },
  mesos: {
    about: 'millrace mesos on a real Mesos: scaling under three clients, kills of every part, and bad input',
    peers: ['mesos', 'postgresql', 'pravega-java'],
    steps: [['interop/mesos/run.ts']],
  },
  migration: {
    about: 'the guide for moving from Kafka, with a real broker, MirrorMaker 2 and a registry, under load',
    peers: ['apicurio', 'jq', 'kafka-broker', 'kafka-connect', 'kafka-java'],
    steps: [['interop/migration/run.ts'], ['interop/migration/run.ts', '--cluster']],
  },
  sites: {
    about: "a migration from Pravega's server, fail-over and active-active, with Java clients and cut links",
    peers: ['kafka-java', 'kcat', 'pravega-java', 'pravega-server'],
    steps: [['interop/sites/run.ts']],
  },
  rest: {
    about: "the same requests to the REST APIs of Pravega's server and of Millrace",
    peers: ['pravega-server'],
    steps: [['interop/rest/run.ts']],
  },
  'schema-registry': {
    about: "Pravega's schema registry server, which stores its schemas in Millrace",
    peers: ['schema-registry'],
    steps: [['interop/schema-registry/run.ts']],
  },
  schemas: {
    about: "Confluent's serializers and its client of the schema registry, on one server and on three nodes",
    peers: ['confluent-serializers'],
    steps: [['interop/schemas/run.ts'], ['interop/schemas/run.ts', '--cluster']],
  },
  'schema-verdicts': {
    about: "our verdicts on the compatibility of schemas against Apache Avro's and buf's",
    peers: ['avro', 'buf'],
    steps: [['interop/schemas/verdicts.ts']],
  },
  'connectors-core': {
    about: 'what all connectors share: cuts, transactions, errors, TLS and a cluster',
    peers: ['engines'],
    steps: [[CONNECTORS, 'core']],
  },
  'connectors-flink': {
    about:
      "the source, sink and SQL connector on Flink 1.20 and 2.x, Flink's test suites and its Kafka connector",
    peers: ['engines'],
    steps: [[CONNECTORS, 'flink']],
  },
  'connectors-spark': {
    about: "the source and sink on Spark 3.5 and 4.x, and Spark's Kafka connector",
    peers: ['engines'],
    steps: [[CONNECTORS, 'spark']],
  },
  'connectors-beam': {
    about: "reads and writes on Beam's direct runner",
    peers: ['engines'],
    steps: [[CONNECTORS, 'beam']],
  },
  'connectors-hadoop': {
    about: 'MapReduce jobs that read through the server',
    peers: ['engines'],
    steps: [[CONNECTORS, 'hadoop']],
  },
  hadoop: {
    about: 'connectors/hadoop: MapReduce jobs read a stream from the archive while Millrace is stopped',
    peers: ['hadoop', 'hadoop-s3a', 'minio'],
    steps: [['interop/hadoop/run.ts']],
  },
  gateway: {
    about: "millrace gateway with libnfs, Linux's NFS client under QEMU, hadoop fs and fsspec",
    peers: ['libnfs', 'linux', 'hadoop', 'hdfs-python'],
    steps: [['interop/gateway/run.ts']],
  },
  web: {
    about:
      'millrace/web and EventSource in Chromium, through crashes and expiring tokens, and HTTP/2 with curl',
    peers: ['chromium'],
    steps: [['interop/web/run.ts']],
  },
  'recipe-nextjs': {
    about: 'examples/nextjs in Chromium, through reloads, two replicas, kill -9 and a hot reload',
    peers: ['chromium'],
    steps: [['interop/recipes/nextjs.ts']],
  },
  'recipe-bullmq': {
    about: 'examples/from-bullmq: the same tasks with BullMQ on Redis and with Millrace',
    peers: ['redis'],
    steps: [['interop/recipes/bullmq.ts']],
  },
  'recipe-flights': {
    about: "examples/flights on three nodes, with three protocols and kill -9: its totals equal DuckDB's",
    peers: ['chromium'],
    steps: [['interop/recipes/flights.ts']],
  },
  'flights-pipeline': {
    about:
      'three stages of examples/flights on PostgreSQL, through kills, an outage and a backfill, against DuckDB',
    peers: ['postgresql'],
    steps: [['interop/recipes/flights-pipeline.ts']],
  },
  'recipe-python-and-go': {
    about: "the guide's producers, consumers and workers in Python and Go, through splits and kill -9",
    peers: ['kafka-python', 'kafka-go'],
    steps: [['interop/recipes/python-and-go.ts']],
  },
  nginx: {
    about: "the guide's nginx over three nodes, with curl and Chromium, through crashes and restarts",
    peers: ['nginx', 'chromium'],
    steps: [['interop/nginx/run.ts']],
  },
  console: {
    about: 'every page and dialog of the console in Chromium, with axe-core',
    peers: ['chromium', 'postgresql'],
    steps: [['interop/console/run.ts']],
  },
  monitoring: {
    about:
      'Prometheus with the dashboard and the alert rules, statsd_exporter and an OpenTelemetry Collector',
    peers: ['prometheus', 'statsd-exporter', 'otel-collector', 'postgresql'],
    steps: [['interop/monitoring/run.ts']],
  },
  'object-stores': {
    about:
      'the acceptance suite, error messages and access rights against MinIO, SeaweedFS, HDFS and PostgreSQL, and the probe against rclone',
    peers: ['minio', 'rclone', 'seaweedfs', 'tinyproxy', 'hadoop', 'postgresql'],
    steps: [
      ['interop/object-stores/s3.ts'],
      ['interop/object-stores/s3-setups.ts'],
      ['interop/object-stores/proxied-requests.ts'],
      ['interop/object-stores/hdfs.ts'],
      ['interop/object-stores/postgres.ts'],
      ['interop/object-stores/rights.ts'],
    ],
  },
  clouds: {
    about:
      'the acceptance suite, credentials, archives and backups against the emulators Azurite and fake-gcs-server',
    peers: ['azurite', 'fake-gcs-server', 'postgresql'],
    steps: [['interop/object-stores/azure.ts'], ['interop/object-stores/gcs.ts']],
  },
  bookkeeper: {
    about: 'the acceptance suites, error messages and failures against ZooKeeper and real bookies',
    peers: ['pravega-server'],
    steps: [
      ['interop/bookkeeper/backend.ts'],
      ['interop/bookkeeper/convert.ts'],
      ['interop/bookkeeper/restore.ts'],
      ['interop/bookkeeper/verify.ts'],
    ],
  },
  openapi: {
    about: 'schemathesis against the OpenAPI document, and HTTP clients across a kill -9',
    peers: ['schemathesis'],
    steps: [['interop/http/run.ts'], ['interop/http/restart.ts']],
  },
  docs: {
    about: 'the documentation website: all links and anchors, and its search in Chromium',
    peers: ['chromium'],
    steps: [['interop/docs/run.ts']],
  },
  bundlers: {
    about: 'the features of the packed library in bundles of esbuild and Next.js',
    peers: ['bundlers'],
    steps: [['interop/platforms/bundlers.ts']],
  },
  platform: {
    about: 'the packed library on this operating system: kills, two processes, a queue and backups',
    peers: [],
    steps: [['interop/platforms/run.ts']],
  },
  package: {
    about: 'the packed npm package on every supported Node, on Bun and Deno, in bundlers and test runners',
    peers: [],
    steps: [['scripts/pack-check.ts', '--tools']],
  },
  soak: {
    about:
      'all features on three nodes, with faults, for two hours. Takes --minutes, --fault-every and --out',
    peers: ['pravega-java', 'kafka-java', 'minio', 'postgresql', 'nftables'],
    steps: [['interop/soak/run.ts']],
    isOnRequest: true,
    takesOptions: true,
  },
}

/** Whether the file takes its sizes from size.ts, directly or through a helper. */
function isSized(file: string): boolean {
  return /^import .*\/(size|cluster\/liveness)\.ts'$/m.test(readFileSync(join(ROOT, file), 'utf8'))
}

function runPart({ peers, steps, takesOptions }: Part, options: readonly string[]): boolean {
  if (peers.length > 0 && !runStep(['interop/peers.ts', ...peers])) return false
  return steps.map((step) => runStep(takesOptions ? [...step, ...options] : step)).every((passed) => passed)
}

function runStep(args: readonly string[]): boolean {
  console.log(`\n$ node ${args.length > 10 ? `${args[0]} (${args.length - 1} files)` : args.join(' ')}`)
  const env = { ...process.env, TEST_SIZE: 'full' }
  const { status, signal } = spawnSync(process.execPath, args, { cwd: ROOT, env, stdio: 'inherit' })
  if (signal !== null) console.log(`Killed by ${signal}`)
  return status === 0
}

function usage(): string {
  const parts = Object.entries(PARTS).map(([name, { about }]) => `  ${name.padEnd(22)}${about}`)
  return `Usage: npm run test:full [PART...]\n\nWithout a part, all of them run, except soak:\n${parts.join('\n')}`
}

function main(args: readonly string[]): number {
  if (args.includes('--help')) {
    console.log(usage())
    return 0
  }
  const at = args.findIndex((arg, nth) => arg.startsWith('--') && PARTS[args[nth - 1] ?? '']?.takesOptions)
  const named = at < 0 ? args : args.slice(0, at)
  const unknown = named.find((name) => !Object.hasOwn(PARTS, name))
  if (unknown !== undefined) {
    console.error(`Unknown part '${unknown}'.\n\n${usage()}`)
    return 2
  }
  const names = named.length > 0 ? named : Object.keys(PARTS).filter((name) => !PARTS[name]!.isOnRequest)
  const results = names.map((name, index) => {
    console.log(`\n=== Part ${index + 1} of ${names.length}, ${name}: ${PARTS[name]!.about}`)
    const started = performance.now()
    return {
      name,
      passed: runPart(PARTS[name]!, args.slice(named.length)),
      minutes: (performance.now() - started) / 60_000,
    }
  })
  console.log()
  for (const { name, passed, minutes } of results)
    console.log(`${passed ? 'ok  ' : 'FAIL'} ${minutes.toFixed(1).padStart(5)} min  ${name}`)
  return results.every(({ passed }) => passed) ? 0 : 1
}

process.exitCode = main(process.argv.slice(2))
