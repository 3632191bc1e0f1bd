/**
 * The flags that delete events. While the running nodes differ in one, the controller deletes only what all of them would.
 * So neither a wrong flag on one node nor a change that is still being rolled out loses events.
 */
import type { Retention } from '../client/metadata/policy.ts'

interface Limits {
  readonly retention?: Retention | undefined
  readonly scopeSizes?: ReadonlyMap<string, number> | undefined
}

/** What another node reports. Undefined until its first heartbeat. A node that lacks a flag's entry has no say in it. */
export type PeerSettings = Readonly<Record<string, string>> | undefined

/** Earlier releases compare and send the same texts. */
export function limitsAsText({ retention, scopeSizes }: Limits): Record<string, string> {
  return {
    '--retention': JSON.stringify(retention ?? {}),
    '--scope-size': JSON.stringify([...(scopeSizes ?? [])].toSorted(([a], [b]) => a.localeCompare(b))),
  }
}

/** Whether no other node allows the scope more than these bytes. */
export function isScopeSizeShared(scope: string, bytes: number, peers: readonly PeerSettings[]): boolean {
  return (
    !peers.includes(undefined) &&
    reported<[string, number][]>('--scope-size', peers).every(
      (sizes) => (new Map(sizes).get(scope) ?? Infinity) <= bytes,
    )
  )
}

/** The largest value of each limit. Null keeps everything. */
export function longestRetention(
  own: Retention | undefined,
  peers: readonly PeerSettings[],
): Retention | null {
  const all = [own ?? {}, ...reported<Partial<Retention>>('--retention', peers)] as Partial<Retention>[]
  const limits = (['ageMs', 'ageMsMax', 'bytes', 'bytesMax'] as const)
    .map((name) => [name, Math.max(...all.map((one) => one[name] ?? Infinity))] as const)
    .filter(([, limit]) => limit < Infinity)
  return limits.length === 0 ? null : (Object.fromEntries(limits) as Retention)
}

function reported<T>(flag: string, peers: readonly PeerSettings[]): T[] {
  return peers.flatMap((settings) =>
    settings?.[flag] === undefined ? [] : [JSON.parse(settings[flag]) as T],
  )
}
