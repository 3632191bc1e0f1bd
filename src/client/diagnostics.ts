/**
 * A monitoring event, published on the `millrace` channel of `node:diagnostics_channel`. Switch on `kind`.
 *
 * @example
 * ```ts
 * diagnosticsChannel.subscribe('millrace', (message) => console.warn(message as Diagnostic))
 * ```
 */
export type Diagnostic =
  | {
      /** A connection to a segment store was lost. The client reconnects, and retries what is safe to retry. */
      readonly kind: 'connection-lost'
      /** The segment store, as `host:port`. */
      readonly address: string
      /** A description of the failure. */
      readonly reason: string
    }
  | {
      /**
       * The controller answers, but its segment store cannot be reached, keeps closing the connection, or belongs to
       * another store. This usually needs an operator.
       */
      readonly kind: 'connection-failed'
      /** The segment store, as `host:port`. */
      readonly address: string
      /** What is wrong, and what to do. */
      readonly reason: string
      /** False if a call has failed with `wrong-store`. If true, it is published once until the segment store answers. */
      readonly retrying: boolean
    }
  | {
      /** The store was restored or rolled back, so it may lack acknowledged writes. The client continues with what it has. */
      readonly kind: 'store-restored'
    }
  | {
      /** The client's address now leads to an empty or unrelated store. Calls reject with `wrong-store` meanwhile. */
      readonly kind: 'store-replaced'
      /** What is wrong, and what to do. */
      readonly reason: string
    }
  | {
      /** A reader skipped events that were truncated before it reached them or, if `error` is set, are corrupt. */
      readonly kind: 'events-missed'
      /** The stream, as `scope/stream`. */
      readonly stream: string
      /** The segment's full name, such as `shop/orders/0.#epoch.0`. */
      readonly segment: string
      /** The byte offset at which the gap starts. */
      readonly from: number
      /**
       * The byte offset at which the gap ends. Undefined if the segment was deleted or cut off by corruption: the reader
       * missed whatever followed `from`.
       */
      readonly to: number | undefined
      /** The corruption error, if that is the cause. */
      readonly error?: unknown
      /** Set if compaction has dropped tombstones after `from`. The reader continues there, so `to` equals `from`. */
      readonly cause?: 'tombstones'
      /** Set if the store cannot tell whether the reader needed those tombstones, or whether a set's member had the events when it joined. */
      readonly isUnsure?: true
    }
  | {
      /** A reader with `onDecodeError: 'skip'` skipped an event. */
      readonly kind: 'event-skipped'
      /** The stream, as `scope/stream`. */
      readonly stream: string
      /** The `pointer` of the skipped event. */
      readonly pointer: string
      /** The `decode` error. */
      readonly error: unknown
    }
  | {
      /** `group.windows()` removed a window without a result. It may lack deleted events, or results of an earlier `windows()`. */
      readonly kind: 'window-skipped'
      /** The group, as `scope/group`. */
      readonly group: string
      /** The window's `key`. */
      readonly key: string
      /** The window's `start`. */
      readonly start: Date
      /** The window's `end`. */
      readonly end: Date
    }
  | {
      /** `group.consume()` or `group.process()` is about to reject because of an event. */
      readonly kind: 'event-failed'
      /** The stream of the event, as `scope/stream`. */
      readonly stream: string
      /** The group, as `scope/group`. */
      readonly group: string
      /** The `pointer` of the event, which `group.skip()` takes. */
      readonly pointer: string
      /** What the handler threw last, the `decode` error, or the refusal of an output. */
      readonly error: unknown
    }
  | {
      /** A group's `consume()`, `process()` or loop over single events has spent a minute on one event. Published once for it. */
      readonly kind: 'handler-stuck'
      /** The stream of the event, as `scope/stream`. */
      readonly stream: string
      /** The group, as `scope/group`. */
      readonly group: string
      /** The `pointer` of the event, which `group.skip()` takes. */
      readonly pointer: string
    }
  | {
      /** `group.consume()` gave up on an event, and wrote it to the dead-letter stream. */
      readonly kind: 'event-dead-lettered'
      /** The stream of the event, as `scope/stream`. */
      readonly stream: string
      /** The group, as `scope/group`. */
      readonly group: string
      /** The `pointer` of the event in `stream`. */
      readonly pointer: string
      /** The dead-letter stream, as `scope/stream`. */
      readonly deadLetter: string
      /** What the handler threw last, or the `decode` error. */
      readonly error: unknown
    }
  | {
      /** An attempt at a queue's job has failed in this process: its handler threw or rejected it, or it cannot be decoded. */
      readonly kind: 'job-failed'
      /** The queue, as `scope/queue`. */
      readonly queue: string
      /** The job's `id`. */
      readonly job: string
      /** Starts at 1. */
      readonly attempt: number
      /** The cause. The server stores only its text. */
      readonly error: unknown
      /** Whether the job gets another attempt. */
      readonly retrying: boolean
    }
  | {
      /** A handler of `queue.consume()` has exceeded its `timeoutMs`. */
      readonly kind: 'job-timed-out'
      /** The queue, as `scope/queue`. */
      readonly queue: string
      /** The job's `id`. */
      readonly job: string
      /** Starts at 1. */
      readonly attempt: number
    }
  | {
      /** This process has lost the lease of a queue's job before it could settle the job. Another worker may run it again. */
      readonly kind: 'lease-expired'
      /** The queue, as `scope/queue`. */
      readonly queue: string
      /** The job's `id`. */
      readonly job: string
      /** Starts at 1. */
      readonly attempt: number
    }
  | {
      /** The thread that renews leases for `queue.consume()` cannot run. Jobs still run, but a blocked event loop can lose their leases. */
      readonly kind: 'renewal-thread-failed'
      /** The cause. */
      readonly error: unknown
    }
  | {
      /** A group's segment count, published when reading starts and whenever the count changes. */
      readonly kind: 'segments-changed'
      /** The group, as `scope/group`. */
      readonly group: string
      /** The number of readable segments. Each has one reader, so readers beyond this number are idle. */
      readonly segments: number
      /** The number of readers in the group. */
      readonly readers: number
    }
  | {
      /** A writer could not send the time of `noteTime()`. Published once until it works again. */
      readonly kind: 'watermark-failed'
      /** The stream, as `scope/stream`. */
      readonly stream: string
      /** The cause. */
      readonly error: unknown
    }
  | {
      /** An embedded store cannot send its metrics, and keeps trying. Published once until it works again. */
      readonly kind: 'report-failed'
      /** The receiver, such as `statsd=127.0.0.1:8125`. */
      readonly receiver: string
      /** The cause. */
      readonly error: unknown
    }
  | {
      /** An embedded store cannot use its archive. Writes continue as long as the disk has space. */
      readonly kind: 'archive-failed'
      /** The cause. */
      readonly error: unknown
      /** False if the directory is a restored backup or an old copy, which archives nothing until it takes over. */
      readonly retrying: boolean
    }
  | {
      /** Background work of an embedded store has failed, and will be retried. Published once until it works again. */
      readonly kind: 'task-failed'
      /** The kind of work, such as `retention` or `fencing`. */
      readonly task: string
      /** `scope` or `scope/stream`. Undefined for work on the whole store. */
      readonly subject: string | undefined
      /** The cause. */
      readonly error: unknown
    }
  | {
      /** An embedded store needs its operator, for example to finish an upgrade. Published when the store opens, or refuses Kafka Streams. */
      readonly kind: 'store-problem'
      /** A code such as `upgrade-unfinished`, a colon, what is wrong, and what to do. */
      readonly problem: string
    }
  | {
      /** An embedded store found corruption in its files. */
      readonly kind: 'store-damaged'
      /** If true, nothing was lost. Otherwise the affected streams reject with `data-loss`. */
      readonly repaired: boolean
      /** What was found, and where. */
      readonly error: unknown
    }
  | {
      /**
       * This process removed a reader that had exited or missed its heartbeats, normally for 7 s. Other readers continue
       * from its saved positions.
       */
      readonly kind: 'reader-silent'
      /** The group, as `scope/group`. */
      readonly group: string
      /** The `id` of the removed reader. */
      readonly reader: string
    }

export type Report = (diagnostic: Diagnostic) => void
