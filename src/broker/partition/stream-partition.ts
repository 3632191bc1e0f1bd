/**
 * A stream's partition takes batches into its inbox, and its order log only numbers the events of its segments. That log has
 * batches only from a migration or a switch.
 */
import type { Flow } from '../../admission/flow.ts'
import type { Turn } from '../../admission/tenants.ts'
import { CoalescedRuns } from '../../base/concurrency/queues.ts'
import { nextLoopIteration, orAborted } from '../../base/concurrency/waiting.ts'
import { Records, uncompressed } from '../../protocol/kafka/batch.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { HeldRange } from '../../protocol/kafka/topics.ts'
import { restartExpiry } from '../../segment-store/wire/confirmation.ts'
import { Inbox } from '../inbox/inbox.ts'
import { Conversion } from '../inbox/parts.ts'
import { type CheckedBatch, checkForStream, refusesKeys } from '../inbox/records.ts'
import type { NewEntry } from './entries.ts'
import { Fence } from './fence.ts'
import { checkRecordLimits } from './limits.ts'
import type { BatchLog } from './order-log.ts'
import {
  type Appended,
  appendTimeOf,
  type Incoming,
  type Marker,
  markerFor,
  Partition,
  reusedSequence,
  sealed,
} from './partition.ts'
import type { Duplicate } from './log-state.ts'

export class StreamPartition extends Partition<CheckedBatch> {
  protected readonly fence: Fence = new Fence(this.log, (signal) =>
    orAborted(this.follower.refresh.run(), signal),
  )
  /** Every step of `append` after `openFor` has it. */
  #inbox: Inbox | undefined
  readonly #openingInbox = new CoalescedRuns(() => this.#openInbox())

  /** Undefined in a mirror, and until a producer writes to the partition. */
  get inbox(): Inbox | undefined {
    return this.#inbox
  }

  override get batchLog(): BatchLog {
    return this.#inbox?.log ?? this.log
  }

  override async load(): Promise<void> {
    await super.load()
    if (!this.log.isCopy) this.#inbox = await Inbox.load(this, { creates: false })
  }

