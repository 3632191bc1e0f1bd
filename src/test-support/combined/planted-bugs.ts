/**
 * Losses that the `combined` scenario must detect. Their fixes are in private code, so each bug is an edit of the source as it
 * is loaded: `PLANTED_BUG=NAME node --import THIS_FILE scripts/sim.ts combined`.
 */
import { ok } from 'node:assert/strict'
import { registerHooks } from 'node:module'

interface Bug {
  readonly symptom: RegExp
  /** A seed that has detected it. The search begins there. */
  readonly seed: number
  /** Default: `combined`. */
  readonly scenario?: 'pipeline'
  readonly edits: readonly (readonly [file: string, from: string, to: string])[]
}

export const COMBINED_BUGS: Readonly<Record<string, Bug>> = {
  'a mirror drops the entries that its source has dropped': {
    seed: 997,
    symptom: /lost: the topic|are lost: .*#kafka\.log/,
    edits: [['mirrors/topics.ts', 'if (isCompacted(topic.configs)) {', '{']],
  },
  'a mirror that loads ignores the snapshots after the named one': {
    seed: 1799170504020,
    symptom: /stuck: the last obstacles/,
    edits: [['broker/partition/order-log.ts', 'this.isCopy && part < 0', 'false']],
  },
  "a promotion repeats the former source's deletions": {
    seed: 1012,
    symptom: /lost: the stream/,
    edits: [
      ['broker/partition/state.ts', 'this.hasForeignStart = true', '{}'],
      [
        'broker/cleaner/cleaner.ts',
        '      await this.#limitSize()\n',
        'if (!log.isCopy) await this.deleteBefore(log.state.start)\n',
      ],
    ],
  },
  'a position is not compared with the marks of its segments': {
    seed: 45,
    symptom: /misfit: /,
    edits: [['protocol/era.ts', 'return one !== other &&', 'return false &&']],
  },
  'retention does not wait for a queue': {
    seed: 5,
    symptom: /(deleted|skipped): queues/,
    edits: [['broker/queues/holds.ts', 'return first\n', 'return undefined\n']],
  },
  'a queue without room passes the rest of a batch': {
    seed: 29,
    symptom: /(deleted|skipped|disorder|uncounted): queues/,
    edits: [['broker/queues/partition-queue.ts', 'records[at]?.offset ?? end', 'end']],
  },
  'retention.bytes does not wait for a group': {
    seed: 7049,
    symptom: /deleted: group/,
    edits: [['controller/calls/topics.ts', "excess ? 'retention' : 'deleteRecords'", "'deleteRecords'"]],
  },
  'a queue delivers the unread jobs of a cancelled key': {
    seed: 69,
    symptom: /rewound: queues/,
    edits: [['broker/queues/operations/cancel.ts', 'cursor.cancelled = cancelled', '']],
  },
  'an ordered queue does not wait for the jobs from before a growth': {
    seed: 5,
    symptom: /disorder: queues/,
    edits: [['broker/queues/order/generations.ts', 'if (!this.#applies) return Infinity', 'return Infinity']],
  },
  'the tag of a job depends only on its stream': {
    seed: 45,
    symptom: /reused: /,
    edits: [['broker/queues/delivery/job-ids.ts', 'seed + record.origin', 'seed']],
  },
  'a queue counts only its last completed jobs': {
    seed: 11,
    symptom: /miscounted: /,
    edits: [['broker/queues/monitoring/history.ts', 'earlier + jobs.totals.acked', 'done.length']],
  },
  'a worker starts all its handlers in one turn of the event loop': {
    seed: 60,
    symptom: /(starved|rewound|overlap): queues/,
    edits: [['client/queue/pacer.ts', 'return this.#wasShort && nowMs < this.#turnEndMs', 'return true']],
  },
  'a promotion copies the cursor of a queue without its jobs': {
    seed: 30,
    symptom: /(deleted|skipped|disorder|uncounted): queues/,
    edits: [['mirrors/queues/copies.ts', 'while (slice.pages!.length > 0)', 'while (false)']],
  },
  "a node's store time follows a step of its clock": {
    seed: 32,
    symptom: /(early|stalled|misplaced): /,
    edits: [['cluster/open.ts', 'isNode: true', 'isNode: false']],
  },
  "an ACL's prefix is compared with the stored name": {
    seed: 6,
    symptom: /rights: /,
    edits: [
      [
        'protocol/access/kafka-acls.ts',
        '=== kind && covers(acl, name)',
        '=== kind && (covers(acl, name) || covers(acl, stored))',
      ],
    ],
  },
  'a store that was restored from an older backup replaces a newer one': {
    seed: 27,
    symptom: /replaced: a newer backup/,
    edits: [['maintenance/backup/destination.ts', 'restoredFrom.atMs !== id.atMs', 'false']],
  },
  'a restored old source is not fenced': {
    seed: 44,
    symptom: /two writers: /,
    edits: [['mirrors/second-writers.ts', 'histories === compared', 'true']],
  },
  'a copied position does not wait for the outputs of process()': {
    seed: 52,
    symptom: /skipped: process/,
    edits: [['mirrors/groups/group-copies.ts', '{ ...group.results, install }', '{ outputs: [], install }']],
  },
  'a step does not list its transactions': {
    seed: 37,
    symptom: /torn: /,
    edits: [['client/steps/commit.ts', 'skipped, transactions })', 'skipped, transactions: [] })']],
  },
  'a queue passes lost jobs without counting them': {
    seed: 1,
    symptom: /uncounted: /,
    edits: [['broker/queues/records.ts', 'lost: lostIn(read, from, decoded.records)', 'lost: []']],
  },
  'the retention of an active-active stream skips its mirrors': {
    seed: 7,
    symptom: /overdue: shared/,
    edits: [['client/metadata/mirror.ts', 'members, policy, writesTo', 'members, writesTo']],
  },
  'the mirror of a topic skips a gap': {
    seed: 244,
    symptom: /lost: the stream/,
    edits: [['mirrors/copying/copier.ts', 'if (hasGap) throw', 'if (hasGap && !round.topic) throw']],
  },
  'a new leader delivers the batches of an earlier one as another writer': {
    seed: 2435,
    symptom: /duplicate: /,
    edits: [['broker/inbox/inbox.ts', 'writerId: writerIdOf(writer)', 'writerId: writerIdOf(this.#writer)']],
  },
  'a repeated delivery begins in the latest epoch': {
    seed: 2435,
    symptom: /duplicate: /,
    edits: [
      [
        'broker/inbox/inbox.ts',
        'send(parts, epoch,',
        'send(parts, Math.max(epoch, this.#owner.follower.streamEpoch),',
      ],
    ],
  },
  'Produce is answered before the delivery': {
    seed: 2435,
    symptom: /disorder: /,
    edits: [
      [
        'broker/partition/stream-partition.ts',
        'this.#inbox?.untilDelivered(signal)',
        'this.batchLog.durable()',
      ],
    ],
  },
  'EndTxn is answered before the delivery': {
    seed: 786,
    symptom: /disorder: /,
    edits: [
      [
        'broker/partition/stream-partition.ts',
        'marker.commits && this.#inbox?.untilDelivered()',
        'this.batchLog.durable()',
      ],
    ],
  },
  'a seal does not drain the inboxes': {
    seed: 2435,
    symptom: /lost: |reported: .*may not have reached/,
    edits: [
      [
        'controller/stream/draining.ts',
        "next.state.kind === 'sealing' ||",
        "(isTopic && next.state.kind === 'sealing') ||",
      ],
    ],
  },
  'a planned promotion does not drain the inboxes': {
    seed: 160,
    symptom: /lost: |duplicate: |reported: /,
    edits: [['controller/stream/draining.ts', '!isTopic && next.mirror !== undefined', 'false']],
  },
  'a drained inbox does not hand over its producers': {
    seed: 160,
    symptom: /duplicate: /,
    edits: [['broker/inbox/inbox.ts', 'this.#handOver()', '{}']],
  },
  'the end of a turn drops an event': {
    seed: 472,
    symptom: /(skipped|disorder): .*slow-reader/,
    edits: [
      ['client/group/reader/source.ts', 'const { rest } = cursor', 'cursor.next(); const { rest } = cursor'],
    ],
  },
  'the rest of a batch is put back behind later batches': {
    seed: 472,
    symptom: /(skipped|disorder|rewound): .*slow-/,
    edits: [['client/read/segment-reader.ts', 'this.#chunks.unshift({ kind', 'this.#chunks.push({ kind']],
  },
  'a reader offers the segment whose event its handler has': {
    seed: 2028,
    symptom: /(overlap|rewound): .*slow-/,
    edits: [['client/group/reader/balancing.ts', 'return offered.some(', 'return false && offered.some(']],
  },
  'an unprocessed event does not hold the watermark': {
    seed: 21,
    symptom: /late: windows/,
    edits: [
      [
        'client/windows/backlog.ts',
        'hasEnded ? sinceMs : Math.min(sinceMs, copiedMs)',
        'offset === undefined ? Math.min(sinceMs, copiedMs) : Infinity',
      ],
    ],
  },
  'a mirror that lags closes its windows': {
    seed: 21,
    symptom: /late: windows/,
    edits: [['client/windows/backlog.ts', 'sinceMs : Math.min(sinceMs, copiedMs)', 'sinceMs : sinceMs']],
  },
  'a step overwrites what another worker has added to a window': {
    seed: 21,
    symptom: /unclosed: windows/,
    edits: [['client/windows/adding.ts', "condition: entry?.version ?? 'absent'", "condition: 'any'"]],
  },
  'a barrier overtakes the events that wait in a feeder': {
    seed: 22,
    scenario: 'pipeline',
    symptom: /late: (totals|roll-up)/,
    edits: [['controller/calls/upstream.ts', 'sinceMs < Infinity && { sinceMs }', '{}']],
  },
  'a barrier passes the open windows of a feeder': {
    seed: 22,
    scenario: 'pipeline',
    symptom: /late: roll-up/,
    edits: [['client/windows/barrier.ts', 'if (nextStart !== undefined)', 'if (false)']],
  },
  'writers get no time to return after an outage': {
    seed: 299,
    scenario: 'pipeline',
    symptom: /late: (totals|direct)/,
    edits: [['protocol/segment/holds.ts', 'export const RECOVERY_MS =', 'export const RECOVERY_MS = 0 *']],
  },
  'a reader continues behind deleted events': {
    seed: 4775,
    symptom: /silent gap: /,
    edits: [['client/read/gaps.ts', 'return this.fails &&', 'return false &&']],
  },
  'a group fails at tombstones that were dropped before it began': {
    seed: 5073,
    symptom: /false alarm: /,
    edits: [['client/group/state/dropped.ts', 'known < value;', 'known < 0;']],
  },
  'an idempotency key does not hold across a switch': {
    seed: 4026,
    symptom: /(duplicate|moved): /,
    edits: [
      ['controller/transaction/outcomes.ts', '[stream, ...(await streamsBefore(scope, stream))]', '[stream]'],
    ],
  },
}

const planted = process.env['PLANTED_BUG']
if (planted !== undefined)
  registerHooks({
    load(url, context, next) {
      const loaded = next(url, context)
      for (const [file, from, to] of COMBINED_BUGS[planted]!.edits) {
        if (!url.endsWith(`/src/${file}`)) continue
        const source = Buffer.from(loaded.source as Uint8Array).toString()
        ok(source.includes(from), `${file} no longer contains '${from}'. Update the planted bug`)
        loaded.source = source.replace(from, to)
      }
      return loaded
    },
  })
