/** The answer to one element of a request can be a million times as large as the element. So a repeated question gets one answer. */
import type { ApiName } from './codec.ts'

/** A repeated change is applied or refused by its handler, as in Kafka. */
const QUESTIONS = /Describe|^(Fetch|OffsetFetch|Metadata|ListOffsets)$/
/** The fields by which an element names its subject. */
const IDENTIFYING = [
  'name',
  'topic',
  'topicId',
  'topicName',
  'partition',
  'groupId',
  'resourceType',
  'resourceName',
]

type Struct = Record<string, unknown>

/** Changes a decoded request. Elements with the same subject become the first of them, with the lists of all. */
export function mergeRepeats(api: ApiName, request: unknown): void {
  if (QUESTIONS.test(api)) mergeIn(request as Struct)
}

function mergeIn(struct: Struct): void {
  for (const field in struct) {
    const list = struct[field]
    if (!Array.isArray(list) || list.length === 0) continue
    struct[field] = typeof list[0] === 'object' ? merged(list as Struct[]) : [...new Set(list)]
  }
}

function merged(list: readonly Struct[]): Struct[] {
  const fields = IDENTIFYING.filter((field) => field in list[0]!)
  const subjectOf = (one: Struct): unknown =>
    fields.length === 1 ? one[fields[0]!] : JSON.stringify(one, fields.length > 0 ? fields : undefined)
  return Array.from(Map.groupBy(list, subjectOf).values(), (same) => {
    const first = same[0]!
    if (same.length > 1)
      for (const field in first)
        if (Array.isArray(first[field]))
          // Null asks for everything.
          first[field] = same.some((one) => one[field] === null) ? null : same.flatMap((one) => one[field])
    mergeIn(first)
    return first
  })
}
