/** Runs a server until it is stopped, and logs its events. */
import { once } from 'node:events'
import { flushCompileCache } from 'node:module'
import type { TaskEvent } from '../../../base/concurrency/tasks.ts'
import { NetworkError } from '../../../base/host.ts'
import { halfOfHeap } from '../../../base/node/heap.ts'
import { nodeHost } from '../../../base/node/host.ts'
import { migrateForServe } from '../../../maintenance/migrate/server/node-serve.ts'
import { parentSegmentName, userStreamOf } from '../../../protocol/names.ts'
import { type ServerConfig, SETTINGS } from '../../../server/config.ts'
import { type Server, type ServerEvent, type ServerOptions, startServer } from '../../../server/server.ts'
import type { TlsEvent, TlsFiles } from '../../../server/security/tls-files.ts'
import { showVolume, VolumeWatch } from '../../../server/monitoring/volume-watch.ts'
import { CommandError, Exit } from '../../exit.ts'
import {
  releaseStartupMemory,
  shrinkBufferPool,
  stopPretenuring,
  tuneCompilers,
  releaseMemoryAfterBursts,
} from '../../v8-settings.ts'
import { LogLimiter } from '../../../server/logging/log-limiter.ts'
import { announce, type Recovery } from './announce.ts'
import { logCluster } from './cluster-log.ts'
import { clusterOptionsOf, drain } from './serve-cluster.ts'
import { openAccess } from './serve-access.ts'
import { ServerLog } from './server-log.ts'
import { TaskLog } from './task-log.ts'
import { hostWith } from '../../s3-options.ts'
import { showDuration } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'

/** For each kind of log line that clients can trigger. */
const LINES_PER_MINUTE = 10
/** By this time, the clients that waited for the server have reconnected. */
const TRIM_AFTER_MS = 3000

