/** The bodies of `/api/activity`, `/api/session` and `/api/permissions`. The console and `millrace top` show them. */
import type { TaskName } from '../../base/concurrency/task-names.ts'
import type { Retention } from './policy.ts'

export const ROWS_MAX = 1000
/** The time between two samples of `history`. */
export const TICK_MS = 2000
/** The most values in `recent`. */
export const RECENT_MAX = 30
export const LISTED_KINDS = ['plain', 'metadata', 'topic', 'compacted'] as const
export const STREAM_SORTS = ['written', 'read', 'bytes', 'events', 'segments', 'name'] as const
export const GROUP_SORTS = ['lag', 'lagMs', 'readers', 'name'] as const

/** Filters apply to both lists, and combine. */
export interface ActivityQuery {
  /** Text that the name must contain, in any case. */
  readonly filter?: string | undefined
  readonly scope?: string | undefined
  /** `scope/stream`: only this stream, and the groups that read it. */
  readonly stream?: string | undefined
  /** The `name` of a group: only this group, and the streams that it reads. */
  readonly group?: string | undefined
  /** Names ascend, and numbers descend. `written` (the default) and `read` are events per second. */
  readonly sort?: (typeof STREAM_SORTS)[number] | undefined
  /** `lag` (the default) is in events. */
  readonly groupSort?: (typeof GROUP_SORTS)[number] | undefined
  /** Rows per list, from 0 to 1,000. The default is 20. */
  readonly limit?: number | undefined
  readonly offset?: number | undefined
  /** `history` has only samples after this `timeMs`. */
  readonly since?: number | undefined
  /** Adds `kind` and `retention` to the streams. */
  readonly withPolicy?: boolean | undefined
}

/** The whole cluster, as far as the caller may see it. Times are milliseconds since 1970. */
export interface Activity {
  /** When the lists were computed. */
  readonly timeMs: number
  /** How often the lists are computed. It is 2,000 or more, and grows with the number of streams and groups. */
  readonly intervalMs: number
  /** The most severe first. Empty if all is well. */
  readonly problems: readonly Problem[]
  /** How many more there are, if any. A query for one stream or group gets all of its own. */
  readonly omittedProblems?: number | undefined
  /** Absent unless the caller may read the server's metrics. */
  readonly totals?: Totals | undefined
  /**
   * One sample per 2 seconds for up to 5 minutes, the oldest first. Empty if `totals` is absent.
   * A time is left out if the share of a node is unknown.
   */
  readonly history: readonly Sample[]
  readonly streams: Page<StreamActivity>
  readonly groups: Page<GroupActivity>
  /**
   * Set if a node has more than 20,000 streams. `streams` then ranks only the largest and the active ones. `filter` finds any
   * stream by the start of its name. Its results are sorted by name, and their `total` ends after the first row of the next page.
   */
  readonly isPartial?: boolean | undefined
}

export interface Page<T> {
  /** How many match the filters, before `offset` and `limit`. */
  readonly total: number
  readonly items: readonly T[]
}

export interface Problem {
  /** Such as `disk-full` or `group-lagging`. */
  readonly code: string
  readonly severity: 'critical' | 'warning'
  /** One sentence: what is wrong. */
  readonly summary: string
  /** One sentence: what to do. */
  readonly remedy: string
  /** The node of a cluster that has the problem. */
  readonly node?: string | undefined
  /** The group that has the problem. */
  readonly group?: Pick<GroupActivity, 'type' | 'name'> | undefined
  /** The group whose steps hold up the windows of that one, as `scope/group`, if the caller may see it. */
  readonly feeder?: string | undefined
  /** The stream that has the problem, as `scope/stream`. */
  readonly stream?: string | undefined
  /** With `hot-key`: the segment's id, and the start of the key if the stream stores it and the caller may read the stream. */
  readonly hotKey?: { readonly segment: string; readonly key?: string | undefined } | undefined
  /** The queue that has the problem, as `scope/queue`. */
  readonly queue?: string | undefined
  /** The mirror that has the problem, as `scope/stream`. */
  readonly mirror?: string | undefined
  /** The background work that fails. `subject` is `scope` or `scope/stream`, and absent for the whole store. */
  readonly task?: { readonly name: string; readonly subject?: string | undefined } | undefined
}

