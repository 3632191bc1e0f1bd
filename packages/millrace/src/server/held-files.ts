/**
 * Lets another process copy the files of a store. The process that holds the directory keeps them as they are for as long as a connection to
 * its socket file `backup.socket` is open.
 *
 * It sends the list of the files, a line of JSON. While the other one reads them it sends a byte now and then. In the end it sends a line, and
 * gets one back if they were held all the time. On a full volume, a backup that stands still is given up: it would keep the volume full.
 */
import { deferred } from '../base/deferred.ts'
import { orAborted } from '../base/waiting.ts'
import type { Connection, Host, Listener, Timer } from '../base/host.ts'
import { type HeldFiles, LogError } from '../segment-store/log/durable-log.ts'
import type { SegmentStore } from '../segment-store/segment-store.ts'
import { socketFiles } from './socket-files.ts'

const LINE_END = Buffer.from('\n')

export async function shareFiles(
  { network }: Pick<Host, 'network'>,
  data: string,
  store: Promise<SegmentStore>,
): Promise<Pick<Listener, 'close'>> {
  const connections = new Set<Connection>()
  const onConnection = (connection: Connection): void => {
    connections.add(connection)
    hold(connection, store, () => connections.delete(connection))
  }
  // Not every file system has sockets.
  const listener = await network.listen(socketFiles(data).backup, onConnection).catch(() => undefined)
  return {
    async close() {
      await listener?.close()
      // The files may change from now on, so there is no need to read on.
      for (const connection of connections) connection.destroy()
    },
  }
}

const PROGRESS = Buffer.from(' ')
const PROGRESS_MS = 10_000
const STILL_MS_MAX = 120_000

function hold(connection: Connection, opening: Promise<SegmentStore>, onClosed: () => void): void {
  let isMoving = true
  let isClosed = false
  let timer: Timer | undefined
  const watch = (store: SegmentStore): void => {
    // The other process may have gone while the store was being opened.
    if (isClosed) return
    timer = store.host.clock.setTimer(
      STILL_MS_MAX,
      () => {
        if (store.isDiskFull && !isMoving)
          return connection.destroy(new Error('The backup stands still, and the volume is full'))
        isMoving = false
        watch(store)
      },
      { weak: true },
    )
  }
  opening.then(watch, () => undefined)
  const holding = opening.then((store) => store.holdFiles())
  const send = (value: object | undefined): boolean =>
    connection.write(Buffer.concat([Buffer.from(value === undefined ? '' : JSON.stringify(value)), LINE_END]))
  const fail = (error: unknown): void =>
    connection.destroy(error instanceof Error ? error : new Error(String(error)))
  // JSON leaves out `release`.
  holding.then(send, fail)
  connection.start({
    data(chunk) {
      isMoving = true
      if (chunk.includes(LINE_END)) holding.then(({ release }) => release()).then(() => send(undefined), fail)
    },
    // The other process has died, or its backup was given up.
    closed() {
      isClosed = true
      timer?.cancel()
      onClosed()
      holding.then(({ release }) => release()).catch(() => undefined)
    },
  })
}

export interface RemoteHold {
  readonly held: HeldFiles
  /** Aborted when the files may not be held any more. */
  readonly lost: AbortSignal
  /** To be called while the files are read. */
  noteProgress(): void
}

/** Resolves with undefined if no process shares the files. */
export async function requestHold(
  { network, clock }: Pick<Host, 'network' | 'clock'>,
  data: string,
  signal?: AbortSignal,
): Promise<RemoteHold | undefined> {
  const connection = await network.connect(socketFiles(data).backup, { signal }).catch(() => undefined)
  signal?.throwIfAborted()
  if (connection === undefined) return undefined
  const lost = new AbortController()
  const list = deferred<string>()
  const released = deferred<void>()
  released.promise.catch(() => undefined)
  const pieces: Buffer[] = []
  connection.start({
    data(chunk) {
      // The memory of the chunk is used again.
      pieces.push(Buffer.from(chunk))
      if (!chunk.includes(LINE_END)) return
      list.resolve(Buffer.concat(pieces.splice(0)).toString())
      if (isAsked) released.resolve()
    },
    closed(cause) {
      const message = `The process that has ${data} open has ended or closed it. Try again`
      const error = new LogError('closed', message, { cause })
      list.reject(error)
      released.reject(error)
      lost.abort(error)
    },
  })
  let isAsked = false
  // The process may have been stopped.
  const answer = orAborted(list.promise, signal)
  answer.catch(() => connection.destroy())
  const held = JSON.parse(await answer) as Pick<HeldFiles, 'atMs' | 'storeId' | 'files'>
  const release = (): Promise<void> => {
    if (!isAsked) connection.write(LINE_END)
    isAsked = true
    return released.promise.finally(() => connection.end())
  }
  let notedMs = clock.monotonicMs()
  const noteProgress = (): void => {
    if (isAsked || clock.monotonicMs() - notedMs < PROGRESS_MS) return
    notedMs = clock.monotonicMs()
    connection.write(PROGRESS)
  }
  // A process of an earlier version does not say what is missing.
  return { held: { missing: [], shutThrough: 0, ...held, release }, lost: lost.signal, noteProgress }
}
