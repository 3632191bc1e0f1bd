/** Validates and applies changes to a scope's quota and weight. */
import { ControllerError } from '../../protocol/controller/service.ts'
import type { Quota, ScopeSettings, ScopeUpdate } from '../../protocol/tenants.ts'

export const DEFAULT_SETTINGS: ScopeSettings = { quota: {}, weight: 1 }

const WEIGHT_MAX = 1000

/** The lowest value of each field. A rate of 0 would delay a client for ever. */
const QUOTA_MIN: Readonly<Record<keyof Quota, number>> = {
  bytes: 0,
  streams: 0,
  segments: 0,
  graceMs: 0,
  writeBytesPerSecond: 1,
  readBytesPerSecond: 1,
  guaranteedBytesPerSecond: 0,
}

export function updated(before: ScopeSettings, update: ScopeUpdate): ScopeSettings {
  const quota: Record<string, number> = update.quota === null ? {} : { ...before.quota }
  for (const [name, value] of Object.entries(update.quota ?? {})) {
    if (!Object.hasOwn(QUOTA_MIN, name))
      throw invalid(`A quota has no field '${name}'. Use ${Object.keys(QUOTA_MIN).join(', ')}`)
    if (value === null) delete quota[name]
    else if (value !== undefined)
      quota[name] = integer(`quota.${name}`, value, QUOTA_MIN[name as keyof Quota])
  }
  const weight = update.weight === undefined ? before.weight : (update.weight ?? DEFAULT_SETTINGS.weight)
  if (integer('weight', weight, 1) > WEIGHT_MAX) throw invalid(`weight must be at most ${WEIGHT_MAX}`)
  return { quota, weight }
}

export function integer(name: string, value: unknown, min: number): number {
  if (typeof value === 'number' && Number.isSafeInteger(value) && value >= min) return value
  throw invalid(`${name} must be an integer of at least ${min}, but is ${JSON.stringify(value)}`)
}

export function invalid(problem: string): ControllerError {
  return new ControllerError('invalid-argument', problem)
}