/** Resolves when the server has been stopped by a signal. */
export async function serve(
  terminal: Terminal,
  config: ServerConfig,
  { json }: { json: boolean },
): Promise<void> {
  shrinkBufferPool()
  const stopping = terminal.stopSignal()
  const isPlainText = terminal.watched && !json
  const log = new ServerLog(config.logLevel, isPlainText ? terminal : undefined)
  const { clock, disk } = nodeHost()
  const limited = (level: 'warn' | 'error', message: string): LogLimiter<object> =>
    new LogLimiter({
      clock,
      limit: LINES_PER_MINUTE,
      write: (fields) => log.write(level, fields, message),
      summarize: (times, last) =>
        log.write(level, { ...last, times }, `${message}: ${times} more suppressed, showing the last`),
    })
  const drops = limited('warn', 'connection dropped')
  const failedCalls = limited('error', 'call failed')
  const corruptReads = limited('error', 'found corrupt data; run `millrace verify` to list all of it')
  const taskLog = new TaskLog(log, clock)
  // A failed worker thread is such a warning. Node's own listener would print it as text between the lines of the log.
  process.removeAllListeners('warning').on('warning', ({ message }) => log.write('warn', {}, message))
  let recovery: Recovery | undefined
  let fail: ((error: Error) => void) | undefined
  const failure = new Promise<Error>((resolveFailure) => {
    fail = resolveFailure
  })
  const tls = await openTls(config, log)
  const shown = { log, terminal: isPlainText ? terminal : undefined }
  await migrateForServe({
    ...shown,
    host: hostWith(config),
    config,
    tls: tls?.current(),
    signal: stopping,
  }).catch((error: unknown) => {
    tls?.close()
    throw stopping.aborted
      ? new CommandError(Exit.failed, 'Stopped during the migration. The next start repeats it')
      : error
  })
  const started = Promise.withResolvers<Server>()
  // A failed start is thrown below. The audit log may never await this promise.
  started.promise.catch(() => undefined)
  const access = await openAccess({ config, terminal, log, json, server: started.promise }).catch(
    (error: unknown) => {
      throw nameThePort(error, config)
    },
  )
  const watch = new VolumeWatch({
    clock,
    disk,
    directory: config.data,
    onWarning: (volume) => {
      const problem = server.store.archive?.problem
      log.write('warn', { ...volume }, showVolume(volume) + (problem === undefined ? '' : `. ${problem}`))
    },
  })
  const parts = { tls: tls?.current, logins: access.logins }
  const server = await start(config, parts, stopping, (event) => {
    if (event.kind === 'replaying') {
      if (isPlainText) showReplay(terminal, event)
    } else if (event.kind === 'audit') access.record(event.event)
    else if (event.kind === 'connection-broken')
      drops.add({ remote: event.remote, reason: event.reason.message })
    else if (event.kind === 'call-failed') failedCalls.add({ rpc: event.rpc, err: event.error })
    else if (event.kind === 'task-failed' || event.kind === 'task-recovered') taskLog.add(event)
    else if (event.kind === 'corrupt-read') corruptReads.add(fieldsOfRead(event))
    else if (event.kind === 'recovered') recovery = event.summary
    else logEvent(log, event)
    if (event.kind === 'store-failed') fail?.(event.error)
  }).catch(async (error: unknown) => {
    tls?.close()
    started.reject(error)
    await access.close()
    throw error
  })
  started.resolve(server)
  try {
    await watch.start()
    await announce({ terminal, log, config, server, recovery, json, isPlainText })
    // Node saves the compiled code of libraries only at a normal exit. Saving it now speeds up the next start even after a kill.
    flushCompileCache()
    tuneCompilers()
    stopPretenuring()
    releaseMemoryAfterBursts()
    const atStart = performance.eventLoopUtilization()
    setTimeout(() => releaseStartupMemory(performance.eventLoopUtilization(atStart)), TRIM_AFTER_MS).unref()
    const end = stopping.aborted ? undefined : await Promise.race([once(stopping, 'abort'), failure])
    if (end instanceof Error)
      throw new CommandError(Exit.failed, `The store failed: ${end.message}`, { cause: end })
    if (isPlainText) terminal.note('Stopping.')
    else log.write('info', { signal: stopping.reason as unknown }, 'stopping')
    // Before the audit log is closed, because a draining node still serves clients.
    await drain(server, config, log)
  } finally {
    watch.close()
    tls?.close()
    await access.close()
    await server
      .close()
      .catch((error: unknown) => log.write('error', { err: error }, 'the store did not close cleanly'))
    drops.flush()
    failedCalls.flush()
    taskLog.flush()
    corruptReads.flush()
    await log.end()
  }
}

/** Resolves with undefined if TLS is off. */
async function openTls(config: ServerConfig, log: ServerLog): Promise<TlsFiles | undefined> {
  const { tlsCert: cert, tlsKey: key, tlsClientCa: clientCa } = config
  if (cert === undefined || key === undefined) return undefined
  const { TlsFiles } = await import('../../../server/security/tls-files.ts')
  return TlsFiles.open({
    host: nodeHost(),
    paths: { cert, key, clientCa },
    onEvent: (event) => logTls(log, event),
  })
}

