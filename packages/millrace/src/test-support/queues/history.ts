/** Checks what the workers of an ordered queue have seen. The queue must have no limit on attempts. All times are of one clock. */
import { ok } from 'node:assert/strict'

export interface WrittenJob {
  readonly key: string
  readonly notBeforeMs?: number | undefined
  status: 'committed' | 'aborted' | 'unknown'
}

export interface SeenDelivery {
  readonly id: number
  readonly attempt: number
  readonly receivedMs: number
  /** Just before the worker sent its acknowledgement. */
  ackedMs?: number | undefined
  /** The server has confirmed that acknowledgement. */
  isConfirmed?: boolean
  /** The earliest end of its lease, or of the delay of its retry. */
  dueMs?: number
}

export class JobHistory {
  /** By id. The jobs of a key must be written in this order. */
  readonly written: WrittenJob[] = []
  readonly deliveries: SeenDelivery[] = []

  /** Call it when the queue is empty. */
  check(): void {
    const byJob = Map.groupBy(this.deliveries, ({ id }) => id)
    for (const id of byJob.keys())
      ok((this.written[id]?.status ?? 'aborted') !== 'aborted', `uncommitted: job ${id} was delivered`)
    const lastOfKey = new Map<string, SeenDelivery>()
    for (const [id, { key, status, notBeforeMs = 0 }] of this.written.entries()) {
      const own = byJob.get(id)?.toSorted((a, b) => a.attempt - b.attempt) ?? []
      if (own.length === 0 && status !== 'committed') continue
      const earlier = lastOfKey.get(key)
      const expect = (holds: boolean, rule: string): void =>
        void (holds || ok(false, `${rule}: ${JSON.stringify({ id, key, notBeforeMs, own, earlier })}`))
      for (const [nth, { attempt, receivedMs }] of own.entries()) {
        const before = own[nth - 1]
        expect(before?.isConfirmed !== true, 'repeated: a delivery follows a confirmed acknowledgement')
        expect(before?.attempt !== attempt, 'attempt: two deliveries have the same number')
        expect(receivedMs >= (before?.dueMs ?? notBeforeMs), 'early: a lease or a delay had not ended')
        expect(receivedMs >= (earlier?.ackedMs ?? 0), 'order: the earlier job of the key was unfinished')
      }
      expect(own.at(-1)?.ackedMs !== undefined, 'lost: the last delivery was not acknowledged')
      lastOfKey.set(key, own.at(-1)!)
    }
  }
}
