/**
 * The era of a single server that was rolled back in place. Other stores have no such file. It holds two copies of:
 *
 *     uint48 era | uint32 CRC-32 of the above
 */
import { crc32 } from 'node:zlib'
import type { Host } from '../base/host.ts'
import { type Era, newEra } from '../protocol/era.ts'
import { ERA_NAME } from './identity.ts'
import { readEither, writeTwice } from './log/files/two-copies.ts'

const BYTES = 10

/** The caller must hold the directory's lock, and the store must not be open. */
export async function beginEra(host: Host, directory: string): Promise<Era> {
  const [era, bytes] = [newEra(host), Buffer.alloc(BYTES)]
  bytes.writeUIntBE(era, 0, 6)
  bytes.writeUInt32BE(crc32(bytes.subarray(0, 6)), 6)
  await writeTwice({ disk: host.disk, directory }, ERA_NAME, bytes)
  return era
}

/** A corrupt file is replaced, because a needless era invalidates no position. */
export async function readEra(host: Host, directory: string): Promise<Era> {
  const era = await readEither({ disk: host.disk, directory }, ERA_NAME, { bytesMax: BYTES, decode })
  return era ?? beginEra(host, directory)
}

function decode(bytes: Buffer): Era | undefined {
  const isIntact = bytes.length === BYTES && crc32(bytes.subarray(0, 6)) === bytes.readUInt32BE(6)
  return isIntact ? bytes.readUIntBE(0, 6) : undefined
}
