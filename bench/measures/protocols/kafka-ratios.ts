/** Turns the measurements of the part `kafka-clients` into figures. Ratios are computed within a pair. */
import { ratioOf, type Sample } from '../../activity.ts'
import { figureName, type ServerName, TARGET_LOADS } from '../../clients/kafka-slice.ts'
import type { Figure } from '../../results.ts'

export interface Measurement extends Sample {
  readonly unit: string
}

/** The measurements of one pair, by the names of their figures. */
export type Pair = ReadonlyMap<string, Measurement>

/** Each is the lowest ratio among its works and the loads of the targets. */
const RATIOS: readonly (readonly [name: string, ours: ServerName, peer: ServerName, ...works: string[]])[] = [
  ['producing, a stream to Kafka without fsync', 'stream', 'kafka', 'producing'],
  ['consuming, a stream to Kafka without fsync', 'stream', 'kafka', 'consuming'],
  ['producing, a stream to Kafka with fsync', 'stream', 'kafka-fsync', 'producing'],
  ['producing, a topic to Kafka without fsync', 'topic', 'kafka', 'producing'],
  ['consuming, a topic to Kafka without fsync', 'topic', 'kafka', 'consuming'],
  [
    'the worse of producing and consuming, a topic to Kafka without fsync',
    'topic',
    'kafka',
    'producing',
    'consuming',
  ],
]

export function addFigures(add: Figure, pairs: readonly Pair[]): void {
  for (const [name, { unit }] of pairs[0] ?? [])
    add(
      name,
      unit,
      pairs.map((pair) => pair.get(name)!),
    )
  const addLowest = (name: string, fractions: readonly (readonly [string, string])[]): void => {
    if (!fractions.flat().every((figure) => pairs[0]?.has(figure))) return
    const lowestOf = (pair: Pair): number =>
      Math.min(...fractions.map(([above, below]) => ratioOf(pair.get(above)!, pair.get(below)!).value))
    add(name, '', pairs.map(lowestOf))
  }
  for (const [name, ours, peer, ...works] of RATIOS)
    addLowest(
      name,
      TARGET_LOADS.flatMap((load) =>
        works.map((work) => [figureName(load, work, ours), figureName(load, work, peer)] as const),
      ),
    )
  const native = (server: ServerName): string => figureName('native, java', 'consuming CPU', server)
  addLowest('CPU time for consuming what our client wrote, to a topic', [[native('stream'), native('topic')]])
}
