/** Reports and upgrades the on-disk format of a store. */
import type { Host } from '../base/host.ts'
import {
  IDENTITY_NAME,
  openIdentity,
  readIdentity,
  VERSION,
  writeIdentity,
} from '../segment-store/identity.ts'

export interface UpgradeOptions {
  readonly host: Host
  readonly directory: string
  /** Upgrade to the newest format. Earlier versions of Millrace then refuse the store. */
  readonly finish: boolean
  /** For tests: stands in for a later release, whose newest format this is. */
  readonly newest?: number
}

export interface StoreFormat {
  readonly format: number
  /** The newest format that this version of Millrace writes. */
  readonly newest: number
}

/** Rejects with `DiskError` `locked` if the store needs an upgrade but another process has it open. */
export async function upgradeStore({
  host,
  directory,
  finish,
  newest = VERSION,
}: UpgradeOptions): Promise<StoreFormat> {
  const { version } = await readIdentity({ disk: host.disk, directory }, IDENTITY_NAME)
  if (version === newest || !finish) return { format: version, newest }
  const lock = await host.disk.lock(directory, 'millrace upgrade')
  try {
    const identity = await openIdentity(host, { directory, mustExist: true })
    await writeIdentity({ disk: host.disk, directory }, { ...identity, version: newest })
  } finally {
    await lock.release()
  }
  return { format: newest, newest }
}
