/** An inbox's log and its state. No consumer reads it, so it has neither cursors nor aborted transactions. */
import { Recovery } from '../loss/recovery.ts'
import type { Entry } from '../partition/entries.ts'
import { LogState } from '../partition/log-state.ts'
import { BatchLog, type OrderLog } from '../partition/order-log.ts'
import { decodeInboxEntry } from './entries.ts'

/** Its `size` is the number of the last batch that is due. */
export class InboxState extends LogState {
  override apply(entry: Entry): void {
    super.apply(entry)
    const decoded = decodeInboxEntry(entry)
    if (decoded !== undefined) this.applyBatch(entry, decoded.digest)
  }
}

export class InboxLog extends BatchLog<InboxState> {
  /** The inbox must exist beside this order log. */
  static async load({ env, memory, topic, index }: OrderLog): Promise<InboxLog> {
    const log = new InboxLog(env, memory, topic, index, 'inbox', new InboxState())
    await log.restore(() => new Recovery(log, new InboxState()))
    return log
  }
}
