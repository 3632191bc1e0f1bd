/** Runs Kafka: one server, which is also its own controller. */
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { javaIn } from '../../scripts/harness/java.ts'
import { freePorts } from '../server.ts'
import { makeDirectory } from './directories.ts'
import { LOCAL, plainTarget, START_MS_MAX, type Target, untilOpen, writeLines } from './target.ts'

export const KAFKA_PROJECT: string = join(import.meta.dirname, 'kafka')

const MIB = 1024 ** 2
/** Any 16 bytes. */
const CLUSTER_ID = Buffer.from('millrace-bench-1').toString('base64url')
export const QUIET = '-Dorg.slf4j.simpleLogger.defaultLogLevel=warn'
/** Those of Kafka's own start script. */
const SERVER_OPTIONS = [
  '-Xms1g',
  '-Xmx1g',
  '-XX:+UseG1GC',
  '-XX:MaxGCPauseMillis=20',
  '-XX:InitiatingHeapOccupancyPercent=35',
  '-XX:+ExplicitGCInvokesConcurrent',
]
export interface KafkaOptions {
  /** For each topic. Topics are created by their first producer. */
  readonly partitions: number
  /** Whether events are synced before they are acknowledged. By default Kafka leaves that to the operating system. */
  readonly synced: boolean
}

/** Starts a new server. The caller has built `KAFKA_PROJECT`. */
export async function startKafka({ partitions, synced }: KafkaOptions): Promise<Target> {
  const directory = makeDirectory('kafka')
  const [port = 0, controllerPort = 0] = await freePorts(2)
  const config = writeLines(join(directory, 'server.properties'), [
    'process.roles=broker,controller',
    'node.id=1',
    `controller.quorum.voters=1@${LOCAL}:${controllerPort}`,
    `listeners=PLAINTEXT://${LOCAL}:${port},CONTROLLER://${LOCAL}:${controllerPort}`,
    'controller.listener.names=CONTROLLER',
    'transaction.state.log.replication.factor=1',
    'transaction.state.log.min.isr=1',
    `log.dirs=${join(directory, 'log')}`,
    `num.partitions=${partitions}`,
    'offsets.topic.replication.factor=1',
    'group.initial.rebalance.delay.ms=0',
    'share.coordinator.state.topic.replication.factor=1',
    'share.coordinator.state.topic.min.isr=1',
    // With the defaults, share consumers wait for their assignments, and for each other's locks.
    'group.share.assignment.interval.ms=0',
    'group.share.partition.max.record.locks=4000',
    // The default is 1 MiB, headers included.
    `message.max.bytes=${2 * MIB}`,
    // What topics have as `flush.messages` unless they set it themselves.
    ...(synced ? ['log.flush.interval.messages=1'] : []),
  ])
  const format = [QUIET, 'kafka.tools.StorageTool', 'format', '-t', CLUSTER_ID, '-c', config]
  await new Child({ name: 'kafka format', ...javaIn(KAFKA_PROJECT, format) }).finish(START_MS_MAX)
  const child = new Child({
    name: 'kafka',
    ...javaIn(KAFKA_PROJECT, [...SERVER_OPTIONS, QUIET, 'kafka.Kafka', config]),
  })
  const server = plainTarget({
    uri: `${LOCAL}:${port}`,
    durability: synced ? 'D2' : 'D1',
    children: [child],
    directory,
  })
  try {
    await untilOpen(port, child)
    return server
  } catch (error) {
    await server.stop()
    throw error
  }
}