async function start(
  config: ServerConfig,
  { tls, logins }: Pick<NonNullable<ServerOptions['listen']>, 'tls' | 'logins'>,
  stopping: AbortSignal,
  onEvent: (event: ServerEvent) => void,
): Promise<Server> {
  const { host, httpOrigins: origins, httpHosts: hosts, kafkaPort } = config
  const [httpPort, ...otherPorts] = config.httpPort
  return startServer({
    host: hostWith(config),
    stopping,
    data: config.data,
    memoryBytes: config.memoryBytes,
    maxConnections: config.maxConnections,
    stateBytesMax: halfOfHeap(),
    containers: config.containers,
    retention: config.retention,
    defaultKind: config.defaultKind,
    rescue: config.rescue,
    capacity: config.capacity,
    transactions: { leaseMsMax: config.transactionLeaseMaxMs, keptMs: config.transactionRetentionMs },
    autoScaling: {
      holdOffMs: config.mergeHoldOffMs,
      coldMs: config.mergeColdMs,
      segmentsMax: config.segmentsMax,
      readerSegmentsMax: config.readerSegmentsMax,
    },
    holder: 'millrace serve',
    archive: {
      url: config.archive,
      localBytesMax: config.localSize,
      graceMs: config.archiveGraceMs,
      takeOver: config.takeOver,
      recheck: true,
    },
    cluster: clusterOptionsOf(config),
    report: config.report,
    reportIntervalMs: config.reportIntervalMs,
    listen: {
      controller: { host, port: config.controllerPort },
      segmentStore: { host, port: config.segmentStorePort },
      http:
        httpPort === undefined
          ? undefined
          : { address: { host, port: httpPort }, otherPorts, origins, hosts, trustProxy: config.trustProxy },
      kafka:
        kafkaPort === undefined
          ? undefined
          : {
              address: { host, port: kafkaPort },
              advertised: config.kafkaListeners.find(({ port }) => port === kafkaPort)?.advertised,
              listeners: config.kafkaListeners.filter(({ port }) => port !== kafkaPort),
              scope: config.kafkaScope,
              partitions: config.kafkaPartitions,
              createsTopics: config.kafkaAutoCreate,
            },
      advertise: config.advertise,
      tls,
      logins,
    },
    onEvent,
  }).catch((error: unknown) => {
    throw nameThePort(error, config)
  })
}

const PORTS = ['controllerPort', 'segmentStorePort', 'httpPort', 'kafkaPort', 'peerPort'] as const

function nameThePort(error: unknown, config: ServerConfig): unknown {
  if (!(error instanceof NetworkError) || error.code !== 'in-use') return error
  const isTaken = (port: number | undefined): boolean => port !== undefined && port === error.port
  if (config.kafkaListeners.some(({ port }) => port !== config.kafkaPort && isTaken(port)))
    return new CommandError(Exit.failed, `${error.message}; choose another port for --kafka-listener`, {
      cause: error,
    })
  const taken = PORTS.find((key) => [config[key]].flat().some(isTaken))
  if (taken === undefined) return error
  return new CommandError(
    Exit.failed,
    `${error.message}; choose another port with ${SETTINGS[taken].flag} N, or 0 for any free port`,
    { cause: error },
  )
}

function showReplay(terminal: Terminal, progress: { doneBytes: number; totalBytes: number }): void {
  const { doneBytes, totalBytes } = progress
  const percent = totalBytes === 0 ? 100 : Math.floor((doneBytes / totalBytes) * 100)
  terminal.progress(`Replaying the log: ${percent} %`)
}

function logEvent(
  log: ServerLog,
  event: Exclude<
    ServerEvent,
    | { kind: 'replaying' | 'audit' | 'connection-broken' | 'call-failed' | 'corrupt-read' | 'recovered' }
    | TaskEvent
  >,
): void {
  switch (event.kind) {
    case 'deleted':
      return log.write('info', { resource: event.resource }, `deleted ${showDeleted(event.resource)}`)
    case 'expired':
      return log.write('info', { stream: event.stream }, `deleted the expired stream ${event.stream}`)
    case 'container-quarantined':
      return log.write('error', { container: event.container, err: event.error }, 'container quarantined')
    case 'repaired':
      return log.write('warn', { err: event.error }, 'found corruption in the log; no data was lost')
    case 'store-failed':
      return log.write('fatal', { err: event.error }, 'the store failed')
    case 'store-problem':
      return log.write(
        'warn',
        { code: event.problem.code },
        `${event.problem.summary} ${event.problem.remedy}`,
      )
    case 'auto-scaling':
      return logScale(log, event.event)
    // Streams at their limits are truncated every few seconds.
    case 'retention':
      return
    case 'quota':
      return logQuota(log, event.event)
    case 'archive':
      return logArchive(log, event.event)
    case 'cluster':
      return logCluster(log, event.event)
    case 'clock':
      return logClock(log, event.event)
    case 'report-failed':
      return log.write(
        'warn',
        { receiver: event.receiver, reason: event.error.message },
        `cannot send metrics to ${event.receiver}; the server keeps trying`,
      )
    case 'report-resumed':
      return log.write(
        'info',
        { receiver: event.receiver, lost: event.lost },
        `sending metrics to ${event.receiver} again`,
      )
  }
}

