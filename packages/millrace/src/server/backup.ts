/** Backs up a store, which a program or server may have open meanwhile. */
import { resolve, sep } from 'node:path'
import { DiskError } from '../base/host.ts'
import { deferred } from '../base/deferred.ts'
import { anyOf, sleep } from '../base/waiting.ts'
import { LogError } from '../segment-store/log/durable-log.ts'
import { type CopiedStore, copyStore, type CopyStoreOptions } from '../segment-store/backup/copy-store.ts'
import { requestHold } from './held-files.ts'
import { type ServerOptions, startServer } from './server.ts'
import { JOIN_MS_MAX, RETRY_MS } from './socket-files.ts'

export { restoreStore } from '../segment-store/backup/restore-store.ts'

export type BackupOptions = Omit<CopyStoreOptions, 'held' | 'host' | 'onRead'> &
  Pick<ServerOptions, 'host'> & {
    /** Waits for the process that has the store open, which may take long. */
    readonly whileAsking?: <T>(answer: Promise<T>) => Promise<T>
  }

/** So often a backup begins anew because the process that held the files has ended or closed the store. */
const TRIES_MAX = 5
/** Before that, whoever else needs the store can take it: a server that has asked for it must not find it taken again. */
const LEAVE_MS = 1000

/** Rejects like `copyStore`, or `not-found` if there is no store. */
export async function backUp(options: BackupOptions): Promise<CopiedStore> {
  const { host, from, to, signal } = options
  if (`${resolve(to)}${sep}`.startsWith(`${resolve(from)}${sep}`))
    throw new DiskError(
      'exists',
      to,
      `${to} lies in the store that the backup is for. Choose another folder, best on another disk`,
    )
  let startMs = host.clock.monotonicMs()
  for (let tries = 1; ; ) {
    signal?.throwIfAborted()
    try {
      const answer = requestHold(host, from, signal)
      const elsewhere = await (options.whileAsking?.(answer) ?? answer)
      if (elsewhere === undefined) return await backUpAlone(options)
      const { held, lost, noteProgress } = elsewhere
      const onProgress: BackupOptions['onProgress'] = (progress) => {
        noteProgress()
        options.onProgress?.(progress)
      }
      return await copyStore({
        ...options,
        held,
        onProgress,
        onRead: noteProgress,
        signal: anyOf(signal, lost),
      })
    } catch (error) {
      signal?.throwIfAborted()
      const isOver = error instanceof LogError && error.code === 'closed'
      if (isOver) startMs = host.clock.monotonicMs()
      // The process that has it open is starting or closing.
      const isHeld = error instanceof DiskError && error.code === 'locked' && error.path === from
      const mayChange = isOver
        ? tries++ < TRIES_MAX
        : isHeld && host.clock.monotonicMs() - startMs <= JOIN_MS_MAX
      if (!mayChange) throw error
      await sleep(host.clock, isOver ? LEAVE_MS : RETRY_MS, signal)
    }
  }
}

/** Backs up a store that nobody has open. Other processes can join this one meanwhile, and a server with ports gets the directory. */
async function backUpAlone(options: BackupOptions): Promise<CopiedStore> {
  const { host, from, signal } = options
  const closed = deferred<void>()
  const asked = new AbortController()
  const handOver = (): Promise<void> => {
    asked.abort(new LogError('closed', `A server needs ${from}`))
    return closed.promise
  }
  const server = await startServer({ host, data: from, mustExist: true, holder: 'a backup', handOver })
  try {
    return await copyStore({
      ...options,
      held: await server.store.holdFiles(),
      signal: anyOf(signal, asked.signal),
    })
  } finally {
    await server.close().finally(closed.resolve)
  }
}
