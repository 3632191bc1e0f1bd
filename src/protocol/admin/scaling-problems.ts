import { type Identity, isAllowed } from '../access/identity.ts'
import { streamResource } from '../access/resources.ts'
import { right } from '../access/rights.ts'
import {
  showSegmentId,
  splitSegmentId,
  type StreamName,
  withWrittenNames,
  writtenScopedName,
} from '../names.ts'
import type { Problem } from './activity.ts'

const PROBLEMS_MAX = 5
const KEY_LENGTH_MAX = 60

/** Why auto-scaling leaves a segment over its target. Each problem ends when its cause does. */
export type ScalingProblem = {
  /** The segment is within the policy's target, but too much for one reader of a group. */
  readonly isForReaders: boolean
} & (
  | {
      readonly code: 'split-refused'
      /** Names the limit or the quota. */
      readonly reason: string
    }
  | {
      readonly code: 'hot-key'
      /** The segment's id, in decimal. */
      readonly segment: string
      /** The segment's load and its target, as in `1,200 events/s, target 100`. */
      readonly load: string
      /** Absent if the stream stores no keys. Show it only to callers with `read`, and never log it. */
      readonly key?: string
      /** The load is that of Kafka's records without a key. */
      readonly isKeyless?: true
    }
)

/** A stream's first problems, as this caller may see them. Without `identity`, the caller may see everything. */
export function problemsOfStream(
  name: StreamName,
  problems: readonly ScalingProblem[],
  identity: Identity | undefined,
): Problem[] {
  return problems.slice(0, PROBLEMS_MAX).map((problem) => {
    const { code } = problem
    const otherwise = problem.isForReaders ? 'make the handler faster' : "raise the stream's target rate"
    const stream = writtenScopedName(name)
    if (code === 'split-refused') {
      const reason = withWrittenNames(problem.reason).replace(/\.$/, '')
      const summary = `The stream ${stream} needs more segments, but its split was refused. ${reason}.`
      return {
        code,
        severity: 'warning',
        stream,
        summary,
        remedy: problem.isForReaders
          ? `Use an ordered queue, ${otherwise}, or raise that limit if you can.`
          : `Raise that limit, or ${otherwise}.`,
      }
    }
    const mayRead =
      identity === undefined || isAllowed(identity, right('view', streamResource(name.scope, name.stream)))
    const key = mayRead && problem.key !== undefined ? shortened(problem.key) : undefined
    const id = BigInt(problem.segment)
    const cause = key === undefined ? 'a hot key' : `the hot key ${JSON.stringify(key)}`
    const advice = `Choose a routing key with more values${problem.key === undefined ? ' (`key: null` if order does not matter)' : ''}`
    return {
      code,
      severity: 'warning',
      stream,
      summary: `The segment ${stream}/${splitSegmentId(id).number} has ${problem.isKeyless ? "Kafka's records without a key" : cause}, which no split can divide (${withWrittenNames(problem.load)}).`,
      remedy: `${problem.isKeyless ? 'Give the records keys (random ones if order does not matter)' : advice}, or ${otherwise}.`,
      hotKey: { segment: showSegmentId(id), key },
    }
  })
}

export function shortened(key: string): string {
  const characters = Array.from(key)
  return characters.length > KEY_LENGTH_MAX ? `${characters.slice(0, KEY_LENGTH_MAX).join('')}…` : key
}