  async untilStored(signal: AbortSignal): Promise<void> {
    await Promise.all([this.log.durable(), this.#inbox?.untilDelivered(signal)])
    if (this.#inbox?.isCutOff) throw sealed(this.log)
  }

  override held(options: { readonly drains: boolean }): HeldRange {
    const inbox = this.#inbox
    if (inbox === undefined) return super.held(options)
    return { from: 0, to: options.drains ? inbox.drain() : inbox.backlog }
  }

  protected override openFor({ header, options }: Incoming): Promise<void> | undefined {
    if (this.#inbox === undefined || !this.log.topic.hasInboxes)
      return orAborted(this.#openingInbox.run(), options.signal).then(() =>
        this.#inbox!.inherit(header.producerId),
      )
    this.#inbox.inherit(header.producerId)
    return undefined
  }

  protected override requireRoomToCommit(): Promise<void> {
    return this.#inbox!.requireRoomToCommit()
  }

  protected prepare(incoming: Incoming): CheckedBatch | Promise<CheckedBatch> {
    const checked =
      this.#obstacleToDirect(incoming)?.then(() => this.#check(incoming)) ?? this.#check(incoming)
    if (checked instanceof Promise || incoming.transaction > 0) return this.#prepareLater(incoming, checked)
    const obstacle = this.#obstacleToTurn(incoming)
    return obstacle === undefined ? checked : obstacle.then(() => this.#prepareLater(incoming, checked))
  }

  /** A stream stores the events, and its guarantee is for each segment. */
  protected takeTurn({ options }: Incoming, { eventBytes }: CheckedBatch): Promise<Turn | undefined> {
    const { env, entries } = this.log
    return env.tenants.turn(this.follower.firstSegment ?? entries.segment.name, eventBytes, options.signal)
  }

  protected obstacle({
    batch,
    header,
    transaction,
    turn,
    options: { signal },
  }: Incoming): Promise<void> | undefined {
    if (this.follower.isStreamSealed) throw sealed(this.log)
    this.requireAvailable(header)
    const obstacle =
      this.fence.obstacle(header.producerId, transaction, signal) ??
      this.diskObstacle(2 * batch.length, signal)
    // A drain may have begun, which waits for deliveries.
    if (obstacle !== undefined) turn?.end()
    return obstacle
  }

  protected repeat({ header }: Incoming, duplicate: Duplicate, { digest }: CheckedBatch): Appended {
    const { log } = this
    restartExpiry(log.container, this.batchLog.entries.segment)
    if (digest !== (duplicate.digest ?? digest)) throw reusedSequence(log, header)
    return { offset: undefined, appendTime: appendTimeOf(log, duplicate) }
  }

  protected write(incoming: Incoming, checked: CheckedBatch, nowMs: number): undefined {
    const { batch, header, transaction, options } = incoming
    const { limits } = this.log
    checkRecordLimits(limits, batch, checked, { nowMs, namedMax: options.namedMax ?? 1 })
    // A commit cannot be refused, so its records count towards the quota from the start, at their full size.
    const stored = header.isTransactional ? uncompressed(batch) : batch
    // The configs may have changed since the check.
    const kept = limits.usesAppendTime ? undefined : incoming.kept
    const isDirect = kept !== undefined && this.#inbox!.addDirect(batch, checked.digest, kept)
    if (!isDirect) this.#inbox!.add(stored, { transaction, digest: checked.digest, kept })
    if (kept !== undefined) incoming.kept = undefined
  }

  protected appendCopy(entry: NewEntry): void {
    this.log.append(entry)
  }

  protected override writeMarker(marker: Marker): boolean {
    const inbox = this.#inbox
    // A promoted mirror may have got the transaction with its order log.
    if (inbox === undefined || this.log.state.open.has(marker.producerId)) return super.writeMarker(marker)
    const body = markerFor(inbox.log, marker)
    if (body !== undefined) inbox.add(body, { transaction: marker.number })
    return body !== undefined
  }

  protected override release(marker: Marker): Promise<unknown> {
    return Promise.all([this.copy(), marker.commits && this.#inbox?.untilDelivered()])
  }

  async #openInbox(): Promise<void> {
    const { log, follower } = this
    const { scope, stream, id } = log.topic
    // A plain stream may be a byte stream, which only its follower can tell.
    if (this.#inbox === undefined && !log.hasEnvelopes) await follower.catchUp()
    if (!log.topic.hasInboxes) {
      await log.env.topics('allowInboxes', { scope, stream, id }).catch(log.closeIfGone)
      await follower.refresh.run()
    }
    if (follower.isStreamSealed) throw sealed(log)
    if (follower.problem !== undefined) throw follower.problem
    if (!log.topic.hasInboxes)
      throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `${log.name} is changing. Retry`)
    this.#inbox ??= await Inbox.load(this, { creates: true })
  }

  /** Under a steady load, one batch that has needed a delivery would make all later ones queue behind it. So the next one waits once. */
  #obstacleToDirect(incoming: Incoming): Promise<void> | undefined {
    const inbox = this.#inbox!
    if (!inbox.delaysDirect || this.#payerOf(incoming) === undefined) return undefined
    // A full disk holds up the delivery, and is refused at once.
    return this.obstacle(incoming) ?? inbox.untilDelivered(incoming.options.signal)
  }

  /** Undefined if the batch's events cannot be kept: a transaction may stay open for long, and the append time is not known yet. */
  #payerOf({ header, options }: Incoming): Flow | undefined {
    return header.isTransactional || this.log.limits.usesAppendTime ? undefined : options.flow
  }

  #check(incoming: Incoming): CheckedBatch | Promise<CheckedBatch> {
    const { log } = this
    const { decompressed } = log.memory
    const { batch, header, options } = incoming
    const obstacle = header.isCompressed ? decompressed.obstacle(options.signal) : undefined
    if (obstacle !== undefined) return obstacle.then(() => this.#check(incoming))
    try {
      const records = Records.borrowing(batch)
      const payer = this.#payerOf(incoming)
      const conversion = payer && new Conversion(records, this.#inbox!.destination)
      const checked = checkForStream(records, header, log, conversion)
      incoming.kept = conversion && log.memory.kept.keep(conversion, payer!)
      // This limits how long it decompresses without a pause.
      if (header.isCompressed) decompressed.hold(checked.eventBytes, nextLoopIteration(log.env.host.clock))
      return checked
    } catch (error) {
      if (log.hasEnvelopes || !refusesKeys(log.topic)) throw error
      // The refusal is final for a producer, and the owner may just have allowed keys.
      return orAborted(this.follower.refresh.run(), options.signal).then(() => {
        if (refusesKeys(log.topic)) throw error
        return this.#check(incoming)
      })
    }
  }

  /** The rest of `prepare`, for a batch that has to wait. */
  async #prepareLater(
    incoming: Incoming,
    waiting: CheckedBatch | Promise<CheckedBatch>,
  ): Promise<CheckedBatch> {
    const { header, transaction, options } = incoming
    const { topic, index } = this.log
    const checked = await waiting
    const { hashes } = checked
    if (transaction > 0 && hashes.length > 0) {
      const claim = {
        producerId: header.producerId,
        number: transaction,
        topic: topic.name,
        partition: index,
        hashes,
      }
      await orAborted(options.claimKeys!(claim), options.signal)
    }
    for (;;) {
      const obstacle = this.#obstacleToTurn(incoming)
      if (obstacle === undefined) return checked
      await obstacle
    }
  }

  /** Deliveries need turns too, so a batch must not keep one while it waits for them. */
  #obstacleToTurn(incoming: Incoming): Promise<void> | undefined {
    return this.obstacle(incoming) ?? this.#inbox!.obstacle(incoming.options.signal)
  }
}
