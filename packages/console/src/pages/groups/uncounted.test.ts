import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { uncountedStat } from './uncounted.ts'

test('console groups: the uncounted events have their sum, and the reasons that occur', () => {
  deepStrictEqual(uncountedStat({ late: 0, future: 0, 'no-time': 0, undecodable: 0, partial: 0 }), {
    value: '0',
    note: 'events',
  })
  deepStrictEqual(uncountedStat({ late: 900, future: 0, 'no-time': 2, undecodable: 0, partial: 0 }), {
    value: '902',
    note: 'events: 900 late, 2 no-time',
  })
})