function fieldsOfRead({ at, error }: Extract<ServerEvent, { kind: 'corrupt-read' }>): object {
  const stream = at && userStreamOf(parentSegmentName(at.segment) ?? at.segment)
  return { ...(stream === undefined ? {} : { stream }), ...at, reason: error.message }
}

/** `stream shop/orders` for `prn::/scope:shop/stream:orders`. */
function showDeleted(resource: string): string {
  const [, scope, kind, name] = /scope:([^/]*)(?:\/([^:]*):(.*))?/.exec(resource) ?? []
  return kind === undefined ? `scope ${scope}` : `${kind} ${scope}/${name}`
}

function logTls(log: ServerLog, event: TlsEvent): void {
  if (event.kind === 'refused')
    return log.write('error', {}, `${event.problem}. Still using the previous certificate`)
  const { expires } = event
  const date = expires.toISOString().slice(0, 10)
  if (event.kind === 'renewed')
    return log.write('info', { expires }, `certificate reloaded for new connections; it expires on ${date}`)
  log.write('warn', { expires }, `the certificate expires on ${date}: renew it, or clients will reject it`)
}

type ScaleEvent = Extract<ServerEvent, { kind: 'auto-scaling' }>['event']

function logScale(log: ServerLog, event: ScaleEvent): void {
  switch (event.kind) {
    case 'scaled': {
      const { kind: _kind, scope, stream, detail, ...fields } = event
      return log.write('info', { stream: nameOf({ scope, stream }), ...fields }, detail)
    }
    case 'refused':
      return log.write(
        'info',
        { stream: nameOf(event), reason: event.reason },
        `did not scale: ${event.detail}`,
      )
    case 'left-alone':
      return log.write('info', { stream: nameOf(event) }, event.detail)
  }
}

function logQuota(log: ServerLog, event: Extract<ServerEvent, { kind: 'quota' }>['event']): void {
  const { kind, ...fields } = event
  const { scope, limit } = fields
  if (kind === 'met')
    return log.write('info', fields, `the scope ${scope} is within its quota of ${limit} again`)
  const effect = kind === 'enforced' ? ', and its grace period has ended: growth is refused' : ''
  log.write('warn', fields, `the scope ${scope} exceeds its quota of ${limit}${effect}`)
}

function logArchive(log: ServerLog, event: Extract<ServerEvent, { kind: 'archive' }>['event']): void {
  switch (event.kind) {
    case 'failing':
      return log.write(
        'warn',
        { operation: event.operation },
        `archive requests fail and will be retried: ${event.error.message}`,
      )
    case 'recovered':
      return log.write('info', { operation: event.operation }, 'archive requests succeed again')
    case 'taken-over':
      return log.write('info', {}, 'took the archive over')
    case 'read-only':
      return log.write(
        'error',
        {},
        `${event.reason}, so nothing is archived. If this copy is the one to keep, restart it with --take-over`,
      )
  }
}

type ClockEvent = Extract<ServerEvent, { kind: 'clock' }>['event']

function logClock(log: ServerLog, event: ClockEvent): void {
  const { byMs } = event
  if (event.kind === 'clock-jumped')
    return log.write(
      'warn',
      { byMs },
      `the clock jumped ahead by ${roughly(byMs)}: retention ignores the jump`,
    )
  const { waitMs } = event
  const gap = `the clock is ${roughly(byMs)} ahead of the last known time`
  const effect = `if it is wrong, correct it within ${showDuration(waitMs)}; after that, retention counts the gap`
  log.write('warn', { byMs, waitMs }, `${gap}: ${effect}`)
}

/** In whole days or minutes. */
function roughly(ms: number): string {
  const unitMs = ms >= 2 * 86_400_000 ? 86_400_000 : 60_000
  return showDuration(Math.round(ms / unitMs) * unitMs)
}

function nameOf({ scope, stream }: { scope: string; stream: string }): string {
  return `${scope}/${stream}`
}
