import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { summarize } from '../../activity.ts'
import { BARS, judge } from '../../bars.ts'
import { figureName, type ServerName } from '../../clients/kafka-slice.ts'
import type { FigureRecord } from '../../results.ts'
import { addFigures, type Measurement } from './kafka-ratios.ts'

type Values = Record<string, Partial<Record<ServerName, number>>>

/** Judges one pair. The keys are `LOAD: WHAT`. */
function barsOf(values: Values): [string, number][] {
  const pair = new Map<string, Measurement>()
  for (const [key, servers] of Object.entries(values)) {
    const [load = '', what = ''] = key.split(': ')
    for (const [server, value] of Object.entries(servers))
      pair.set(figureName(load, what, server as ServerName), { value, unit: '' })
  }
  const figures: FigureRecord[] = []
  addFigures(
    (name, unit, given) => {
      figures.push({ record: 'figure', part: 'kafka-clients', name, unit, ...summarize([given].flat()) })
    },
    [pair],
  )
  return judge(figures).map(({ name, value }) => [name, value])
}

const UNCOMPRESSED: Values = {
  'java none small: producing': { stream: 60, topic: 120, 'kafka-fsync': 10, kafka: 100 },
  'java none small: consuming': { stream: 900, topic: 1100, kafka: 1000 },
}

test("bench: each target of Kafka's clients takes the worse of no compression and LZ4", () => {
  const names = BARS.filter(({ part }) => part === 'kafka-clients').map(({ name }) => name)
  deepEqual(
    barsOf({
      ...UNCOMPRESSED,
      'java lz4 small: producing': { stream: 160, topic: 260, 'kafka-fsync': 40, kafka: 200 },
      'java lz4 small: consuming': { stream: 1000, topic: 1800, kafka: 2000 },
      'java zstd small: producing': { stream: 1, topic: 1, 'kafka-fsync': 100, kafka: 100 },
      'native, java: consuming CPU': { stream: 7, topic: 2 },
    }),
    [0.6, 0.5, 4, 0.9, 3.5].map((value, nth) => [names[nth], value]),
  )
})

test('bench: a slice with one of the two codecs judges no target', () => {
  deepEqual(barsOf(UNCOMPRESSED), [])
})
