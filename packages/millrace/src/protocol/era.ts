/**
 * An era is a stretch of a store's history in which nothing was rolled back. It is a random number of 48 bits. A restore
 * and a take-over of a copy give the store a new id, and so a new era. A store that keeps its id calls `newEra`.
 */
import type { Host } from '../base/host.ts'

export type Era = number

/** The era of Pravega's bytes, and of those from before format 10. */
export const NO_ERA: Era = 0

/** The era with which a store begins. `publicId` is its random id in hex. */
export function firstEra(publicId: string): Era {
  return Number.parseInt(publicId.slice(0, 12), 16) || 1
}

export function newEra({ random }: Pick<Host, 'random'>): Era {
  return firstEra(random.bytes(6).toString('hex'))
}
