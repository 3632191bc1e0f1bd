/** Checks the stored watermarks of a stream at one site. */
import { ok } from 'node:assert/strict'
import { StreamMetadata } from '../../client/metadata/metadata.ts'
import { contextOf, type Store } from '../../client/store.ts'
import { readMarks } from '../../client/time/marks.ts'
import { unlessMissing } from '../../client/wire/segment-calls.ts'
import { markStreamOf, parseScopedName, segmentNameOfId } from '../../protocol/names.ts'
import { decodeWatermark } from '../../protocol/serialization/watermark.ts'

/** Resolves with their times. Fails unless the times rise, and the site has all events before the last watermark. */
export async function checkedWatermarks(store: Store, stream: string): Promise<number[]> {
  const { controller, segments } = contextOf(store)
  const { scope, name } = parseScopedName(stream)
  const segment = (await new StreamMetadata(controller, { scope, stream: markStreamOf(name) }).writable())[0]!
    .name
  const { startOffset, writeOffset: until } = await segments.segmentState(segment)
  const marks = []
  for (let from = startOffset; from < until; ) {
    const some = await readMarks(segments, { segment, from, until })
    marks.push(...some.map(({ payload }) => decodeWatermark(payload)))
    from = some.at(-1)!.end
  }
  for (const { id, offset } of marks.at(-1)?.cut ?? []) {
    const state = await unlessMissing(segments.segmentState(segmentNameOfId(scope, name, id)))
    ok(offset <= (state?.writeOffset ?? -1), `A watermark is ahead of the events of segment ${id}`)
  }
  const times = marks.map(({ lower }) => Number(lower))
  ok(
    times.every((time, nth) => nth === 0 || time > times[nth - 1]!),
    `Watermarks go back: ${times.join()}`,
  )
  return times
}
