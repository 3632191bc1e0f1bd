/** Begins and ends the runs of `group.process()` in their tables. Both can be repeated after a crash. */
import { isConditionFailure, type SegmentCalls, unlessMissing } from '../../client/wire/segment-calls.ts'
import { FIRST_INPUT, progressKey, progressTableOf, runKey } from '../../protocol/steps.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'
import { untilKnown } from '../records/records.ts'
import type { Transactions } from '../transaction/transactions.ts'
import type { Run } from './record.ts'

const PAGE_ENTRIES = 1000

export async function beginRun(segments: SegmentCalls, { id, table, segment }: Run): Promise<void> {
  if (table === '') await segments.createTable(segment)
  const entry = { key: runKey(id), value: Buffer.from(FIRST_INPUT), condition: 'absent' } as const
  await unlessMissing(untilKnown(() => segments.updateTable(segment, [entry]))).catch((error: unknown) => {
    if (!isConditionFailure(error)) throw error
  })
}

/** Fences the run's workers, decides their transactions, and only then removes the progress that decides them. */
export async function endRun(segments: SegmentCalls, transactions: Transactions, run: Run): Promise<void> {
  const { id, segment } = run
  const remove = (keys: readonly Buffer[]): Promise<void> =>
    untilKnown(() =>
      segments.removeFromTable(
        segment,
        keys.map((key) => ({ key, condition: 'any' })),
      ),
    )
  const end = async (): Promise<void> => {
    await remove([runKey(id)])
    await transactions.endSteps(id)
    const page = { count: PAGE_ENTRIES, fromKey: progressKey(id, ''), toKey: progressKey(id, '\xff') }
    for (;;) {
      const { entries } = await segments.listTable(segment, page)
      if (entries.length === 0) break
      await remove(entries.map(({ key }) => key))
    }
  }
  // A reset is how a group gets away from a dropped or corrupt table.
  await unlessCorrupt(unlessMissing(end()))
}

export async function deleteHiddenTable(
  segments: SegmentCalls,
  of: { readonly scope: string; readonly group: string },
): Promise<void> {
  await unlessCorrupt(
    segments.deleteTable(progressTableOf({ scope: of.scope, readerGroup: of.group, table: '' })),
  )
}
