/** Reads the entries of one run of `group.windows()`. */
import { parseValue } from '../../protocol/json-values.ts'
import {
  firstKey,
  type GroupTime,
  isKeyOf,
  NEVER,
  segmentOfKey,
  windowOfKey,
} from '../../protocol/windows.ts'
import { MillraceError } from '../errors.ts'
import type { Worker } from '../process/process.ts'
import { type TableChange, type TableEntry, unlessMissing } from '../wire/segment-calls.ts'
import type { SegmentTime } from './watermark.ts'

/** The group's watermark, with the condition that it has not changed. */
export type Watermark = TableChange['checks'][number] &
  Partial<Omit<GroupTime, 'watermark'>> & { readonly ms: number }

export interface Times {
  readonly watermark: Watermark
  readonly segments: ReadonlyMap<string, SegmentTime & { readonly entry: TableEntry }>
  /** The end of the first open window. Infinite if there is none. */
  readonly firstEnd: number
}

type Run = Pick<Worker<never>, 'context' | 'group' | 'run' | 'tableSegment' | 'signal'>

/** They are all absent once the run has ended. */
export class Entries {
  readonly #worker: Run
  /** Those of the last `times`, so that the next one usually takes one request. */
  #segmentCount = 0

  constructor(worker: Run) {
    this.#worker = worker
  }

  async read(keys: readonly Buffer[]): Promise<readonly (TableEntry | undefined)[]> {
    const { context, tableSegment, signal } = this.#worker
    return (await unlessMissing(context.segments.readTable(tableSegment, keys, { signal }))) ?? []
  }

  async list(page: { fromKey: Buffer; toKey: Buffer; count: number }): Promise<readonly TableEntry[]> {
    const { context, tableSegment, signal } = this.#worker
    return (await unlessMissing(context.segments.listTable(tableSegment, page, { signal })))?.entries ?? []
  }

  async times(): Promise<Times> {
    const { run } = this.#worker
    const entries: TableEntry[] = []
    for (let fromKey = firstKey(run, 'watermark'); ;) {
      const count = Math.max(this.#segmentCount, entries.length) + 2
      const page = await this.list({ fromKey, toKey: firstKey(run, 'none'), count })
      entries.push(...page)
      if (page.length === 0 || isKeyOf('window', page.at(-1)!.key)) break
      fromKey = Buffer.concat([page.at(-1)!.key, Buffer.of(0)])
    }
    const segments = entries
      .filter(({ key }) => isKeyOf('segment', key))
      .map((entry) => [segmentOfKey(entry.key), { ...this.parse<SegmentTime>(entry), entry }] as const)
    const first = entries.find(({ key }) => isKeyOf('window', key))
    this.#segmentCount = segments.length
    return {
      watermark: this.watermarkIn(entries.find(({ key }) => isKeyOf('watermark', key))),
      segments: new Map(segments),
      firstEnd: first === undefined ? Infinity : windowOfKey(first.key).end,
    }
  }

  watermarkIn(entry: TableEntry | undefined): Watermark {
    const { watermark: ms = NEVER, ...rest } = entry === undefined ? {} : this.parse<GroupTime>(entry)
    return {
      key: firstKey(this.#worker.run, 'watermark'),
      condition: entry?.version ?? 'absent',
      ms,
      ...rest,
    }
  }

  parse<V>({ value }: TableEntry): V {
    try {
      return parseValue(value.toString()) as V
    } catch (cause) {
      // Any writer of the table can store other bytes.
      const { group, tableSegment } = this.#worker
      const problem = `The windows of group ${group} in ${tableSegment} are invalid. Reset the group`
      throw new MillraceError('data-loss', problem, { group, cause })
    }
  }
}
