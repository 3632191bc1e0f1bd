/** Bugs that the `kafka` scenario must detect. See product/planted-bugs.ts. */
import { GroupCoordinator } from '../../broker/groups/coordinator.ts'
import { LogState } from '../../broker/partition/log-state.ts'
import { BatchLog } from '../../broker/partition/order-log.ts'
import { PartitionState } from '../../broker/partition/state.ts'
import { TransactionCoordinator } from '../../broker/transactions.ts'
import { patch } from '../cluster/planted-bugs.ts'

export const KAFKA_BUGS: Readonly<Record<string, { readonly symptom: RegExp; replace(): () => void }>> = {
  'a retry is stored again': {
    symptom: /duplicate: /,
    replace: () => patch(LogState.prototype, 'checkSequence', () => () => undefined),
  },
  'a batch is acknowledged before its fsync': {
    symptom: /changed offset: |lost: |Expected sequence/,
    replace: () => patch(BatchLog.prototype, 'durable', () => async () => undefined),
  },
  'aborted values are copied to the stream': {
    symptom: /uncommitted: /,
    replace: () =>
      patch(
        PartitionState.prototype,
        'isCommitted',
        () =>
          ({ isControl }) =>
            !isControl,
      ),
  },
  'transactions never time out': {
    symptom: /stuck: .*a transaction is open/,
    replace: () => patch(TransactionCoordinator.prototype, 'expire', () => () => undefined),
  },
  'the offsets of an aborted transaction are committed': {
    symptom: /copies: /,
    replace: () =>
      patch(
        GroupCoordinator.prototype,
        'endTransaction',
        (end) =>
          function (this: GroupCoordinator, id, marker) {
            return end.call(this, id, { ...marker, commits: true })
          },
      ),
  },
}