/** An item of `problems` in `group.lag()` and `stream.info()`. */
export function showProblem({ code, summary, remedy }: Problem): string {
  return `${code}: ${summary} ${remedy}`
}

/** Background work whose last attempt has failed. */
export interface FailingTask {
  readonly name: TaskName
  /** `scope` or `scope/stream`. Absent for work on the whole store. */
  readonly subject?: string | undefined
  /** In milliseconds since 1970. */
  readonly sinceMs: number
  /** The last error. It can name files, hosts and other streams, so it needs `view` on `prn::/`. */
  readonly reason?: string | undefined
  /** The node of a cluster that runs the work. It needs the same permission. */
  readonly node?: string | undefined
}

/** Per second, over the last 2 seconds. Each delivery of a queue's job counts as a read. */
export interface Throughput {
  readonly writtenEvents: number
  readonly writtenBytes: number
  readonly readEvents: number
  readonly readBytes: number
}

/** In a cluster, latencies are those of the slowest node, and everything else is a sum. */
export interface Sample extends Throughput {
  readonly timeMs: number
  /** From the arrival of an append until it is durable. Null if there was no append. */
  readonly appendP50Ms: number | null
  readonly appendP99Ms: number | null
  /** What the store's files take. */
  readonly diskUsedBytes: number
  /** Null in a cluster, or if the file system does not report it. */
  readonly diskFreeBytes: number | null
  /** Events that are not yet archived. Null without an archive. */
  readonly archiveWaitingBytes: number | null
  /** The resident size of the process. */
  readonly memoryBytes: number
  readonly connections: number
}

/** The latest sample, and counts. */
export interface Totals extends Sample {
  readonly streams: number
  readonly groups: number
  /** Open segments. */
  readonly segments: number
  /** The events of all streams, in all tiers. */
  readonly storedBytes: number
  readonly nodes: number
  /** How many nodes the figures lack, if any. */
  readonly missingNodes?: number | undefined
}

export interface StreamActivity extends Throughput {
  /** `scope/stream` */
  readonly name: string
  readonly bytes: number
  /** These two overlap. */
  readonly localBytes: number
  readonly archivedBytes: number
  readonly events: number
  /** Open segments. */
  readonly segments: number
  /** Up to 30 values of `writtenEvents`, the oldest first. An interval has one only if it had a request. */
  readonly recent: readonly number[]
  /** The time of each value in `recent`. */
  readonly recentTimesMs: readonly number[]
  /** These two need `withPolicy`, and are absent while the controller does not answer. */
  readonly kind?: (typeof LISTED_KINDS)[number] | undefined
  /** Null if the stream has no limit. */
  readonly retention?: Retention | null | undefined
}

export interface GroupActivity {
  /** A reader group, or a consumer group of Kafka. */
  readonly type: 'reader' | 'kafka'
  /** `scope/group`. For Kafka, `group` is the group id, which may contain any character. */
  readonly name: string
  /** `scope/stream`, also for topics. */
  readonly streams: readonly string[]
  readonly readers: number
  /** Present if a Flink or Spark job reports its position as this group. Such a group needs no readers. */
  readonly job?: true
  /** Unread events. */
  readonly lag: number
  /** The age of the oldest unread event. Null if it is unknown. */
  readonly lagMs: number | null
  /** Up to 30 values of `lag`, like `StreamActivity.recent`. */
  readonly recent: readonly number[]
  readonly recentTimesMs: readonly number[]
}

/** The answer to `GET`, `POST` and `DELETE /api/session`. */
export interface SessionInfo {
  /** False on a server without users, where everybody may do everything. */
  readonly requiresLogin: boolean
  /** Absent if nobody is logged in. */
  readonly user?: string | undefined
  /** When the session ends. Absent if the request has no session. */
  readonly expiresMs?: number | undefined
  readonly version: string
  readonly isCluster: boolean
}

/** The body of `POST /api/session`. */
export type Login = { readonly user: string; readonly password: string } | { readonly token: string }

/** By resource, as it was asked for in the notation of `millrace user grant`: all that the caller may do with it. */
export type Permissions = Readonly<
  Record<string, readonly ('describe' | 'view' | 'read' | 'write' | 'update')[]>
>
